//! Which shard has which keys, and which members.
//!
//! Of one shard the latest word counts: its range by `version`, its members by `conf`. Between shards the rule of
//! `plan/restored.rs` holds: whoever gets a key has a higher version than who had it, and a shard whose first key is another's
//! has ended. So the highest versions are laid down first, and lower ones get what is left from their first key on.
//!
//! ```text
//! v3 [a ───── m)                      stays
//! v2      [f ───────── t)             has ended; it still proves that older ones have lost [m, t)
//! v1                   [t ───── z)    stays
//!             [m ───── t)             a hole
//! ```

use super::{Sources, is_id};
use crate::apply::keys_of;
use crate::state::epoch_of;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use undb_proto::v1::{self, Role};
use undb_types::KeyRange;

/// By table.
pub(super) type Claims = BTreeMap<u64, Vec<Claim>>;

/// All that is said of one shard.
pub(super) struct Claim {
    pub shard: v1::Shard,
    pub weight: Weight,
    /// The stores that have a replica of it. None: only a router or control remembers it.
    pub holders: Vec<u64>,
    pub has_quorum: bool,
}

/// A word of less weight gets only keys that no other claims, whatever its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weight {
    /// Made for a split that may never have happened.
    Unborn,
    /// Damaged or still empty: it knows what it was made as.
    Memberless,
    /// A working replica, or what metadata once said.
    Sure,
}

/// A part of the keys of a table.
pub(super) struct Piece<'a> {
    pub range: KeyRange,
    /// The latest that names them.
    pub claim: Option<&'a Claim>,
    /// It begins with them, and a store has it. Else they are a hole.
    pub is_served: bool,
}

struct Word<'a> {
    shard: &'a v1::Shard,
    /// With its store. None: of a router, or of control's mirror.
    report: Option<(u64, &'a v1::ReplicaReport)>,
}

pub(super) fn claims(sources: &Sources, stocks: &[&v1::Stock]) -> Claims {
    let reported = stocks.iter().flat_map(|stock| {
        let reports = stock.replicas.iter().flat_map(|replica| &replica.report);
        reports.filter_map(|report| {
            Some(Word { shard: report.shard.as_ref()?, report: Some((stock.store_id, report)) })
        })
    });
    let routed = sources.routes().flat_map(|route| &route.shards).flat_map(|routed| &routed.shard);
    let routed =
        routed.map(|shard| Word { shard, report: None }).filter(|word| word.weight() == Weight::Sure);
    let mut words: BTreeMap<(u64, u64), Vec<Word<'_>>> = BTreeMap::new();
    for word in reported.chain(routed).filter(Word::is_possible) {
        words.entry((word.shard.table_id, word.shard.shard_id)).or_default().push(word);
    }
    let mut claims = Claims::new();
    for claim in words.values().filter_map(|words| claim(words)) {
        claims.entry(claim.shard.table_id).or_default().push(claim);
    }
    claims
}

impl Word<'_> {
    /// A replica whose descriptor is damaged names no table.
    fn is_possible(&self) -> bool {
        let members = self.shard.replicas.iter().flat_map(|r| [r.replica_id, r.store_id]);
        let own = self.report.map(|(_, report)| report.replica_id);
        members.chain(own).chain([self.shard.shard_id, self.shard.table_id]).all(is_id)
            && !keys_of(self.shard).is_empty()
    }

    fn weight(&self) -> Weight {
        match self.report {
            Some((_, report)) if report.is_unborn => Weight::Unborn,
            _ if self.shard.replicas.iter().any(|r| r.role() == Role::Voter) => Weight::Sure,
            _ => Weight::Memberless,
        }
    }

    fn is_frozen(&self) -> bool {
        self.report.is_some_and(|(_, report)| report.is_frozen)
    }
}

