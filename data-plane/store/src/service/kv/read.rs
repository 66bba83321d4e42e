//! Reads: a barrier for all that wait, then the tree on a thread that may block. A small get under a lease that holds is answered
//! on the spot, if memory has it.
//!
//! A read that met an expiry which only its own clock knew first commits a tick, and reads again as of the
//! same time.
//!
//! A read that meets the lock of a transaction waits at the leader and reads again, unless it accepts any staleness.
//!
//! A read that allows staleness passes `stale.rs` instead, at any replica, and commits nothing.

use super::session::GET_COST_BYTES;
use crate::admission::Intake;
use crate::admission::budget::{Budget, Permit};
use crate::admission::rights::Authorizer;
use crate::common::lifecycle::Lifecycle;
use crate::protocol::check::GET_BYTES_MAX;
use crate::protocol::commit::filter_from_wire;
use crate::protocol::wire::{busy, check_key, row_to_wire};
use crate::replica::load::LoadMonitor;
use crate::replica::locks::{Footprint, Role, halfway};
use crate::replica::mend::{Failure, ValueRepair, is_unreadable};
use crate::replica::read::marked::Mark;
use crate::replica::read::stale::Freshness;
use crate::replica::read::{pass, require_leader, tick};
use crate::replica::response::{Outlet, Reply};
use crate::replica::router::{ReplicaRouter, Target};
use crate::replica::site::{check_get, check_read};
use crate::replica::{Open, Replica};
use crate::service::snapshot::views::PinnedViews;
use bytes::Bytes;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use tokio::time::Instant;
use undb_engine::command::{Check, LockHolder};
use undb_engine::shard::{ChangedKeys, CheckBasis, Page, Reading, ScanRequest};
use undb_engine::tree::Row;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::Host;
use undb_types::{GroupId, KeyRange, Partitioning, VALUE_BYTES_MAX};
use v1::kv_response::Result as Answer;

/// Every full page ends a little behind what was paid for; that alone must not get it refused.
const UNPAID_BYTES_MAX: u64 = 1 << 20;

/// More keys, or more bytes of values, are read on a thread: everybody waits for what is read on the spot.
const AT_ONCE_KEYS_MAX: usize = 16;
const AT_ONCE_BYTES_MAX: u64 = 64 << 10;

/// The gets of one message, by shard: one barrier and one blocking task serve all of a shard.
#[derive(Default)]
pub struct Reads {
    by_shard: HashMap<(GroupId, Freshness), Gets>,
    /// Agreed on once a message.
    now_ms: Option<u64>,
    /// Gets that were answered on the spot, over all messages.
    pub answered: usize,
}

struct Gets {
    replica: Arc<Replica>,
    open: Arc<Open>,
    deadline: Instant,
    gets: Vec<(v1::GetRequest, Reply)>,
}

/// Executes gets, scans, queries and the other requests that only read.
pub struct ReadExecutor {
    pub lifecycle: Arc<Lifecycle>,
    pub host: Host,
    pub intake: Arc<Intake>,
    pub authorizer: Arc<Authorizer>,
    pub router: Arc<ReplicaRouter>,
    pub repair: Arc<ValueRepair>,
    pub load: Arc<LoadMonitor>,
    pub views: Arc<PinnedViews>,
}

impl Reads {
    /// Answers a get, or adds it.
    pub fn add(
        &mut self,
        reader: &ReadExecutor,
        target: &mut Target,
        open: Arc<Open>,
        get: v1::GetRequest,
        deadline: Instant,
        reply: Reply,
    ) {
        match self.try_read(reader, target, &open, &get, &reply) {
            Ok(Some(loaded)) => loaded.answer(reply),
            Ok(None) => self.defer(target, open, get, deadline, reply),
            Err(error) => reply.send(Err(error)),
        }
    }

