//! Doing one task, with the authority of the lease. A failure is logged and planned again.

use super::shared::Control;
use crate::error::CallError;
use std::time::Duration;
use undb_meta::plan::{Action, Observations, Task};
use undb_proto::v1::{self, meta_command::Op};
use undb_proto::{ErrorKind, wire_error};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A change of members waits for a new replica to catch up; asked again, it goes on.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);

/// Of one transaction. Metadata takes more, but what is refused is refused together.
const RECORDS_MAX: usize = 1000;

/// How an action is done.
pub(super) enum How {
    /// By a write of a shard's record, together with the others of the round.
    Shard,
    /// By a command to metadata; the id is for people.
    Record(u64, Box<Op>),
    /// By a call to a store.
    Call(On),
}

/// What a call is about.
#[derive(Clone, Copy)]
pub(super) struct On {
    store_id: u64,
    shard_id: u64,
}

/// Without `_`, so that a new action does not compile before somebody has decided that.
pub(super) fn how(action: &Action) -> How {
    let record_by = |id, op| How::Record(id, Box::new(op));
    match action {
        Action::PlaceReplicas { .. } | Action::PutShard { .. } => How::Shard,
        Action::SetTable { table_id, state, condition, expected_revision } => {
            let (table_id, state, condition) = (*table_id, *state as i32, condition.clone());
            let expected_revision = *expected_revision;
            let op = v1::SetTableState { table_id, state, condition, expected_revision };
            record_by(table_id, Op::SetTableState(op))
        }
        Action::SetStore(op) => record_by(op.store_id, Op::SetStoreState(*op)),
        Action::NoteSilence(op) => record_by(op.store_id, Op::NoteSilence(*op)),
        Action::Balance(op) => record_by(op.shard_id, Op::Balance(*op)),
        Action::Intercept(op) => record_by(0, Op::Intercept(op.clone())),
        Action::AdoptOptions(table) => {
            record_by(table.table_id, Op::AdoptOptions(v1::AdoptOptions { table: Some(*table.clone()) }))
        }
        Action::BeginPurge(op) => record_by(op.table_id, Op::BeginPurge(*op)),
        Action::PurgeTable { table_id } => {
            record_by(*table_id, Op::PurgeTable(v1::PurgeTable { table_id: *table_id }))
        }
        Action::EndMove { shard_id, from_replica_id } => {
            let (shard_id, from_replica_id) = (*shard_id, *from_replica_id);
            record_by(shard_id, Op::EndMove(v1::EndMove { shard_id, from_replica_id }))
        }
        Action::Reshape(op) => record_by(op.shard_id, Op::ReshapeShard(op.clone())),
        Action::OrderReshape { store_id, request, .. } => {
            let shard_id = match &request.step {
                Some(v1::reshape_request::Step::Prepare(heir)) => heir.shard_id,
                _ => request.shard_id,
            };
            How::Call(On { store_id: *store_id, shard_id })
        }
        Action::StepMigration { op, .. } => record_by(op.table_id, Op::StepMigration(op.clone())),
        Action::CompareReplicas { store_id, request } => {
            How::Call(On { store_id: *store_id, shard_id: request.shard_id })
        }
        Action::SetOptions { store_id, request } => {
            How::Call(On { store_id: *store_id, shard_id: request.shard_id })
        }
        Action::CreateReplica { store_id, shard, .. } => {
            How::Call(On { store_id: *store_id, shard_id: shard.shard_id })
        }
        Action::ChangeMembers { store_id, shard_id, .. }
        | Action::TransferLeader { store_id, shard_id, .. }
        | Action::DestroyReplica { store_id, shard_id, .. } => {
            How::Call(On { store_id: *store_id, shard_id: *shard_id })
        }
    }
}

/// Writes of shard records, many at once; ids for new replicas come first. Gives the shards whose record was refused.
pub(super) async fn shards(control: &Control, epoch: u64, tasks: Vec<Task>) -> Vec<u64> {
    if tasks.is_empty() {
        return Vec::new();
    }
    let new = tasks.iter().map(|t| match &t.action {
        Action::PlaceReplicas { stores, .. } => stores.len(),
        _ => 0,
    });
    let count = u32::try_from(new.sum::<usize>()).unwrap_or(u32::MAX);
    let mut next_id = 0;
    if count > 0 {
        // If the write below fails, these ids are lost. That costs nothing, but a replica id that is given
        // twice would be a Raft node with the votes of another.
        let op = Op::AllocateIds(v1::AllocateIds { count });
        match control.propose(epoch, op).await {
            Ok(result) => next_id = result.first_id,
            Err(error) => {
                tracing::warn!(%error, "failed to allocate ids");
                return Vec::new();
            }
        }
    }
    let mut records = Vec::with_capacity(tasks.len());
    for task in tasks {
        let name = task.action.name();
        match task.action {
            Action::PutShard { record } => records.push(record),
            Action::PlaceReplicas { mut record, stores, role } => {
                if let Some(shard) = record.shard.as_mut() {
                    for store_id in stores {
                        let role = role as i32;
                        shard.replicas.push(v1::Replica { replica_id: next_id, store_id, role });
                        next_id += 1;
                    }
                }
                records.push(record);
            }
            _ => continue,
        }
        log_task(name, records.last().map_or(0, shard_id), &task.reason);
    }
    put(records, |shards| control.propose(epoch, Op::PutShards(v1::PutShards { shards }))).await
}

