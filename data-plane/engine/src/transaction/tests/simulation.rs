//! A seeded simulation of the whole protocol on real shards, with the real coordinator. It plays the part of the stores.
//!
//! Messages are delayed, lost and repeated. Coordinators die, clocks differ, and shards split, merge, restart and install snapshots.
//! Some runs have records that expire, and others take a backup. `UNDB_TRANSACTION_SEEDS` sets the number of runs.

use super::group::{Group, NOW_MS};
use super::history::*;
use crate::command::*;
use crate::rules::{REMOVED, enforces};
use crate::shard::{ScanRequest, Validity};
use crate::transaction::{Completion, Coordinator, Reply, Response, Step, Transaction};
use crate::tree::Row;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use undb_types::{KeyRange, LinkRole, first_stamp_at};

const FAULTS_UNTIL_MS: u64 = 3000;
const END_MS: u64 = 100_000;

type Process = Pin<Box<dyn Future<Output = ()>>>;
type Values = [Option<i64>; KEYS];

/// A client's transaction. One without checks and with one write may be sent as a plain write.
#[derive(Clone)]
struct Request {
    id: RequestId,
    checks: Vec<(Range<usize>, Check)>,
    /// These reads are validated by conditions on their versions.
    conditions: Vec<(usize, u64)>,
    writes: Writes,
}

struct Running {
    coordinator: Coordinator,
    reply: Option<Reply>,
}

#[derive(Default)]
pub(super) struct World {
    random: Cell<u64>,
    ids: Cell<u64>,
    now: Cell<u64>,
    pause: Cell<u64>,
    queue: RefCell<BTreeMap<(u64, u64), Process>>,
    loss_percent: u64,
    slow_percent: u64,
    skew_ms: [u64; KEYS],
    has_expiries: bool,
    /// In the order of their keys.
    groups: RefCell<Vec<Group>>,
    requests: RefCell<BTreeMap<u64, Request>>,
    /// Every state that each key has had in the index.
    pub(super) changes: RefCell<[Vec<Row>; KEYS]>,
    commits: RefCell<Vec<Committed>>,
    pub(super) history: RefCell<Vec<Operation>>,
    backup: Cell<Option<(u64, Values)>>,
    fault: Cell<Option<&'static str>>,
    pub(super) counts: RefCell<BTreeMap<&'static str, u64>>,
}

pub(super) fn encoded(key: usize) -> Bytes {
    Bytes::from_static(&b"abcde"[key..=key])
}

pub(super) fn decoded(key: &Bytes) -> usize {
    usize::from(key[0] - b'a')
}

pub(super) fn number(value: &Option<Bytes>) -> Option<i64> {
    std::str::from_utf8(value.as_ref()?).ok()?.parse().ok()
}

pub(super) fn mutation(key: usize, write: Write) -> Mutation {
    let put = |value: i64, expiry| Op::Put { value: value.to_string().into(), kind: 0, expiry };
    let op = match write {
        Write::Put(value) => put(value, Expiry::Never),
        Write::Timed(value) => put(value, Expiry::TtlMs(40 + value as u64 % 200)),
        Write::Add(by) => Op::Increment { by, initial: 0, ttl_ms: 0 },
        Write::Persist => Op::SetExpiry(NewExpiry::Never),
        Write::Delete => Op::Delete,
    };
    Mutation::new(encoded(key), op).with_previous()
}

/// The scheduler and the network.
impl World {
    pub(super) fn below(&self, bound: u64) -> u64 {
        self.random.set(self.random.get().wrapping_add(0x9E37_79B9_7F4A_7C15));
        xxhash_rust::xxh3::xxh3_64(&self.random.get().to_le_bytes()) % bound
    }

    pub(super) fn choose<T: Copy>(&self, among: &[T]) -> T {
        among[self.below(among.len() as u64) as usize]
    }

    pub(super) fn id(&self) -> u64 {
        self.ids.replace(self.ids.get() + 1) + 1
    }

    pub(super) fn count(&self, what: &'static str) {
        *self.counts.borrow_mut().entry(what).or_default() += 1;
    }

