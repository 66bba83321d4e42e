//! One request from its coming to its answer: sampled, let pass or not, counted.

use super::{Load, LoadMonitor};
use crate::admission::quota::{Account, Ask, Role};
use crate::protocol::site::is_replicated;
use crate::protocol::wire::raft_error;
use crate::replica::read::stale::Freshness;
use crate::replica::{Open, Replica};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};

/// A stream that waits for its quota checks this often whether the share has grown.
const STREAM_WAIT_MAX: Duration = Duration::from_secs(1);

/// One request, until it is answered.
pub struct Tally {
    load: Arc<Load>,
    ask: Ask,
    is_write: bool,
    /// A follower had no share for it, and has sent it to the leader.
    is_passed_on: bool,
}

impl LoadMonitor {
    /// Takes note of a request for a replica.
    pub fn tally(&self, replica: &Arc<Replica>, open: &Open, op: &Op) -> Tally {
        self.watch(replica);
        let load = replica.load.clone();
        let mut ask = Ask::default();
        each_key(op, |key, value_len| {
            load.offer(replica.partitioning, key);
            ask.keys += 1;
            ask.bytes += (key.len() + value_len) as u64;
        });
        match op {
            Op::Step(step) => {
                ask.account = Account::Commits;
                ask.is_paid = step.payment() == v1::step_request::Payment::Paid;
                ask.bytes = ask.bytes.saturating_add(step.omitted_bytes);
            }
            Op::Commit(commit) if commit.parts.len() > 1 => {
                ask.account = Account::Commits;
                ask.is_paid = self.throttled.has_any(&commit.parts);
            }
            _ => {}
        }
        if Freshness::of(op) != Freshness::Now && !open.group.leads() {
            ask.role = Role::Follower;
        }
        Tally {
            load,
            ask,
            is_write: matches!(op, Op::Write(_) | Op::Commit(_) | Op::Step(_)),
            is_passed_on: false,
        }
    }

    /// Makes the loop look at a replica that has a request.
    pub fn watch(&self, replica: &Arc<Replica>) {
        if !replica.load.is_watched.load(Relaxed) && !replica.load.is_watched.swap(true, Relaxed) {
            self.asked.lock().push(replica.clone());
        }
    }

    /// Counts a page of a stream as load, and charges it to the table's quota of bytes.
    pub fn charge_page(&self, replica: &Arc<Replica>, open: &Open, bytes: usize) {
        self.tally(replica, open, &Op::Scan(v1::ScanRequest::default())).examined(0, bytes as u64);
    }
}

impl Load {
    /// Holds the opening or a read of a pinned snapshot to the leader's share of the quota, even if the replica no longer leads or
    /// exists. It costs at least one request.
    pub fn admit_pinned(self: &Arc<Self>, op: &Op) -> Result<Tally, v1::Error> {
        let mut ask = Ask::default();
        each_key(op, |key, _| (ask.keys, ask.bytes) = (ask.keys + 1, ask.bytes + key.len() as u64));
        ask.keys = ask.keys.max(1);
        let tally = Tally { load: self.clone(), ask, is_write: false, is_passed_on: false };
        match self.limits.lock().as_mut().map_or(Ok(()), |limits| limits.admit(ask, Instant::now())) {
            Ok(()) => Ok(tally),
            Err(error) => {
                self.refused_reads.fetch_add(ask.keys, Relaxed);
                Err(error)
            }
        }
    }

    /// Waits until the table's quota of bytes allows another page of a stream.
    pub async fn await_page(&self) {
        let wait = || self.limits.lock().as_mut()?.stream_wait(Instant::now());
        while self.has_limits.load(Relaxed)
            && let Some(wait) = wait()
        {
            tokio::time::sleep(wait.min(STREAM_WAIT_MAX)).await;
        }
    }
}

impl Tally {
    /// Holds the request to the limits of its replica.
    pub fn admit(&mut self, open: &Open, op: &Op) -> Result<(), v1::Error> {
        // Who does not lead says so later: that helps the caller, and must cost the table nothing.
        if !self.load.has_limits.load(Relaxed) || (self.ask.role == Role::Leader && !open.group.leads()) {
            return Ok(());
        }
        let shard = open.machine.shard();
        self.ask.grows_from =
            grows(op).then(|| shard.stats().bytes + shard.transaction_stats().prepared_bytes);
        self.ask.overdraws = self.is_write && only_overdraws(mutations_of(op));
        self.ask.only_replaces = self.ask.overdraws && only_replaces(mutations_of(op));
        let admitted = self.load.limits.lock().as_mut().map_or(Ok(()), |limits| {
            if matches!(op, Op::Write(write) if write.mutations.iter().all(is_replicated)) {
                // The site at which these writes were made has applied the rate quotas. They may belong to a removal that it
                // has accepted, and a link that stalls on them could not deliver the deletes that follow.
                let ask = Ask { keys: 0, bytes: 0, overdraws: true, only_replaces: true, ..self.ask };
                return limits.admit(ask, Instant::now());
            }
            each_key(op, |key, _| self.ask.is_hot |= limits.is_hot(key));
            limits.admit(self.ask, Instant::now())
        });
        self.is_passed_on = admitted.is_err() && self.ask.role == Role::Follower;
        if self.is_passed_on { Err(raft_error(open.group.not_leader())) } else { admitted }
    }