fn shard_id(record: &v1::ShardRecord) -> u64 {
    record.shard.as_ref().map_or(0, |shard| shard.shard_id)
}

/// One record that cannot be written must not stop the others: a part that is refused is halved and tried again.
async fn put<F>(records: Vec<v1::ShardRecord>, propose: impl Fn(Vec<v1::ShardRecord>) -> F) -> Vec<u64>
where
    F: Future<Output = Result<v1::MetaResult, CallError>>,
{
    let mut refused = Vec::new();
    let mut parts: Vec<Vec<v1::ShardRecord>> = records.chunks(RECORDS_MAX).map(<[_]>::to_vec).collect();
    while let Some(mut part) = parts.pop() {
        match propose(part.clone()).await {
            Ok(_) => {}
            Err(CallError::Refused(error)) if part.len() > 1 && !is_of_all(error.code()) => {
                let rest = part.split_off(part.len() / 2);
                parts.extend([part, rest]);
            }
            Err(error) => {
                failed("put_shards", &error);
                refused.extend(part.iter().map(shard_id));
            }
        }
    }
    refused
}

/// No record is to blame, and each half would be refused again.
fn is_of_all(code: v1::ErrorCode) -> bool {
    matches!(code, v1::ErrorCode::Fenced | v1::ErrorCode::DiskFull)
}

/// `Some`: it was refused, or nobody answered, and its subject rests for so long.
pub(super) async fn record(
    control: &Control,
    epoch: u64,
    task: &Task,
    id: u64,
    op: Box<Op>,
) -> Option<Duration> {
    let name = task.action.name();
    match control.propose(epoch, *op).await {
        Ok(_) => {
            log_task(name, id, &task.reason);
            None
        }
        Err(error) => {
            failed(name, &error);
            control.note_refused(task.action.subject(), "metadata", &error);
            Some(PAUSE_AFTER_FAILURE)
        }
    }
}

/// A call to a store; afterwards the store is asked what it has of that shard now, so that the next step follows at
/// once and not with the next heartbeat.
pub(super) async fn call(control: &Control, epoch: u64, task: Task, on: On) {
    let (name, On { store_id, shard_id }) = (task.action.name(), on);
    log_task(name, shard_id, &task.reason);
    // The old leader answers when it sees another one; who has asked for a transfer hears it from the new
    // one itself.
    let mut asked = vec![store_id];
    if let Action::TransferLeader { shard_id, to_replica_id, .. } = &task.action {
        let (now_ms, settings) = (control.monotonic_ms(), &control.0.settings);
        control
            .0
            .reports
            .note(|seen| seen.note_transfer(*shard_id, *to_replica_id, &task.reason, now_ms, settings));
        asked.extend(store_of(control, *shard_id, *to_replica_id));
    }
    if let Action::CreateReplica { bootstrap: true, .. } = &task.action {
        control.0.reports.founded(shard_id, control.monotonic_ms());
    }
    let is_transfer = matches!(task.action, Action::TransferLeader { .. });
    let is_copy = matches!(task.action, Action::CreateReplica { bootstrap: false, .. });
    let subject = task.action.subject();
    let done = run(control, epoch, store_id, task.action).await;
    if let Err(error) = &done {
        control.note_refused(subject, &format!("{name} of shard {shard_id}: store {store_id}"), error);
    }
    let is_final = |error: &v1::Error| matches!(error.code().kind(), ErrorKind::Reject | ErrorKind::Fatal);
    let is_refused = matches!(&done, Err(CallError::Refused(error)) if is_final(error));
    if is_copy && (done.is_ok() || is_refused) {
        let now_ms = control.monotonic_ms();
        control.0.reports.note(|seen| seen.note_creation(store_id, done.is_ok(), now_ms));
    }
    let outcome = if done.is_ok() { "done" } else { "failed" };
    metrics::counter!("undb_control_tasks_total", "task" => name, "outcome" => outcome).increment(1);
    match &done {
        Ok(()) => {}
        Err(error) if passes(error, is_transfer) => {
            tracing::info!(task = name, store = store_id, shard = shard_id, %error, "task refused for now");
        }
        Err(error) => {
            tracing::warn!(task = name, store = store_id, shard = shard_id, %error, "task failed");
        }
    }
    for store_id in asked {
        if let Err(error) = list(control, epoch, On { store_id, shard_id }).await {
            tracing::debug!(store = store_id, %error, "store not listed");
        }
    }
    if done.is_err() {
        tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
    }
}

