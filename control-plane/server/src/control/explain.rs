//! `undb explain`: what is, what is wanted, what the plan would do now and why, and what it waits for.

use super::describe::{
    ELECTS, health, is_full, readable, shard_reason, short_words, store_condition, store_counts,
};
use super::health::placement::{self, Nodes};
use super::health::problem::span;
use super::shared::no_store;
use std::collections::BTreeSet;
use undb_meta::plan::{
    Action, Plan, Subject, View, balance_of_shard, balance_of_store, move_step, plan_and_waits, size,
};
use undb_proto::v1::{self, ErrorCode, Role, TableState};
use undb_proto::wire_error;
use undb_types::counted;

/// Lines of one sort in an answer; the rest is counted.
const LINES_MAX: usize = 20;
const FORGOTTEN: &str = "a leader: replicas that have lost acknowledged writes do not vote, so the shard needs a majority of \
                         the others, or `undb recover`; see docs/operate/runbooks/restored-volume.md";

/// The lines for one shard, store or table.
pub(super) fn lines(view: &View<'_>, kind: &str, name: &str) -> Result<Vec<String>, v1::Error> {
    let plan = plan_and_waits(view.state, view.observations, view.settings, view.now);
    match &kind.to_ascii_lowercase()[..] {
        "shard" | "shards" => explain_shard(view, &plan, number("shard", name)?),
        "store" | "stores" | "ust" => explain_store(view, &plan, number("store", name)?),
        "table" | "tables" | "utb" => explain_table(view, &plan, name),
        other => {
            let message = format!("cannot explain `{other}`; ask for a shard, a store or a table");
            Err(wire_error(ErrorCode::InvalidArgument, message))
        }
    }
}

fn number(kind: &str, name: &str) -> Result<u64, v1::Error> {
    name.parse().map_err(|_| {
        let message = format!("`{name}` is not a {kind} id; `undb get {kind}s` lists them");
        wire_error(ErrorCode::InvalidArgument, message)
    })
}

fn explain_shard(view: &View<'_>, plan: &Plan, id: u64) -> Result<Vec<String>, v1::Error> {
    let missing =
        || wire_error(ErrorCode::NotFound, format!("there is no shard {id}; `undb get shards` lists them"));
    let record = view.state.shard(id).ok_or_else(missing)?;
    let shard = record.shard.as_ref().ok_or_else(missing)?;
    let table = view.state.table(shard.table_id).ok_or_else(missing)?;
    let epoch = shard.epoch.unwrap_or_default();
    let range = shard.range.clone().unwrap_or_default();
    let mut lines = vec![format!(
        "shard {id} of table {}, keys {}..{}, epoch {}.{}",
        table.name,
        readable(table, &range.start),
        readable(table, &range.end),
        epoch.version,
        epoch.conf
    )];
    lines.extend(shard.replicas.iter().map(|r| replica_line(view, id, r)));
    let reason = shard_reason(view, table, record, shard);
    lines.push(match reason.is_empty() {
        true => "is healthy: it has all its replicas and a leader".into(),
        false => format!("is not healthy: {reason}"),
    });
    let voters = shard.replicas.iter().filter(|replica| replica.role() == Role::Voter).count();
    if !record.bootstrapping && (1..=voters / 2).contains(&view.live_voters(record)) {
        lines.push(
            "has lost its quorum; if its missing stores will never return, `undb recover` can force it back into service"
                .into(),
        );
    }
    lines.push(format!(
        "wanted: {} (voters) on stores of StoreCluster {}; at least {} of them available",
        counted(table.replication, "replica"),
        table.store_cluster,
        table.min_available
    ));
    if let Some(found) = view.state.replica_move(id) {
        lines.push(format!(
            "move: from store {} to store {}: {}",
            found.from_store_id,
            found.to_store_id,
            move_step(view, found)
        ));
    }
    lines.extend(balance_of_shard(view, record));
    for replica in &shard.replicas {
        lines.extend(lease_line(view, replica.store_id));
    }
    let replicas: Vec<u64> = shard.replicas.iter().map(|r| r.replica_id).collect();
    let concerns = |action: &Action| match action.subject() {
        Subject::Shard(shard_id) | Subject::Move(shard_id) => shard_id == id,
        Subject::Replica(replica_id) => {
            replicas.contains(&replica_id)
                || matches!(action, Action::DestroyReplica { shard_id, .. } if *shard_id == id)
        }
        Subject::Table(_) | Subject::Store(_) | Subject::Cluster => false,
    };
    let waits = plan.waits.iter().filter(|w| w.shard_id == id).map(|w| w.reason.clone());
    let turn =
        super::migrations::line(view, table).filter(|_| undb_meta::plan::awaits_turn(view, table, record));
    let turn = turn.map(|line| format!("its turn in {line}"));
    ahead(&mut lines, plan, concerns, waits.chain(turn).chain(outside(view, &[shard])).collect());
    Ok(lines)
}

