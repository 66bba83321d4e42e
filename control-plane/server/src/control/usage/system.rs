//! System tables: ordinary tables, marked by an annotation, in which UNDB keeps its own data.
//!
//! Older releases preserve the annotation and treat such a table like any other, so a rollback can read the metadata.
//!
//! Nobody should have to know that a system table exists in order to drain a store or to delete a StoreCluster. Cluster
//! control therefore chooses its StoreCluster and replication factor, and changes them when stores leave. This does not
//! depend on the process that uses the table.
//!
//! A reserved name instead of the annotation would need a new cluster level, because earlier releases could not read the
//! metadata after a rollback.
//!
//! ## Placement of the history table
//!
//! - Cluster control places it, even when no planner runs. It has three replicas if a StoreCluster has three stores, and
//!   otherwise one. Among equals, a StoreCluster with user tables is preferred.
//! - It gives way to a drain that nothing else blocks: it moves to another StoreCluster, or keeps a single replica. If you
//!   drain every store of a cluster that has no other table, it is deleted.

use super::super::shared::{Control, again};
use super::super::table_spec::parse_stored;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use undb_meta::State;
use undb_meta::plan::{Lost, View};
use undb_proto::v1::{self, ErrorCode, TableState, meta_command::Op};
use undb_proto::wire_error;
use undb_spec::{Object, ReplicationSpec, SYSTEM_TABLE as MARKER, Table};

const REPLICATION: u32 = 3;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn has_marker(table: &Table) -> bool {
    table.metadata.annotations.contains_key(MARKER)
}

pub(crate) fn is_system(record: &v1::TableRecord) -> bool {
    record.spec_json.contains(MARKER)
        && matches!(parse_stored(&record.spec_json), Ok(Object::Table(table)) if has_marker(&table))
}

/// Refuses to turn a user's table into a system table, or the reverse.
pub(crate) fn check_marker(known: &v1::TableRecord, wanted: &Table) -> Result<(), v1::Error> {
    let name = &known.name;
    let message = match (is_system(known), has_marker(wanted)) {
        (true, false) => format!("table {name} is a system table that UNDB manages; choose another name"),
        (false, true) => format!("table {name} already exists, and cannot become a system table"),
        _ => return Ok(()),
    };
    Err(wire_error(ErrorCode::AlreadyExists, message))
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Placement {
    store_cluster: String,
    replication: u32,
}

impl Placement {
    fn apply_to(self, mut table: Table) -> Table {
        table.spec.store_cluster = self.store_cluster;
        // A single replica must not keep its store from restarting.
        let min_available = (self.replication == 1).then_some(0);
        table.spec.replication = ReplicationSpec { factor: self.replication, min_available };
        table
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Keep,
    Move(Placement),
    /// Every store of the cluster is leaving, so there is nowhere to keep the table.
    Delete,
}

/// What a StoreCluster has to offer to a system table.
#[derive(Clone, Copy, Debug, Default)]
struct Candidate {
    /// Stores that are neither leaving nor lost.
    staying: u32,
    /// Stores that accept new replicas now.
    accepting: u32,
    /// Stores that were lost without being drained.
    failed: u32,
    /// The highest replication factor of its users' tables, or 0 if it has none.
    demand: u32,
}

impl Candidate {
    /// Full replication matters most. A StoreCluster that users have left is likely to be deleted soon.
    fn rank(self, replication: u32) -> (u32, bool) {
        (replication.min(REPLICATION), self.demand > 0)
    }
}

/// Returns the StoreClusters that have stores of their own.
fn candidates<'a>(view: &View<'a>) -> BTreeMap<&'a str, Candidate> {
    let mut candidates = BTreeMap::<&str, Candidate>::new();
    for store in view.part().filter(|store| view.state.store_cluster(&store.store_cluster).is_some()) {
        let (candidate, lost) =
            (candidates.entry(&store.store_cluster).or_default(), view.lost(store.store_id));
        candidate.staying += u32::from(lost.is_none());
        candidate.accepting += u32::from(view.takes_more(store.store_id));
        candidate.failed += u32::from(lost.is_some_and(|why| !Lost::is_planned(why)));
    }
    for table in view.state.tables().filter(|table| !table.purging) {
        let shares_default =
            view.settings.share_default_stores && !candidates.contains_key(&table.store_cluster[..]);
        let name = if shares_default { undb_meta::DEFAULT_NAME } else { &table.store_cluster };
        if let Some(candidate) = candidates.get_mut(name)
            && table.replication > candidate.demand
            && !is_system(table)
        {
            candidate.demand = table.replication;
        }
    }
    candidates
}

/// Returns the best placement that new replicas can reach now, with its rank. Ties go to `current`.
fn best(candidates: &BTreeMap<&str, Candidate>, current: &str) -> Option<((u32, bool), Placement)> {
    let replication =
        |candidate: &Candidate| if candidate.accepting >= REPLICATION { REPLICATION } else { 1 };
    let (name, candidate) = candidates
        .iter()
        .filter(|(_, candidate)| candidate.accepting > 0)
        .max_by_key(|&(name, c)| (c.rank(replication(c)), *name == current, c.accepting, Reverse(*name)))?;
    let placement = Placement { store_cluster: (*name).to_owned(), replication: replication(candidate) };
    Some((candidate.rank(placement.replication), placement))
}

