//! Upgrade levels: what a build can read, and from which level on a cluster may write it.
//!
//! Every process says its [`LEVEL`]; builds from before there were levels say 0. A cluster has the level that all its
//! processes have had at one time, and never a lower one again. Until then it writes nothing that the older ones could
//! not read, so every process can be taken back (docs/operate/upgrade.md).

/// Of this build. Whoever adds a log command, a record of metadata or a format on a disk after a release raises it by
/// one.
pub const LEVEL: u32 = 6;

/// The lowest cluster level at which this build serves clients. It raises a cluster of a lower level after a full stop.
pub const MIN_SERVING_LEVEL: u32 = 5;

/// The latest level that has changed the form of a table's records. Tables of a lower format level are converted to it.
pub const FORMAT_LEVEL: u32 = 6;
