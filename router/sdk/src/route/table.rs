//! The route of one table: which shard has a key, who leads it, where its stores are. Pure.
//!
//! ## Invariants
//! - Shards are in key order and cover every key: no hole, no overlap, never none.
//! - (incarnation, version) never goes back; of one shard, neither do epoch and term.
//! - Whatever does not fit is refused, and what was there stays.

use super::shards::Shards;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;
use undb_proto::v1;
use undb_types::{Epoch, KeyRange, Partitioning};

use crate::probe::{Outline, ShardOutline};

/// (incarnation, version).
pub(crate) type Version = (u32, u64);

/// One shard as known now.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ShardRoute {
    pub id: u64,
    pub range: KeyRange,
    pub epoch: Epoch,
    pub replicas: Vec<v1::Replica>,
    /// 0: unknown.
    pub leader: u64,
    pub term: u64,
}

impl ShardRoute {
    pub(super) fn new(shard: v1::Shard, leader: u64, term: u64) -> Self {
        Self {
            id: shard.shard_id,
            range: shard.range.unwrap_or_default().into(),
            epoch: shard.epoch.unwrap_or_default().into(),
            replicas: shard.replicas,
            leader,
            term,
        }
    }

    /// The store of the leader, if both are known.
    pub fn leader_store(&self) -> Option<u64> {
        self.replicas.iter().find(|r| r.replica_id == self.leader && self.leader != 0).map(|r| r.store_id)
    }

    /// Returns the stores of its voters, with the presumed leader first.
    pub fn address(&self, table_id: u64) -> v1::ShardAddress {
        let voters = self.replicas.iter().filter(|replica| replica.role() == v1::Role::Voter);
        let others =
            voters.map(|replica| replica.store_id).filter(|store| Some(*store) != self.leader_store());
        let store_ids = self.leader_store().into_iter().chain(others).collect();
        v1::ShardAddress { table_id, shard_id: self.id, epoch: Some(self.epoch.into()), store_ids }
    }

    /// None: known already, or older than what is known.
    fn with_leader(&self, leader: u64, term: u64) -> Option<Self> {
        let is_news = term > self.term || (term == self.term && self.leader == 0 && leader != 0);
        is_news.then(|| Self { leader, term, ..self.clone() })
    }

    /// True when `self` must not be replaced by `other`.
    fn is_newer_than(&self, other: &ShardRoute) -> bool {
        self.epoch != other.epoch && self.epoch.covers(other.epoch)
    }
}

/// One table as known now. Immutable; changes make a new one.
#[derive(Clone, Debug)]
pub(crate) struct RouteTable {
    pub table_id: u64,
    pub name: String,
    pub partitioning: Partitioning,
    pub hash_tags: bool,
    pub key_conversion: u64,
    pub expects_tagged_keys: bool,
    pub key_fence_ms: u64,
    /// The table does not split automatically.
    pub splits_blocked: bool,
    /// As in `v1::TableRoute`.
    pub format_level: u32,
    pub converted_level: u32,
    /// The table records its changes.
    pub is_tracked: bool,
    /// The part that this site has in the table's link, without the fence.
    pub link: undb_types::LinkRole,
    pub version: Version,
    pub digest: u64,
    shards: Shards,
    stores: foldhash::HashMap<u64, String>,
    /// Of those stores that have one.
    zones: HashMap<u64, String>,
}

/// Why an update was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    #[error("older than the known route")]
    Older,
    #[error("shards leave a gap or overlap")]
    Hole,
    #[error("no shards")]
    Empty,
    #[error("partitioning is unknown")]
    Partitioning,
    #[error("a delta for a different base route")]
    Base,
    #[error("blocked until the stores confirm it")]
    Held,
}

pub(crate) fn version_of(version: &Option<v1::RouteVersion>) -> Version {
    version.as_ref().map_or((0, 0), |v| (v.incarnation, v.version))
}

impl RouteTable {
    /// From a snapshot alone.
    pub fn from_snapshot(route: v1::TableRoute) -> Result<Self, Refused> {
        let partitioning = match route.partitioning() {
            v1::Partitioning::Range => Partitioning::Range,
            v1::Partitioning::Hash => Partitioning::Hash,
            v1::Partitioning::Unspecified => return Err(Refused::Partitioning),
        };
        let shards = route
            .shards
            .into_iter()
            .filter_map(|r| Some(Arc::new(ShardRoute::new(r.shard?, r.leader_replica_id, r.term))))
            .collect();
        Ok(Self {
            table_id: route.table_id,
            name: route.name,
            partitioning,
            hash_tags: route.hash_tags,
            key_conversion: route.key_conversion,
            expects_tagged_keys: route.expects_tagged_keys,
            key_fence_ms: route.key_fence_ms,
            splits_blocked: route.splits_blocked,
            format_level: route.format_level,
            converted_level: route.converted_level,
            is_tracked: route.is_tracked,
            link: route.link.unwrap_or_default().into(),
            version: version_of(&route.version),
            digest: route.digest,
            shards: ordered(shards)?,
            zones: zones(&route.stores).collect(),
            stores: route.stores.into_iter().map(|s| (s.store_id, s.address)).collect(),
        })
    }

