//! Raising the level of the cluster once every process has it (docs/operate/upgrade.md). Control knows the builds of the stores,
//! and those that proxies, graph proxies, planners and link processes report (`health/outdated.rs`). The metadata leader knows the
//! builds of all other processes, and refuses for them.
//!
//! ## Below the serving level
//! A new cluster, the data of an older release, and restored metadata can be below [`MIN_SERVING_LEVEL`]. Control then only
//! registers stores, takes heartbeats, removes lost stores and members, and raises the cluster to that level, even under the hold.
//! Routers give out no routes, and stores open no replica unless their directory records that level.
//!
//! Costs nothing at the level of this build; below it a pass over the stores twice a second.

use super::shared::Control;
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::State;
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode, StoreState, meta_command::Op};
use undb_proto::wire_error;
use undb_types::{LEVEL, MIN_SERVING_LEVEL};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Every running process reports at least twice in this time.
const REPORTS_WITHIN: Duration = Duration::from_secs(7);
/// Stores that `undb status` names.
const NAMED_MAX: usize = 10;
/// Not a setting of the file: the version before must be able to start with it, or it could not be set in time.
const HOLD: &str = "UNDB_HOLD_LEVEL";

fn is_held() -> bool {
    std::env::var(HOLD).is_ok_and(|value| !["", "0", "false"].contains(&&value[..]))
}

/// Returns the level to which the cluster rises next.
pub(super) fn next_level(state: &State) -> u32 {
    if state.is_serving() { LEVEL } else { MIN_SERVING_LEVEL }
}

fn is_held_below(state: &State, level: u32) -> bool {
    level > MIN_SERVING_LEVEL && state.cluster().level_coming < level && is_held()
}

/// Runs a task of cluster control only while the cluster's level lets this build serve.
pub(super) async fn while_serving<F: Future<Output = ()>>(control: Control, task: impl Fn(Control) -> F) {
    let (meta, mut seen) = (&control.0.meta, control.0.meta.seen());
    loop {
        let is_serving = meta.state().is_serving();
        let changed = async {
            while meta.state().is_serving() == is_serving {
                // The client owns the sender, so the channel stays open.
                let _open = seen.changed().await;
            }
        };
        tokio::select! {
            biased;
            () = changed => {}
            () = task(control.clone()), if is_serving => return,
        }
    }
}

/// Never returns: metadata may be restored from a copy of a lower level.
pub(super) async fn keep(control: Control) {
    // Reports are not stored. After a takeover or an outage of access, a new process may be heard before an old one.
    let mut unopposed_since = None;
    let mut epochs = control.0.lease.epochs();
    loop {
        let state = control.0.meta.state();
        let level = next_level(&state);
        let epoch = control.0.lease.held().filter(|_| {
            state.cluster().level < level && control.process_level_holders(&state, level).is_empty()
        });
        unopposed_since = epoch.map(|_| unopposed_since.unwrap_or_else(Instant::now));
        let is_due = unopposed_since.is_some_and(|since| {
            since.elapsed() >= REPORTS_WITHIN
                || control.is_embedded()
                || control.view(&state, |view| needs_no_reports(view, level))
        });
        // No store can register before a new cluster serves, so it goes to the level of this build in one step if it can.
        let is_new = !state.is_serving() && !state.has_had_stores();
        drop(state);
        if let Some(epoch) = epoch.filter(|_| is_due)
            && !(is_new && raise(&control, epoch, LEVEL).await)
        {
            raise(&control, epoch, level).await;
        }
        // The time without opposition counts for one level only.
        if next_level(&control.0.meta.state()) != level {
            unopposed_since = None;
        }
        let _due = tokio::time::timeout(LOOK_EVERY, epochs.changed()).await;
    }
}

/// Returns true for a new cluster, and for one that has already begun to use the level, perhaps before its metadata was restored.
fn needs_no_reports(view: &View<'_>, level: u32) -> bool {
    let has_level = |id| view.fresh(id).is_some_and(|seen| seen.stats.level_kept >= level);
    view.state.cluster().level_coming >= level
        || stores(view.state).next().is_none()
        || stores(view.state).any(has_level)
}

/// Takes the next step towards `level`, if all stores are ready for it. Returns true if it did.
async fn raise(control: &Control, epoch: u64, level: u32) -> bool {
    let state = control.0.meta.state();
    let op = control.view(&state, |view| next_step(view, level)).filter(|_| !is_held_below(&state, level));
    let Some(op) = op else {
        control.0.surveys.lock().postpone();
        return false;
    };
    let needs_surveys =
        level > MIN_SERVING_LEVEL && state.cluster().level_coming < level && control.has_proxy();
    if needs_surveys && !control.0.surveys.lock().allow_finalization(&state, control.monotonic_ms()) {
        return false;
    }
    let kept = op.kept;
    let outcome = control.0.meta.propose(epoch, Op::RaiseLevel(op)).await;
    match &outcome {
        Ok(_) if kept => tracing::info!(level, "level raised"),
        Ok(_) => tracing::info!(level, "level is being raised; older versions cannot come back"),
        Err(error) => tracing::debug!(%error, "level not raised"),
    }
    outcome.is_ok()
}

/// Also those whose place another has taken: they may come back.
fn stores(state: &State) -> impl Iterator<Item = u64> + '_ {
    state.stores().filter(|s| s.state() != StoreState::StoreRemoved).map(|s| s.store_id)
}

