//! Which stores can restart together: a roll, cut into waves by where replicas lie. A forecast; each store still asks
//! the gate when its turn comes.
//!
//! A wave stays within one zone or roll group, where placement has put one replica of a shard at most. Where there are
//! more than [`ROLL_GROUPS_MAX`], as when every machine is a zone, it takes whatever stores are safe together.
//!
//! Greedy: no store of its group could be added to a wave that is not full, though another choice may give fewer waves.
//! Cost: the replicas on the stores of the roll, once a wave of their group at most.

use super::shard::{min_available, quorum_with_surplus};
use super::{Blocking, Reason};
use crate::concerned::shards_on;
use crate::state::shard_of;
use crate::{ROLL_GROUPS_MAX, State};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, Role};

/// What is to restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roll {
    /// Each store, with its zone or roll group.
    pub stores: BTreeMap<u64, String>,
    pub wave_len_max: usize,
    /// The first wave is one store: what does not start stops no more.
    pub is_one_first: bool,
}

/// Stores that restart together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wave {
    pub stores: Vec<u64>,
    /// How many have a voter on them.
    pub shards: usize,
}

/// The whole roll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waves {
    pub waves: Vec<Wave>,
    /// Stores that cannot restart even alone, with the first shard that keeps them.
    pub stuck: BTreeMap<u64, Blocking>,
}

/// Of each store its shards, with how many voters each can spare.
type Held = BTreeMap<u64, Vec<(u64, usize)>>;

/// Cuts a roll into waves.
pub fn waves(state: &State, roll: &Roll) -> Waves {
    let (mut held, mut planned) = (Held::new(), Waves::default());
    for (shard_id, record) in shards_on(state, &roll.stores.keys().copied().collect()) {
        let spare = spare(state, record);
        for store_id in voters(record).filter(|id| roll.stores.contains_key(id)) {
            match spare {
                Ok(spare) => held.entry(store_id).or_default().push((shard_id, spare)),
                Err(reason) => {
                    planned.stuck.entry(store_id).or_insert_with(|| Blocking::of(state, record, reason));
                }
            }
        }
    }
    let mut groups = BTreeMap::<&str, Vec<u64>>::new();
    for (store_id, group) in roll.stores.iter().filter(|(id, _)| !planned.stuck.contains_key(id)) {
        groups.entry(group).or_default().push(*store_id);
    }
    let pools: Vec<Vec<u64>> = match groups.len() > ROLL_GROUPS_MAX as usize {
        true => vec![groups.into_values().flatten().collect()],
        false => groups.into_values().collect(),
    };
    for mut pool in pools {
        while !pool.is_empty() {
            let is_alone = roll.is_one_first && planned.waves.is_empty();
            planned.waves.push(take_wave(
                &mut pool,
                &held,
                if is_alone { 1 } else { roll.wave_len_max.max(1) },
            ));
        }
    }
    planned
}

/// Never empty: each shard of a store in a pool can spare one voter.
fn take_wave(pool: &mut Vec<u64>, held: &Held, len_max: usize) -> Wave {
    let (mut stores, mut down) = (Vec::new(), BTreeMap::<u64, usize>::new());
    pool.retain(|store_id| {
        let shards = held.get(store_id).map_or(&[][..], Vec::as_slice);
        let bears = |(shard_id, spare): &(u64, usize)| down.get(shard_id).is_none_or(|down| down < spare);
        let joins = stores.len() < len_max && shards.iter().all(bears);
        if joins {
            stores.push(*store_id);
            shards.iter().for_each(|(shard_id, _)| *down.entry(*shard_id).or_default() += 1);
        }
        !joins
    });
    Wave { stores, shards: down.len() }
}

fn voters(record: &v1::ShardRecord) -> impl Iterator<Item = u64> {
    shard_of(record).replicas.iter().filter(|r| r.role() == Role::Voter).map(|r| r.store_id)
}

/// How many voters may be down at once while all is well, at least one; or why none may.
fn spare(state: &State, record: &v1::ShardRecord) -> Result<usize, Reason> {
    let count = voters(record).collect::<BTreeSet<u64>>().len();
    let table = state.table(shard_of(record).table_id);
    let min_available = table.map_or(0, min_available);
    let needed = min_available.max(quorum_with_surplus(table, count));
    match table.is_some_and(|t| t.replication == 1) {
        _ if count > needed => Ok(count - needed),
        true if min_available == 0 => Ok(1),
        true => Err(Reason::SingleReplicaTable),
        false => Err(Reason::TooFewVoters { remaining: count.saturating_sub(1), needed }),
    }
}
