//! A shard with two replicas, and short ways to write commands.

use super::mem_tree::{MemDisk, MemTree};
use crate::command::*;
use crate::shard::*;
use crate::tree::Row;
use bytes::Bytes;
use std::sync::Arc;
use undb_types::{KeyRange, LinkRole, LogId};

pub const NOW_MS: u64 = 1_800_000_000_000;

pub struct Replica {
    disk: Arc<MemDisk>,
    pub tree: Arc<MemTree>,
    pub shard: Shard,
}

impl Replica {
    fn open(disk: Arc<MemDisk>) -> Self {
        let (tree, budget) = (Arc::new(MemTree::open(disk.clone())), Arc::<HistoryBudget>::default());
        budget.set_limit(1 << 20);
        let shard = Shard::open_with_history(tree.clone(), ShardOptions::default(), budget).expect("opens");
        Self { disk, tree, shard }
    }

    fn chunks(&self) -> Vec<Bytes> {
        let mut snapshot = self.shard.snapshot().expect("a snapshot");
        std::iter::from_fn(|| snapshot.next_chunk(1 << 20).expect("a chunk")).collect()
    }
}

pub struct Group {
    pub id: u64,
    pub range: KeyRange,
    /// The time of the next entry.
    pub now_ms: u64,
    /// The leader comes first.
    pub replicas: [Replica; 2],
    term: u64,
    /// The entries since the last change of shape.
    log: Vec<AppliedEntry>,
}

impl Group {
    pub fn new(id: u64, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        let range = KeyRange { start: start.into(), end: end.into() };
        let replicas = [(); 2].map(|()| Replica::open(Arc::default()));
        let mut group = Self { id, range: range.clone(), now_ms: NOW_MS, replicas, term: 1, log: Vec::new() };
        assert!(group.reshape(range, |_| Change::Settle));
        group
    }

    pub fn shard(&self) -> &Shard {
        &self.replicas[0].shard
    }

    pub fn next_id(&self) -> LogId {
        let applied = self.shard().applied().log_id.map_or(0, |id| id.index);
        let logged = self.log.last().map_or(0, |entry| entry.id.index);
        LogId { term: self.term, leader: 1, index: applied.max(logged) + 1 }
    }

    pub fn entry(&self, commands: &[Command]) -> AppliedEntry {
        let payload = encode(EntryHeader { now_ms: self.now_ms, ..Default::default() }, commands);
        assert!(payload.len() <= 21 + commands.iter().map(encoded_len).sum::<usize>());
        AppliedEntry { id: self.next_id(), body: Payload::Commands(payload), at: None }
    }

    fn apply(&mut self, entry: AppliedEntry) -> Vec<Outcome> {
        self.log.push(entry.clone());
        self.replicas[1].shard.apply_unanswered(entry.clone()).expect("the follower applies it");
        decode_outcomes(&self.shard().apply(entry).expect("the leader applies it"))
            .expect("outcomes")
            .outcomes
    }

    pub fn run_all(&mut self, commands: &[Command]) -> Vec<Outcome> {
        self.apply(self.entry(commands))
    }

    pub fn run(&mut self, command: impl Into<Command>) -> Outcome {
        self.run_all(&[command.into()]).remove(0)
    }

    pub fn write(&mut self, mutation: Mutation) -> Outcome {
        self.run(Command::write(vec![mutation]))
    }

    pub fn track(&mut self, link: LinkRole) {
        let order = TrackingOrder { retention_ms: 3_600_000, now_ms: self.now_ms, revision: 1, link };
        self.apply(AppliedEntry {
            id: self.next_id(),
            body: Payload::Options(Bytes::new(), order),
            at: None,
        });
    }

    fn version(&self) -> u64 {
        self.shard().shape().map_or(0, |shape| shape.version)
    }

    /// Returns false if the entry has done nothing.
    fn reshape(&mut self, range: KeyRange, change: impl Fn(usize) -> Change) -> bool {
        let (id, from) = (self.next_id(), self.version());
        for (nth, replica) in self.replicas.iter().enumerate() {
            let reshape = Reshape { from, to: from + 1, range: range.clone(), change: change(nth) };
            replica.shard.reshape(id, &reshape).expect("applied");
            replica.shard.flush().expect("flushed");
        }
        self.log.clear();
        self.range = self.shard().shape().expect("a shape").range.clone();
        self.version() != from
    }

