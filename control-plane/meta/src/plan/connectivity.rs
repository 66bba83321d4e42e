//! The broken links between stores that are both running.
//!
//! A store reports the stores that do not answer it. That means a broken link only if the other store has been sending its
//! own heartbeats all that time. A link is remembered for `suspect_ms` after its repair, so that leaders do not follow one that flaps.

use super::{Observations, Settings, View};
use crate::impairment::{Impairment, StoreConditions};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, DiskTrouble};

/// After a restart or a pause, a store needs this long to be reached again by its peers, and to be reported so.
const SETTLED_AFTER_MS: u64 = 10_000;
/// A store that has died misses heartbeats for longer than this before its peers report it.
const RUNNING_SILENT_MS_MAX: u64 = 5_000;

/// A link from one store that is broken, or was lately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkFault {
    /// The latest heartbeat has reported it.
    pub is_current: bool,
    reported_ms: u64,
}

impl Observations {
    /// Takes the list of unreachable stores from a heartbeat.
    pub(super) fn note_unreachable(
        &mut self,
        store_id: u64,
        unreachable: &[u64],
        now_ms: u64,
        settings: &Settings,
    ) {
        let is_running = |id: &u64| {
            self.store(*id).is_some_and(|seen| {
                let is_settled =
                    seen.blinked_ms.is_none_or(|at| now_ms.saturating_sub(at) >= SETTLED_AFTER_MS);
                let is_heard = now_ms.saturating_sub(seen.last_ms) <= RUNNING_SILENT_MS_MAX;
                is_settled && is_heard && seen.stats.uptime_ms >= SETTLED_AFTER_MS && !seen.stopping
            })
        };
        let broken: Vec<u64> = unreachable.iter().copied().filter(is_running).collect();
        let Some(seen) = self.stores.get_mut(&store_id) else { return };
        seen.link_faults.retain(|_, fault| {
            fault.is_current = false;
            now_ms.saturating_sub(fault.reported_ms) < settings.suspect_ms
        });
        seen.link_faults
            .extend(broken.into_iter().map(|id| (id, LinkFault { is_current: true, reported_ms: now_ms })));
    }
}

impl StoreConditions for View<'_> {
    fn is_disk_stalled(&self, store_id: u64) -> bool {
        self.disk_trouble(store_id) == DiskTrouble::Stalled
    }

    fn is_link_broken(&self, from: u64, to: u64) -> bool {
        let fault = self.fresh(from).and_then(|seen| seen.link_faults.get(&to));
        fault.is_some_and(|fault| fault.is_current) && self.is_fresh(to)
    }
}

impl View<'_> {
    /// Returns what a store says about the disk of its log now.
    pub fn disk_trouble(&self, store_id: u64) -> DiskTrouble {
        self.fresh(store_id).map_or(DiskTrouble::None, |seen| seen.stats.disk_trouble())
    }

    /// Returns why a replica whose store is running cannot acknowledge writes, if it cannot.
    pub fn impairment_of(
        &self,
        replica: &v1::Replica,
        leader: Option<super::LeaderView<'_>>,
    ) -> Option<Impairment> {
        let mut peers = leader.iter().flat_map(|leader| &leader.report.peers);
        let is_stalled = peers.any(|peer| peer.replica_id == replica.replica_id && peer.is_stalled);
        self.impairment(replica.store_id, leader.map(|leader| leader.store_id), is_stalled)
    }

    /// Returns the running stores that a store cannot reach now.
    pub fn unreachable_from(&self, from: u64) -> impl Iterator<Item = u64> + '_ {
        let faults = self.fresh(from).into_iter().flat_map(|seen| seen.link_faults.keys().copied());
        faults.filter(move |to| self.is_link_broken(from, *to))
    }

    /// Returns true if a store has had no broken link to any member of a shard lately.
    pub(super) fn reaches_members(&self, store_id: u64, shard: &v1::Shard) -> bool {
        let faults = self.fresh(store_id).map(|seen| &seen.link_faults);
        faults
            .is_none_or(|faults| shard.replicas.iter().all(|replica| !faults.contains_key(&replica.store_id)))
    }

    /// Returns the other ends of the broken links of each store, in either direction.
    pub fn broken_links(&self) -> &BTreeMap<u64, BTreeSet<u64>> {
        self.broken_links.get_or_init(|| {
            let mut links = BTreeMap::<u64, BTreeSet<u64>>::new();
            for from in self.part().map(|store| store.store_id) {
                for to in self.unreachable_from(from) {
                    links.entry(from).or_default().insert(to);
                    links.entry(to).or_default().insert(from);
                }
            }
            links
        })
    }

    /// Returns true if a store has more broken links than a store at the other end of one, so that the fault is probably its own.
    pub fn is_isolated(&self, store_id: u64) -> bool {
        let links = self.broken_links();
        let has_fewer = |own: &BTreeSet<u64>| own.iter().any(|other| links[other].len() < own.len());
        links.get(&store_id).is_some_and(has_fewer)
    }
}
