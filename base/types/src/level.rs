//! Upgrade levels: what a build can read, and from which level on a cluster may write it.
//!
//! Every process says its [`LEVEL`]; builds from before there were levels say 0. A cluster has the level that all its
//! processes have had at one time, and never a lower one again. Until then it writes nothing that the older ones could
//! not read, so every process can be taken back (docs/operate/upgrade.md).

/// Of this build. Whoever adds a log command, a record of metadata or a format on a disk after a release raises it by
/// one, and adds a [`Feature`].
pub const LEVEL: u32 = 6;

/// The lowest cluster level at which this build serves clients. It raises a cluster of a lower level after a full stop.
pub const MIN_SERVING_LEVEL: u32 = 5;

/// Something that older builds cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Splits, merges, moves of tables and for balance, quotas, bulk load, partitions of control.
    Motion,
    /// Router groups.
    RouterGroups,
    /// The cold backup of metadata, and holes in tables.
    Recovery,
    /// Modes, and changes that a person lets through.
    Interception,
    /// Tenants, users, policies, and the audit log.
    Access,
    /// Cold segments of a store's log.
    ColdSegments,
    /// Capacity plans.
    Plans,
    /// Compressed index blocks, and data files that are compressed with a dictionary.
    Compression,
    /// Tracked tables: tombstones, versions that are timestamps, and links between sites.
    Changes,
    /// Holds on automatic splits, and the split policy of a table.
    SplitHolds,
    /// Dates, times and durations as properties of a graph.
    TemporalProperties,
    /// Uniqueness constraints in a graph, which need format 2 of its catalog.
    GraphConstraints,
    /// Redis lists, sets, sorted sets and streams.
    RedisCollections,
    /// Batches of more than 1,000 mutations, which an older replica would reject when it applies them.
    LargeBatches,
    /// The progress of a link in the shards that receive it, and the link's records of forced operations.
    LinkMarks,
    /// Restored metadata adopts the newer options and link roles that shards report.
    AdoptedOptions,
    /// A standby takes the control lease from a holder that stores cannot reach.
    LeaseTakeover,
    /// Stores refuse other clients of a table that is being restored.
    RestoreFence,
    /// Prefix watches that read the whole table to find keys with a hash tag. An older proxy refuses their cursors.
    WatchByName,
    /// Bulk loads whose large values are staged as data files, which an older store cannot install.
    StagedValues,
    /// A table move copies all replicas of a shard at once. An older control process would promote them without a comparison.
    WholeShardMoves,
    /// Writes that are refused if the record has one of certain kinds. An older store would ignore the guard.
    KindGuards,
    /// Redis hashes whose fields never expire, and whose generation is in the collector's registry.
    LargeHashes,
    /// Redis strings that are stored in pages.
    PagedStrings,
    /// Transactions across shards: their log commands, locks and commit records.
    Transactions,
    /// New tables without hash tags. An older control process would create them with hash tags.
    LiteralKeys,
    /// Metadata adopts a table that only stores know.
    AdoptedTables,
    /// Writes that say in the log that they stand for several commands. An older replica could not read the flag.
    MergedWrites,
    /// Metadata remembers the versions of deleted tables, so that a later table with the same name continues above them.
    VersionFloors,
    /// Metadata records how far the log of each store has been written.
    LogMarks,
    /// A table is fenced before it is purged, so that its last transactions are known.
    PurgeFence,
    /// Transactions of plain writes at a secondary site, which an older replica would reject when it applies them.
    SecondaryTransactions,
    /// Linked shards note in each record when it was last written together with another value.
    JointPositions,
    /// Writes of applications keep Redis values whole, and every proxy and link says that it handles internal records.
    WholeValues,
    /// Every scan cursor of a proxy names its table. An older proxy would misread some of these cursors.
    TableCursors,
    /// A tenant's limits and default quota. An older metadata member would accept the commands that a limit refuses.
    TenantQuotas,
    /// A link records which forced recoveries at its primary sites this site's data has passed.
    LinkRecoveries,
    /// Checks that cover only some keys of their range. An older replica could not read them from the log.
    FilteredChecks,
    /// Metadata allocates a route number whenever a table takes a name. An older member would not record the number.
    RouteNumbers,
}

impl Feature {
    /// The level from which on a cluster may use it.
    pub const fn level(self) -> u32 {
        match self {
            Self::Motion => 2,
            Self::RouterGroups => 2,
            Self::Recovery => 2,
            Self::Interception => 2,
            Self::Access => 2,
            Self::ColdSegments => 2,
            Self::Plans => 3,
            Self::Compression => 3,
            Self::Changes => 3,
            Self::SplitHolds => 3,
            Self::TemporalProperties => 3,
            Self::GraphConstraints => 3,
            Self::RedisCollections => 3,
            Self::LargeBatches => 3,
            Self::LinkMarks => 4,
            Self::AdoptedOptions => 4,
            Self::LeaseTakeover => 4,
            Self::RestoreFence => 4,
            Self::WatchByName => 4,
            Self::StagedValues => 4,
            Self::WholeShardMoves => 4,
            Self::KindGuards => 4,
            Self::LargeHashes => 4,
            Self::PagedStrings => 4,
            Self::Transactions => 4,
            Self::LiteralKeys => 4,
            Self::AdoptedTables => 5,
            Self::MergedWrites => 5,
            Self::VersionFloors => 5,
            Self::LogMarks => 5,
            Self::PurgeFence => 5,
            Self::SecondaryTransactions => 5,
            Self::JointPositions => 5,
            Self::WholeValues => 5,
            Self::TableCursors => 5,
            Self::TenantQuotas => 5,
            Self::LinkRecoveries => 5,
            Self::FilteredChecks => 5,
            Self::RouteNumbers => 6,
        }
    }

    /// For whoever asked for `what` in a cluster of a lower level.
    pub fn refusal(self, what: &str, cluster_level: u32) -> String {
        format!(
            "{what} needs cluster level {}, but this cluster is at level {cluster_level}; upgrade the \
             processes that `undb status` lists as holding it back",
            self.level()
        )
    }
}