    /// Returns true for a part of a commit whose rates `admit` leaves to a separate payment.
    pub fn pays_separately(&self) -> bool {
        self.ask.is_paid
    }

    /// Takes back the payment for a part of a commit that another shard has refused.
    pub fn refund(mut self, op: &Op) {
        let mut limits = self.load.limits.lock();
        let Some(limits) = limits.as_mut() else { return };
        each_key(op, |key, _| self.ask.is_hot |= limits.is_hot(key));
        limits.give_back(self.ask);
        // The part counts as demand. Otherwise the shard that has refused would get the shares of the others.
        if limits.share().is_some() {
            self.load.refused_writes.fetch_add(self.ask.keys, Relaxed);
            self.load.refused_write_bytes.fetch_add(self.ask.bytes, Relaxed);
        }
    }

    /// True of a read that a follower serves.
    pub fn is_by_follower(&self) -> bool {
        self.ask.role == Role::Follower
    }

    /// Counts a shard's part of a query: the ranges that were begun, and the bytes that were looked at, whatever is sent.
    pub fn examined(mut self, ranges: u64, bytes: u64) {
        // The others are asked for again.
        let unused = self.ask.keys.saturating_sub(ranges);
        let unused_bytes = self.ask.bytes * unused / self.ask.keys.max(1);
        if unused > 0 && self.load.has_limits.load(Relaxed) {
            let ask = Ask { keys: unused, bytes: unused_bytes, ..self.ask };
            self.load.limits.lock().iter_mut().for_each(|limits| limits.give_back(ask));
        }
        self.ask = Ask { keys: ranges, bytes: self.ask.bytes - unused_bytes, ..self.ask };
        self.found(bytes);
    }

    /// Counts how long the request has been in the store.
    pub fn took(&self, time: Duration) {
        self.load.answered.fetch_add(1, Relaxed);
        self.load.answer_micros.fetch_add(time.as_micros() as u64, Relaxed);
    }

    /// Counts the request by what became of it. One that is sent elsewhere, or is wrong, is neither load nor demand.
    pub fn answered(self, answer: &Answer) {
        let (load, Ask { keys, bytes, is_hot, .. }) = (&self.load, self.ask);
        let add = |count: &AtomicU64, more: u64| _ = count.fetch_add(more, Relaxed);
        match answer {
            Answer::Error(error) => {
                let is_busy = error.code() == ErrorCode::ServerBusy;
                if !(is_busy || error.code() == ErrorCode::QuotaExceeded || self.is_passed_on) {
                    return;
                }
                add(if self.is_write { &load.refused_writes } else { &load.refused_reads }, keys);
                add(&load.refused_write_bytes, if self.is_write { bytes } else { 0 });
                add(if is_hot { &load.hot_refused } else { &load.others_refused }, keys);
                add(&load.others_busy, if is_busy && !is_hot { keys } else { 0 });
            }
            Answer::Write(_) | Answer::Commit(_) | Answer::Step(_) => {
                add(&load.writes, keys);
                add(&load.written_bytes, bytes);
            }
            _ => return self.found(bytes_read(answer)),
        }
        self.charge(bytes_read(answer));
        self.count_demand();
    }

    /// Counts a read that has found or examined this many bytes.
    pub fn found(self, bytes: u64) {
        self.load.reads.fetch_add(self.ask.keys, Relaxed);
        self.load.read_bytes.fetch_add(self.ask.bytes, Relaxed);
        self.charge(bytes);
        self.count_demand();
    }

    /// Counts bytes that the request has read or skipped as load, and charges them to the table's quota.
    pub fn charge(&self, bytes: u64) {
        if bytes > 0 {
            self.load.read_bytes.fetch_add(bytes, Relaxed);
            if self.load.has_limits.load(Relaxed) {
                self.load.limits.lock().iter_mut().for_each(|limits| limits.pay_bytes(self.ask, bytes));
            }
        }
    }

    fn count_demand(self) {
        if self.ask.is_hot {
            self.load.hot_asked.fetch_add(self.ask.keys, Relaxed);
        }
        if self.ask.role == Role::Follower {
            self.load.as_follower.fetch_add(self.ask.keys, Relaxed);
        }
    }
}

