//! The loop of a worker: plan, do, wait until something happens.
//!
//! Writes to metadata are done here, one after another, all shards of a round in one transaction.
//! Calls to stores run beside, one per subject. What fails holds its subject for a moment, and nothing else.

use super::duty::Duty;
use super::execute::{self, How, On};
use super::shared::Control;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use undb_meta::DEFAULT_NAME;
use undb_meta::plan::{Action, Agenda, Subject, Task};
use undb_proto::v1::{self, meta_command::Op};

/// Enough for the new shards of a table whose turn it is (`undb_meta::plan`).
const CALLS_MAX: usize = 128;
/// Its time can end without a word from anybody.
const LOOK_AT_DUTY: Duration = Duration::from_millis(250);
const DEBOUNCE: Duration = Duration::from_millis(20);
/// Of the time, one part is for planning. A plan looks at every store, and each heartbeat with news wakes the next one.
const PLANNING_PART: u32 = 5;

/// Subjects that a call works on now.
pub(super) type Busy = Arc<Mutex<BTreeSet<Subject>>>;

/// Never returns.
pub(super) async fn drive(control: Control) {
    let mut begun = None;
    loop {
        let duty = control.duty();
        let partitions = duty.map_or(0, |duty| duty.share.partitions);
        metrics::gauge!("undb_control_partitions").set(f64::from(partitions.count_ones()));
        // Who takes the control lease begins anew. What a worker has heard holds whoever takes it.
        let heard_as = duty.map(|duty| (partitions, duty.is_holder.then_some(duty.lease)));
        let before = std::mem::replace(&mut begun, heard_as);
        if before != heard_as {
            let has_listened = before.zip(heard_as).is_some_and(|(was, is)| was.0 != 0 && was.1 == is.1);
            control.0.reports.begin(
                &control.0.meta.state(),
                partitions,
                control.monotonic_ms(),
                has_listened,
            );
            tracing::info!(partitions = partitions.count_ones(), "control partitions changed");
        }
        let work = async {
            let Some(duty) = duty else { return std::future::pending().await };
            let control = control.planning_for(duty.share);
            let work = move |control: Control| async move {
                tokio::join!(own(&control, duty), super::quotas::share(&control, duty.lease));
            };
            super::level::while_serving(control, work).await;
        };
        tokio::select! {
            // First, so that nothing more is begun under a duty that has ended.
            biased;
            () = duty_changed(&control, duty) => {}
            () = work => {}
        }
    }
}

async fn duty_changed(control: &Control, duty: Option<Duty>) {
    let (mut epochs, mut seen) = (control.0.lease.epochs(), control.0.meta.seen());
    while control.duty() == duty {
        tokio::select! {
            _ = epochs.changed() => {}
            _ = seen.changed() => {}
            () = tokio::time::sleep(LOOK_AT_DUTY) => {}
        }
    }
}

/// Works under one duty.
async fn own(control: &Control, duty: Duty) {
    let busy = Busy::default();
    let calls = Arc::new(Semaphore::new(CALLS_MAX));
    let interval = Duration::from_millis(control.0.tuning.plan_interval_ms);
    let mut seen = control.0.meta.seen();
    let mut agenda = if duty.is_holder { Agenda::default() } else { Agenda::beside_holder() };
    let epoch = duty.lease;
    loop {
        seen.borrow_and_update();
        let mut planned = Duration::ZERO;
        if control.duty() == Some(duty) {
            if duty.is_holder {
                ensure_defaults(control, epoch).await;
            }
            planned = round(control, epoch, &mut agenda, &busy, &calls).await;
        }
        tokio::select! {
            () = control.0.reports.stirred.notified() => {}
            _ = seen.changed() => {}
            () = tokio::time::sleep(interval) => {}
        }
        tokio::time::sleep(rest_after(planned)).await;
    }
}

fn rest_after(planned: Duration) -> Duration {
    DEBOUNCE.max(planned * (PLANNING_PART - 1))
}

