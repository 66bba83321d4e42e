//! One interleaving for each rule of snapshot reads. Without its rule, each gives a result that no serial order explains.

use super::group::{Group, finish, part, writes};
use super::history::{Operation, Write, Writes, is_strictly_serializable};
use super::mem_tree::{WritePoint, interrupt_next_write};
use super::simulation::{encoded, mutation};
use super::snapshot_clients::{ACCESSES, Access, MarkedReader, Opening, values};
use crate::command::{Attempt, Command, Commit};
use crate::rules::REMOVED;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The first key of the left shard, which is the home of every transaction here.
const A: usize = 0;
/// The first key of the right shard.
const C: usize = 2;

/// What has become of a script's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Correct,
    Refused,
    Wrong,
}

/// Two shards, one snapshot reader, and the history of all clients.
struct Script {
    groups: [RefCell<Group>; 2],
    access: Access,
    clock: Cell<u64>,
    history: RefCell<Vec<Operation>>,
    /// When the snapshot was asked for, and its mark.
    began: Cell<Option<(u64, MarkedReader)>>,
    opening: RefCell<Opening>,
    reads: RefCell<Vec<(usize, Option<i64>)>>,
    is_refused: Cell<bool>,
}

fn put(key: usize) -> Command {
    Command::write(vec![mutation(key, Write::Put(1))])
}

/// The other clients.
impl Script {
    fn group(&self, key: usize) -> &RefCell<Group> {
        &self.groups[usize::from(key >= C)]
    }

    fn now(&self) -> u64 {
        self.clock.replace(self.clock.get() + 1)
    }

    /// Acknowledges an operation.
    fn record(&self, call: u64, reads: Vec<(usize, Option<i64>)>, writes: &[(usize, Write)]) {
        let writes: Writes = writes.iter().copied().collect();
        self.history.borrow_mut().push(Operation { call, end: self.now(), reads, writes });
    }

    fn write(&self, key: usize, write: Write) {
        self.group(key).borrow_mut().write(mutation(key, write));
        self.record(self.now(), Vec::new(), &[(key, write)]);
    }

    /// Puts `A`, and runs `inside` while the leader's tree is being written.
    fn interrupted_put(self: &Rc<Self>, point: WritePoint, inside: fn(&Script)) {
        let (call, script, group) = (self.now(), Rc::clone(self), self.group(A).borrow());
        interrupt_next_write(point, move || inside(&script));
        group.shard().apply_unanswered(group.entry(&[put(A)])).expect("applied");
        self.record(call, Vec::new(), &[(A, Write::Put(1))]);
    }

    /// Reads a key linearizably.
    fn get(&self, key: usize) {
        let group = self.group(key).borrow();
        let reading = group.shard().get(&[encoded(key)], group.now_ms, false).expect("readable");
        let rows: Vec<_> = reading.rows.into_iter().flatten().collect();
        self.record(self.now(), values(key..key + 1, &rows), &[]);
    }

    /// Commits a time at which the shard's record has expired.
    fn outlive_ttl(&self, key: usize) {
        let mut group = self.group(key).borrow_mut();
        group.now_ms += 1000;
        group.run(Command::tick());
    }

    /// Prepares an increment of `C`, and returns the receipt.
    fn prepare(&self, attempt: &Attempt) -> u64 {
        self.group(C).borrow_mut().lock(attempt, writes([mutation(C, Write::Add(1))]))
    }

    /// Commits a transaction that increments both keys, and leaves `C` locked.
    fn commit_unfinished(&self) -> (Attempt, Commit) {
        let mut home = self.group(A).borrow_mut();
        let attempt = home.attempt(1);
        let commit = home.commit(&attempt, writes([mutation(A, Write::Add(1))]), self.prepare(&attempt));
        self.record(self.now(), Vec::new(), &[(A, Write::Add(1)), (C, Write::Add(1))]);
        (attempt, commit)
    }
}

/// The snapshot reader.
impl Script {
    fn begin(&self) {
        self.began.set(Some((self.now(), MarkedReader::begin())));
    }

    fn read_marked(&self, key: usize) {
        let ((_, reader), keys) = (self.began.get().expect("it has begun"), key..key + 2);
        match reader.read(&self.group(key).borrow(), &keys, self.access) {
            Ok(rows) => self.reads.borrow_mut().extend(values(keys, &rows)),
            Err(_) => self.is_refused.set(true),
        }
    }