    /// Reads a get that need not wait for anything. Otherwise it returns `None`, and the get must be deferred.
    pub(super) fn try_read(
        &mut self,
        reader: &ReadExecutor,
        target: &mut Target,
        open: &Arc<Open>,
        get: &v1::GetRequest,
        reply: &Reply,
    ) -> Result<Option<Loaded>, v1::Error> {
        get.keys.iter().try_for_each(|key| check_key(key, &target.shape.range))?;
        let now_ms = *self.now_ms.get_or_insert_with(|| reader.host.now_ms());
        let freshness = Freshness::of_get(get);
        let is_fresh_enough =
            freshness != Freshness::Now && open.stale.is_passed(&open.group, freshness, Instant::now());
        if !is_fresh_enough && !target.has_lease(open) {
            return Ok(None);
        }
        check_get(open, get)?;
        reply.span.phase("read");
        let loaded = get_at_once(&reply.outlet.answers, open, get, now_ms);
        loaded.iter().try_for_each(|loaded| loaded.check_mark(open, get))?;
        self.answered += usize::from(loaded.is_some());
        Ok(loaded)
    }

    /// Adds a get that must wait for its shard's barrier, a lock or the disk.
    pub(super) fn defer(
        &mut self,
        target: &Target,
        open: Arc<Open>,
        get: v1::GetRequest,
        deadline: Instant,
        reply: Reply,
    ) {
        reply.span.phase("barrier");
        let freshness = Freshness::of_get(&get);
        let found = self.by_shard.entry((target.replica.id, freshness)).or_insert_with(|| Gets {
            replica: target.replica.clone(),
            open,
            deadline,
            gets: Vec::new(),
        });
        found.deadline = found.deadline.max(deadline);
        found.gets.push((get, reply));
    }

    /// Serves them.
    pub fn start(&mut self, reader: &Arc<ReadExecutor>) {
        self.now_ms = None;
        for ((_, freshness), gets) in std::mem::take(&mut self.by_shard) {
            reader.lifecycle.tasks.spawn("kv get", serve_gets(reader.clone(), gets, freshness));
        }
    }
}

/// Behind the barrier. None: it has to go the long way, which also knows what to do about errors and expiries.
fn get_at_once(budget: &Budget, open: &Open, get: &v1::GetRequest, now_ms: u64) -> Option<Loaded> {
    if get.keys.len() > AT_ONCE_KEYS_MAX {
        return None;
    }
    let (mut held, mut bytes, mut fits) = (budget.nothing(), 0, true);
    let wants = |len: u64| {
        if !get.no_value {
            bytes += len;
            fits = fits && bytes <= AT_ONCE_BYTES_MAX && (len <= GET_COST_BYTES || held.add(len));
        }
        fits && !get.no_value
    };
    let basis = check_basis(open, get.wants_checks);
    // A panic comes again on the long way, where it costs this answer and not the session.
    let read = AssertUnwindSafe(|| open.machine.shard().try_get_where(&get.keys, now_ms, wants));
    let reading = catch_unwind(read).ok()??.ok()?;
    let is_free = reading.locked.is_none() || Freshness::of_get(get) == Freshness::Any;
    (fits && is_free && !reading.needs_tick).then_some(Loaded { reading, held, basis })
}

/// It must be called before the read.
fn check_basis(open: &Open, is_wanted: bool) -> Option<CheckBasis> {
    is_wanted.then(|| open.machine.shard().check_basis(open.group.id().shard.0))
}

fn check_to_wire(check: Check) -> v1::Check {
    let Check { start, end, is_point, filter, count, position, shard_id, index } = check;
    v1::Check {
        start,
        end,
        is_point,
        filter: filter.as_ref().map(Into::into),
        count,
        position,
        shard_id,
        index,
    }
}

/// A get that has met a lock.
type LockedGet = (v1::GetRequest, Reply, LockHolder);

