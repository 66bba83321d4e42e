//! The problems of stores and tables, grouped by cause. It is pure.
//!
//! A shard that is degraded because a store is silent counts against that store. Only the remaining faults are reported
//! for tables, with one line for all tables that have the same fault.

use super::impaired;
use super::problem::{Cause, some_of, span};
use crate::control::census::{Census, Counted};
use crate::control::describe::{ELECTS, Health, is_full, short_words, store_condition};
use std::collections::{BTreeMap, BTreeSet};
use undb_meta::Impairment;
use undb_meta::destruction::is_superseded;
use undb_meta::plan::View;
use undb_proto::v1::{self, DisruptionKind, StoreState, TableState};

/// More silent stores share one line.
const STORE_LINES_MAX: usize = 5;

/// What is wrong with a table, apart from what silent stores explain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::control) enum TableFault {
    /// The number of missing key ranges.
    Holes(usize),
    NoLeader,
    Condition(String),
    UnderReplicated,
    Creating,
}

/// The state of one table.
#[derive(Debug, Default, PartialEq)]
pub(in crate::control) struct Damage {
    pub fault: Option<TableFault>,
    /// The silent stores of its degraded shards. The value is true if one of those shards is unavailable.
    pub silent_stores: BTreeMap<u64, bool>,
    /// The same for stores whose replicas have lost writes that they acknowledged.
    pub forgetful_stores: BTreeMap<u64, bool>,
    /// The same for stores whose replicas acknowledge nothing, although their disk is not stalled and their links work.
    pub lagging_stores: BTreeMap<u64, bool>,
}

impl Damage {
    /// Depends only on what the census watches.
    pub fn of(view: &View<'_>, table: &v1::TableRecord, health: &Health) -> Self {
        let (mut silent_stores, mut holes) = (BTreeMap::<u64, bool>::new(), 0);
        let (mut forgetful_stores, mut lagging_stores) =
            (BTreeMap::<u64, bool>::new(), BTreeMap::<u64, bool>::new());
        let (mut lacks_leader, mut lacks_replica) = (false, false);
        let is_complete = health.available == health.shards && health.under_replicated == 0;
        let is_member =
            |store: &v1::StoreRecord| store.state() != StoreState::StoreRemoved && !is_superseded(store);
        let is_silent = |id: &u64| !view.is_fresh(*id) && view.state.store(*id).is_some_and(is_member);
        for record in view.table_shards(table.table_id).iter().take_while(|_| !is_complete) {
            let Some(shard) = &record.shard else { continue };
            let is_unavailable = record.bootstrapping || view.serving_leader(shard.shard_id).is_none();
            if !is_unavailable && view.live_voters(record) >= table.replication as usize {
                continue;
            }
            holes += usize::from(record.is_hole);
            let mut is_explained = false;
            for id in shard.replicas.iter().map(|replica| replica.store_id).filter(is_silent) {
                *silent_stores.entry(id).or_default() |= is_unavailable && !record.bootstrapping;
                is_explained = true;
            }
            for (id, report) in view.reports_of(shard.shard_id) {
                if report.has_forgotten {
                    *forgetful_stores.entry(id).or_default() |= is_unavailable;
                }
                // The census has a line for each replica that has diverged.
                is_explained |= report.has_forgotten || report.has_diverged && !is_unavailable;
            }
            lacks_leader |= is_unavailable && !is_explained;
            let leader = view.leader(shard.shard_id);
            for impairment in
                view.running_voters(record).filter_map(|replica| view.impairment_of(replica, leader))
            {
                if let Impairment::NotAcknowledging(id) = impairment {
                    *lagging_stores.entry(id).or_default() |= is_unavailable;
                }
                is_explained = true;
            }
            lacks_replica |= !is_explained;
        }
        let fault = match () {
            () if !table.condition.is_empty() => Some(TableFault::Condition(short_words(&table.condition))),
            () if table.state() == TableState::TableCreating => Some(TableFault::Creating),
            () if holes > 0 => Some(TableFault::Holes(holes)),
            () if lacks_leader => Some(TableFault::NoLeader),
            () => lacks_replica.then_some(TableFault::UnderReplicated),
        };
        Self { fault, silent_stores, forgetful_stores, lagging_stores }
    }
}

