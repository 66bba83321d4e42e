//! Several commands as one write: they run against the table as they found it, what they write stays
//! here, and all of it is sent as one batch at the end. The batch may span shards.
//!
//! ```text
//! read   own write, else what was read before, else the table: remembered with its version
//! write  decided here by the store's own rules
//! commit one batch: every write, and a check for whatever was only read
//! ```
//! **Invariant.** The batch names the version of everything that was read or written, so it is applied only
//! if nothing of it has changed: the commands have all run at the moment of the commit. If something has,
//! nothing happened, and they run again.
//!
//! Fields of a hash in the old form need no lock on their range: one that comes or goes changes the hash's header,
//! which every command on the hash reads.
//!
//! A list of the table's keys has no such record: see `listings`.
//!
//! For a record that was only probed, the batch may name its existence instead of its version, because no reply depends on
//! more: see `Staged::probe`.
//!
//! ## How commands commit
//!
//! A command that changes a collection or a hash or rewrites a string, a script and `EXEC` all run in the proxy, against what
//! they read, and commit as one conditional batch. Commands of one table, user and hash tag that arrive during a commit run
//! together in the next transaction. A busy queue therefore costs one replicated write for many commands. Commands through
//! different proxies are not combined, but their groups alternate.
//!
//! Commands on one string are grouped by key instead of by tag. `SET` and `INCR` need no transaction: those that wait
//! for one key become one unconditional put of the last value, or one increment by their sum, so they cannot conflict with
//! another proxy.
//!
//! If the batch spans shards, it is a transaction whose conditions are the same. Such a commit is answered while some keys are
//! still locked. The proxy therefore reads a key before it removes the key's old pages, because that read waits for
//! the lock. A backup or a link thus never has the old top record without its parts.
//!
//! A group that writes nothing takes no locks and no log entry. It reads the versions again at one moment, and runs
//! again if they differ. The proxy does the same before it reports a failure that reads of different moments could have caused.
//! A command that has read a pinned snapshot needs neither check.
//!
//! A transaction that lists keys and creates one reads the listed ranges again just before its commit, and commits with their
//! checks. An earlier check would fail on the transaction's own registry entries and pages.
//!
//! The loser of a conflict takes a turn at the leaders of its shards, and all other writers of its keys wait for it.

mod effects;
mod joint;
mod listings;
mod pages;
mod registration;
mod validation;

pub use effects::Effects;
pub use joint::JointCommit;
#[cfg(test)]
pub use pages::BYTES_MAX as PAGES_BYTES_MAX;
pub use pages::{PageSource, is_refusal};

use crate::Failure;
use crate::collection::{is_orphaned_field, only_drains};
use crate::command::{ANSWER_BYTES_MAX, same_hash_key, top};
use crate::keyspace::{Answer, CheckedKeys, Fields, Found, Keyspace, Scope, Walk, Walked};
use crate::semantics::{changed, holds};
use bytes::Bytes;
use pages::PageChanges;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use undb_proto::v1::{self, condition::Want, mutation::Op};
use undb_sdk::{
    Batch, Change, Check, ErrorCode, Expect, Expiry, Key, Mutation, Partitioning, PutOptions, Record,
    VIEW_KEYS_MAX, WriteOutcome,
};
use undb_types::{BATCH_LEN_MAX, KeyPrefixes, LARGE_BATCH_LEN_MAX, VALUE_BYTES_MAX};

/// What must not have changed, by the versions of its records; 0: there was none.
pub type Watched = BTreeMap<Key, u64>;

/// Versions of records that exist only here; stores count from below.
const OWN_VERSIONS: u64 = 1 << 63;

/// How a commit ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Committed {
    /// Everything happened, at one moment.
    Done,
    /// Something that was read has changed since, and nothing happened: run it again.
    Again,
    /// Something watched has changed, and nothing happened.
    Lost,
}