/// What shards wait for that no plan can do.
fn outside(view: &View<'_>, shards: &[&v1::Shard]) -> Vec<String> {
    let stores: BTreeSet<u64> = shards.iter().flat_map(|s| &s.replicas).map(|r| r.store_id).collect();
    let mut waits: Vec<String> = stores.iter().filter_map(|id| silence(view, *id)).collect();
    let has_silent_store = !waits.is_empty();
    waits.extend(stores.iter().flat_map(|id| repairs(view, *id)));
    waits.extend(shards.iter().filter_map(|shard| unfinished_transactions(view, shard.shard_id)));
    let is_unled = |s: &&v1::Shard| !s.replicas.is_empty() && view.serving_leader(s.shard_id).is_none();
    let has_forgotten = |s: &&v1::Shard| view.reports_of(s.shard_id).any(|(_, report)| report.has_forgotten);
    if shards.iter().filter(|s| is_unled(s)).any(has_forgotten) {
        waits.push(FORGOTTEN.into());
    } else if !has_silent_store && shards.iter().any(is_unled) {
        waits.push(format!("a leader election: {ELECTS}"));
    }
    let leaders =
        shards.iter().flat_map(|s| view.reports_of(s.shard_id)).filter(|(_, report)| report.is_leader);
    let full: BTreeSet<u64> = leaders.map(|(id, _)| id).filter(|id| is_full(view, *id)).collect();
    waits.extend(full.iter().map(|id| {
        let kept = snapshots_at(view, *id).map(|kept| format!("it {}; ", snapshot_words(kept)));
        format!(
            "space on store {id}, whose leaders reject writes; {}see docs/operate/runbooks/full-disk.md",
            kept.unwrap_or_default()
        )
    }));
    waits
}

/// Returns the snapshots that a store keeps now, if there are any.
fn snapshots_at(view: &View<'_>, store_id: u64) -> Option<v1::PinnedSnapshots> {
    view.fresh(store_id)?.stats.snapshots
}

/// Describes a store's snapshots. The store is the subject of the sentence.
fn snapshot_words(kept: v1::PinnedSnapshots) -> String {
    let (snapshots, age) = (counted(kept.count, "snapshot"), span(kept.oldest_seconds.saturating_mul(1000)));
    let words = format!("keeps {snapshots}, the oldest for {age}");
    // Sizes are shown in whole KiB.
    if kept.retained_bytes < 1024 {
        return words;
    }
    format!("{words}, and cannot free {} of garbage because of them", size(kept.retained_bytes))
}

/// Describes the store of these shards whose snapshots hold back the most. Stores do not report the tables of their snapshots.
fn snapshot_line(view: &View<'_>, shards: &[&v1::Shard]) -> Option<String> {
    let stores: BTreeSet<u64> = shards.iter().flat_map(|s| &s.replicas).map(|r| r.store_id).collect();
    let keeping: Vec<_> = stores.into_iter().filter_map(|id| Some((id, snapshots_at(view, id)?))).collect();
    let &(id, kept) = keeping.iter().max_by_key(|(_, kept)| (kept.retained_bytes, kept.oldest_seconds))?;
    Some(format!(
        "snapshots of this or other tables are open on {}; store {id} {}",
        counted(keeping.len(), "store"),
        snapshot_words(kept)
    ))
}