async fn serve_gets(reader: Arc<ReadExecutor>, gets: Gets, freshness: Freshness) {
    let (replica, open, deadline) = (gets.replica.clone(), gets.open.clone(), gets.deadline);
    for locked in read_gets(&reader, gets, freshness).await {
        let gets = Gets { replica: replica.clone(), open: open.clone(), deadline, gets: Vec::new() };
        reader
            .lifecycle
            .tasks
            .spawn("kv locked get", serve_locked_get(reader.clone(), gets, locked, freshness));
    }
}

async fn serve_locked_get(reader: Arc<ReadExecutor>, at: Gets, locked: LockedGet, freshness: Freshness) {
    let Gets { replica, open, deadline, .. } = at;
    let (mut waiter, mut locked) = (open.locks.waiter(Role::Reader, halfway(deadline)), Some(locked));
    while let Some((get, mut reply, holder)) = locked.take() {
        reply.span.phase("lock");
        let waited = match require_leader(&open) {
            Ok(()) => waiter.wait(holder, || Footprint::reading(get.keys.clone(), Vec::new())).await,
            Err(error) => Err(error),
        };
        if let Err(error) = waited {
            reply.tally = None;
            return reply.send(Err(error));
        }
        let again = Gets { replica: replica.clone(), open: open.clone(), deadline, gets: vec![(get, reply)] };
        locked = read_gets(&reader, again, freshness).await.pop();
    }
}

/// Answers gets, and returns those that have met a lock instead.
async fn read_gets(reader: &Arc<ReadExecutor>, gets: Gets, freshness: Freshness) -> Vec<LockedGet> {
    let Gets { replica, open, deadline, gets } = gets;
    if let Err(error) = pass(&open, freshness, deadline).await {
        gets.into_iter().for_each(|(_, reply)| reply.send(Err(error.clone())));
        return Vec::new();
    }
    // All readings are as of the same time: what the tick covers is all that the first one met.
    let now_ms = reader.host.now_ms();
    let (mut requests, mut replies) = (Vec::new(), Vec::new());
    for (get, reply) in gets {
        if let Err(error) = check_get(&open, &get) {
            reply.send(Err(error));
            continue;
        }
        reply.span.phase("read");
        // Most came here only because the shard slept. Once one needs a thread, the others go along.
        match requests.is_empty().then(|| get_at_once(&reply.outlet.answers, &open, &get, now_ms)).flatten() {
            Some(loaded) => loaded.answer_unless_changed(&open, &get, reply),
            None => {
                requests.push((get, reply.outlet.answers.clone()));
                replies.push(reply);
            }
        }
    }
    if requests.is_empty() {
        return Vec::new();
    }
    let requests = Arc::new(requests);
    let asked = requests.clone();
    let read = Arc::new(move |now_ms: u64, open: &Open| read_together(open, &asked, now_ms));
    let mut answers = on_thread(now_ms, &open, read.clone()).await;
    let damaged = requests.iter().zip(&answers).filter(|(_, answer)| is_damaged(answer));
    let damaged: Vec<Bytes> = damaged.flat_map(|((get, _), _)| get.keys.clone()).collect();
    if !damaged.is_empty() && reader.repair.mend(&replica, &open, damaged).await {
        drop(answers);
        answers = on_thread(now_ms, &open, read.clone()).await;
    }
    let needs_tick = answers.iter().flatten().any(|loaded| loaded.reading.needs_tick);
    if needs_tick && freshness == Freshness::Now {
        // What the first reading holds goes before the second takes as much.
        drop(answers);
        answers = match tick(&open, deadline).await {
            Ok(()) => on_thread(now_ms, &open, read).await,
            Err(error) => replies.iter().map(|_| Err(Failure::Wire(error.clone()))).collect(),
        };
    }
    // The thread panicked: a read changes nothing, so it costs these answers and not the replica.
    answers.resize_with(replies.len(), || Err(Failure::Wire(wire_error(ErrorCode::Internal, "read failed"))));
    let mut locked = Vec::new();
    for ((answer, reply), (get, _)) in answers.into_iter().zip(replies).zip(requests.iter()) {
        match answer {
            Ok(Loaded { reading: Reading { locked: Some(holder), .. }, .. })
                if freshness != Freshness::Any =>
            {
                locked.push((get.clone(), reply, holder));
            }
            Ok(loaded) => loaded.answer_unless_changed(&open, get, reply),
            Err(failure) => reply.send(Err(reader.repair.read_failed(&replica, failure))),
        }
    }
    locked
}