fn decide(candidates: &BTreeMap<&str, Candidate>, store_cluster: &str, replication: u32) -> Decision {
    let here = candidates.get(store_cluster).copied().unwrap_or_default();
    let fits = here.staying >= replication;
    // A migration cannot finish during a large outage. And if users' tables lack stores too, giving up replicas would
    // help nobody.
    if (here.failed > 0 && here.failed >= here.staying) || (!fits && here.demand >= replication) {
        return Decision::Keep;
    }
    match best(candidates, store_cluster) {
        Some((rank, placement)) if !fits || rank > here.rank(replication) => Decision::Move(placement),
        _ if fits => Decision::Keep,
        _ if here.staying > 0 => {
            Decision::Move(Placement { store_cluster: store_cluster.into(), replication: 1 })
        }
        _ if !candidates.is_empty() && candidates.values().all(|c| c.staying + c.failed + c.demand == 0) => {
            Decision::Delete
        }
        _ => Decision::Keep,
    }
}

impl Control {
    /// Returns a new table as it is to be created: a system table gets its placement here.
    pub(in crate::control) fn place_if_system(&self, table: &Table) -> Result<Table, v1::Error> {
        if !has_marker(table) {
            return Ok(table.clone());
        }
        let best = self.view(&self.0.meta.state(), |view| best(&candidates(view), ""));
        let (_, placement) = best.ok_or_else(|| again("no store accepts new replicas now"))?;
        Ok(placement.apply_to(table.clone()))
    }

    async fn adjust(&self, epoch: u64, state: &State, record: &v1::TableRecord) -> Result<(), v1::Error> {
        match self.view(state, |view| decide(&candidates(view), &record.store_cluster, record.replication)) {
            Decision::Keep => {}
            Decision::Move(to) => {
                let Object::Table(table) = parse_stored(&record.spec_json)? else { return Ok(()) };
                // A system table has no records of users, and must be able to leave any StoreCluster.
                let table = Some(self.moved_record(record, &to.clone().apply_to(table), true)?);
                let op = v1::MoveTable { table, expected_revision: record.revision, ..Default::default() };
                self.propose_move(epoch, op).await?;
                let Placement { store_cluster, replication } = to;
                tracing::info!(table = record.name, store_cluster, replication, "moving a system table");
            }
            Decision::Delete => {
                let (name, table_id) = (record.name.clone(), record.table_id);
                let op = Op::DeleteTable(v1::DeleteTable { name, table_id, now: true, ..Default::default() });
                self.0.meta.propose(epoch, op).await?;
                self.0.reports.stirred.notify_one();
                tracing::warn!(
                    table = record.name,
                    "deleted a system table because every store is being drained"
                );
            }
        }
        Ok(())
    }
}

/// Keeps the system tables where they belong while this process holds the control lease. It never returns.
pub(crate) async fn keep_placed(control: Control) {
    let (mut known, mut ids) = (State::default(), BTreeSet::new());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Ok(epoch) = control.owned() else {
            (known, ids) = Default::default();
            continue;
        };
        let state = control.0.meta.state();
        for id in state.changed_since(&known).tables {
            match state.table(id).is_some_and(|t| t.state() != TableState::TableDeleted && is_system(t)) {
                true => ids.insert(id),
                false => ids.remove(&id),
            };
        }
        known = State::clone(&state);
        if ids.is_empty() || control.awaits_stores() {
            continue;
        }
        for record in ids.iter().filter_map(|id| state.table(*id)) {
            if let Err(error) = control.adjust(epoch, &state, record).await {
                tracing::debug!(
                    table = record.name,
                    error = error.message,
                    "cannot place a system table yet"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(stores: u32, demand: u32) -> Candidate {
        Candidate { staying: stores, accepting: stores, failed: 0, demand }
    }

    /// Decides for a table in the StoreCluster `a`.
    fn decided(replication: u32, a: Candidate, b: Option<Candidate>) -> Decision {
        let candidates = [("a", a)].into_iter().chain(b.map(|b| ("b", b))).collect();
        decide(&candidates, "a", replication)
    }

    fn to(store_cluster: &str, replication: u32) -> Decision {
        Decision::Move(Placement { store_cluster: store_cluster.into(), replication })
    }

    #[test]
    fn a_system_table_gives_way_only_if_nothing_else_blocks_a_drain() {
        assert_eq!(decided(3, healthy(2, 3), None), Decision::Keep);
        assert_eq!(decided(3, healthy(2, 1), None), to("a", 1));
        assert_eq!(decided(3, healthy(2, 1), Some(healthy(3, 0))), to("b", 3));
        assert_eq!(decided(3, Candidate { accepting: 0, ..healthy(2, 0) }, None), to("a", 1));
        assert_eq!(decided(1, healthy(0, 1), None), Decision::Keep);
        assert_eq!(decided(1, healthy(0, 0), Some(healthy(1, 0))), to("b", 1));
        assert_eq!(decided(1, healthy(0, 0), None), Decision::Delete);
    }

    #[test]
    fn a_system_table_regains_its_replicas_and_follows_the_tables_of_users() {
        assert_eq!(decided(1, healthy(3, 0), None), to("a", 3));
        assert_eq!(decided(3, healthy(3, 0), Some(healthy(3, 3))), to("b", 3));
        assert_eq!(decided(3, healthy(3, 0), Some(healthy(2, 1))), Decision::Keep);
        assert_eq!(decided(3, healthy(3, 1), Some(healthy(9, 3))), Decision::Keep);
    }

    #[test]
    fn restarts_and_outages_neither_move_nor_delete_a_system_table() {
        assert_eq!(
            decided(3, Candidate { accepting: 2, ..healthy(3, 1) }, Some(healthy(3, 3))),
            Decision::Keep
        );
        assert_eq!(decided(3, Candidate { failed: 3, ..healthy(0, 0) }, None), Decision::Keep);
        assert_eq!(decided(3, Candidate { failed: 2, ..healthy(1, 0) }, Some(healthy(3, 3))), Decision::Keep);
        assert_eq!(
            decided(1, healthy(0, 0), Some(Candidate { accepting: 0, ..healthy(1, 0) })),
            Decision::Keep
        );
    }
}