/// A table under a transaction.
pub struct Staged {
    table: Arc<dyn Keyspace>,
    watched: Arc<Watched>,
    own_ms: u64,
    source: Arc<PageSource>,
    /// The stores' time since it is known: all commands run at one moment.
    now_ms: OnceLock<u64>,
    // Leaf lock, never held over a call of the table.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    records: BTreeMap<Key, Staging>,
    /// Records that were read in advance, each with whether it has its value. They count as read only once they are used.
    prefetched: BTreeMap<Key, (Option<Record>, bool)>,
    /// Prefixes of sort keys under which the table is known to have nothing.
    empty: BTreeSet<(Bytes, Bytes)>,
    /// The running work depends only on whether its records exist.
    is_probing: bool,
    /// At how many different moments the table may have been read.
    moments: usize,
    /// It has read a page of an old hash's fields. Even an empty page is right only if the header has not changed since.
    has_listed_fields: bool,
    /// Counts the changes that were staged.
    writes: u64,
    pages: PageChanges,
    effects: Effects,
    /// Counts the calls of `wake_later`.
    wakes: u64,
    /// The keys that did not exist, and that it has created and then deleted.
    transient: BTreeSet<Key>,
    message_bytes: usize,
    bytes_read: usize,
    /// Of the values that the batch would hold.
    bytes_written: usize,
    versions: u64,
    /// What was read does not belong to one moment.
    is_torn: bool,
    /// A snapshot has refused a read, probably because it lacks the shard of a key.
    has_left_snapshot: bool,
    watch_lost: bool,
    is_relaxed: bool,
    may_overdraw: bool,
    listings: Vec<listings::Listing>,
    has_created_key: bool,
    joint: Option<JointCommit>,
    /// Of the table. Commands turn it into an answer of their own, but the whole has failed.
    failure: Option<Failure>,
}

struct Staging {
    /// As it was found first. A value that comes later belongs to the same version, or all of it runs again.
    found: Option<Record>,
    has_value: bool,
    /// No command has used more than its existence.
    is_probed: bool,
    written: Option<Written>,
}

/// Ends a probe, also one that is cancelled.
struct Probe<'a> {
    state: &'a Mutex<State>,
    was_probing: bool,
}

impl Drop for Probe<'_> {
    fn drop(&mut self) {
        self.state.lock().is_probing = self.was_probing;
    }
}

#[derive(Clone)]
struct Written {
    record: Option<Record>,
    expiry: Expiry,
    /// The value is still the one that was found.
    only_expiry: bool,
}

impl State {
    fn is_known_absent(&self, key: &Key) -> bool {
        let before = self.empty.range(..=(key.hash.clone(), key.sort.clone())).next_back();
        before.is_some_and(|(hash, prefix)| *hash == key.hash && key.sort.starts_with(prefix))
    }

    /// Returns true if every record that is put is a collection that is being drained.
    fn is_shrinking(&self) -> bool {
        self.records.values().all(|staging| match &staging.written {
            Some(Written { record: Some(new), only_expiry: false, .. }) => {
                staging.found.as_ref().is_some_and(|old| only_drains(old, new))
            }
            _ => true,
        })
    }

    /// Drops the writes of fields whose hash, in the old form, it has replaced since. The store removes only those that it has.
    fn forget_orphaned_fields(&mut self) {
        let is_orphaned = |(key, staging): &(&Key, &Staging)| {
            let written = staging
                .written
                .as_ref()
                .filter(|_| !key.sort.is_empty())
                .and_then(|written| written.record.as_ref());
            let top = || self.records.get(&top(&key.hash));
            written.is_some_and(|field| {
                top().is_some_and(|top| top.written.is_some() && is_orphaned_field(key, field, top.now()))
            })
        };
        let orphaned: Vec<Key> =
            self.records.iter().filter(is_orphaned).map(|(key, _)| key.clone()).collect();
        for key in orphaned {
            self.records.entry(key).and_modify(|staging| staging.written = None);
        }
    }
}

