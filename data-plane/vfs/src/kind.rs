//! What a file holds. Its kind decides under which cause its writes are counted, and which lifetime the kernel is told.

/// What a writer puts into a file. See [`File::set_kind`](crate::File::set_kind).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileKind {
    /// A main segment of the log.
    HotLog,
    /// A log segment for values that are rarely overwritten.
    ColdLog,
    /// A table of the index.
    IndexTable,
    /// A data file with values that garbage collection has moved or compressed.
    MovedValues,
    /// A data file with values from a snapshot, a bulk load or a repair.
    InstalledValues,
    /// The rows of a bulk load that wait for their install.
    StagedRows,
    /// Any file whose writer has not set a kind.
    #[default]
    Other,
}

/// Why bytes were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteCause {
    /// Log segments.
    Log,
    /// Values that garbage collection has moved or compressed.
    GarbageCollection,
    /// Tables of the index, from flushes, compactions and installs.
    Index,
    /// Values and staged rows that bypass the log.
    Install,
    /// Small files, the headers of encrypted files, and the journal of a raw device.
    Other,
}

impl FileKind {
    /// Returns the cause under which writes to such a file are counted.
    pub fn cause(self) -> WriteCause {
        match self {
            FileKind::HotLog | FileKind::ColdLog => WriteCause::Log,
            FileKind::IndexTable => WriteCause::Index,
            FileKind::MovedValues => WriteCause::GarbageCollection,
            FileKind::InstalledValues | FileKind::StagedRows => WriteCause::Install,
            FileKind::Other => WriteCause::Other,
        }
    }
}

impl WriteCause {
    /// All causes.
    pub const ALL: [WriteCause; 5] = [
        WriteCause::Log,
        WriteCause::GarbageCollection,
        WriteCause::Index,
        WriteCause::Install,
        WriteCause::Other,
    ];

    /// Returns the name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            WriteCause::Log => "log",
            WriteCause::GarbageCollection => "gc",
            WriteCause::Index => "index",
            WriteCause::Install => "install",
            WriteCause::Other => "other",
        }
    }
}