fn next_step(view: &View<'_>, level: u32) -> Option<v1::RaiseLevel> {
    if stores(view.state).any(|id| store_holds(view, id, level).is_some()) {
        return None;
    }
    let kept = stores(view.state).all(|id| view.fresh(id).is_some_and(|seen| seen.stats.level_kept >= level));
    Some(v1::RaiseLevel { level, stores: stores(view.state).collect(), kept })
}

fn store_holds(view: &View<'_>, id: u64, level: u32) -> Option<String> {
    let is_coming = view.state.cluster().level_coming >= level;
    match view.fresh(id).map(|seen| (seen.stats.level, seen.stats.level_kept)) {
        None => Some(format!("store {id} is unresponsive; start it, or run `undb remove store {id} --lost`")),
        Some((has, _)) if has < level => Some(format!("store {id} is at level {has}")),
        Some((_, kept)) if is_coming && kept < level => {
            Some(format!("store {id} is recording the new level in its directory"))
        }
        Some(_) => None,
    }
}

/// Stands in for the availability gate below the serving level, where no leader can be asked. A lost store may be removed if
/// each of its shards has a majority of its voters on other stores that respond.
pub(super) fn judge_loss(view: &View<'_>, store_id: u64) -> Result<v1::GateDecision, v1::Error> {
    let keeps_majority = |shard: &&v1::Shard| {
        let voters = || shard.replicas.iter().filter(|replica| replica.role() == v1::Role::Voter);
        let left = voters().filter(|voter| voter.store_id != store_id && view.is_fresh(voter.store_id));
        left.count() > voters().count() / 2
    };
    let mut shards = view.state.shards_on(store_id).filter_map(|record| record.shard.as_ref());
    let Some(shard) = shards.find(|shard| !keeps_majority(shard)) else {
        return Ok(undb_meta::gate::granted(view.state, view.now));
    };
    let message = format!(
        "cannot remove store {store_id}: shard {} would be left without a majority of its replicas; start their stores \
         first. If those are lost too, recover the shard with version 0.1.2, which serves at level {}",
        shard.shard_id,
        view.state.cluster().level
    );
    Err(wire_error(ErrorCode::Conflict, message))
}

/// Who keeps the cluster below the level of this build, for a person.
pub(super) fn holders(
    view: &View<'_>,
    members: &v1::MetaMembersResponse,
    leader_level: Option<u32>,
) -> Vec<String> {
    let level = next_level(view.state);
    if view.state.cluster().level >= level {
        return Vec::new();
    }
    let mut holders: Vec<String> = stores(view.state).filter_map(|id| store_holds(view, id, level)).collect();
    if holders.len() > NAMED_MAX {
        let more = holders.split_off(NAMED_MAX).len();
        holders.push(format!("{more} more stores"));
    }
    if let Some(has) = leader_level.filter(|has| *has < level) {
        holders.push(format!("the metadata leader is at level {has}"));
    }
    holders.extend(members.level_holders.iter().cloned());
    if is_held_below(view.state, level) {
        holders.push(format!(
            "cluster control runs with {HOLD}; restart it without that setting to finish the upgrade, which \
             cannot be undone"
        ));
    }
    holders
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_meta::plan::{Now, Observations, Settings};

    /// Of stores 1 and 2, which say (level, level kept) or nothing.
    fn step(level_coming: u32, says: [Option<(u32, u32)>; 2]) -> (Option<bool>, Vec<String>) {
        let store = |store_id| v1::StoreRecord { store_id, ..Default::default() };
        let cluster =
            Some(v1::ClusterRecord { level: MIN_SERVING_LEVEL, level_coming, ..Default::default() });
        let image = v1::MetaImage {
            format_version: 1,
            cluster,
            stores: vec![store(1), store(2)],
            ..Default::default()
        };
        let state = State::from_image(image).expect("whole");
        let (mut observations, settings) = (Observations::new(0), Settings::default());
        for (id, said) in (1..).zip(says) {
            let Some(said) = said else { continue };
            let stats = &mut observations.note_report(id, 1, settings.disconnected_ms, Vec::new()).stats;
            (stats.level, stats.level_kept) = said;
        }
        let view = View::new(&state, &observations, &settings, Now { monotonic_ms: 1, wall_ms: 1 });
        (
            next_step(&view, LEVEL).map(|op| op.kept),
            holders(&view, &v1::MetaMembersResponse::default(), Some(LEVEL)),
        )
    }

    #[test]
    fn the_level_rises_when_every_store_has_it_and_has_marked_its_directory() {
        let (new, marked) = (Some((LEVEL, 0)), Some((LEVEL, LEVEL)));
        assert_eq!(step(0, [new, Some((0, 0))]), (None, vec!["store 2 is at level 0".into()]));
        let silent = "store 1 is unresponsive; start it, or run `undb remove store 1 --lost`";
        assert_eq!(step(0, [None, new]), (None, vec![silent.into()]));
        assert_eq!(step(0, [new, new]), (Some(false), Vec::new()));
        assert_eq!(
            step(LEVEL, [marked, new]),
            (None, vec!["store 2 is recording the new level in its directory".into()])
        );
        assert_eq!(step(LEVEL, [marked, marked]), (Some(true), Vec::new()));
    }
}