impl Staging {
    fn now(&self) -> Option<&Record> {
        self.written.as_ref().map_or(self.found.as_ref(), |written| written.record.as_ref())
    }

    /// Returns true if the current value is the one in the table, and has not been read.
    fn lacks_value(&self) -> bool {
        !self.has_value
            && self.now().is_some()
            && self.written.as_ref().is_none_or(|written| written.only_expiry)
    }

    fn bytes_written(&self) -> usize {
        let written = self.written.as_ref().filter(|written| !written.only_expiry);
        written.and_then(|written| written.record.as_ref()).map_or(0, |record| record.value.len())
    }
}

fn version(record: Option<&Record>) -> u64 {
    record.map_or(0, |record| record.version)
}

fn expect(version: u64) -> Expect {
    if version == 0 { Expect::Absent } else { Expect::Version(version) }
}

impl Staged {
    /// Over a table, with what must not have changed. `own_ms` is the time here, for stores that do not say theirs.
    pub fn new(table: Arc<dyn Keyspace>, own_ms: u64, watched: Arc<Watched>) -> Self {
        Self {
            table,
            watched,
            own_ms,
            source: Arc::default(),
            now_ms: OnceLock::new(),
            state: Mutex::default(),
        }
    }

    /// Takes the pages of collections from this source.
    pub fn reading_pages(self, source: Arc<PageSource>) -> Self {
        Self { source, ..self }
    }

    /// Returns the keys of the commands that were read or written.
    pub fn hash_keys(&self) -> Vec<Bytes> {
        let mut keys: Vec<Bytes> =
            self.state.lock().records.keys().chain(self.watched.keys()).map(|key| key.hash.clone()).collect();
        keys.dedup();
        keys
    }

    /// Returns the number of records that were read or written.
    pub fn record_count(&self) -> usize {
        self.state.lock().records.len()
    }

    /// Returns a number that grows with every staged change.
    pub fn writes(&self) -> u64 {
        self.state.lock().writes
    }

    /// Makes the whole transaction fail. Returns the first reason.
    pub fn fail(&self, failure: Failure) -> Failure {
        self.state.lock().failure.get_or_insert(failure).clone()
    }

    /// Returns why the transaction can no longer commit, if so.
    pub fn failure(&self) -> Option<Failure> {
        self.state.lock().failure.clone()
    }

    /// Returns the table outside the transaction, with its turn and with the proxy's own rights.
    pub fn outside(&self) -> Arc<dyn Keyspace> {
        self.table.unconfined().unwrap_or_else(|| self.table.clone())
    }

    /// Returns true if the transaction has changed a record.
    pub fn has_written(&self, key: &Key) -> bool {
        self.state.lock().records.get(key).is_some_and(|staging| staging.written.is_some())
    }

    /// Lets the commit exceed the table's quota.
    pub fn allow_overdraft(&self) {
        self.state.lock().may_overdraw = true;
    }

    /// Returns the put, without a condition, that a transaction consists of if it has written one record and no page.
    pub fn only_put(&self) -> Option<Mutation> {
        let state = self.state.lock();
        let (key, staging) =
            state.records.first_key_value().filter(|_| state.records.len() == 1 && state.pages.is_empty())?;
        let Written { record, expiry, .. } = staging.written.as_ref()?;
        let record = record.as_ref()?;
        Some(Mutation::put_with(
            key,
            record.value.clone(),
            PutOptions::new().kind(record.kind).expiry(*expiry),
        ))
    }

    /// Saves the reads of a new hash's fields, whose generation nobody else can have used.
    pub fn assume_empty(&self, key: &Bytes, prefix: Bytes) {
        self.state.lock().empty.insert((key.clone(), prefix));
    }

    /// Saves the read of a record that the caller has just read, with its value.
    pub fn assume_read(&self, key: Key, record: Option<Record>) {
        self.state.lock().prefetched.insert(key, (record, true));
    }