/// Describes the old locks or commit records that a shard's leader reports.
fn unfinished_transactions(view: &View<'_>, shard_id: u64) -> Option<String> {
    let report = view.leader(shard_id)?.report.locks?;
    let home_table = view.state.table(report.home_table_id).map(|table| &table.name[..]);
    Some(lock_line(shard_id, &report, home_table))
}

fn lock_line(shard_id: u64, report: &v1::LockReport, home_table: Option<&str>) -> String {
    if report.locks == 0 {
        return format!(
            "shard {shard_id} has committed {} that other shards have not finished yet, so it cannot be \
             split or merged; `undb status` shows the shards that are unavailable",
            counted(report.records, "transaction")
        );
    }
    let home = report.home_shard_id;
    format!(
        "shard {shard_id} holds {}, the oldest for {}. Its keys are unavailable until the transaction's \
         home, shard {home} of {}, answers; see `undb explain shard {home}`",
        counted(report.locks, "transaction lock"),
        span(report.oldest_lock_ms),
        home_table.map_or("a purged table".into(), |name| format!("table {name}")),
    )
}

/// A store that may come back by itself; what is under a lease or given up has lines of its own.
fn silence(view: &View<'_>, store_id: u64) -> Option<String> {
    if view.is_fresh(store_id) || view.lease(store_id).is_some() || view.lost(store_id).is_some() {
        return None;
    }
    let (silent, patience) = (span(view.waited_ms(store_id)), span(view.patience_ms()));
    Some(format!(
        "store {store_id} has been unresponsive for {silent}; start it. After {patience} it counts as \
         down, and its replicas are recreated if other stores can take them"
    ))
}

/// What an administrator must repair at a running store.
fn repairs(view: &View<'_>, store_id: u64) -> impl Iterator<Item = String> {
    use super::health::impaired::{RUNBOOK, reasons};
    reasons(view, store_id).map(move |reason| format!("a repair at store {store_id}: {reason}; {RUNBOOK}"))
}

fn replica_line(view: &View<'_>, shard_id: u64, replica: &v1::Replica) -> String {
    let (id, store_id) = (replica.replica_id, replica.store_id);
    let leader = view.leader(shard_id);
    let role = match replica.role() {
        _ if leader.is_some_and(|l| l.report.replica_id == id) => "leader",
        Role::Learner => "learner, does not vote yet",
        _ => "voter",
    };
    let is = match view.report(store_id, id) {
        None => "does not answer".into(),
        Some(report) if !report.fault.is_empty() => format!("does not serve: {}", report.fault),
        Some(_) if let Some(impairment) = view.impairment_of(replica, leader) => {
            format!("does not count: {impairment}")
        }
        Some(report) => match leader {
            Some(leader) => {
                format!("{} entries behind", leader.report.last_index.saturating_sub(report.last_index))
            }
            None => "answers".into(),
        },
    };
    let lost = view.lost_replica(replica).map_or_else(String::new, |why| format!("; its store {why}"));
    format!("replica {id} on store {store_id}: {role}, {is}{lost}")
}

fn lease_line(view: &View<'_>, store_id: u64) -> Option<String> {
    let lease = view.lease(store_id)?;
    let left_ms = lease.expires_at_ms.saturating_sub(view.now.wall_ms);
    let until = match left_ms {
        0 => "expired, so its stores still count as down".to_owned(),
        _ => format!("its holder has {} s left to renew it", left_ms.div_ceil(1000)),
    };
    let words = super::describe::lease_words(lease);
    Some(format!("store {store_id} is under disruption lease {}: {words}, {until}", lease.lease_id))
}