/// The records of a get, and the memory of their values.
pub(super) struct Loaded {
    reading: Reading,
    held: Permit,
    /// Set if checks are wanted.
    basis: Option<CheckBasis>,
}

impl Loaded {
    /// Returns true if it has one key, whose value needs no more memory than its get has reserved.
    pub fn is_one_small_record(&self) -> bool {
        self.reading.rows.len() == 1 && self.held.bytes() == 0
    }

    /// Returns the record of a get of one key.
    pub fn into_row(mut self) -> Option<Row> {
        self.reading.rows.pop().flatten()
    }

    fn check_mark(&self, open: &Open, get: &v1::GetRequest) -> Result<(), v1::Error> {
        let has_passed = |changed: &ChangedKeys| get.keys.iter().any(|key| changed.contains(key));
        Mark::of(get.consistency(), get.moment).check(open, self.reading.met_expired, has_passed)
    }

    fn answer_unless_changed(self, open: &Open, get: &v1::GetRequest, reply: Reply) {
        match self.check_mark(open, get) {
            Ok(()) => self.answer(reply),
            Err(error) => reply.send(Err(error)),
        }
    }

    pub fn answer(self, reply: Reply) {
        reply.send(Ok(Answer::Get(get_to_wire(self.reading.rows, self.basis))));
        // It stands for the values until the reply does.
        drop(self.held);
    }
}

/// True when a value may be readable elsewhere.
fn is_damaged<T>(answer: &Result<T, Failure>) -> bool {
    matches!(answer, Err(Failure::Shard(error)) if is_unreadable(error))
}

/// Looks up the keys of every get, and then reads all their values from the disk together. Each get has its own result.
fn read_together(
    open: &Open,
    gets: &[(v1::GetRequest, Budget)],
    now_ms: u64,
) -> Vec<Result<Loaded, Failure>> {
    let shard = open.machine.shard();
    if let [(get, budget)] = gets {
        // A get that is alone takes the direct path, which is cheaper for one key.
        let basis = check_basis(open, get.wants_checks);
        let read =
            read_get(budget, get, |wants| shard.get_where(&get.keys, now_ms, wants).map_err(Failure::Shard));
        return vec![read.map(|(reading, held)| Loaded { reading, held, basis })];
    }
    let (mut pending, mut payments) = (Vec::with_capacity(gets.len()), Vec::with_capacity(gets.len()));
    for (get, budget) in gets {
        let basis = check_basis(open, get.wants_checks);
        let begun =
            read_get(budget, get, |wants| shard.begin_get(&get.keys, now_ms, wants).map_err(Failure::Shard));
        payments.push(begun.map(|(begun, held)| {
            pending.push(begun);
            (held, basis)
        }));
    }
    let mut readings = shard.finish_gets(pending).into_iter();
    let load = |payment: Result<(Permit, Option<CheckBasis>), Failure>| -> Result<Loaded, Failure> {
        let (held, basis) = payment?;
        let reading = readings.next().expect("one result for each pending get").map_err(Failure::Shard)?;
        Ok(Loaded { reading, held, basis })
    };
    payments.into_iter().map(load).collect()
}