    fn fails(&self) -> bool {
        self.now.get() < FAULTS_UNTIL_MS && self.below(100) < self.loss_percent
    }

    pub(super) fn spawn(self: &Rc<Self>, after_ms: u64, process: impl AsyncFnOnce(Rc<Self>) + 'static) {
        let process = Box::pin(process(self.clone()));
        self.queue.borrow_mut().insert((self.now.get() + after_ms, self.id()), process);
    }

    pub(super) async fn sleep(&self, ms: u64) {
        self.pause.set(ms);
        let mut has_slept = false;
        std::future::poll_fn(|_| {
            if std::mem::replace(&mut has_slept, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    async fn delay(&self) {
        self.sleep(self.below(if self.below(100) < self.slow_percent { 400 } else { 10 })).await;
    }

    fn deliver_later(self: &Rc<Self>, key: usize, command: Command) {
        self.spawn(self.below(self.choose(&[80, 600])), async move |world| drop(world.apply(key, command)));
    }

    /// After an unknown outcome, the command can still arrive, even twice.
    async fn send(self: &Rc<Self>, key: usize, command: Command) -> Option<Outcome> {
        if self.fails() {
            self.deliver_later(key, command.clone());
        }
        self.delay().await;
        let outcome = (!self.fails()).then(|| self.apply(key, command));
        self.delay().await;
        outcome.filter(|_| !self.fails())
    }

    /// The command is applied now, later or never.
    async fn propose(self: &Rc<Self>, key: usize, command: Command) -> Option<Outcome> {
        if !enforces("decide_once") {
            return self.send(key, command).await;
        }
        self.delay().await;
        if self.fails() {
            if self.below(10) < 7 {
                self.deliver_later(key, command);
            }
            return None;
        }
        let outcome = self.apply(key, command);
        self.delay().await;
        (!self.fails()).then_some(outcome)
    }
}

/// The stores.
impl World {
    pub(super) fn at<T>(&self, key: usize, work: impl FnOnce(&mut Group) -> T) -> T {
        let mut groups = self.groups.borrow_mut();
        let group = groups.iter_mut().find(|group| group.range.contains(&encoded(key))).expect("an owner");
        group.now_ms = NOW_MS + self.now.get() + self.skew_ms[decoded(&group.range.start)];
        work(group)
    }

    pub(super) fn owner(&self, key: usize) -> u64 {
        self.at(key, |group| group.id)
    }

    pub(super) fn apply(self: &Rc<Self>, key: usize, mut command: Command) -> Outcome {
        let client = command.request.map(|request| request.client);
        command.request = command.request.filter(|_| enforces("request_ids"));
        let (locks, records) = self.at(key, |group| (group.shard().locks(), group.shard().commit_records()));
        if let Action::Transaction(step) = &mut command.action {
            match &mut **step {
                TransactionCommand::Finish { lock, commit: Some(commit) } if !enforces("receipts") => {
                    commit.receipt =
                        locks.iter().find(|held| held.id == *lock).map_or(0, |held| held.receipt);
                }
                TransactionCommand::Ask { lock, .. }
                    if !enforces("fence") && records.iter().all(|record| record.attempt != lock.attempt) =>
                {
                    return Outcome::Decided(None);
                }
                _ => {}
            }
        }
        let outcome = self.at(key, |group| group.run(command));
        self.observe(key, client, &outcome);
        let (new_locks, new_records) =
            self.at(key, |group| (group.shard().locks(), group.shard().commit_records()));
        for lock in new_locks.into_iter().filter(|lock| !locks.contains(lock) && enforces("participants_ask"))
        {
            self.spawn(self.choose(&[20, 150, 600]), async move |world| {
                world.resolve(key, lock.id, lock.attempt).await
            });
        }
        // A new leader resumes the records that it finds.
        for record in new_records.into_iter().filter(|record| !records.contains(record)) {
            self.spawn(500, async move |world| world.complete(key, Completion::new((*record).clone())).await);
        }
        outcome
    }

    /// Notes the changes and the commit of the last entry.
    fn observe(&self, key: usize, client: Option<u64>, outcome: &Outcome) {
        let rows =
            self.at(key, |group| group.shard().tree().scan(&KeyRange::all(), false, false).expect("rows"));
        for row in rows.map(|row| row.expect("a row")) {
            let changes = &mut self.changes.borrow_mut()[decoded(&row.key)];
            let Some(last) = changes.last() else {
                changes.push(row);
                continue;
            };
            if row != *last {
                let is_expiry = row.meta.presence == crate::tree::Presence::Expired;
                if row.meta.position() <= last.meta.position()
                    || (row.meta.version <= last.meta.version && !is_expiry)
                {
                    self.fault.set(Some("a version has not grown"));
                }
                changes.push(row);
            }
        }
        if *outcome == Outcome::AttemptFenced {
            self.count("fenced attempts");
        }
        if matches!(outcome, Outcome::Applied { .. } | Outcome::Committed { .. })
            && let Some(request) = client.and_then(|client| self.requests.borrow_mut().remove(&client))
        {
            let read = request.checks.into_iter().flat_map(|(keys, _)| keys);
            let read = read.chain(request.conditions.iter().map(|(key, _)| *key)).collect();
            let stamp = self.at(key, |group| group.shard().resolved().position);
            self.commits.borrow_mut().push(Committed { stamp, read, writes: request.writes });
        }
    }

    async fn resolve(self: Rc<Self>, key: usize, lock: LockId, attempt: Attempt) {
        while self.at(key, |group| group.shard().locks().iter().any(|held| held.id == lock)) {
            let ask = TransactionCommand::Ask { lock, anchor: attempt.anchor.clone() };
            if let Some(Outcome::Decided(commit)) = self.send(decoded(&attempt.anchor), ask.into()).await {
                self.send(key, TransactionCommand::Finish { lock, commit }.into()).await;
            }
        }
    }

    async fn complete(self: Rc<Self>, home: usize, mut completion: Completion) {
        while completion.forgettable().is_none() {
            for (participant, finish) in completion.finishes() {
                if self.send(decoded(&participant.address), finish).await.is_some()
                    || !enforces("forget_last")
                {
                    completion.confirm(participant.part);
                }
            }
        }
        self.delay().await;
        self.apply(home, TransactionCommand::Forget(completion.forgettable().into_iter().collect()).into());
    }

    /// Returns the parts with their first keys. The first one has the anchor, and a shard sometimes gets a part for each key.
    fn divide(&self, request: &Request) -> Vec<(Bytes, Part)> {
        let (mut parts, is_by_key) = (Vec::<(u64, (Bytes, Part))>::new(), self.below(4) == 0);
        let mut add = |key: usize, fill: &dyn Fn(&mut Part)| {
            let name = if is_by_key { key as u64 } else { self.owner(key) };
            let nth = parts.iter().position(|(other, _)| *other == name).unwrap_or_else(|| {
                parts.push((name, (encoded(key), Part::default())));
                parts.len() - 1
            });
            fill(&mut parts[nth].1.1);
        };
        let condition = |(key, version): &(usize, u64)| {
            Mutation::new(encoded(*key), Op::Check).when(Condition::Version(*version))
        };
        let mutations = request.writes.iter().map(|(key, write)| mutation(*key, *write));
        for (index, mutation) in (0..).zip(mutations.chain(request.conditions.iter().map(condition))) {
            add(decoded(&mutation.key), &|part| {
                part.mutations.push(mutation.clone());
                part.indexes.push(index);
            });
        }
        for (keys, check) in &request.checks {
            add(keys.start, &|part| part.checks.push(check.clone()));
        }
        parts.into_iter().map(|(_, part)| part).collect()
    }

    /// Returns the outcome of one attempt, unless the client must try again.
    async fn coordinate(self: Rc<Self>, request: Request) -> Option<Outcome> {
        let parts = self.divide(&request);
        let keys: Rc<[usize]> = parts.iter().map(|(key, _)| decoded(key)).collect();
        let id = AttemptId { clock: self.at(keys[0], |home| home.shard().attempt_clock()), nonce: self.id() };
        let attempt = Attempt {
            id,
            began_ms: request.id.first_attempt_ms,
            anchor: encoded(keys[0]),
            home: Bytes::new(),
        };
        let (coordinator, steps) = Coordinator::start(Transaction {
            request: Some(request.id),
            attempt,
            wants_results: true,
            parts,
        });
        let running = Rc::new(RefCell::new(Running { coordinator, reply: None }));
        self.perform(&running, &keys, steps);
        loop {
            let reply = running.borrow_mut().reply.take();
            match reply {
                None => self.sleep(5).await,
                Some(Reply::Outcome(Outcome::Rejected { code: RejectCode::Reshaped, .. })) => return None,
                Some(Reply::Outcome(outcome)) => return Some(outcome),
                Some(Reply::Retry { .. } | Reply::PartFailed { .. } | Reply::Unknown) => return None,
            }
        }
    }

    fn perform(self: &Rc<Self>, running: &Rc<RefCell<Running>>, keys: &Rc<[usize]>, steps: Vec<Step>) {
        for step in steps {
            let (running, keys) = (running.clone(), keys.clone());
            match step {
                Step::Prepare { part, command, after } => {
                    self.spawn(after.map_or(0, |_| 20), async move |world| {
                        let response = world
                            .send(keys[part as usize], command)
                            .await
                            .map_or(Response::Unknown, Response::Outcome);
                        let steps = running.borrow_mut().coordinator.on_prepare(part, response);
                        world.perform(&running, &keys, steps);
                    })
                }
                Step::Decide { .. } if self.fails() => {
                    self.count("dead coordinators");
                    running.borrow_mut().reply = Some(Reply::Unknown);
                }
                Step::Decide { command, after } => self.spawn(after.map_or(0, |_| 20), async move |world| {
                    let response = world.decide(keys[0], command).await;
                    let steps = running.borrow_mut().coordinator.on_decide(response);
                    world.perform(&running, &keys, steps);
                }),
                Step::Abort { part, command } => {
                    self.spawn(0, async move |world| drop(world.send(keys[part as usize], command).await));
                }
                Step::Complete(completion) => {
                    self.count("commits with several parts");
                    self.spawn(0, async move |world| world.complete(keys[0], completion).await);
                }
                Step::Reply(reply) => running.borrow_mut().reply = Some(reply),
            }
        }
    }

    async fn decide(self: &Rc<Self>, home: usize, command: Command) -> Response {
        if let Action::Transaction(step) = &command.action
            && let TransactionCommand::Decide(Decide { refusal: Some(refusal), .. }) = &**step
            && !enforces("log_refusals")
        {
            return Response::Outcome(refusal.clone());
        }
        let unknown = if enforces("doubt_is_not_abort") { Response::Unknown } else { Response::Refused };
        self.propose(home, command).await.map_or(unknown, Response::Outcome)
    }

    /// Splits or merges at a key.
    fn reshape(&self, at: usize) {
        let (id, mut groups) = (self.id(), self.groups.borrow_mut());
        let nth = groups.iter().position(|group| group.range.contains(&encoded(at - 1))).expect("an owner");
        if groups[nth].range.end == encoded(at) {
            let mut right = groups.remove(nth + 1);
            match groups[nth].merge(&mut right) {
                true => self.count("merges"),
                false => groups.insert(nth + 1, right),
            }
        } else if let Some(right) = groups[nth].split(id, encoded(at)) {
            self.count("splits");
            groups.insert(nth + 1, right);
        }
    }
}

/// The clients.
impl World {
    /// Returns `None` if the keys are locked or belong to two shards.
    fn read(self: &Rc<Self>, keys: &Range<usize>) -> Option<(Vec<Row>, Check)> {
        let (rows, check, locked, needs_tick) = self.at(keys.start, |group| {
            let (shard, start) = (group.shard(), encoded(keys.start));
            let basis = shard.check_basis(group.id);
            if keys.len() == 1 {
                let reading = shard.get(std::slice::from_ref(&start), group.now_ms, false).ok()?;
                let check = basis.of_key(&start, reading.rows[0].as_ref());
                return Some((
                    reading.rows.into_iter().flatten().collect(),
                    check,
                    reading.locked,
                    reading.needs_tick,
                ));
            }
            let request =
                ScanRequest { range: KeyRange { start, end: encoded(keys.end) }, ..Default::default() };
            let page = shard.scan(&request, group.now_ms).ok()?;
            let check = basis.of_page(&request, &page, None);
            Some((page.rows, check, page.locked, page.needs_tick))
        })?;
        if needs_tick {
            self.apply(keys.start, Command::tick());
            return self.read(keys);
        }
        (locked.is_none() || !enforces("reads_wait")).then_some((rows, check))
    }

    /// Returns whether the reads of a read-only transaction are certain without a commit, or `None` if they have failed.
    async fn validate(&self, checks: &[(Range<usize>, Check)], pause_ms: u64) -> Option<bool> {
        let mut is_certain = true;
        for (keys, check) in checks.iter().filter(|_| checks.len() > 1 && enforces("second_read")) {
            self.delay().await;
            self.sleep(self.below(pause_ms)).await;
            let validation =
                self.at(keys.start, |g| g.shard().validate(g.id, std::slice::from_ref(check), g.now_ms));
            let validation = validation.ok().filter(|found| found.locked.is_none() && !found.needs_tick)?;
            match validation.validity {
                Validity::Changed(_) => return None,
                Validity::Unknown => is_certain &= !enforces("removal_counter"),
                Validity::Unchanged => {}
            }
        }
        Some(is_certain)
    }

    async fn operation(
        self: Rc<Self>,
        spans: Vec<Range<usize>>,
        writes: Writes,
        pause_ms: u64,
    ) -> Option<()> {
        let id = RequestId { client: self.id(), seq: 1, first_attempt_ms: NOW_MS + self.now.get() };
        let mut request = Request { id, checks: Vec::new(), conditions: Vec::new(), writes: writes.clone() };
        let mut reads = Vec::new();
        for keys in spans {
            self.delay().await;
            self.sleep(self.below(pause_ms)).await;
            let (rows, check) = self.read(&keys)?;
            let row = |key: usize| rows.iter().find(|row| row.key == encoded(key));
            reads.extend(keys.clone().map(|key| (key, row(key).and_then(|row| number(&row.value)))));
            if check.is_point && !writes.is_empty() && self.below(3) == 0 {
                request.conditions.push((keys.start, rows.first().map_or(0, |row| row.meta.version)));
            } else {
                request.checks.push((keys, check));
            }
        }
        let mut is_known = true;
        if !writes.is_empty() || !self.validate(&request.checks, pause_ms).await? {
            match self.commit(request).await {
                Outcome::Applied { .. } => {}
                Outcome::Committed { results, .. } => {
                    let previous = |result: &MutationResult| {
                        result.previous.as_ref().and_then(|record| number(&record.value))
                    };
                    reads.extend(
                        writes.keys().zip(&results).map(|(key, (_, result))| (*key, previous(result))),
                    );
                }
                Outcome::TooOld { .. } => is_known = false,
                Outcome::Conflict | Outcome::ConditionFailed { .. } => {
                    self.count("conflicts");
                    return None;
                }
                other => panic!("{other:?}"),
            }
        }
        let end = if is_known { self.id() } else { NEVER };
        self.history.borrow_mut().push(Operation { call: id.client, end, reads, writes });
        Some(())
    }

    async fn commit(self: &Rc<Self>, request: Request) -> Outcome {
        self.requests.borrow_mut().insert(request.id.client, request.clone());
        let is_plain =
            request.checks.is_empty() && request.conditions.is_empty() && request.writes.len() == 1;
        loop {
            let outcome = if let Some((key, write)) = request.writes.first_key_value().filter(|_| is_plain) {
                let command =
                    Command { request: Some(request.id), ..Command::write(vec![mutation(*key, *write)]) };
                self.send(*key, command).await.filter(|outcome| !matches!(outcome, Outcome::Locked(_)))
            } else {
                if self.fails() {
                    let copy = request.clone();
                    self.spawn(self.below(100), async move |world| drop(world.coordinate(copy).await));
                }
                self.clone().coordinate(request.clone()).await
            };
            self.delay().await;
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }

    async fn client(self: Rc<Self>) {
        let span = |_| {
            let key = self.below(KEYS as u64) as usize;
            let is_wide = key + 1 < KEYS && self.owner(key) == self.owner(key + 1) && self.below(4) != 0;
            key..key + 1 + usize::from(is_wide)
        };
        let write = |_| {
            let value = self.id() as i64;
            let (put, add) = (Write::Put(value), Write::Add(value));
            let among =
                [put, add, add, Write::Delete, Write::Timed(value), Write::Timed(value), Write::Persist];
            (self.below(KEYS as u64) as usize, self.choose(&among[..if self.has_expiries { 7 } else { 4 }]))
        };
        for _ in 0..4 {
            let (spans, writes) =
                self.choose(&[(1, 1), (2, 2), (0, 2), (0, 3), (1, 0), (2, 0), (0, 1), (0, 1)]);
            self.clone().operation((0..spans).map(span).collect(), (0..writes).map(write).collect(), 1).await;
        }
    }

    /// Moves one record between two shards, while readers look for a moment at which neither has it.
    async fn mover(self: Rc<Self>) {
        for turn in 0..5 {
            let writes = [(turn % 2 * 3, Write::Put(1)), (3 - turn % 2 * 3, Write::Delete)];
            self.clone().operation(Vec::new(), writes.into(), 1).await;
            self.spawn(0, async |world| _ = world.operation(vec![0..1, 3..4], Writes::new(), 200).await);
            self.sleep(60).await;
        }
    }

    /// Exports the keys at different moments, and adds their changes up to a cut.
    async fn take_backup(self: Rc<Self>) {
        let (mut image, mut positions) = ([None; KEYS], [0; KEYS]);
        for key in 0..KEYS {
            self.delay().await;
            image[key] = self.changes.borrow()[key].last().and_then(|row| number(&row.value));
            positions[key] = self.at(key, |group| group.shard().resolved().position);
        }
        let cut = positions.into_iter().max().unwrap_or(0)
            + self.choose(&[1, first_stamp_at(50), first_stamp_at(200)]);
        for key in 0..KEYS {
            self.delay().await;
            if enforces("cut_ticks") {
                self.apply(key, TransactionCommand::RaiseClock { above: cut }.into());
                while self.at(key, |group| group.shard().resolved().stamp) < cut && enforces("cut_waits") {
                    self.sleep(30).await;
                }
            }
            for Row { meta, value, .. } in &self.changes.borrow()[key] {
                let stamp = if enforces("cut_by_version") { meta.commit_stamp() } else { meta.position() };
                if meta.position() > positions[key] && stamp < cut {
                    image[key] = number(value);
                }
            }
        }
        self.backup.set(Some((cut, image)));
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Rc<Self> {
        let mut world = World { random: seed.wrapping_mul(1 << 32).into(), ..World::default() };
        (world.loss_percent, world.slow_percent) = (world.choose(&[0, 5, 20]), world.choose(&[2, 10, 30]));
        world.skew_ms = [(); KEYS].map(|()| world.choose(&[0, 0, 300, 3000]));
        world.has_expiries = world.below(3) == 0;
        let (world, is_tracked) = (Rc::new(world), !seed.is_multiple_of(3));
        for bounds in world.choose::<&[usize]>(&[&[0, 2, 4], &[0, 1, 3, 4], &[0, 1, 2, 4]]).windows(2) {
            let mut group = Group::new(world.id(), encoded(bounds[0]), encoded(bounds[1]));
            if is_tracked {
                group.track(LinkRole::default());
            }
            world.groups.borrow_mut().push(group);
        }
        match world.below(100) {
            0..15 => world.spawn(0, async |world| world.mover().await),
            _ => (0..3).for_each(|_| world.spawn(0, async |world| world.client().await)),
        }
        for _ in 0..world.choose(&[0, 3, 12]) {
            world.spawn(world.below(1000), async |world| world.reshape(1 + world.below(3) as usize));
        }
        for _ in 0..world.choose(&[0, 4]) {
            let faults: [fn(&mut Group); 3] = [Group::restart, Group::fail_over, |g| _ = g.shard().flush()];
            world.spawn(world.below(600), async move |world| {
                world.at(world.below(4) as usize, world.choose(&faults))
            });
        }
        if world.has_expiries {
            for _ in 0..30 {
                world.spawn(world.below(800), async |world| {
                    drop(world.apply(world.below(4) as usize, Command::sweep()))
                });
            }
        } else if is_tracked {
            world.spawn(world.below(400), async |world| world.take_backup().await);
        }
        world
    }

    /// Returns what went wrong.
    pub(super) fn run(self: &Rc<Self>) -> Result<(), &'static str> {
        loop {
            let Some(((at, _), mut process)) = self.queue.borrow_mut().pop_first() else { break };
            if at > END_MS {
                self.queue.take();
                return Err("no progress");
            }
            self.now.set(at);
            if process.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                self.queue.borrow_mut().insert((at + self.pause.get(), self.id()), process);
            }
        }
        self.groups.borrow().iter().for_each(Group::assert_replicas_agree);
        if self.groups.borrow().iter().any(|group| group.shard().has_transactions()) {
            return Err("locks or commit records are left");
        }
        let last = |key| {
            (key, self.read(&(key..key + 1)).expect("no lock").0.first().and_then(|row| number(&row.value)))
        };
        let reads = (0..KEYS).map(last).collect();
        self.history.borrow_mut().push(Operation {
            call: self.id(),
            end: self.id(),
            reads,
            writes: Writes::new(),
        });
        if !is_strictly_serializable(&self.history.borrow()) {
            return Err("not strictly serializable");
        }
        if let Some((cut, image)) = self.backup.get() {
            self.count("backups");
            if state_at(cut, &self.commits.borrow()).ok_or("the cut is not a prefix of a serial order")?
                != image
            {
                return Err("the backup is torn");
            }
        }
        self.fault.get().map_or(Ok(()), Err)
    }
}

#[test]
fn every_run_is_strictly_serializable_and_leaves_no_lock() {
    let seeds = std::env::var("UNDB_TRANSACTION_SEEDS").map_or(400, |seeds| seeds.parse().expect("a number"));
    let mut counts = BTreeMap::<_, u64>::new();
    for seed in 0..seeds {
        let world = World::new(seed);
        assert_eq!(world.run(), Ok(()), "seed {seed}: {:#?}", world.history.borrow());
        world.counts.take().into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    println!("{counts:?}");
    assert!(counts.len() == 7 && counts.values().all(|count| *count >= seeds / 10), "{counts:?}");
}

/// Each rule, with the seed at which the search for a failure begins. The test prints the seeds that it finds.
const RULES: [(&str, u64); 29] = [
    ("check_count", 321),
    ("check_highest", 4),
    ("lock_reads", 32),
    ("lock_gaps", 168),
    ("prepare_respects_locks", 5),
    ("decide_respects_locks", 3),
    ("writes_wait", 1),
    ("reads_wait", 63),
    ("expiry_waits", 179),
    ("fence", 5),
    ("inherit_fence", 33),
    ("receipts", 23),
    ("forget_last", 71),
    ("decide_once", 1091),
    ("doubt_is_not_abort", 12),
    ("request_ids", 1),
    ("log_refusals", 167),
    ("locked_not_remembered", 0),
    ("merge_too_old", 61),
    ("drain_locks", 1),
    ("drain_records", 47),
    ("participants_ask", 0),
    ("second_read", 17),
    ("removal_counter", 262),
    ("stamp_above_prepares", 6),
    ("finish_raises_clock", 1),
    ("cut_by_version", 31),
    ("cut_ticks", 5),
    ("cut_waits", 40),
];

#[test]
fn the_simulation_fails_without_any_one_rule() {
    let is_needed = |(rule, first): &(&'static str, u64)| {
        REMOVED.set(rule);
        let found = (*first..first + 10_000).find_map(|seed| Some((seed, World::new(seed).run().err()?)));
        println!("without {rule}: {found:?}");
        REMOVED.set("");
        found.is_some_and(|(seed, _)| World::new(seed).run().is_ok())
    };
    let survivors: Vec<_> = RULES.iter().filter(|rule| !is_needed(rule)).collect();
    assert!(survivors.is_empty(), "{survivors:?}");
}