    /// Returns the right half, unless the split has done nothing.
    pub fn split(&mut self, id: u64, at: impl Into<Bytes>) -> Option<Group> {
        let (range, disks) =
            (KeyRange { start: at.into(), ..self.range.clone() }, <[Arc<MemDisk>; 2]>::default());
        let change = |nth: usize| Change::Split {
            end: range.end.clone(),
            membership: Bytes::new(),
            heir: Some(Arc::new(MemTree::open(disks[nth].clone()))),
        };
        self.reshape(KeyRange { end: range.start.clone(), ..self.range.clone() }, change).then(|| Group {
            id,
            range,
            now_ms: self.now_ms,
            replicas: disks.map(Replica::open),
            term: self.term,
            log: Vec::new(),
        })
    }

    /// Returns false if either shard has refused. The right one then serves again.
    pub fn merge(&mut self, right: &mut Group) -> bool {
        if !right.reshape(right.range.clone(), |_| Change::Freeze) {
            return false;
        }
        let export = right.shard().export(right.version(), u64::MAX).expect("readable").expect("frozen");
        check_export(&export, &right.range).expect("a valid export");
        let range = KeyRange { end: right.range.end.clone(), ..self.range.clone() };
        self.reshape(range, |_| Change::Merge { export: export.clone() })
            || !right.reshape(right.range.clone(), |_| Change::Settle)
    }

    /// The leader loses what it has not flushed, and applies its log again.
    pub fn restart(&mut self) {
        self.replicas[0] = Replica::open(self.replicas[0].disk.clone());
        self.catch_up(0);
    }

    /// One replica applies the entries that it lacks.
    pub fn catch_up(&self, replica: usize) {
        for entry in &self.log {
            self.replicas[replica].shard.apply_unanswered(entry.clone()).expect("applied");
        }
    }

    /// Commits a command that only one replica applies for now.
    pub fn run_only_at(&mut self, replica: usize, command: Command) {
        let entry = self.entry(&[command]);
        self.log.push(entry);
        self.catch_up(replica);
    }

    /// The follower becomes the leader of a new term, and commits a blank entry. Neither replica applies anything yet.
    pub fn elect(&mut self) {
        self.term += 1;
        let blank = AppliedEntry { id: self.next_id(), body: Payload::Blank, at: None };
        self.log.push(blank);
        self.replicas.swap(0, 1);
    }

    /// Returns false for a deposed leader. The leader first applies everything that is committed.
    pub fn pass_barrier(&self, replica: usize) -> bool {
        if replica == 0 {
            self.catch_up(0);
        }
        replica == 0
    }

    /// The follower is replaced by a new one with a snapshot, and becomes the leader.
    pub fn fail_over(&mut self) {
        self.assert_replicas_agree();
        self.replicas[1] = Replica::open(Arc::default());
        let (log_id, chunks) = (self.shard().applied().log_id, self.replicas[0].chunks());
        self.replicas[1]
            .shard
            .install(log_id, Bytes::new(), &mut chunks.into_iter().map(Ok))
            .expect("installed");
        self.replicas.swap(0, 1);
    }

    pub fn assert_replicas_agree(&self) {
        let state =
            |replica: &Replica| (replica.chunks(), replica.shard.locks(), replica.shard.commit_records());
        assert!(state(&self.replicas[0]) == state(&self.replicas[1]), "the replicas differ");
    }

    pub fn get(&self, key: &'static str) -> Reading {
        self.shard().get(&[key.into()], self.now_ms, false).expect("readable")
    }

    /// Returns the record of a key that must not be locked.
    pub fn row(&self, key: &'static str) -> Option<Row> {
        let mut reading = self.get(key);
        assert_eq!(reading.locked, None);
        reading.rows.remove(0)
    }

    pub fn value(&self, key: &'static str) -> Option<Bytes> {
        self.row(key).and_then(|row| row.value)
    }