fn claim(words: &[Word<'_>]) -> Option<Claim> {
    let shaped =
        words.iter().max_by_key(|word| (word.weight(), epoch_of(word.shard).version, word.is_frozen()))?;
    let manned = words.iter().max_by_key(|word| {
        let progress = word.report.map(|(_, report)| (report.term, report.is_leader, report.last_index));
        (word.weight(), epoch_of(word.shard).conf, progress)
    })?;
    let (weight, reports) = (shaped.weight(), || words.iter().filter_map(|word| word.report));
    // Below the conf of any group, so the first leader's word replaces it.
    let (mut replicas, conf) = match weight {
        Weight::Sure => (manned.shard.replicas.clone(), epoch_of(manned.shard).conf),
        Weight::Unborn | Weight::Memberless => (reports().map(as_voter).collect(), 0),
    };
    let mut stores = BTreeSet::new();
    replicas.retain(|replica| stores.insert(replica.store_id));
    // As before its freeze, which is how the plan takes up a merge again.
    let version = epoch_of(shaped.shard).version.saturating_sub(shaped.is_frozen().into());
    let working = reports().filter(|(_, report)| report.fault.is_empty() && !report.is_unborn);
    let working: BTreeSet<u64> = working.map(|(_, report)| report.replica_id).collect();
    let voters: Vec<u64> =
        replicas.iter().filter(|r| r.role() == Role::Voter).map(|r| r.replica_id).collect();
    let is_majority = |half: &[u64]| half.iter().filter(|id| working.contains(*id)).count() > half.len() / 2;
    let has_quorum = match manned.report.filter(|(_, report)| report.joint) {
        Some((_, joint)) => is_majority(&joint.voters_outgoing) && is_majority(&joint.voters_incoming),
        None => weight == Weight::Sure && is_majority(&voters),
    };
    let shard = v1::Shard { replicas, epoch: Some(v1::Epoch { version, conf }), ..shaped.shard.clone() };
    Some(Claim { shard, weight, holders: reports().map(|(store_id, _)| store_id).collect(), has_quorum })
}

fn as_voter((store_id, report): (u64, &v1::ReplicaReport)) -> v1::Replica {
    v1::Replica { replica_id: report.replica_id, store_id, role: Role::Voter as i32 }
}

/// All keys of a table in their order, and the shards that have ended.
pub(super) fn lay_out(claims: &[Claim]) -> (Vec<Piece<'_>>, Vec<&Claim>) {
    let mut ranked: Vec<&Claim> = claims.iter().collect();
    ranked.sort_by_key(|c| Reverse((c.weight, epoch_of(&c.shard).version, c.has_quorum, c.shard.shard_id)));
    let (mut laid, mut ended) = (BTreeMap::new(), Vec::new());
    for claim in ranked {
        let keys = keys_of(&claim.shard);
        let free = gaps(&laid, &keys);
        if free.first().is_none_or(|first| first.start != keys.start) {
            ended.push(claim);
        }
        for range in free {
            let is_served = range.start == keys.start && !claim.holders.is_empty();
            laid.insert(range.start.clone(), Piece { range, claim: Some(claim), is_served });
        }
    }
    for range in gaps(&laid, &KeyRange::all()) {
        laid.insert(range.start.clone(), Piece { range, claim: None, is_served: false });
    }
    (laid.into_values().collect(), ended)
}

/// The parts of `keys` that no piece has, in their order.
fn gaps(laid: &BTreeMap<Bytes, Piece<'_>>, keys: &KeyRange) -> Vec<KeyRange> {
    let before = laid.range(..=keys.start.clone()).next_back().map(|(_, piece)| &piece.range);
    let behind = laid.range((Excluded(keys.start.clone()), Unbounded)).map(|(_, piece)| &piece.range);
    let taken = before.filter(|range| range.contains(&keys.start)).into_iter();
    let (mut gaps, mut at) = (Vec::new(), keys.start.clone());
    for range in taken.chain(behind.take_while(|range| keys.contains(&range.start))) {
        if at < range.start {
            gaps.push(KeyRange { start: at, end: range.start.clone() });
        }
        if range.end.is_empty() {
            return gaps;
        }
        at = range.end.clone();
    }
    if keys.contains(&at) {
        gaps.push(KeyRange { start: at, end: keys.end.clone() });
    }
    gaps
}