/// The tables that suffer from some silent stores.
#[derive(Default)]
struct Impact<'a> {
    unavailable: BTreeSet<&'a str>,
    degraded: BTreeSet<&'a str>,
    replication_max: u32,
}

impl<'a> Impact<'a> {
    fn add(&mut self, table: &'a Counted, is_unavailable: bool) {
        let tables = if is_unavailable { &mut self.unavailable } else { &mut self.degraded };
        tables.insert(&table.usage.name);
        self.replication_max = self.replication_max.max(table.usage.replication);
    }

    fn describe(&self) -> String {
        match (self.unavailable.is_empty(), self.degraded.is_empty()) {
            (false, _) => format!("; shards of {} are unavailable", some_of("table", &self.unavailable)),
            (true, false) => format!("; shards of {} lack a replica", some_of("table", &self.degraded)),
            (true, true) => String::new(),
        }
    }
}

/// Returns the problems of stores, followed by the remaining problems of tables.
pub(in crate::control) fn problems(view: &View<'_>, census: &Census) -> Vec<v1::HealthProblem> {
    let mut problems = store_problems(view, census);
    problems.extend(impaired::problems(view));
    problems.extend(forgetful_stores(census));
    problems.extend(lagging_stores(view, census));
    let mut by_fault: BTreeMap<&TableFault, Vec<&Counted>> = BTreeMap::new();
    for table in census.tables.values() {
        if let Some(fault) = &table.damage.fault {
            by_fault.entry(fault).or_default().push(table);
        }
    }
    problems.extend(by_fault.into_iter().flat_map(|(fault, tables)| table_problems(view, fault, &tables)));
    for (shard_id, lines) in &census.replica_problems {
        problems.extend(lines.iter().map(|line| Cause::Store.problem(format!("shard {shard_id}"), line)));
    }
    problems
}

fn store_problems(view: &View<'_>, census: &Census) -> Vec<v1::HealthProblem> {
    if view.part().next().is_none() {
        return vec![
            Cause::Store.problem("stores", "no store has registered yet; start some with `undb run store`"),
        ];
    }
    let affected: BTreeSet<u64> =
        census.tables.values().flat_map(|table| table.damage.silent_stores.keys()).copied().collect();
    let (mut problems, mut silent) = (Vec::new(), BTreeMap::<Cause, Vec<&v1::StoreRecord>>::new());
    let stopped = stopped_classes(view);
    let is_needed = |store: &&v1::StoreRecord| {
        affected.contains(&store.store_id) || !stopped.contains_key(store.store_cluster.as_str())
    };
    for store in view.part().filter(is_needed) {
        let (id, (condition, reason)) = (store.store_id, store_condition(view, store));
        let line = || format!("store {id} at {}: {condition}, {reason}", store.address);
        let is_restarting = view.lease(id).is_some_and(|lease| {
            lease.kind() == DisruptionKind::Restart && view.now.wall_ms < lease.expires_at_ms
        });
        if matches!(condition, "Down" | "Disconnected" | "Unknown") || affected.contains(&id) {
            let cause = match condition {
                _ if is_restarting => Cause::Maintenance,
                "Unknown" => Cause::Starting,
                _ => Cause::Store,
            };
            silent.entry(cause).or_default().push(store);
        } else if condition == "Stopping" {
            problems
                .push(Cause::Maintenance.problem(format!("store {id}"), line() + "; no action is needed"));
        } else if is_full(view, id) {
            // Only a leader refuses writes. It stays on a full disk if the others have no quorum with space.
            let is_outage = view.led_count(id) > 0;
            problems.push(v1::HealthProblem {
                is_outage,
                ..Cause::Store.problem(format!("disk of store {id}"), line())
            });
        }
    }
    for (cause, stores) in silent {
        let per_line = if stores.len() > STORE_LINES_MAX { stores.len() } else { 1 };
        problems.extend(stores.chunks(per_line).map(|stores| silent_stores(view, census, cause, stores)));
    }
    problems
}