    /// Runs work whose result depends only on whether the records that it uses exist. Unless other work uses such a field of
    /// a hash too, the commit succeeds even if the field has been overwritten. For keys, see `relax_probed_keys`.
    pub async fn probe<T>(&self, work: impl Future<Output = T>) -> T {
        let was_probing = std::mem::replace(&mut self.state.lock().is_probing, true);
        let _probe = Probe { state: &self.state, was_probing };
        work.await
    }

    /// Lets the commit succeed even if probed keys have been overwritten, which thousands of keys of a cache always are.
    pub fn relax_probed_keys(&self) {
        self.state.lock().is_relaxed = true;
    }

    /// Returns the expiry that the transaction gives a key, if its end depends on the time of the commit or on the table.
    pub fn undecided_expiry(&self, key: &Bytes) -> Option<Expiry> {
        let expiry = self.state.lock().records.get(&top(key))?.written.as_ref()?.expiry;
        matches!(expiry, Expiry::Never | Expiry::After(_)).then_some(expiry)
    }

    /// Reads the top records of keys in few requests before the commands need them, each with its value if its flag is set. With
    /// `at_one_moment`, a transaction that writes nothing may need no validation. A refused read is repeated when it is needed.
    pub async fn prefetch(&self, keys: &[(Bytes, bool)], at_one_moment: bool) {
        let mut wanted = BTreeMap::<&Bytes, bool>::new();
        keys.iter().for_each(|(key, value)| *wanted.entry(key).or_default() |= value);
        // A single read gains nothing from being early.
        if wanted.len() > 1 {
            let part = |values: bool| {
                let keys = wanted.iter().filter(|(_, value)| **value == values).map(|(key, _)| top(key));
                self.prefetch_records(keys.collect(), values, at_one_moment)
            };
            futures::future::join(part(true), part(false)).await;
        }
    }

    async fn prefetch_records(&self, keys: Vec<Key>, values: bool, at_one_moment: bool) {
        let mut rest = &keys[..keys.len().min(LARGE_BATCH_LEN_MAX)];
        // The size of the values is unknown until the first ones have arrived.
        let (mut at_once, mut bytes) = (if values { VIEW_KEYS_MAX } else { BATCH_LEN_MAX }, 0);
        while let Some(part) = rest.split_off(..at_once.min(rest.len())).filter(|part| !part.is_empty()) {
            let found = match values {
                _ if at_one_moment => {
                    self.table.get_atomic(part.to_vec(), values).await.map(|records| (records, true))
                }
                true => self.table.view(part.to_vec()).await,
                false => self.table.get(part.to_vec(), false).await.map(|records| (records, false)),
            };
            let (records, is_one_moment) = match found {
                Ok(found) => found,
                Err(failure) if is_refusal(&failure) => return,
                Err(failure) => return drop(self.fail(failure)),
            };
            let part_bytes: usize = records.iter().flatten().map(|record| record.value.len()).sum();
            let mut state = self.state.lock();
            state.moments += if is_one_moment { 1 } else { part.len() };
            state
                .prefetched
                .extend(part.iter().cloned().zip(records.into_iter().map(|record| (record, values))));
            bytes += part_bytes;
            at_once =
                (VALUE_BYTES_MAX / 4 / (part_bytes / part.len() + 1)).clamp(VIEW_KEYS_MAX, BATCH_LEN_MAX);
            if bytes > VALUE_BYTES_MAX {
                return;
            }
        }
    }

    /// The versions of all that was read.
    pub fn versions(&self) -> Watched {
        // They outlive the command, and slices would keep all that came in with it.
        let own = |key: &Key| Key::new(Bytes::copy_from_slice(&key.hash), Bytes::copy_from_slice(&key.sort));
        let state = self.state.lock();
        state.records.iter().map(|(key, staging)| (own(key), version(staging.found.as_ref()))).collect()
    }