/// Runs `read`, which asks before it reads each value. A value that is larger than what the request was counted as is paid for
/// at that point, because a few bytes of gets may ask for more memory than there is.
pub(super) fn read_get<T>(
    budget: &Budget,
    get: &v1::GetRequest,
    read: impl FnOnce(&mut dyn FnMut(u64) -> bool) -> Result<T, Failure>,
) -> Result<(T, Permit), Failure> {
    let (mut held, mut bytes, mut refusal) = (budget.nothing(), 0, None);
    // The largest get can exceed the budget of a small store. Its own reservation and a few small requests must not block it.
    let others_max = get.keys.len() as u64 * GET_COST_BYTES + budget.limit() / 8;
    let mut wants = |len: u64| {
        if get.no_value {
            return false;
        }
        bytes += len;
        if bytes > GET_BYTES_MAX as u64 && get.keys.len() > 1 {
            // This replaces a refusal for lack of memory, after which the client would retry in vain.
            if refusal.as_ref().is_none_or(|refusal: &v1::Error| refusal.code() != ErrorCode::TooLarge) {
                let message =
                    format!("the records are larger than {GET_BYTES_MAX} bytes; ask for fewer keys");
                refusal = Some(wire_error(ErrorCode::TooLarge, message));
            }
        } else if refusal.is_none() && len > GET_COST_BYTES && !held.add_beside(len, others_max) {
            refusal = Some(busy("the store's request memory is all in use", 50));
        }
        refusal.is_none()
    };
    let found = read(&mut wants)?;
    match refusal {
        Some(error) => Err(Failure::Wire(error)),
        None => Ok((found, held)),
    }
}

pub(super) fn get_to_wire(rows: Vec<Option<Row>>, basis: Option<CheckBasis>) -> v1::GetResponse {
    let checks = basis.map_or_else(Vec::new, |basis| {
        rows.iter().map(|row| check_to_wire(basis.of_key(&Bytes::new(), row.as_ref()))).collect()
    });
    let record = |row: Option<Row>| v1::MaybeRecord { record: row.map(|row| row_to_wire(row, Bytes::new())) };
    v1::GetResponse { records: rows.into_iter().map(record).collect(), checks, batch_ids: Vec::new() }
}

/// Serves one scan.
pub async fn serve_scan(
    reader: Arc<ReadExecutor>,
    replica: Arc<Replica>,
    open: Arc<Open>,
    scan: v1::ScanRequest,
    deadline: Instant,
    mut reply: Reply,
) {
    let page = scan_page(&reader, &replica, &open, scan.clone(), deadline, &mut reply).await;
    let answer =
        page.and_then(|(page, check)| page_answer(page, check, replica.partitioning, &scan, &mut reply));
    reply.send(answer.map_err(|failure| reader.repair.read_failed(&replica, failure)));
}

/// Charges for a page, and removes what its reader must not see.
pub(super) fn page_answer(
    page: Page,
    check: Option<Check>,
    partitioning: Partitioning,
    scan: &v1::ScanRequest,
    reply: &mut Reply,
) -> Result<Answer, Failure> {
    let (mut unsent_bytes, mut page) = (page.skipped_bytes as u64, page_to_wire(page, check));
    if reply.audience.is_application() {
        unsent_bytes += crate::admission::audience::hide_in_page(&mut page, partitioning, scan.reverse);
    }
    unsent_bytes += super::name_pattern::keep_matches(&mut page, partitioning, scan);
    if scan.only_tagged {
        unsent_bytes += crate::replica::key_fence::keep_tagged(&mut page, partitioning);
    }
    reply.tally.iter().for_each(|tally| tally.charge(unsent_bytes));
    pay(page, &mut reply.bytes).map(Answer::Scan)
}

pub(super) fn scan_from_wire(scan: &v1::ScanRequest) -> ScanRequest {
    ScanRequest {
        range: KeyRange::from(scan.range.clone().unwrap_or_default()),
        reverse: scan.reverse,
        limit: scan.limit as usize,
        bytes_max: scan.max_bytes as usize,
        keys_only: scan.keys_only,
        stops_at_limit: scan.wants_check,
    }
}

/// The last record of a page may be many times what the scan was counted as. Unpaid, a hundred scans that meet one of the
/// largest values would leave no memory for anybody's requests.
fn pay(page: v1::ScanResponse, paid: &mut Permit) -> Result<v1::ScanResponse, Failure> {
    let bytes: usize = page.records.iter().map(|record| record.key.len() + record.value.len()).sum();
    pay_for(bytes as u64, paid).map(|()| page)
}