/// Nothing is wrong: the shard is just being made or elects, and the next plan knows more. No replica has to lead.
fn passes(error: &CallError, is_transfer: bool) -> bool {
    match error {
        CallError::Refused(error) => {
            is_transfer || matches!(error.code().kind(), ErrorKind::Redirect | ErrorKind::Retry)
        }
        CallError::Unavailable(_) => false,
    }
}

fn store_of(control: &Control, shard_id: u64, replica_id: u64) -> Option<u64> {
    let state = control.0.meta.state();
    let replicas = &state.shard(shard_id)?.shard.as_ref()?.replicas;
    replicas.iter().find(|r| r.replica_id == replica_id).map(|r| r.store_id)
}

async fn run(control: &Control, epoch: u64, store_id: u64, action: Action) -> Result<(), CallError> {
    let state = control.0.meta.state();
    let authority = Some(authority(control, epoch, store_id));
    let mut client = client(control, store_id)?;
    match action {
        Action::CreateReplica { shard, replica_id, bootstrap, .. } => {
            let table = state.replica_options(shard.shard_id, store_id);
            let bytes =
                |seen: &Observations| seen.reports_of(shard.shard_id).map(|(_, r)| r.live_bytes).max();
            let expected_bytes = control.0.reports.read(bytes).unwrap_or(0);
            let request = v1::CreateReplicaRequest {
                authority,
                hash_tags: state.table(shard.table_id).map(|table| table.hash_tags),
                shard: Some(shard),
                replica_id,
                table,
                bootstrap,
                expected_bytes,
            };
            outcome(within(CALL_TIMEOUT, client.create_replica(request)).await?)
        }
        Action::DestroyReplica { shard_id, replica_id, epoch, .. } => {
            let epoch = Some(epoch.into());
            let trash_ms = state.trash_ms(store_id, shard_id, replica_id);
            let request = v1::DestroyReplicaRequest { authority, shard_id, replica_id, epoch, trash_ms };
            outcome(within(CALL_TIMEOUT, client.destroy_replica(request)).await?)
        }
        Action::TransferLeader { shard_id, to_replica_id, .. } => {
            let request = v1::TransferLeaderRequest { authority, shard_id, to_replica_id };
            outcome(within(CALL_TIMEOUT, client.transfer_leader(request)).await?)
        }
        Action::ChangeMembers { shard_id, expected, replicas, .. } => {
            let expected = Some(expected.into());
            let request = v1::ChangeMembersRequest { authority, shard_id, expected, replicas };
            let response = within(CHANGE_TIMEOUT, client.change_members(request)).await?;
            outcome(v1::Outcome { error: response.error })
        }
        Action::CompareReplicas { request, .. } => {
            let request = v1::CompareReplicasRequest { authority, ..request };
            outcome(within(CALL_TIMEOUT, client.compare_replicas(request)).await?)
        }
        Action::SetOptions { request, .. } => {
            let request = v1::SetOptionsRequest { authority, ..request };
            outcome(within(CALL_TIMEOUT, client.set_options(request)).await?)
        }
        Action::OrderReshape { request, .. } => match request.step {
            Some(v1::reshape_request::Step::FindMiddle(_)) => {
                control.split_in_the_middle(epoch, store_id, &request).await
            }
            _ => reshape(control, epoch, store_id, request).await.map(drop),
        },
        // What `how` calls no call.
        Action::PlaceReplicas { .. }
        | Action::Reshape(_)
        | Action::StepMigration { .. }
        | Action::PutShard { .. }
        | Action::SetTable { .. }
        | Action::SetStore(_)
        | Action::Balance(_)
        | Action::Intercept(_)
        | Action::NoteSilence(_)
        | Action::AdoptOptions(_)
        | Action::BeginPurge(_)
        | Action::PurgeTable { .. }
        | Action::EndMove { .. } => Ok(()),
    }
}

/// One step of a split or a merge at a store.
pub(super) async fn reshape(
    control: &Control,
    epoch: u64,
    store_id: u64,
    request: v1::ReshapeRequest,
) -> Result<v1::ReshapeResponse, CallError> {
    let request = v1::ReshapeRequest { authority: Some(authority(control, epoch, store_id)), ..request };
    let response = within(CALL_TIMEOUT, client(control, store_id)?.reshape(request)).await?;
    outcome(v1::Outcome { error: response.error.clone() }).map(|()| response)
}