    /// True when a record changed between two readings: no answer that was made of them is worth anything.
    pub fn is_torn(&self) -> bool {
        self.state.lock().is_torn
    }

    /// Returns true if a read has failed in a way that a snapshot of the whole table may avoid.
    pub fn has_left_snapshot(&self) -> bool {
        self.state.lock().has_left_snapshot
    }

    async fn load(&self, keys: Vec<Key>, values: bool) -> Result<(), Failure> {
        let (mut missing, mut known) = (Vec::new(), Vec::new());
        {
            let mut state = self.state.lock();
            let is_probing = state.is_probing;
            for key in keys {
                if let Some(known) = state.records.get_mut(&key) {
                    known.is_probed &= is_probing;
                    if !values || !known.lacks_value() {
                        continue;
                    }
                }
                match state.prefetched.remove(&key) {
                    Some((record, has_value)) if has_value || !values || record.is_none() => {
                        known.push((key, record, has_value))
                    }
                    _ if state.is_known_absent(&key) => known.push((key, None, true)),
                    _ => missing.push(key),
                }
            }
            state.moments += missing.len();
        }
        for (key, record, has_value) in known {
            self.remember(key, record, has_value)?;
        }
        if missing.is_empty() {
            return Ok(());
        }
        let found = self.noted(self.table.get(missing.clone(), values).await)?;
        for (key, record) in missing.into_iter().zip(found) {
            self.remember(key, record, values)?;
        }
        Ok(())
    }