    /// With a snapshot that came later. What was learnt from stores since stays where it is newer.
    pub fn with_snapshot(&self, route: v1::TableRoute) -> Result<Self, Refused> {
        let version = version_of(&route.version);
        let other_table = route.table_id != self.table_id;
        if version < self.version || (version.0 == self.version.0 && version.1 == 0 && self.version.1 > 0) {
            return Err(Refused::Older);
        }
        let mut next = Self::from_snapshot(route)?;
        if other_table || version.0 > self.version.0 {
            return Ok(next);
        }
        next.keep_newer_of(self);
        Ok(next)
    }

    pub fn with_delta(&self, delta: v1::RouteDelta) -> Result<Self, Refused> {
        let next_version = version_of(&delta.next);
        if next_version <= self.version {
            return Err(Refused::Older);
        }
        if version_of(&delta.base) != self.version || delta.table_id != self.table_id {
            return Err(Refused::Base);
        }
        let upserts: HashMap<u64, Arc<ShardRoute>> = delta
            .upserts
            .into_iter()
            .filter_map(|r| Some(ShardRoute::new(r.shard?, r.leader_replica_id, r.term)))
            .map(|s| (s.id, Arc::new(s)))
            .collect();
        let kept = self
            .shards
            .iter()
            .filter(|s| !upserts.contains_key(&s.id) && !delta.tombstones.contains(&s.id))
            .cloned();
        let shards = ordered(kept.chain(upserts.values().cloned()).collect())?;
        let mut next = Self { version: next_version, digest: delta.digest, shards, ..self.clone() };
        next.zones.extend(zones(&delta.stores));
        next.stores.extend(delta.stores.into_iter().map(|s| (s.store_id, s.address)));
        // Stores may have told us more than this router knows yet.
        next.keep_newer_of(self);
        Ok(next)
    }

    /// With shards that a store says it knows. `None`: they bring nothing new.
    pub fn with_shards(&self, shards: &[v1::Shard]) -> Option<Self> {
        let reported = shards.iter().filter(|s| s.table_id == self.table_id || s.table_id == 0);
        let reported: Vec<_> = reported.map(|s| Arc::new(ShardRoute::new(s.clone(), 0, 0))).collect();
        self.overlay(reported)
    }

    /// With the addresses that `other` has. `None`: they bring nothing new.
    pub fn with_addresses_of(&self, other: &Self) -> Option<Self> {
        let named = other.stores.iter().filter(|(_, address)| !address.is_empty());
        let mut stores = self.stores.clone();
        stores.extend(named.map(|(id, address)| (*id, address.clone())));
        (stores != self.stores).then(|| Self { stores, ..self.clone() })
    }

    /// Returns the route to this table's views in a snapshot. The keys that the snapshot lacks lead to a store that refuses them.
    pub fn of_views(&self, snapshot: &v1::SnapshotResponse) -> Result<Self, Refused> {
        let at = |id, range, store_id| {
            let replicas = vec![v1::Replica { replica_id: 1, store_id, role: v1::Role::Voter.into() }];
            Arc::new(ShardRoute { id, range, epoch: Epoch::default(), replicas, leader: 1, term: 0 })
        };
        let view = |shard: &v1::SnapshotShard| {
            let address = shard.address.as_ref().filter(|address| address.table_id == self.table_id)?;
            Some(at(address.shard_id, shard.range.clone()?.into(), *address.store_ids.first()?))
        };
        let mut shards: Vec<_> = snapshot.shards.iter().filter_map(view).collect();
        shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
        let store_id = shards.first().and_then(|shard| shard.leader_store()).ok_or(Refused::Empty)?;
        let ends = [Bytes::new()].into_iter().chain(shards.iter().map(|shard| shard.range.end.clone()));
        let starts = shards.iter().map(|shard| shard.range.start.clone()).chain([Bytes::new()]);
        let gaps = ends.zip(starts).filter(|(start, end)| start != end).zip((0..=u64::MAX).rev());
        let gaps: Vec<_> = gaps.map(|((start, end), id)| at(id, KeyRange { start, end }, store_id)).collect();
        shards.extend(gaps);
        Ok(Self {
            shards: ordered(shards)?,
            stores: snapshot.stores.iter().map(|store| (store.store_id, store.address.clone())).collect(),
            ..self.clone()
        })
    }

