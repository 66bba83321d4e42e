//! Defines when a replica on a running store does not count, because it cannot acknowledge writes.
//!
//! The health verdict, and with it the alerts and the console, applies this definition to heartbeats. The availability gate
//! applies it to the answers that it has asked for.

/// Why a replica on a running store cannot acknowledge writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Impairment {
    #[error("the disk of store {0} is stalled")]
    DiskStalled(u64),
    #[error("store {from} cannot reach store {to}")]
    LinkBroken { from: u64, to: u64 },
    /// The leader has sent it entries, and it has acknowledged none for several seconds.
    #[error("its replica on store {0} does not acknowledge writes")]
    NotAcknowledging(u64),
}

/// What stores have said about their disks and their links.
pub(crate) trait StoreConditions {
    fn is_disk_stalled(&self, store_id: u64) -> bool;

    /// Returns true if both stores run, and the first gets no answers from the second.
    fn is_link_broken(&self, from: u64, to: u64) -> bool;

    /// Judges the replica on a store. `leader` is the store of its leader, and `is_stalled` is what that leader says about it.
    fn impairment(&self, store_id: u64, leader: Option<u64>, is_stalled: bool) -> Option<Impairment> {
        if self.is_disk_stalled(store_id) {
            return Some(Impairment::DiskStalled(store_id));
        }
        match leader {
            Some(from) if self.is_link_broken(from, store_id) => {
                Some(Impairment::LinkBroken { from, to: store_id })
            }
            _ => is_stalled.then_some(Impairment::NotAcknowledging(store_id)),
        }
    }
}