    fn noted<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        result.inspect_err(|failure| {
            // Of too much at once is asked for again in parts.
            if failure.1 != ErrorCode::TooLarge {
                let mut state = self.state.lock();
                state.has_left_snapshot |= failure.1 == ErrorCode::InvalidArgument && self.is_at_snapshot();
                state.failure.get_or_insert_with(|| failure.clone());
            }
        })
    }

    fn remember(&self, key: Key, record: Option<Record>, has_value: bool) -> Result<(), Failure> {
        let mut state = self.state.lock();
        state.bytes_read += record.as_ref().map_or(0, |r| r.value.len());
        if state.bytes_read > ANSWER_BYTES_MAX {
            let failure = Failure::too_much("a transaction");
            state.failure.get_or_insert_with(|| failure.clone());
            return Err(failure);
        }
        state.watch_lost |= self.watched.get(&key).is_some_and(|seen| *seen != version(record.as_ref()));
        let State { records, is_torn, is_probing, .. } = &mut *state;
        match records.get_mut(&key) {
            None => {
                records
                    .insert(key, Staging { found: record, has_value, is_probed: *is_probing, written: None });
            }
            Some(known) if version(known.found.as_ref()) != version(record.as_ref()) => *is_torn = true,
            Some(known) => {
                known.is_probed &= *is_probing;
                if has_value && !known.has_value {
                    if let (Some(Written { record: Some(own), only_expiry: true, .. }), Some(found)) =
                        (&mut known.written, &record)
                    {
                        own.value = found.value.clone();
                    }
                    (known.found, known.has_value) = (record, true);
                }
            }
        }
        Ok(())
    }

    async fn stage(&self, batch: Batch) -> Result<WriteOutcome, Failure> {
        let (mut ops, mut needed) = (Vec::new(), [Vec::new(), Vec::new()]);
        for mutation in batch {
            let key = mutation.key().clone();
            let mutation = mutation.encode(Partitioning::Range)?;
            let blind =
                matches!(&mutation.op, Some(Op::Put(_) | Op::Delete(_) | Op::Check(_) | Op::SetExpiry(_)));
            let by_value = matches!(&mutation.condition, Some(v1::Condition { want: Some(Want::Value(_)) }));
            needed[usize::from(!blind || by_value || mutation.return_previous)].push(key.clone());
            ops.push((key, mutation));
        }
        for (keys, values) in needed.into_iter().zip([false, true]) {
            self.load(keys, values).await?;
        }
        // After the reads, since the first answer brings the time. By a clock here that is ahead, a record that still lives
        // would be taken for expired, and removed.
        let now_ms = self.now_ms().unwrap_or(self.own_ms);
        let mut state = self.state.lock();
        let State { records, versions, bytes_written, failure, writes, transient, has_created_key, .. } =
            &mut *state;
        for (index, (key, mutation)) in ops.iter().enumerate() {
            let current = records.get(key).and_then(Staging::now);
            if !holds(mutation.condition.as_ref(), current) {
                return Ok(WriteOutcome::ConditionFailed { index, current: current.cloned() });
            }
        }
        *versions += 1;
        let version = OWN_VERSIONS + *versions;
        let mut changes = Vec::new();
        let mut written = Vec::new();
        for (key, mutation) in ops {
            let Some(staging) = records.get(&key) else { continue };
            let old = staging.now();
            let op = mutation.op.ok_or(Failure::SYNTAX)?;
            let next = staging.written_by(&op);
            let (record, number) = changed(op, old, version, now_ms)?;
            changes.push(Change {
                version: record.as_ref().map_or(0, |r| r.version),
                existed: old.is_some(),
                previous: old.filter(|_| mutation.return_previous).cloned(),
                number,
            });
            written.push((key, next.map(|next| Written { record, ..next })));
        }
        // All or nothing: a failure above has changed nothing.
        for (key, next) in written {
            if let (Some(staging), Some(next)) = (records.get_mut(&key), next) {
                *writes += 1;
                *has_created_key |= key.sort.is_empty() && staging.found.is_none() && next.record.is_some();
                if key.sort.is_empty()
                    && staging.found.is_none()
                    && staging.now().is_some()
                    && next.record.is_none()
                {
                    transient.insert(key);
                }
                *bytes_written -= staging.bytes_written();
                staging.written = Some(next);
                *bytes_written += staging.bytes_written();
            }
        }
        if *bytes_written > VALUE_BYTES_MAX {
            // No batch could hold it, so nothing more is collected for one.
            let max = VALUE_BYTES_MAX >> 20;
            let too_much = Failure::new(format!("ERR a transaction writes at most {max} MiB"));
            records.clear();
            *bytes_written = 0;
            return Err(failure.get_or_insert(too_much).clone());
        }
        Ok(WriteOutcome::Applied(changes))
    }

    /// Returns the condition that a record must meet at the commit.
    fn expected(&self, state: &State, key: &Key, staging: &Staging) -> Expect {
        let may_differ = staging.is_probed
            && !self.watched.contains_key(key)
            && (!key.sort.is_empty() || state.is_relaxed);
        match &staging.found {
            Some(_) if may_differ => Expect::Present,
            found => expect(version(found.as_ref())),
        }
    }

    /// Returns a number for the shard of each key.
    fn shards_of(&self, keys: &[Key]) -> Vec<usize> {
        let have_one_hash_key = same_hash_key(&*self.table, keys.iter().map(|key| &key.hash));
        if have_one_hash_key { vec![0; keys.len()] } else { self.table.shards(keys) }
    }

    /// Sends it all.
    pub async fn commit(&self) -> Result<Committed, Failure> {
        let (batch, bytes, is_shrinking) = {
            let mut state = self.state.lock();
            state.forget_orphaned_fields();
            if let Some(failure) = state.failure.clone() {
                return Err(failure);
            }
            if state.watch_lost {
                return Ok(Committed::Lost);
            }
            if state.is_torn {
                return Ok(Committed::Again);
            }
            let is_read_only = state.records.values().all(|staging| staging.written.is_none());
            let is_one_record = state.records.len() <= 1 && !state.has_listed_fields;
            let is_one_moment = is_one_record || state.moments <= 1 || self.is_at_snapshot();
            if is_read_only && self.watched.is_empty() && is_one_moment && state.joint.is_none() {
                return Ok(Committed::Done);
            }
            let unread = self.watched.iter().filter(|(key, _)| !state.records.contains_key(key));
            let unread = unread.map(|(key, version)| Mutation::check(key, expect(*version)));
            let mutation =
                |(key, staging): (&Key, &Staging)| staging.mutation(key, self.expected(&state, key, staging));
            let batch: Vec<Mutation> = state.records.iter().map(mutation).chain(unread).collect();
            if batch.is_empty() && state.joint.is_none() {
                return Ok(Committed::Done);
            }
            let key_bytes: usize =
                batch.iter().map(|mutation| mutation.key().hash.len() + mutation.key().sort.len()).sum();
            (batch, state.bytes_written + key_bytes, state.may_overdraw || state.is_shrinking())
        };
        let keys: Vec<Key> = batch.iter().map(|mutation| mutation.key().clone()).collect();
        // Reads are cheaper than a log entry.
        if batch.iter().all(Mutation::is_check)
            && !self.must_check_listings()
            && self.state.lock().joint.is_none()
        {
            return Box::pin(self.validate()).await;
        }
        match self.write_with_pages(batch, bytes, is_shrinking).await {
            Ok(WriteOutcome::Applied(_)) => {}
            Ok(WriteOutcome::ConditionFailed { index, .. }) => {
                let watched = keys.get(index).is_some_and(|key| self.watched.contains_key(key));
                return Ok(if watched { Committed::Lost } else { Committed::Again });
            }
            Err(failure) => return Err(failure),
        }
        Ok(Committed::Done)
    }

    /// Returns the written records among the fields that were asked for.
    fn own(&self, hash: &Bytes, inside: impl Fn(&Bytes) -> bool) -> Vec<(Bytes, Option<Record>)> {
        let state = self.state.lock();
        let from = Key::new(hash.clone(), Bytes::new());
        let of_hash = state.records.range(from..).take_while(|(key, _)| key.hash == *hash);
        let written = of_hash.filter_map(|(key, staging)| Some((key, staging.written.as_ref()?)));
        written
            .filter(|(key, _)| inside(&key.sort))
            .map(|(key, written)| (key.sort.clone(), written.record.clone()))
            .collect()
    }
}