/// Gives the time that the plan took.
async fn round(
    control: &Control,
    epoch: u64,
    agenda: &mut Agenda,
    busy: &Busy,
    calls: &Arc<Semaphore>,
) -> Duration {
    let state = control.0.meta.state();
    let (now, began) = (control.now(), Instant::now());
    let plan = control.0.reports.read(|seen| agenda.plan(&state, seen, &control.0.settings, now));
    if agenda.has_more() {
        control.0.reports.stirred.notify_one();
    }
    let planned = began.elapsed();
    metrics::counter!("undb_control_shards_looked_at_total").increment(agenda.looked_at() as u64);
    metrics::gauge!("undb_control_open_shards").set(agenda.open_count() as f64);
    metrics::gauge!("undb_control_planned_tasks").set(plan.tasks.len() as f64);
    metrics::gauge!("undb_control_waiting_tasks").set(plan.waits.len() as f64);
    metrics::gauge!("undb_control_replica_moves").set(state.replica_moves().count() as f64);
    metrics::gauge!("undb_control_frozen").set(f64::from(u8::from(state.mode() == v1::Mode::Frozen)));
    control.note_held(plan.held);
    let mut taken = BTreeSet::new();
    let mut shards = Vec::new();
    for task in plan.tasks {
        let subject = task.action.subject();
        // The most urgent tasks come first. After one, another for the same subject may be out of date.
        if busy.lock().contains(&subject) || !taken.insert(subject) {
            continue;
        }
        match execute::how(&task.action) {
            // It needs new ids.
            How::Shard if matches!(task.action, Action::PlaceReplicas { .. }) && control.awaits_stores() => {}
            How::Record(..) if matches!(task.action, Action::Reshape(_)) && control.awaits_stores() => {}
            How::Shard => shards.push(task),
            How::Record(id, op) => {
                if let Some(pause) = execute::record(control, epoch, &task, id, op).await {
                    hold(control, busy, subject, pause);
                }
            }
            How::Call(on) => spawn_call(control, epoch, busy, calls, (task, on)),
        }
    }
    for shard_id in execute::shards(control, epoch, shards).await {
        hold(control, busy, Subject::Shard(shard_id), execute::PAUSE_AFTER_FAILURE);
    }
    planned
}

/// Heartbeats wake the plan many times a second, and each time the same would be refused again.
fn hold(control: &Control, busy: &Busy, subject: Subject, pause: Duration) {
    let guard = Guard::new(control, busy, subject);
    let tasks = &control.0.tasks;
    tasks.spawn_until_end("control-hold", async move {
        tokio::time::sleep(pause).await;
        drop(guard);
    });
}

fn spawn_call(control: &Control, epoch: u64, busy: &Busy, calls: &Arc<Semaphore>, (task, on): (Task, On)) {
    let Ok(permit) = calls.clone().try_acquire_owned() else { return };
    let subject = task.action.subject();
    let guard = Guard::new(control, busy, subject);
    let control = control.clone();
    control.clone().0.tasks.spawn("control-call", async move {
        let _held = (permit, guard);
        tokio::select! {
            () = control.0.tasks.shutdown().begun() => {}
            () = execute::call(&control, epoch, task, on) => {}
        }
    });
}

/// Frees a subject however the call ends, and lets the plan look again.
struct Guard {
    control: Control,
    busy: Busy,
    subject: Subject,
}

impl Guard {
    fn new(control: &Control, busy: &Busy, subject: Subject) -> Self {
        busy.lock().insert(subject);
        Self { control: control.clone(), busy: busy.clone(), subject }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.busy.lock().remove(&self.subject);
        self.control.0.reports.stirred.notify_one();
    }
}

/// The store cluster and the table that are there from the start. The table is made once: whoever
/// deletes it does not get it back.
async fn ensure_defaults(control: &Control, epoch: u64) {
    let state = control.0.meta.state();
    if state.cluster().default_table_created {
        return;
    }
    if state.store_cluster(DEFAULT_NAME).is_none() {
        let spec = undb_spec::StoreCluster::new(
            undb_spec::StoreCluster::KIND,
            DEFAULT_NAME,
            undb_spec::StoreClusterSpec { replicas: control.0.tuning.stores_expected, ..default_spec() },
        );
        let record = v1::StoreClusterRecord {
            name: DEFAULT_NAME.into(),
            spec_json: undb_spec::Object::StoreCluster(spec).to_json(),
            revision: 0,
        };
        let op = Op::PutStoreCluster(v1::PutStoreCluster { store_cluster: Some(record) });
        if let Err(error) = control.0.meta.propose(epoch, op).await {
            tracing::warn!(%error, "failed to create the default store cluster");
            return;
        }
    }
    let expected = control.0.tuning.stores_expected;
    let there = control.0.meta.state().stores().count();
    if there < expected as usize {
        return;
    }
    let mut table = undb_spec::Table::new(undb_spec::Table::KIND, DEFAULT_NAME, Default::default());
    // Two stores hold one copy each of different shards: a majority of two survives no loss.
    table.spec.replication.factor = if expected >= 3 { 3 } else { 1 };
    match control.create_table(epoch, &table).await {
        Ok(_) => tracing::info!(replication = table.spec.replication.factor, "default table created"),
        Err(error) => tracing::warn!(error = error.message, "failed to create the default table"),
    }
}

fn default_spec() -> undb_spec::StoreClusterSpec {
    serde_json::from_str("{}").unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planning_takes_a_part_of_the_time_however_many_shards_there_are() {
        for planned in [1, 100, 10_000].map(Duration::from_millis) {
            assert!(planned * PLANNING_PART <= planned + rest_after(planned), "{planned:?}");
        }
        assert_eq!(rest_after(Duration::ZERO), DEBOUNCE);
    }
}