fn pay_for(bytes: u64, paid: &mut Permit) -> Result<(), Failure> {
    let unpaid = bytes.saturating_sub(paid.bytes());
    if unpaid > UNPAID_BYTES_MAX && !paid.add(unpaid) {
        // Later than a get: a page takes longer to send.
        return Err(Failure::Wire(busy("the store's request memory is all in use", 500)));
    }
    Ok(())
}

async fn scan_page(
    reader: &Arc<ReadExecutor>,
    replica: &Arc<Replica>,
    open: &Arc<Open>,
    mut scan: v1::ScanRequest,
    deadline: Instant,
    reply: &mut Reply,
) -> Result<(Page, Option<Check>), Failure> {
    let filter = filter_from_wire(scan.check_filter.take()).map_err(Failure::Wire)?;
    let request = scan_from_wire(&scan);
    let mut waiter = open.locks.waiter(Role::Reader, halfway(deadline));
    loop {
        let basis = check_basis(open, scan.wants_check);
        let page = scan_once(reader, replica, open, &scan, request.clone(), deadline, reply).await?;
        let Some(holder) = page.locked.filter(|_| Freshness::of_scan(&scan) != Freshness::Any) else {
            let has_passed = |changed: &ChangedKeys| changed.has_any_in(&page.passed(&request));
            Mark::of(scan.consistency(), scan.moment)
                .check(open, page.met_expired, has_passed)
                .map_err(Failure::Wire)?;
            let check = basis.map(|basis| basis.of_page(&request, &page, filter));
            return Ok((page, check));
        };
        let passed = page.passed(&request);
        drop(page);
        require_leader(open).map_err(Failure::Wire)?;
        reply.span.phase("lock");
        let waited = waiter.wait(holder, || Footprint::reading(Vec::new(), vec![passed])).await;
        waited.inspect_err(|_| reply.tally = None).map_err(Failure::Wire)?;
    }
}

async fn scan_once(
    reader: &Arc<ReadExecutor>,
    replica: &Arc<Replica>,
    open: &Arc<Open>,
    scan: &v1::ScanRequest,
    request: ScanRequest,
    deadline: Instant,
    reply: &mut Reply,
) -> Result<Page, Failure> {
    let Reply { bytes: paid, span, outlet, .. } = reply;
    let (freshness, consistency, sites) = (Freshness::of_scan(scan), scan.consistency(), scan.sites());
    span.phase("barrier");
    pass(open, freshness, deadline).await.map_err(Failure::Wire)?;
    check_read(open, consistency, sites).map_err(Failure::Wire)?;
    span.phase("read");
    let now_ms = reader.host.now_ms();
    // Where memory may run short, pay first. Pages that are read and then refused take the time of those that are not, until
    // no scan ends any more.
    let is_busy = reader.intake.budget.used() > reader.intake.budget.limit() / 8;
    let reads_values = !request.keys_only && !request.range.is_empty();
    // Who does not look first may meet the largest value. Counted so, few can do that at the same time.
    let unseen =
        (reads_values && !is_busy).then(|| reader.intake.budget.take(VALUE_BYTES_MAX as u64)).flatten();
    if reads_values && unseen.is_none() {
        let request = request.clone();
        let _permit = reader.intake.scan_permits(&outlet.scans, deadline).await.map_err(Failure::Wire)?;
        let look = move |_, open: &Open| vec![open.machine.shard().bytes_ahead(&request)];
        pay_for(on_thread(now_ms, open, Arc::new(look)).await.pop().unwrap_or(0), paid)?;
    }
    let mut page = read_page(reader, outlet, open, &request, (now_ms, deadline)).await;
    if is_damaged(&page) {
        // A failed page does not say which of its values it was.
        let keys = ScanRequest { keys_only: true, ..request.clone() };
        let rows = read_page(reader, outlet, open, &keys, (now_ms, deadline)).await?.rows;
        if reader.repair.mend(replica, open, rows.into_iter().map(|row| row.key).collect()).await {
            page = read_page(reader, outlet, open, &request, (now_ms, deadline)).await;
        }
    }
    let page = page?;
    if !page.needs_tick || freshness != Freshness::Now {
        return Ok(page);
    }
    drop(page);
    tick(open, deadline).await.map_err(Failure::Wire)?;
    read_page(reader, outlet, open, &request, (now_ms, deadline)).await
}