impl Staging {
    /// What is known of the record after `op`, but for the record itself. `None`: it stays as it is.
    fn written_by(&self, op: &Op) -> Option<Written> {
        let before = self.written.clone();
        let expiry_before = before.as_ref().map_or(Expiry::Keep, |w| w.expiry);
        let kept = if self.now().is_some() { expiry_before } else { Expiry::Never };
        let at = |ttl_ms: u64, at_ms: u64| match (ttl_ms, at_ms) {
            (0, 0) => Expiry::Forever,
            (0, at) => Expiry::AtMs(at),
            (ttl, _) => Expiry::After(std::time::Duration::from_millis(ttl)),
        };
        let (expiry, only_expiry) = match op {
            Op::Check(_) => return None,
            Op::SetExpiry(_) if self.now().is_none() => return None,
            Op::SetExpiry(set) => (at(set.ttl_ms, set.expire_at_ms), before.is_none_or(|w| w.only_expiry)),
            Op::Put(put) if !put.keep_ttl && !put.never && put.ttl_ms == 0 && put.expire_at_ms == 0 => {
                (Expiry::Never, false)
            }
            Op::Put(put) if !put.keep_ttl => (at(put.ttl_ms, put.expire_at_ms), false),
            _ => (kept, false),
        };
        Some(Written { record: None, expiry, only_expiry })
    }

