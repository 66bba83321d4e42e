//! Pods that are not as wanted are restarted in waves, each store as soon as the gate allows.
//!
//! Every store of a wave has its own lease, so one that may not stop keeps no other waiting. The next wave begins when
//! all these leases are gone. Until a store serves with the new template a wave is one store: an image that cannot
//! start stops no second one.

use super::leases::{Standing, in_hand, is_restart_wanted, standing};
use super::{Action, Plan, Target, leases, scale};
use crate::fence::{TWO_BUDGETS, two_budgets};
use crate::store_cluster::model::{Lease, Observed, Record, State, StoreSeen};

pub(super) fn plan(observed: &Observed, now_ms: u64, plan: &mut Plan) {
    if plan.is_taken() {
        return;
    }
    for store in observed.stores.iter().filter(|s| leases::is_restart_due(observed, s)) {
        if let Some(second) = store.not_evictable() {
            plan.wait(&store.name, TWO_BUDGETS, two_budgets(second));
        }
    }
    let mut outdated: Vec<&StoreSeen> =
        observed.stores.iter().filter(|s| is_restart_wanted(observed, s)).collect();
    // What is down already first: it is where nothing can be lost, and what a roll back mends.
    outdated.sort_by_key(|s| (s.is_running(), s.ordinal));
    if outdated.is_empty() {
        return;
    }
    if let Some(action) = outdated.iter().find_map(|s| unregistered(s)) {
        return plan.disrupt(action);
    }
    if observed.control.is_none() {
        return;
    }
    if in_hand(observed).next().is_some() {
        return go_on(observed, &outdated, now_ms, plan);
    }
    if let Some(store) = observed.counted().find(|s| is_new_and_not_up(observed, s)) {
        let message = "the store has the new Pod template but is not ready; the rolling update waits for it";
        return plan.wait(&store.name, "WaitingForStore", message);
    }
    let targets: Vec<Target> = outdated.iter().filter_map(|s| free(observed, s, now_ms)).collect();
    if targets.is_empty() {
        plan.wait("", "WaitingForStore", "no outdated store can restart now: each is busy or not registered");
    } else {
        plan.disrupt(Action::Restart { targets, wave_len_max: wave_len_max(observed) });
    }
}

/// The wave that has begun.
fn go_on(observed: &Observed, outdated: &[&StoreSeen], now_ms: u64, plan: &mut Plan) {
    let mut wave = Vec::new();
    for lease in in_hand(observed) {
        let mut held = outdated.iter().filter(|s| s.store_id().is_some_and(|id| lease.covers(id)));
        let next = held.find_map(|s| target(observed, s, Some(lease)));
        match next.filter(|_| standing(observed, lease, now_ms) != Standing::Over) {
            Some(target) => wave.push(target),
            None => wait_for(observed, lease, plan),
        }
    }
    if !wave.is_empty() {
        plan.disrupt(Action::GoOn { wave });
    }
}

/// Stores that are away for another reason count against `maxUnavailable`; whether one more may go, the gate says.
fn wave_len_max(observed: &Observed) -> usize {
    let cluster = &observed.cluster;
    let is_proof = |s: &StoreSeen| s.live_pod().is_some_and(|p| p.is_ready && cluster.is_current(p));
    if !observed.stores.iter().any(is_proof) {
        return 1;
    }
    let is_away =
        |s: &&StoreSeen| !s.live_pod().is_some_and(|p| p.is_ready) || observed.lease_of(s).is_some();
    let away = observed.counted().filter(is_away).count();
    cluster.max_unavailable.of(cluster.replicas).saturating_sub(away).max(1)
}

fn unregistered(store: &StoreSeen) -> Option<Action> {
    let pod = store.live_pod()?;
    match store.record {
        Record::Absent if store.known_id.is_none() => scale::evict_unregistered(&store.name, pod),
        // A Pod that never started serves nobody, whatever the control plane would say.
        Record::Unknown if store.known_id.is_none() && pod.is_pending => {
            scale::evict_unregistered(&store.name, pod)
        }
        _ => None,
    }
}

fn wait_for(observed: &Observed, lease: &Lease, plan: &mut Plan) {
    for store in observed.stores_of(lease) {
        let message = format!(
            "the store's disruption lease is in phase {:?}; the rolling update waits for it",
            lease.phase()
        );
        plan.wait(&store.name, "WaitingForStore", message);
    }
}

/// It has the new template and does not serve: the next one would be the second.
fn is_new_and_not_up(observed: &Observed, store: &StoreSeen) -> bool {
    match &store.pod {
        None => true,
        Some(pod) if pod.is_terminating || pod.has_ended => true,
        Some(pod) => observed.cluster.is_current(pod) && !pod.is_ready,
    }
}

/// To be asked for, unless somebody else has it.
fn free(observed: &Observed, store: &StoreSeen, now_ms: u64) -> Option<Target> {
    let lease = observed.lease_of(store);
    match lease.map(|l| standing(observed, l, now_ms)) {
        None => target(observed, store, None),
        // An eviction that is over, whose Pod never came up: its lease serves to stop it again.
        Some(Standing::Over) if !store.is_running() => target(observed, store, lease),
        Some(Standing::Over | Standing::Wanted | Standing::Foreign) => None,
    }
}

fn target(observed: &Observed, store: &StoreSeen, lease: Option<&Lease>) -> Option<Target> {
    let pod = store.live_pod().filter(|_| !store.is_state(State::Removed))?;
    Some(Target {
        store: store.name.clone(),
        uid: store.uid.clone(),
        store_id: store.store_id()?,
        pod_uid: pod.uid.clone(),
        is_stopped: !pod.is_running,
        duration_ms: observed.restart_ms(),
        lease: lease.cloned(),
    })
}