async fn read_page(
    reader: &ReadExecutor,
    outlet: &Outlet,
    open: &Arc<Open>,
    request: &ScanRequest,
    (now_ms, deadline): (u64, Instant),
) -> Result<Page, Failure> {
    // A page holds what was paid for and one record more, of any size: so few are read at once.
    let _permit = reader.intake.scan_permits(&outlet.scans, deadline).await.map_err(Failure::Wire)?;
    let request = request.clone();
    let read = move |now_ms: u64, open: &Open| {
        vec![open.machine.shard().scan(&request, now_ms).map_err(Failure::Shard)]
    };
    let lost = || Err(Failure::Wire(wire_error(ErrorCode::Internal, "read failed")));
    on_thread(now_ms, open, Arc::new(read)).await.pop().unwrap_or_else(lost)
}

fn page_to_wire(page: Page, check: Option<Check>) -> v1::ScanResponse {
    let record = |row: Row| {
        let key = row.key.clone();
        row_to_wire(row, key)
    };
    v1::ScanResponse {
        records: page.rows.into_iter().map(record).collect(),
        next: page.next.unwrap_or_default(),
        check: check.map(check_to_wire),
        names: None,
    }
}

async fn on_thread<T: Send + 'static>(
    now_ms: u64,
    open: &Arc<Open>,
    read: Arc<impl Fn(u64, &Open) -> Vec<T> + Send + Sync + 'static>,
) -> Vec<T> {
    let open = open.clone();
    tokio::task::spawn_blocking(move || read(now_ms, &open)).await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_get_within_the_limit_fits_any_idle_budget_and_a_larger_one_is_too_large() {
        let read = |whole_mib: u64, others_mib: u64, count: usize| {
            let budget = Budget::new(whole_mib << 20).part(32 << 20);
            let _reserved = budget.take((others_mib << 20) + count as u64 * GET_COST_BYTES + 256);
            let get = v1::GetRequest { keys: vec![Bytes::new(); count], ..Default::default() };
            match read_get(&budget, &get, |wants| Ok((0..count).filter(|_| wants(1 << 20)).count())) {
                Ok((read, _)) => Ok(read),
                Err(Failure::Wire(error)) => Err(error.code()),
                Err(_) => Err(ErrorCode::Internal),
            }
        };
        for whole_mib in [8, 56, 128] {
            assert_eq!([read(whole_mib, 0, 32), read(whole_mib, 1, 32)], [Ok(32); 2]);
            assert_eq!(read(whole_mib, 20, 32), Err(ErrorCode::ServerBusy));
            assert_eq!([read(whole_mib, 0, 33), read(whole_mib, 20, 33)], [Err(ErrorCode::TooLarge); 2]);
        }
    }

    #[test]
    fn a_page_that_ends_with_a_large_value_is_held_to_the_memory_for_requests() {
        let page = |len: usize| {
            let record = v1::Record { value: vec![0; len].into(), ..Default::default() };
            v1::ScanResponse { records: vec![record], ..Default::default() }
        };
        let budget = Budget::new(17 << 20);
        let [mut first, mut second] = [(); 2].map(|()| budget.take(1 << 20).expect("room"));
        assert!(pay(page(16 << 20), &mut first).is_ok());
        assert!(pay(page(16 << 20), &mut second).is_err());
        assert!(pay(page((1 << 20) + 100), &mut second).is_ok(), "an ordinary full page");
        drop(first);
        assert!(pay(page(16 << 20), &mut second).is_ok());
    }
}