    fn hold(&self, key: usize, replica: usize) {
        self.opening.borrow_mut().hold(&self.group(key).borrow(), replica);
    }

    /// Completes the opening, and reads the shards that were held so far.
    fn read_pinned(&self) {
        let mut opening = self.opening.take();
        let scope = opening.first_keys();
        for home in opening.outside_homes() {
            opening.hold(&self.group(home).borrow(), 0);
        }
        for (nth, key) in opening.first_keys().into_iter().enumerate() {
            if !opening.release(nth, &self.group(key).borrow()) {
                return self.is_refused.set(true);
            }
        }
        let snapshot = opening.resolve();
        for keys in scope.into_iter().map(|key| key..key + 2) {
            let rows = snapshot.read(&keys, self.access);
            self.reads.borrow_mut().extend(values(keys, &rows));
        }
    }

    fn read_both_pinned(&self) {
        self.begin();
        self.hold(A, 0);
        self.hold(C, 0);
        self.read_pinned();
    }
}

fn marks_before_reads(script: &Rc<Script>) {
    script.begin();
    script.read_marked(C);
    script.write(C, Write::Put(1));
    script.write(A, Write::Put(1));
    script.read_marked(A);
}

/// A follower applies a write before its leader does, and is elected during the read.
fn new_term_raises_floor(script: &Rc<Script>) {
    let call = script.now();
    script.group(A).borrow_mut().run_only_at(1, put(A));
    script.begin();
    script.read_marked(C);
    script.write(C, Write::Put(1));
    script.get(A);
    script.group(A).borrow_mut().elect();
    script.group(A).borrow().catch_up(0);
    script.record(call, Vec::new(), &[(A, Write::Put(1))]);
    script.read_marked(A);
}

/// The read sees a write whose apply has not returned yet.
fn note_before_write(script: &Rc<Script>) {
    script.begin();
    script.read_marked(C);
    script.write(C, Write::Put(1));
    script.interrupted_put(WritePoint::AfterChange, |script| script.read_marked(A));
}

/// The mark is taken while a write is announced, but not yet visible.
fn number_after_write(script: &Rc<Script>) {
    script.interrupted_put(WritePoint::BeforeChange, |script| {
        script.begin();
        script.read_marked(C);
        script.write(C, Write::Put(1));
        script.get(A);
    });
    script.read_marked(A);
}

fn expired_is_changed(script: &Rc<Script>) {
    script.write(A, Write::Timed(1));
    script.begin();
    script.read_marked(C);
    script.write(C, Write::Put(1));
    script.get(A);
    script.outlive_ttl(A);
    script.read_marked(A);
}

fn reads_wait_for_locks(script: &Rc<Script>) {
    script.commit_unfinished();
    script.begin();
    script.read_marked(A);
    script.read_marked(C);
}

/// The first hold ends early.
fn compare_applied_index(script: &Rc<Script>) {
    script.begin();
    script.hold(A, 0);
    script.write(A, Write::Put(1));
    script.write(C, Write::Put(1));
    script.hold(C, 0);
    script.read_pinned();
}

/// A deposed leader is held, and applies nothing.
fn confirm_leadership(script: &Rc<Script>) {
    script.group(A).borrow_mut().elect();
    script.group(A).borrow_mut().run_only_at(0, put(A));
    script.record(script.now(), Vec::new(), &[(A, Write::Put(1))]);
    script.begin();
    script.hold(A, 1);
    script.read_pinned();
}

/// A new leader is held before it has applied the last write of the old one.
fn own_term_entry(script: &Rc<Script>) {
    script.group(A).borrow_mut().run_only_at(0, put(A));
    script.record(script.now(), Vec::new(), &[(A, Write::Put(1))]);
    script.group(A).borrow_mut().elect();
    script.begin();
    script.hold(A, 0);
    script.read_pinned();
}

fn overlay_committed(script: &Rc<Script>) {
    script.commit_unfinished();
    script.read_both_pinned();
}

/// A copy of Prepare arrives after Finish, while the home still has the commit record.
fn match_receipt(script: &Rc<Script>) {
    let (attempt, commit) = script.commit_unfinished();
    script.group(C).borrow_mut().run(finish(&attempt, Some(commit)));
    script.prepare(&attempt);
    script.read_both_pinned();
}