/// Shard 0: all.
async fn list(control: &Control, epoch: u64, On { store_id, shard_id }: On) -> Result<(), CallError> {
    let mut client = client(control, store_id)?;
    let asked_ms = control.monotonic_ms();
    let request = v1::ListReplicasRequest {
        authority: Some(authority(control, epoch, store_id)),
        shard_id,
        ..Default::default()
    };
    let response = within(LIST_TIMEOUT, client.list_replicas(request)).await?;
    outcome(v1::Outcome { error: response.error.clone() })?;
    control.0.reports.listed(store_id, response, asked_ms);
    Ok(())
}

/// Who is at an address where a store was.
pub(super) enum Answers {
    /// The store.
    Itself,
    /// Nobody listens there, or it is another one.
    Another,
    Unknown,
}

/// Within the time that a store waits for its registration.
pub(super) async fn who_answers(control: &Control, epoch: u64, store_id: u64, address: &str) -> Answers {
    const WITHIN: Duration = Duration::from_secs(1);
    // By itself, because a call would not tell a port without a listener from a machine that is away.
    match tokio::time::timeout(WITHIN / 2, tokio::net::TcpStream::connect(address)).await {
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => return Answers::Another,
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return Answers::Unknown,
    }
    let refused =
        match tokio::time::timeout(WITHIN / 2, list(control, epoch, On { store_id, shard_id: 0 })).await {
            Ok(Ok(())) => return Answers::Itself,
            Ok(Err(error)) => error.code(),
            Err(_) => return Answers::Unknown,
        };
    match refused {
        // Both are said only by the store that was meant.
        v1::ErrorCode::Fenced | v1::ErrorCode::RecoveryInProgress => Answers::Itself,
        v1::ErrorCode::StoreMismatch | v1::ErrorCode::ClusterMismatch => Answers::Another,
        _ => Answers::Unknown,
    }
}

pub(super) fn authority(control: &Control, epoch: u64, store_id: u64) -> v1::Authority {
    let state = control.0.meta.state();
    let cluster = state.cluster();
    v1::Authority {
        cluster_id: cluster.cluster_id.clone(),
        incarnation: cluster.incarnation,
        control_lease: epoch,
        share: control.share(),
        store_id,
    }
}

pub(super) fn client(
    control: &Control,
    store_id: u64,
) -> Result<v1::store_client::StoreClient<undb_runtime::rpc::AuthChannel>, CallError> {
    let state = control.0.meta.state();
    let address = state.store(store_id).map(|s| s.address.clone()).unwrap_or_default();
    if address.is_empty() {
        return Err(CallError::Unavailable(format!("the address of store {store_id} is not known")));
    }
    control.0.stores.at(&address).map_err(|e| CallError::Unavailable(e.to_string()))
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(CallError::Unavailable(status.message().to_owned())),
        Err(_) => Err(CallError::Refused(wire_error(
            v1::ErrorCode::DeadlineExceeded,
            format!("no answer within {} s", limit.as_secs()),
        ))),
    }
}

fn outcome(outcome: v1::Outcome) -> Result<(), CallError> {
    outcome.error.map_or(Ok(()), |error| Err(CallError::Refused(error)))
}

fn log_task(task: &'static str, id: u64, reason: &str) {
    tracing::info!(task, id, reason, "task begun");
}

fn failed(task: &'static str, error: &CallError) {
    metrics::counter!("undb_control_tasks_total", "task" => task, "outcome" => "failed").increment(1);
    tracing::warn!(task, %error, "task failed");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn of_very_many_records_all_are_written_but_the_one_that_is_refused() {
        let record = |shard_id| v1::ShardRecord {
            shard: Some(v1::Shard { shard_id, ..Default::default() }),
            ..Default::default()
        };
        let outcome = async |code| {
            let (written, calls) = (std::cell::Cell::new(0), std::cell::Cell::new(0));
            let propose = |part: Vec<v1::ShardRecord>| {
                assert!(part.len() <= RECORDS_MAX);
                calls.set(calls.get() + 1);
                let is_fine = part.iter().all(|record| shard_id(record) != 7777);
                written.set(written.get() + if is_fine { part.len() } else { 0 });
                std::future::ready(
                    is_fine.then(Default::default).ok_or(CallError::Refused(wire_error(code, "why"))),
                )
            };
            (put((0..12_000).map(record).collect(), propose).await, written.get(), calls.get())
        };
        let (refused, written, calls) = outcome(v1::ErrorCode::Conflict).await;
        assert_eq!((refused, written), (vec![7777], 11_999));
        assert!(calls <= 12 + 2 * 10, "{calls}");
        assert_eq!(outcome(v1::ErrorCode::Fenced).await.2, 12, "who is fenced does not look for the reason");
    }
}