fn explain_store(view: &View<'_>, plan: &Plan, id: u64) -> Result<Vec<String>, v1::Error> {
    let store = view.state.store(id).ok_or_else(|| no_store(id))?;
    let (condition, reason) = store_condition(view, store);
    let (replicas, leaders) = store_counts(view, id);
    let reason = if reason.is_empty() { reason } else { format!(": {reason}") };
    let zone = if store.zone.is_empty() { "no zone".to_owned() } else { format!("zone {}", store.zone) };
    let mut lines = vec![
        format!("store {id} at {}, StoreCluster {}, {zone}", store.address, store.store_cluster),
        format!("is {condition}{reason}; {}, {}", counted(replicas, "replica"), counted(leaders, "leader")),
    ];
    let mut balance = balance_of_store(view, store);
    // The first line names the roll group, which would only repeat the zone.
    if let (undb_meta::RollGroup::Zone(_), Some(first)) =
        (undb_meta::roll_group(view.state, id), balance.first_mut())
    {
        *first = "a rolling update may restart it together with the other stores of its zone".into();
    }
    lines.extend(balance);
    lines.extend(lease_line(view, id));
    lines.extend(snapshots_at(view, id).map(snapshot_words));
    if let Some(why) = view.leaders_leave(id) {
        lines.push(format!("wanted: no leaders on it, because {why}"));
    }
    if let Some(why) = view.lost(id) {
        lines.push(format!("wanted: no replicas on it, because it {why}"));
    }
    if view.lost(id).is_none()
        && let Some(why) = view.refuses(id)
    {
        lines.push(format!("it takes no new replicas now: it {why}"));
    }
    let on = |shard_id: u64| {
        let shard = view.state.shard(shard_id).and_then(|s| s.shard.as_ref());
        shard.is_some_and(|s| s.replicas.iter().any(|r| r.store_id == id))
    };
    let concerns = |action: &Action| match action {
        Action::CreateReplica { store_id, .. } | Action::DestroyReplica { store_id, .. } => *store_id == id,
        Action::PlaceReplicas { stores, .. } if stores.contains(&id) => true,
        Action::Balance(op) if op.to_store_id == id => true,
        other => match other.subject() {
            Subject::Shard(shard_id) | Subject::Move(shard_id) => on(shard_id),
            Subject::Store(store_id) => store_id == id,
            Subject::Replica(_) | Subject::Table(_) | Subject::Cluster => false,
        },
    };
    let waits = plan.waits.iter().filter(|w| w.store_id == id);
    let waits = waits.map(|w| format!("shard {}: {}", w.shard_id, w.reason));
    ahead(&mut lines, plan, concerns, waits.chain(silence(view, id)).chain(repairs(view, id)).collect());
    Ok(lines)
}

fn explain_table(view: &View<'_>, plan: &Plan, name: &str) -> Result<Vec<String>, v1::Error> {
    let purges = pending_purges(view, name);
    let Some(table) = view.state.live_table(name) else {
        if !purges.is_empty() {
            return Ok(purges);
        }
        let message = format!("there is no table {name}; `undb get tables` lists them");
        return Err(wire_error(ErrorCode::TableNotFound, message));
    };
    let health = health(view, table);
    let state = match table.state() {
        TableState::TableReady => "ready",
        TableState::TableCreating => "being created",
        _ => "in a state that this version does not recognize",
    };
    let mut lines = vec![format!(
        "table {name}: {state}; {} of {} shards have a leader, {} lack a replica",
        health.available, health.shards, health.under_replicated
    )];
    lines.push(format!(
        "wanted: {} of each shard on stores of StoreCluster {}, at least {} of them available",
        counted(table.replication, "replica"),
        table.store_cluster,
        table.min_available
    ));
    lines.extend(super::migrations::line(view, table));
    let majorities = placement::majorities(view, table, &Nodes::new());
    let warnings = placement::warnings(view, &Nodes::new(), std::iter::once((name, &majorities)));
    lines.extend(warnings.into_iter().map(|warning| format!("warning: {warning}")));
    let all: Vec<&v1::Shard> =
        view.state.table_shards(table.table_id).into_iter().filter_map(|s| s.shard.as_ref()).collect();
    lines.extend(snapshot_line(view, &all));
    let shards: Vec<u64> = all.iter().map(|s| s.shard_id).collect();
    let concerns = |action: &Action| match action {
        Action::CreateReplica { shard, .. } => shards.contains(&shard.shard_id),
        Action::DestroyReplica { shard_id, .. } => shards.contains(shard_id),
        other => match other.subject() {
            Subject::Shard(id) | Subject::Move(id) => shards.contains(&id),
            Subject::Table(id) => id == table.table_id,
            Subject::Replica(_) | Subject::Store(_) | Subject::Cluster => false,
        },
    };
    let short = plan.short.get(&table.table_id).map(|condition| short_words(condition));
    let waits = plan.waits.iter().filter(|w| shards.contains(&w.shard_id));
    let waits = waits.map(|w| format!("shard {}: {}", w.shard_id, w.reason));
    ahead(&mut lines, plan, concerns, short.into_iter().chain(waits).chain(outside(view, &all)).collect());
    lines.extend(purges);
    Ok(lines)
}