fn hold_outside_homes(script: &Rc<Script>) {
    script.commit_unfinished();
    script.begin();
    script.hold(C, 0);
    script.read_pinned();
}

/// A prepared transaction has seen a record that expires before the snapshot, and commits after the snapshot.
fn expiry_by_lock(script: &Rc<Script>) {
    script.write(C, Write::Timed(1));
    let (call, attempt) = (script.now(), script.group(A).borrow().attempt(1));
    let check = script.group(C).borrow().check("c");
    let receipt = script.group(C).borrow_mut().lock(&attempt, part(vec![check], Vec::new()));
    script.outlive_ttl(C);
    script.read_both_pinned();
    script.group(A).borrow_mut().commit(&attempt, writes([mutation(A, Write::Put(1))]), receipt);
    script.record(call, vec![(C, Some(1))], &[(A, Write::Put(1))]);
}

type Interleaving = fn(&Rc<Script>);

/// Each rule, its interleaving, and what becomes of the snapshot while the rule is enforced.
const RULES: [(&str, Interleaving, Verdict); 13] = [
    ("marks_before_reads", marks_before_reads, Verdict::Refused),
    ("new_term_raises_floor", new_term_raises_floor, Verdict::Refused),
    ("note_before_write", note_before_write, Verdict::Refused),
    ("number_after_write", number_after_write, Verdict::Refused),
    ("expired_is_changed", expired_is_changed, Verdict::Refused),
    ("reads_wait_for_locks", reads_wait_for_locks, Verdict::Refused),
    ("compare_applied_index", compare_applied_index, Verdict::Refused),
    ("confirm_leadership", confirm_leadership, Verdict::Refused),
    ("own_term_entry", own_term_entry, Verdict::Refused),
    ("overlay_committed", overlay_committed, Verdict::Correct),
    ("match_receipt", match_receipt, Verdict::Correct),
    ("hold_outside_homes", hold_outside_homes, Verdict::Correct),
    ("expiry_by_lock", expiry_by_lock, Verdict::Correct),
];

fn run(interleaving: Interleaving, access: Access) -> Verdict {
    let groups = [Group::new(1, "a", "c"), Group::new(2, "c", "e")];
    // An earlier marked read has made every replica list its changes.
    for replica in groups.iter().flat_map(|group| &group.replicas) {
        assert!(replica.shard.changed_since(0).is_none());
    }
    let script = Rc::new(Script {
        groups: groups.map(RefCell::new),
        access,
        clock: Cell::default(),
        history: RefCell::default(),
        began: Cell::default(),
        opening: RefCell::default(),
        reads: RefCell::default(),
        is_refused: Cell::default(),
    });
    interleaving(&script);
    assert!(is_strictly_serializable(&script.history.borrow()), "the history is wrong without the snapshot");
    if script.is_refused.get() {
        return Verdict::Refused;
    }
    let (call, _) = script.began.get().expect("it has begun");
    script.record(call, script.reads.take(), &[]);
    let history = script.history.take();
    if is_strictly_serializable(&history) { Verdict::Correct } else { Verdict::Wrong }
}

#[test]
fn a_snapshot_is_wrong_without_any_one_rule() {
    for (rule, interleaving, expected) in RULES {
        for access in ACCESSES {
            assert_eq!(run(interleaving, access), expected, "with {rule}, by {access:?}");
            REMOVED.set(rule);
            let verdict = run(interleaving, access);
            REMOVED.set("");
            assert_eq!(verdict, Verdict::Wrong, "without {rule}, by {access:?}");
        }
    }
}

#[test]
fn a_marked_read_is_answered_beside_writes_of_other_keys() {
    fn unrelated_writes(script: &Rc<Script>) {
        script.write(A, Write::Put(1));
        script.begin();
        script.write(C, Write::Put(1));
        script.read_marked(A);
        script.write(A, Write::Put(2));
        let (reader, group) = (script.began.get().expect("it has begun").1, script.group(A).borrow());
        assert_eq!(reader.read(&group, &(A + 1..C), script.access), Ok(Vec::new()));
    }
    assert_eq!(ACCESSES.map(|access| run(unrelated_writes, access)), [Verdict::Correct; 3]);
}