/// True when it may make the shard larger. Others pass a quota of bytes, as they pass a full disk.
fn grows(op: &Op) -> bool {
    use v1::mutation::Op::{Increment, Put, Replicate};
    let is_live = |record: &v1::SiteRecord| record.presence() == v1::site_record::Presence::Live;
    let grows = |mutation: &v1::Mutation| match &mutation.op {
        Some(Replicate(replicate)) => replicate.record.as_ref().is_some_and(is_live),
        op => matches!(op, Some(Put(_) | Increment(_))),
    };
    mutations_of(op).iter().any(grows)
}

/// Returns the mutations for this shard. Those of a transaction are in its first part.
fn mutations_of(op: &Op) -> &[v1::Mutation] {
    match op {
        Op::Write(write) => &write.mutations,
        Op::Commit(v1::CommitRequest { parts, .. }) | Op::Step(v1::StepRequest { parts, .. }) => {
            parts.first().map_or(&[], |part| &part.mutations)
        }
        _ => &[],
    }
}

/// True when all in it that may make the shard larger says that it is needed to remove more.
pub fn overdraws(write: &v1::WriteRequest) -> bool {
    only_overdraws(&write.mutations)
}

/// The same for the mutations of a part of a transaction.
pub fn only_overdraws(mutations: &[v1::Mutation]) -> bool {
    use v1::mutation::Op::{Increment, Put};
    let is_plain = |m: &v1::Mutation| {
        matches!(m.op, Some(Put(v1::Put { overdraws: false, .. }) | Increment(_))) || is_replicated(m)
    };
    !mutations.iter().any(is_plain)
}

/// Returns true if the mutations delete at least as many records as they can create.
fn only_replaces(mutations: &[v1::Mutation]) -> bool {
    use v1::mutation::Op::{Delete, Put};
    let may_create = |m: &&v1::Mutation| {
        let wanted = m.condition.as_ref().and_then(|condition| condition.want.as_ref());
        matches!(m.op, Some(Put(_))) && !matches!(wanted, Some(v1::condition::Want::Version(_)))
    };
    let deletes = mutations.iter().filter(|m| matches!(m.op, Some(Delete(_)))).count();
    mutations.iter().filter(may_create).count() <= deletes
}

/// Of the keys and values in an answer.
fn bytes_read(answer: &Answer) -> u64 {
    let bytes = |record: &v1::Record| (record.key.len() + record.value.len()) as u64;
    match answer {
        Answer::Get(get) => get.records.iter().flat_map(|found| &found.record).map(bytes).sum(),
        Answer::Scan(scan) => scan.records.iter().map(bytes).sum(),
        Answer::Write(write) => write.results.iter().flat_map(|result| &result.previous).map(bytes).sum(),
        _ => 0,
    }
}

/// The keys of a request, each with the bytes that it writes beside it. A range counts as its first key.
fn each_key(op: &Op, mut visit: impl FnMut(&[u8], usize)) {
    let value_len = |mutation: &v1::Mutation| match &mutation.op {
        Some(v1::mutation::Op::Put(put)) => put.value.len(),
        Some(v1::mutation::Op::Replicate(replicate)) => {
            replicate.record.as_ref().map_or(0, |record| record.value.len())
        }
        _ => 0,
    };
    match op {
        Op::Get(get) => get.keys.iter().for_each(|key| visit(key, 0)),
        Op::Scan(scan) => scan.range.iter().for_each(|range| visit(&range.start, 0)),
        Op::Query(query) => {
            query.parts.iter().flat_map(|part| &part.ranges).for_each(|range| visit(&range.start, 0));
        }
        Op::SiteWrites(asked) => asked.range.iter().for_each(|range| visit(&range.start, 0)),
        Op::ChangeBounds(asked) => asked.range.iter().for_each(|range| visit(&range.start, 0)),
        Op::Write(write) | Op::GuardedWrite(write) => {
            write.mutations.iter().for_each(|m| visit(&m.key, value_len(m)))
        }
        Op::Commit(v1::CommitRequest { parts, .. }) | Op::Step(v1::StepRequest { parts, .. }) => {
            // A key that is checked and written counts once, as in a conditional write. The SDKs sort the mutations.
            let is_written = |check: &v1::Check| {
                check.is_point && mutations_of(op).binary_search_by(|m| m.key.cmp(&check.start)).is_ok()
            };
            let checks = parts.iter().take(1).flat_map(|part| &part.checks);
            checks.filter(|check| !is_written(check)).for_each(|check| visit(&check.start, 0));
            mutations_of(op).iter().for_each(|m| visit(&m.key, value_len(m)));
        }
        Op::Validate(asked) => asked.checks.iter().for_each(|check| visit(&check.start, 0)),
        Op::Turn(_) | Op::Snapshot(_) => {}
    }
}