/// Describes the deleted tables of this name whose retention has ended, and whose purge waits.
fn pending_purges(view: &View<'_>, name: &str) -> Vec<String> {
    let due = view.state.tables_awaiting_purge(view.now.wall_ms).filter(|table| table.name == name);
    let waits = due.filter_map(|table| view.purge_wait(table));
    waits.map(|wait| format!("waits: the purge of deleted table {name}, because {wait}")).collect()
}

/// What the plan does next, and what it would do if it could.
fn ahead(lines: &mut Vec<String>, plan: &Plan, concerns: impl Fn(&Action) -> bool, waits: Vec<String>) {
    let tasks = plan.tasks.iter().filter(|t| concerns(&t.action));
    let next: Vec<String> = tasks.map(|t| format!("{}: {}", t.action.name(), t.reason)).collect();
    if next.is_empty() && waits.is_empty() {
        lines.push("next: nothing to do".into());
    }
    capped(lines, "next", next);
    capped(lines, "waits", waits);
}

fn capped(lines: &mut Vec<String>, title: &str, all: Vec<String>) {
    let more = all.len().saturating_sub(LINES_MAX);
    lines.extend(all.into_iter().take(LINES_MAX).map(|line| format!("{title}: {line}")));
    if more > 0 {
        lines.push(format!("{title}: ... and {more} more"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_meta::State;
    use undb_meta::plan::{Now, Observations, Settings};

    #[test]
    fn there_is_nothing_to_do_only_where_nothing_waits() {
        let explained = |waits: &[&str]| {
            let mut lines = Vec::new();
            ahead(&mut lines, &Plan::default(), |_| true, waits.iter().map(ToString::to_string).collect());
            lines
        };
        assert_eq!(explained(&[]), ["next: nothing to do"]);
        assert_eq!(explained(&["shard 1: no other store"]), ["waits: shard 1: no other store"]);
    }

    #[test]
    fn old_locks_are_explained_by_the_home_that_they_wait_for() {
        let report = v1::LockReport {
            locks: 2,
            records: 1,
            oldest_lock_ms: 29_000,
            home_table_id: 3,
            home_shard_id: 8,
        };
        let line = lock_line(5, &report, Some("accounts"));
        assert!(line.starts_with("shard 5 holds 2 transaction locks, the oldest for 29 s"), "{line}");
        assert!(line.contains("shard 8 of table accounts"), "{line}");
        let line = lock_line(5, &v1::LockReport { locks: 0, ..report }, None);
        assert!(line.starts_with("shard 5 has committed 1 transaction that"), "{line}");
    }

    #[test]
    fn only_a_table_that_lacks_stores_asks_for_more_of_them() {
        assert!(short_words("InsufficientStores: 3 are needed").ends_with("; start more stores"));
        let restored = "MetadataRestored: shard 1 may be on store 2; start it";
        assert_eq!(short_words(restored), restored);
    }

    /// Returns a state with two stores, and a shard that has a replica on each.
    fn shard_on_two_stores() -> (State, v1::Shard) {
        let replica = |id| v1::Replica { replica_id: id, store_id: id, role: Role::Voter as i32 };
        let shard = v1::Shard { shard_id: 5, replicas: vec![replica(1), replica(2)], ..Default::default() };
        let store = |store_id| v1::StoreRecord {
            store_id,
            uuid: format!("u{store_id}"),
            address: format!("h{store_id}:1"),
            state: v1::StoreState::StoreUp as i32,
            ..Default::default()
        };
        let stores = vec![store(1), store(2)];
        let image = v1::MetaImage { format_version: 1, stores, ..Default::default() };
        (State::from_image(image).expect("whole"), shard)
    }

    #[test]
    fn snapshots_are_explained_for_a_store_a_table_and_a_full_disk() {
        let (state, shard) = shard_on_two_stores();
        let (mut observations, settings) = (Observations::new(0), Settings::default());
        let now = Now { monotonic_ms: 1, wall_ms: 1 };
        observations.note_report(1, 1, settings.disconnected_ms, Vec::new());
        assert_eq!(snapshot_line(&View::new(&state, &observations, &settings, now), &[&shard]), None);

        let report = v1::ReplicaReport {
            shard: Some(shard.clone()),
            replica_id: 1,
            is_leader: true,
            ..Default::default()
        };
        let stats = &mut observations.note_report(1, 1, settings.disconnected_ms, vec![report]).stats;
        stats.disk_full = true;
        stats.snapshots =
            Some(v1::PinnedSnapshots { count: 2, oldest_seconds: 300, retained_bytes: 3 << 29 });
        observations.note_report(2, 1, settings.disconnected_ms, Vec::new()).stats.snapshots =
            Some(v1::PinnedSnapshots { count: 1, oldest_seconds: 900, retained_bytes: 0 });
        let view = View::new(&state, &observations, &settings, now);
        let kept = "keeps 2 snapshots, the oldest for 5 min, and cannot free 1.5 GiB";
        let of_store = explain_store(&view, &Plan::default(), 1).expect("a known store");
        assert!(of_store.iter().any(|line| line.starts_with(kept)), "{of_store:?}");
        let of_store = explain_store(&view, &Plan::default(), 2).expect("a known store");
        assert!(
            of_store.iter().any(|line| line == "keeps 1 snapshot, the oldest for 15 min"),
            "{of_store:?}"
        );
        let of_table = snapshot_line(&view, &[&shard]).expect("a line");
        assert!(of_table.contains(&format!("open on 2 stores; store 1 {kept}")), "{of_table}");
        let waits = outside(&view, &[&shard]);
        assert!(
            waits.iter().any(|wait| wait.starts_with("space on store 1") && wait.contains(kept)),
            "{waits:?}"
        );
    }

    #[test]
    fn a_shard_waits_for_its_silent_store_and_says_until_when() {
        let (state, shard) = shard_on_two_stores();
        let (mut observations, settings) = (Observations::new(0), Settings::default());
        let waits = |observations: &Observations| {
            let now = Now { monotonic_ms: 29_000, wall_ms: 1 };
            outside(&View::new(&state, observations, &settings, now), &[&shard])
        };
        observations.note_report(1, 29_000, settings.disconnected_ms, Vec::new());
        let found = waits(&observations);
        assert!(
            found.len() == 1 && found[0].starts_with("store 2 has been unresponsive for 29 s; start it"),
            "{found:?}"
        );
        observations.note_report(2, 29_000, settings.disconnected_ms, Vec::new());
        assert_eq!(waits(&observations), [format!("a leader election: {ELECTS}")]);
        let report = v1::ReplicaReport {
            shard: Some(shard.clone()),
            replica_id: 2,
            has_forgotten: true,
            ..Default::default()
        };
        observations.note_report(2, 29_000, settings.disconnected_ms, vec![report]);
        assert_eq!(waits(&observations), [FORGOTTEN]);
    }
}