fn impacts(census: &Census, stores: fn(&Damage) -> &BTreeMap<u64, bool>) -> BTreeMap<u64, Impact<'_>> {
    let mut impacts = BTreeMap::<u64, Impact<'_>>::new();
    for table in census.tables.values() {
        for (id, is_unavailable) in stores(&table.damage) {
            impacts.entry(*id).or_default().add(table, *is_unavailable);
        }
    }
    impacts
}

/// Returns one problem for each store with replicas that acknowledge nothing, unless its full disk explains that.
fn lagging_stores(view: &View<'_>, census: &Census) -> Vec<v1::HealthProblem> {
    let problem = |(id, impact): (u64, Impact<'_>)| {
        let message = format!(
            "store {id} has replicas that do not acknowledge writes{}; wait while it catches up, and if this lasts, {}",
            impact.describe(),
            impaired::RUNBOOK
        );
        Cause::Store.problem(format!("replicas of store {id}"), message)
    };
    impacts(census, |damage| &damage.lagging_stores)
        .into_iter()
        .filter(|(id, _)| !is_full(view, *id))
        .map(problem)
        .collect()
}

/// Returns one problem for each store whose disk lacks writes that it has acknowledged.
fn forgetful_stores(census: &Census) -> impl Iterator<Item = v1::HealthProblem> {
    impacts(census, |damage| &damage.forgetful_stores).into_iter().map(|(id, impact)| {
        let is_outage = !impact.unavailable.is_empty();
        let advice = match is_outage {
            true => "start the other stores of those shards, or see docs/operate/runbooks/restored-volume.md",
            false => "its replicas are being refilled, so no action is needed",
        };
        let message = format!(
            "store {id} has lost writes that it acknowledged, because its disk is an older copy or is corrupt{}; {advice}",
            impact.describe()
        );
        v1::HealthProblem { is_outage, ..Cause::Store.problem(format!("lost writes of store {id}"), message) }
    })
}

/// Returns the StoreClusters that have only deleted tables and no running store, with the names of those tables.
/// This is what remains of a StoreCluster that was deleted while its tables are retained.
fn stopped_classes<'a>(view: &View<'a>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let is_deleted = |table: &&v1::TableRecord| table.state() == TableState::TableDeleted;
    let mut classes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for table in view.state.tables().filter(is_deleted) {
        classes.entry(&table.store_cluster).or_default().push(&table.name);
    }
    let in_use = view.state.tables().filter(|table| !is_deleted(table)).map(|table| &table.store_cluster);
    let running = view.part().filter(|store| view.is_fresh(store.store_id)).map(|store| &store.store_cluster);
    for class in in_use.chain(running) {
        classes.remove(class.as_str());
    }
    classes.retain(|class, _| view.part().any(|store| store.store_cluster == *class));
    classes
}

/// Returns a warning for each StoreCluster whose stopped stores are no problem, because no client needs them.
pub(in crate::control) fn stopped_class_warnings(view: &View<'_>) -> Vec<String> {
    let warning = |(class, tables): (&str, Vec<&str>)| {
        format!(
            "the stores of StoreCluster {class} have stopped, and hold the deleted {}; start them before you \
             undelete a table, or end its retention with `undb delete table NAME --now --kept`",
            some_of("table", tables)
        )
    };
    stopped_classes(view).into_iter().map(warning).collect()
}