    /// Returns the stores that lead a shard, or have a replica of a shard whose leader is not known.
    pub fn leader_stores(&self) -> Vec<u64> {
        let mut stores = Vec::with_capacity(self.shards.len());
        for shard in self.shards.iter() {
            match shard.leader_store() {
                Some(leader) => stores.push(leader),
                None => stores.extend(shard.replicas.iter().map(|replica| replica.store_id)),
            }
        }
        stores.sort_unstable();
        stores.dedup();
        stores
    }

    /// With this leader. `None`: known already, or older than what is known.
    pub fn with_leader(&self, shard: u64, replica: u64, term: u64) -> Option<Self> {
        let index = self.shards.iter().position(|s| s.id == shard)?;
        let changed = self.shards[index].with_leader(replica, term)?;
        let mut next = self.clone();
        next.shards.replace(index, changed);
        Some(next)
    }

    /// With the leader that just answered. `None`: known already.
    pub fn with_proven_leader(&self, shard: u64, store: u64) -> Option<Self> {
        let index = self.shards.iter().position(|s| s.id == shard)?;
        let known = &self.shards[index];
        let replica = known.replicas.iter().find(|r| r.store_id == store)?.replica_id;
        if known.leader == replica {
            return None;
        }
        let mut next = self.clone();
        let mut changed = ShardRoute::clone(known);
        changed.leader = replica;
        next.shards.replace(index, changed);
        Some(next)
    }

    /// In time linear in the shards: when a store dies, a router sends update after update.
    fn keep_newer_of(&mut self, old: &RouteTable) {
        let known: HashMap<u64, &Arc<ShardRoute>> = old.shards.iter().map(|s| (s.id, s)).collect();
        let newer =
            |ours: &Arc<ShardRoute>| known.get(&ours.id).filter(|s| s.is_newer_than(ours)).copied().cloned();
        if let Some(kept) = self.overlay(self.shards.iter().filter_map(newer).collect()) {
            *self = kept;
        }
        for index in 0..self.shards.len() {
            let shard = &self.shards[index];
            let led = known.get(&shard.id).filter(|known| known.leader != 0);
            if let Some(kept) = led.and_then(|known| shard.with_leader(known.leader, known.term)) {
                self.shards.replace(index, kept);
            }
        }
    }

    /// Replaces what `reported` covers, if that is newer and leaves no hole.
    fn overlay(&self, reported: Vec<Arc<ShardRoute>>) -> Option<Self> {
        let is_news = |t: &Arc<ShardRoute>| {
            let mut over = self.shards.iter().filter(|s| s.id == t.id || overlaps(&s.range, &t.range));
            over.all(|s| if s.id == t.id { t.is_newer_than(s) } else { t.epoch.version > s.epoch.version })
        };
        let news: Vec<_> = reported.into_iter().filter(is_news).collect();
        if news.is_empty() {
            return None;
        }
        let displaced =
            |s: &&Arc<ShardRoute>| news.iter().any(|n| n.id == s.id || overlaps(&n.range, &s.range));
        let kept: Vec<_> = self.shards.iter().filter(|s| !displaced(s)).cloned().collect();
        let news = news.iter().map(|n| self.inherit_leader(n));
        let shards = ordered(kept.into_iter().chain(news).collect()).ok()?;
        Some(Self { shards, ..self.clone() })
    }

    /// A shard keeps its leader over a change of members.
    fn inherit_leader(&self, shard: &Arc<ShardRoute>) -> Arc<ShardRoute> {
        match self.shards.iter().find(|s| s.id == shard.id) {
            Some(known) if known.term > shard.term => {
                let mut heir = ShardRoute::clone(shard);
                (heir.leader, heir.term) = (known.leader, known.term);
                Arc::new(heir)
            }
            _ => shard.clone(),
        }
    }

    /// The shard that has `key`.
    pub fn locate(&self, key: &[u8]) -> &Arc<ShardRoute> {
        let behind = self.shards.count_up_to(key);
        &self.shards[behind.saturating_sub(1)]
    }

    /// The shard that has the last keys before `end`; empty: the last shard.
    pub fn locate_before(&self, end: &[u8]) -> &Arc<ShardRoute> {
        let behind = if end.is_empty() {
            self.shards.len()
        } else {
            self.shards.partition_point(|s| s.range.start < end)
        };
        &self.shards[behind.saturating_sub(1)]
    }

    /// All shards in key order.
    pub fn shards(&self) -> &[Arc<ShardRoute>] {
        &self.shards
    }

    /// How many shards there are.
    pub fn shard_count(&self) -> usize {
        self.shards.len()
    }

    /// Where a store is.
    pub fn address(&self, store: u64) -> Option<&str> {
        self.stores.get(&store).map(String::as_str)
    }

    /// Returns the ID and the address of each store of the table.
    pub fn addresses(&self) -> impl Iterator<Item = (u64, &str)> {
        self.stores.iter().map(|(store, address)| (*store, address.as_str()))
    }

