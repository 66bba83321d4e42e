//! The commands and records that a cluster level has added to the metadata.
//!
//! Every member must replay the log with the same result. The log contains refused commands too, and even that of a new
//! cluster begins at level 0. So `State::apply` keeps these checks, although this build serves only from level 5.

/// Something that a member of a lower level cannot apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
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
    /// Capacity plans.
    Plans,
    /// Tracked tables: tombstones, versions that are timestamps, and links between sites.
    Changes,
    /// Holds on automatic splits, and the split policy of a table.
    SplitHolds,
    /// The progress of a link in the shards that receive it, and the link's records of forced operations.
    LinkMarks,
    /// Restored metadata adopts the newer options and link roles that shards report.
    AdoptedOptions,
    /// A standby takes the control lease from a holder that stores cannot reach.
    LeaseTakeover,
    /// Stores refuse other clients of a table that is being restored.
    RestoreFence,
    /// A table move copies all replicas of a shard at once. An older control process would promote them without a comparison.
    WholeShardMoves,
    /// Metadata adopts a table that only stores know.
    AdoptedTables,
    /// Metadata remembers the versions of deleted tables, so that a later table with the same name continues above them.
    VersionFloors,
    /// Metadata records how far the log of each store has been written.
    LogMarks,
    /// A table is fenced before it is purged, so that its last transactions are known.
    PurgeFence,
    /// A tenant's limits and default quota. An older metadata member would accept the commands that a limit refuses.
    TenantQuotas,
    /// A link records which forced recoveries at its primary sites this site's data has passed.
    LinkRecoveries,
    /// Metadata allocates a route number whenever a table takes a name. An older member would not record the number.
    RouteNumbers,
    /// Tables have a format level, and are converted to the forms of level 6.
    Conversions,
}

impl Feature {
    /// Returns the lowest level at which a cluster may use the feature.
    pub(crate) const fn level(self) -> u32 {
        match self {
            Self::Motion | Self::RouterGroups | Self::Recovery | Self::Interception | Self::Access => 2,
            Self::Plans | Self::Changes | Self::SplitHolds => 3,
            Self::LinkMarks
            | Self::AdoptedOptions
            | Self::LeaseTakeover
            | Self::RestoreFence
            | Self::WholeShardMoves => 4,
            Self::AdoptedTables
            | Self::VersionFloors
            | Self::LogMarks
            | Self::PurgeFence
            | Self::TenantQuotas
            | Self::LinkRecoveries => 5,
            Self::RouteNumbers | Self::Conversions => 6,
        }
    }
}