/// `stores` is not empty.
fn silent_stores(
    view: &View<'_>,
    census: &Census,
    cause: Cause,
    stores: &[&v1::StoreRecord],
) -> v1::HealthProblem {
    let ids: BTreeSet<u64> = stores.iter().map(|store| store.store_id).collect();
    let mut impact = Impact::default();
    for table in census.tables.values() {
        for (_, is_unavailable) in table.damage.silent_stores.iter().filter(|(id, _)| ids.contains(id)) {
            impact.add(table, *is_unavailable);
        }
    }
    let (subject, state, it) = match stores {
        [store] => {
            let (id, (condition, reason)) = (store.store_id, store_condition(view, store));
            let state = match condition {
                "Down" | "Disconnected" | "Unknown" => format!("{condition}, {reason}"),
                _ => format!("no heartbeat for {}", span(view.silent_ms(id))),
            };
            (format!("store {id}"), format!("store {id} at {}: {state}", store.address), "it")
        }
        _ => (
            format!("many stores ({})", cause.name()),
            format!("{} do not respond", some_of("store", &ids)),
            "them",
        ),
    };
    let has_spare = |class: &str| {
        view.stores_of(class).filter(|other| view.is_fresh(other.store_id)).count()
            >= impact.replication_max as usize
    };
    let classes: BTreeSet<&str> = stores.iter().map(|store| store.store_cluster.as_str()).collect();
    let is_outage = !impact.unavailable.is_empty() && cause != Cause::Starting;
    let advice = match cause {
        Cause::Starting => "wait a few seconds for the first heartbeat".to_owned(),
        _ if is_outage => format!("start {it}, or after a permanent loss see `undb help recover`"),
        Cause::Maintenance => "this is a planned restart, so no action is needed".to_owned(),
        _ if impact.degraded.is_empty() => format!("restart {it}, or remove {it} with `undb remove store`"),
        _ if classes.into_iter().all(has_spare) => {
            format!(
                "restart {it}, or the replicas are recreated on other stores after {}",
                span(view.patience_ms())
            )
        }
        _ => format!("restart {it} or add a store, because no other store can take the replicas"),
    };
    let cause = if is_outage { Cause::Store } else { cause };
    v1::HealthProblem {
        is_outage,
        ..cause.problem(subject, format!("{state}{}; {advice}", impact.describe()))
    }
}

fn table_problems(view: &View<'_>, fault: &TableFault, tables: &[&Counted]) -> Vec<v1::HealthProblem> {
    let names = some_of("table", tables.iter().map(|table| &table.usage.name));
    let sum = |count: fn(&Health) -> u64| tables.iter().map(|table| count(&table.health)).sum::<u64>();
    let shards = sum(|health| health.shards);
    vec![match fault {
        // Each table has a command of its own.
        TableFault::Holes(holes) => {
            return tables.iter().map(|table| missing_ranges(&table.usage.name, *holes)).collect();
        }
        TableFault::NoLeader => {
            let count = shards - sum(|health| health.available);
            let advice = match view.part().any(|store| is_full(view, store.store_id)) {
                true => "if this lasts, free space on the full disks, because an election needs a little",
                false => ELECTS,
            };
            let message =
                format!("{names}: {count} of {shards} shards have no leader with a majority; {advice}");
            Cause::Table.outage("shards without a leader", message)
        }
        TableFault::Condition(text) => {
            let kind = text.split(':').next().unwrap_or_default();
            Cause::Table.problem(format!("tables with {kind:.60}"), format!("{names}: {text}"))
        }
        TableFault::UnderReplicated => {
            let count = sum(|health| health.under_replicated);
            let message = format!(
                "{names}: {count} of {shards} shards lack a replica; the missing replicas are being recreated"
            );
            Cause::Table.problem("shards that lack a replica", message)
        }
        TableFault::Creating => {
            let verb = if tables.len() == 1 { "is" } else { "are" };
            Cause::Starting
                .problem("new tables", format!("{names} {verb} being created; no action is needed"))
        }
    }]
}

fn missing_ranges(name: &str, holes: usize) -> v1::HealthProblem {
    let message = format!(
        "table {name} has {holes} missing key ranges since metadata was rebuilt; start the stores that held \
         them, or accept their loss with `undb meta recover --config FILE --accept-data-loss {name}`"
    );
    Cause::Table.outage(format!("table {name}"), message)
}
