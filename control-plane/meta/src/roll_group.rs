//! Stores that restart together. Placement keeps the replicas of a shard in different groups, so a roll of 1,000 stores
//! takes as many waves as there are groups.
//!
//! Zones are such groups. Besides, each store gets a number from 1 to 10 when it comes: the one that fewest have in its
//! store cluster and zone. It is written down, so that no store changes its group when others come and go.

use crate::Feature;
use crate::State;
use crate::destruction::is_superseded;
use std::fmt;
use undb_proto::v1::{self, StoreState};

/// With ten, one wave is the 10 % that may be away by default.
pub const ROLL_GROUPS_MAX: u32 = 10;

/// Within one store cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RollGroup {
    Zone(String),
    /// 1 to [`ROLL_GROUPS_MAX`]; 0: the store is not known.
    Number(u32),
}

impl fmt::Display for RollGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Zone(zone) => write!(f, "zone {zone}"),
            Self::Number(number) => write!(f, "roll group {number}"),
        }
    }
}

/// The store's zone; its number where it has none, or all stores of its store cluster have the same.
///
/// At most a pass over the stores. Whether a group may really stop together only the gate knows: there may be fewer groups
/// than replicas, and what was placed before level 2 takes its time to be spread.
pub fn roll_group(state: &State, store_id: u64) -> RollGroup {
    let Some(store) = state.store(store_id) else { return RollGroup::Number(0) };
    let class = || state.stores().filter(|s| is_part(s) && s.store_cluster == store.store_cluster);
    if !store.zone.is_empty() && class().any(|s| s.zone != store.zone) {
        return RollGroup::Zone(store.zone.clone());
    }
    if store.roll_group > 0 {
        return RollGroup::Number(store.roll_group);
    }
    // What it would get if the level were raised now.
    let before = class().filter(|s| s.zone == store.zone && s.store_id < store_id).count();
    RollGroup::Number((before % ROLL_GROUPS_MAX as usize) as u32 + 1)
}

fn is_part(store: &v1::StoreRecord) -> bool {
    store.state() != StoreState::StoreRemoved && !is_superseded(store)
}

impl State {
    /// Gives a number to each store that has none, and returns their records. None below the level: members of an older
    /// build would not, and have another state.
    pub(crate) fn give_roll_groups(&mut self) -> Vec<v1::StoreRecord> {
        if !self.allows(Feature::Motion) {
            return Vec::new();
        }
        let lacking = self.stores().filter(|s| is_part(s) && s.roll_group == 0);
        let mut given: Vec<v1::StoreRecord> = lacking.cloned().collect();
        for store in &mut given {
            (store.roll_group, store.revision) = (self.smallest_group(store), self.next_revision());
            self.stores.insert(store.store_id, store.clone());
        }
        given
    }

    fn smallest_group(&self, store: &v1::StoreRecord) -> u32 {
        let mut sizes = [0_usize; ROLL_GROUPS_MAX as usize + 1];
        let is_beside = |s: &&v1::StoreRecord| s.store_cluster == store.store_cluster && s.zone == store.zone;
        for other in self.stores().filter(|s| is_part(s)).filter(is_beside) {
            if let Some(size) = sizes.get_mut(other.roll_group as usize) {
                *size += 1;
            }
        }
        (1..=ROLL_GROUPS_MAX).min_by_key(|number| sizes[*number as usize]).unwrap_or(1)
    }
}