    /// None: it has none.
    pub fn zone(&self, store: u64) -> Option<&str> {
        self.zones.get(&store).map(String::as_str)
    }

    /// For a comparison with another.
    pub fn outline(&self) -> Outline<'_> {
        let shards = self.shards.iter().map(|s| ShardOutline {
            id: s.id,
            start: &s.range.start,
            epoch: s.epoch.into(),
            replicas: &s.replicas,
            leader: s.leader,
            term: s.term,
        });
        let addresses = self.stores.iter().map(|(id, address)| (*id, &address[..])).collect();
        Outline { table_id: self.table_id, version: self.version.1, shards: shards.collect(), addresses }
    }

    /// Back to the wire form, for the cache on disk.
    pub fn to_snapshot(&self) -> v1::TableRoute {
        let partitioning = match self.partitioning {
            Partitioning::Range => v1::Partitioning::Range,
            Partitioning::Hash => v1::Partitioning::Hash,
        };
        let shard = |s: &Arc<ShardRoute>| v1::RouteShard {
            shard: Some(v1::Shard {
                shard_id: s.id,
                table_id: self.table_id,
                range: Some(s.range.clone().into()),
                epoch: Some(s.epoch.into()),
                replicas: s.replicas.clone(),
                version_base: 0,
            }),
            leader_replica_id: s.leader,
            term: s.term,
        };
        let store = |(id, address): (&u64, &String)| v1::RouteStore {
            store_id: *id,
            address: address.clone(),
            zone: self.zone(*id).unwrap_or_default().into(),
        };
        v1::TableRoute {
            table_id: self.table_id,
            name: self.name.clone(),
            partitioning: partitioning as i32,
            version: Some(v1::RouteVersion { incarnation: self.version.0, version: self.version.1 }),
            shards: self.shards.iter().map(shard).collect(),
            stores: self.stores.iter().map(store).collect(),
            digest: self.digest,
            stale: true,
            hash_tags: self.hash_tags,
            key_conversion: self.key_conversion,
            expects_tagged_keys: self.expects_tagged_keys,
            key_fence_ms: self.key_fence_ms,
            has_split_hold: true,
            splits_blocked: self.splits_blocked,
            format_level: self.format_level,
            converted_level: self.converted_level,
            is_tracked: self.is_tracked,
            link: (self.link.site != 0).then(|| self.link.into()),
        }
    }
}

#[cfg(test)]
impl RouteTable {
    /// With these shards, whatever they are: as it would be without its rules.
    pub fn unchecked(&self, shards: Vec<v1::Shard>) -> Self {
        Self {
            shards: shards
                .into_iter()
                .map(|shard| Arc::new(ShardRoute::new(shard, 0, 0)))
                .collect::<Vec<_>>()
                .into(),
            ..self.clone()
        }
    }
}

fn zones(stores: &[v1::RouteStore]) -> impl Iterator<Item = (u64, String)> {
    stores.iter().filter(|s| !s.zone.is_empty()).map(|s| (s.store_id, s.zone.clone()))
}

fn overlaps(a: &KeyRange, b: &KeyRange) -> bool {
    !a.intersect(b).is_empty()
}

fn ordered(mut shards: Vec<Arc<ShardRoute>>) -> Result<Shards, Refused> {
    shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
    let (Some(first), Some(last)) = (shards.first(), shards.last()) else { return Err(Refused::Empty) };
    // A shard without keys would hide the one that begins where it does.
    let joins =
        |w: &[Arc<ShardRoute>]| w[0].range.end == w[1].range.start && w[0].range.start < w[1].range.start;
    let joined = shards.windows(2).all(joins);
    if first.range.start != Bytes::new() || !last.range.end.is_empty() || !joined {
        return Err(Refused::Hole);
    }
    Ok(shards.into())
}

/// Whom to ask: the leader unless it was asked or does not answer, else a replica that was not asked.
/// `salt` spreads clients over replicas. `None`: nobody is left.
pub(crate) fn pick(shard: &ShardRoute, salt: u64, avoid: impl Fn(u64) -> bool) -> Option<u64> {
    if let Some(leader) = shard.leader_store().filter(|store| !avoid(*store)) {
        return Some(leader);
    }
    let voters: Vec<u64> =
        shard.replicas.iter().filter(|r| r.role() == v1::Role::Voter).map(|r| r.store_id).collect();
    let all: Vec<u64> =
        if voters.is_empty() { shard.replicas.iter().map(|r| r.store_id).collect() } else { voters };
    let len = all.len();
    let start = if len == 0 { 0 } else { (salt % len as u64) as usize };
    (0..len).map(|i| all[(start + i) % len]).find(|store| !avoid(*store))
}