    pub fn check(&self, key: &'static str) -> Check {
        self.shard().check_basis(self.id).of_key(&key.into(), self.row(key).as_ref())
    }

    pub fn check_range(&self, start: &'static str, end: &'static str) -> Check {
        let (basis, request) = (self.shard().check_basis(self.id), scan(start, end));
        basis.of_page(&request, &self.shard().scan(&request, self.now_ms).expect("readable"), None)
    }

    pub fn validity(&self, check: &Check) -> Validity {
        let validation =
            self.shard().validate(self.id, std::slice::from_ref(check), self.now_ms).expect("readable");
        assert_eq!((validation.locked, validation.needs_tick), (None, false));
        validation.validity
    }

    /// Begins an attempt whose home this is. A lower number is older.
    pub fn attempt(&self, number: u64) -> Attempt {
        let id = AttemptId { clock: self.shard().attempt_clock(), nonce: number };
        Attempt { id, began_ms: number, anchor: self.range.start.clone(), home: Bytes::new() }
    }

    /// Prepares part 1 of an attempt, and returns its receipt.
    pub fn lock(&mut self, attempt: &Attempt, part: Part) -> u64 {
        match self.run(prepare(attempt, part)) {
            Outcome::Prepared { receipt, .. } => receipt,
            other => panic!("{other:?}"),
        }
    }

    /// Commits an attempt whose part 1 is prepared.
    pub fn commit(&mut self, attempt: &Attempt, part: Part, receipt: u64) -> Commit {
        match self.run(decide(attempt, part, receipt)) {
            Outcome::Committed { version, is_repeat: false, .. } => Commit { stamp: version, receipt },
            other => panic!("{other:?}"),
        }
    }
}

pub fn scan(start: &'static str, end: &'static str) -> ScanRequest {
    ScanRequest { range: KeyRange { start: start.into(), end: end.into() }, ..ScanRequest::default() }
}

pub fn part(checks: Vec<Check>, mutations: Vec<Mutation>) -> Part {
    Part { checks, indexes: (0..mutations.len() as u32).collect(), mutations }
}

pub fn writes(mutations: impl IntoIterator<Item = Mutation>) -> Part {
    part(Vec::new(), mutations.into_iter().collect())
}

pub fn add(key: &'static str) -> Mutation {
    Mutation::new(key, Op::Increment { by: 1, initial: 0, ttl_ms: 0 })
}

pub fn delete(key: impl Into<Bytes>) -> Mutation {
    Mutation::new(key, Op::Delete)
}

pub fn timed(key: impl Into<Bytes>) -> Mutation {
    Mutation::new(key, Op::Put { value: "timed".into(), kind: 0, expiry: Expiry::TtlMs(10) })
}

pub fn request(client: u64) -> Option<RequestId> {
    Some(RequestId { client, seq: 1, first_attempt_ms: NOW_MS })
}

pub fn lock_of(attempt: &Attempt) -> LockId {
    LockId { attempt: attempt.id, part: 1 }
}

pub fn holder(attempt: &Attempt) -> LockHolder {
    LockHolder { lock: lock_of(attempt), began_ms: attempt.began_ms }
}

pub fn prepare(attempt: &Attempt, part: Part) -> Command {
    TransactionCommand::Prepare(Prepare { attempt: attempt.clone(), number: 1, part, wants_results: false })
        .into()
}

pub fn decide(attempt: &Attempt, part: Part, receipt: u64) -> Command {
    let decide = Decide {
        attempt: attempt.id,
        anchor: attempt.anchor.clone(),
        part,
        participants: vec![Participant { part: 1, receipt, address: Bytes::new() }],
        refusal: None,
        wants_results: false,
        results: None,
    };
    TransactionCommand::Decide(decide).into()
}

pub fn finish(attempt: &Attempt, commit: Option<Commit>) -> Command {
    TransactionCommand::Finish { lock: lock_of(attempt), commit }.into()
}

pub fn ask(attempt: &Attempt) -> Command {
    TransactionCommand::Ask { lock: lock_of(attempt), anchor: attempt.anchor.clone() }.into()
}