    /// What the batch says of this record.
    fn mutation(&self, key: &Key, unchanged: Expect) -> Mutation {
        let mutation = match &self.written {
            None => return Mutation::check(key, unchanged),
            Some(Written { record: None, .. }) if self.found.is_none() => {
                return Mutation::check(key, unchanged);
            }
            Some(Written { record: None, .. }) => Mutation::delete(key),
            Some(written) if written.only_expiry => Mutation::set_expiry(key, written.expiry),
            Some(Written { record: Some(record), expiry, .. }) => {
                let options = PutOptions::new().kind(record.kind).expiry(*expiry);
                Mutation::put_with(key, record.value.clone(), options)
            }
        };
        mutation.when(unchanged)
    }
}

impl Keyspace for Staged {
    fn now_ms(&self) -> Option<u64> {
        let known = self.now_ms.get().copied();
        known.or_else(|| self.table.now_ms().map(|now_ms| *self.now_ms.get_or_init(|| now_ms)))
    }

    fn scope(&self) -> Scope {
        self.table.scope()
    }

    fn is_at_snapshot(&self) -> bool {
        self.table.is_at_snapshot()
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        self.table.shards(keys)
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        Box::pin(async move {
            self.load(keys.clone(), values).await?;
            let state = self.state.lock();
            Ok(keys.iter().map(|key| state.records.get(key).and_then(Staging::now).cloned()).collect())
        })
    }

    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)> {
        // If they are not of one moment, the commit fails.
        Box::pin(async move { Ok((self.get(keys, true).await?, true)) })
    }

    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome> {
        Box::pin(self.stage(batch))
    }

    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.get(keys, values)
    }

    /// A transaction gives out no checks, so it gets none.
    fn write_atomic(&self, batch: Batch, _checks: Vec<Check>) -> Answer<'_, WriteOutcome> {
        self.write(batch)
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        Box::pin(async move {
            let mut outcomes = Vec::with_capacity(mutations.len());
            for mutation in mutations {
                outcomes.push(self.stage(Batch::new().and(mutation)).await?);
            }
            Ok(outcomes)
        })
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        Box::pin(async move {
            let Fields { hash, prefix, mut from, values } = fields;
            loop {
                let asked = Fields { hash: hash.clone(), prefix: prefix.clone(), from: from.clone(), values };
                let (page, next) = self.noted(self.table.fields(asked, limit).await)?;
                {
                    let mut state = self.state.lock();
                    (state.moments, state.has_listed_fields) = (state.moments + 1, true);
                }
                let mut records = BTreeMap::new();
                for Found { key, record } in page {
                    self.remember(key.clone(), Some(record.clone()), values)?;
                    records.insert(key.sort, record);
                }
                let is_inside = |sort: &Bytes| {
                    sort.starts_with(&prefix)
                        && from.as_ref().is_none_or(|from| sort >= from)
                        && next.as_ref().is_none_or(|next| sort < next)
                };
                for (sort, record) in self.own(&hash, is_inside) {
                    match record {
                        Some(record) => records.insert(sort, record),
                        None => records.remove(&sort),
                    };
                }
                if !records.is_empty() || next.is_none() {
                    let found = |(sort, record)| Found { key: Key::new(hash.clone(), sort), record };
                    return Ok((records.into_iter().map(found).collect(), next));
                }
                from = next;
            }
        })
    }

    fn drop_fields(&self, _hash: Bytes, _prefix: Bytes) -> Answer<'_, ()> {
        Box::pin(std::future::ready(Err(Failure::NOT_IN_MULTI)))
    }

    /// Its pages include keys that the transaction has deleted. The caller must read those that it uses.
    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked> {
        Box::pin(self.list(walk, limit))
    }

    fn walk_checked(
        &self,
        _from: Option<Bytes>,
        _until: Option<Bytes>,
        _filter: Option<KeyPrefixes>,
    ) -> Answer<'_, CheckedKeys> {
        Box::pin(std::future::ready(Err(Failure::NOT_IN_MULTI)))
    }

    fn clear(&self) -> Answer<'_, ()> {
        Box::pin(std::future::ready(Err(Failure::NOT_IN_MULTI)))
    }
}
