//! Distributed locks with automatic renewal and fencing tokens (docs/develop/locks.md, which also defines the record).
//!
//! ## Invariants
//! - Every put that may acquire a lock has a value of its own. A put that arrives late therefore cannot revive an earlier holder.
//! - A renewal, a release and a fence are conditional on that value. A renewal keeps the value, so it never fails a fence.
//! - The holder's deadline is counted from before its last successful write was sent, and is never extended once it has passed.

use crate::retry::backoff;
use crate::{
    Batch, Error, ErrorCode, Expect, Expiry, Key, Kind, Mutation, PutOptions, Record, Result, Table,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

const RECORD_PREFIX: &str = "undb-lock/1 ";
const TTL_DEFAULT: Duration = Duration::from_secs(15);
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(86_400);
const LABEL_BYTES_MAX: usize = 1024;
/// How often a call that must not wait repeats a write whose outcome is unknown.
const ATTEMPTS_MAX: u32 = 3;
/// A put without an answer is expected to arrive within this time, or never.
const LATE_PUT_TIME: Duration = Duration::from_secs(10);
/// The round of [`backoff`] with which polling begins.
const FIRST_POLL_ROUND: u32 = 3;

/// How to take a lock.
#[derive(Clone, Debug)]
pub struct LockOptions {
    ttl: Duration,
    label: String,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { ttl: TTL_DEFAULT, label: String::new() }
    }
}

impl LockOptions {
    /// Returns the defaults: a TTL of 15 seconds, and no label.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long the lock outlives a holder that has stopped renewing it, from one second to one day.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets a text of up to 1 KiB that other clients see as [`LockHolder::label`], such as the holder's address.
    pub fn label(self, label: impl Into<String>) -> Self {
        Self { label: label.into(), ..self }
    }

    fn check(&self) -> Result<()> {
        if !(TTL_MIN..=TTL_MAX).contains(&self.ttl) {
            let ttl = self.ttl;
            return Err(Error::invalid(format!(
                "the TTL of a lock must be from 1 second to 1 day, not {ttl:?}"
            )));
        }
        crate::op::check_max("bytes of a lock's label", self.label.len(), LABEL_BYTES_MAX)
    }
}

/// Who holds a lock, or leads an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockHolder {
    /// It is different for every acquisition.
    pub id: String,
    /// The text that the holder has given as [`LockOptions::label`].
    pub label: String,
}

impl LockHolder {
    fn encode(&self) -> Bytes {
        format!("{RECORD_PREFIX}{} {}", self.id, self.label).into()
    }

    fn decode(name: &Key, record: &Record) -> Result<Self> {
        let text = String::from_utf8_lossy(&record.value);
        let fields = text.strip_prefix(RECORD_PREFIX).filter(|_| record.kind == 0);
        let (id, label) =
            fields.and_then(|fields| fields.split_once(' ')).ok_or_else(|| Error::Rejected {
                code: ErrorCode::WrongKind,
                message: format!(
                    "the record {} is not a lock; choose another key, or delete the record",
                    shown(name)
                ),
            })?;
        Ok(Self { id: id.into(), label: label.into() })
    }
}

fn shown(name: &Key) -> String {
    let [hash, sort] = [&name.hash, &name.sort].map(|part| String::from_utf8_lossy(part));
    if sort.is_empty() { format!("{hash:?}") } else { format!("({hash:?}, {sort:?})") }
}

/// Returns until when a holder may rely on a write that it began to send at `sent`. The margin allows for clock drift.
fn deadline_after(sent: Instant, ttl: Duration) -> Instant {
    sent + ttl - ttl / 10
}

/// Returns true if the same call may succeed later.
pub(crate) fn is_transient(error: &Error) -> bool {
    !matches!(error.kind(), Kind::Reject | Kind::Fatal)
}

/// Waits before the next poll or retry, for up to half a second.
pub(crate) async fn pause(round: u32) {
    sleep(backoff(round.saturating_add(FIRST_POLL_ROUND), rand::random())).await;
}

/// Where a lock is stored.
#[derive(Clone, Debug)]
struct LockKey {
    /// It reads linearizably at the primary site.
    table: Table,
    name: Key,
}

impl LockKey {
    fn new(table: &Table, name: Key) -> Self {
        Self { table: table.for_transaction(), name }
    }

    async fn holder(&self) -> Result<Option<LockHolder>> {
        let record = self.table.get(&self.name).await?;
        record.map(|record| LockHolder::decode(&self.name, &record)).transpose()
    }

    /// Applies a mutation if the record has this value, and returns whether it has.
    async fn write_if(&self, value: Bytes, mutation: Mutation) -> Result<bool> {
        Ok(self.table.write(Batch::new().and(mutation.when(Expect::Value(value)))).await?.is_applied())
    }

    async fn delete_if(&self, value: Bytes) -> Result<bool> {
        self.write_if(value, Mutation::delete(&self.name)).await
    }
}

/// Reads the holder of a lock repeatedly, and fails if another table takes the name meanwhile.
pub(crate) struct HolderReader {
    key: LockKey,
    pinned: Table,
    last: Option<LockHolder>,
}

impl HolderReader {
    pub fn new(table: &Table, name: Key) -> Self {
        Self { key: LockKey::new(table, name), pinned: table.pinned(), last: None }
    }

    /// A new table looks like a change of the holder, so only such a change needs a check.
    pub async fn read(&mut self) -> Result<Option<LockHolder>> {
        let holder = self.key.holder().await?;
        if holder != self.last {
            self.pinned.confirm_identity().await?;
            self.last.clone_from(&holder);
        }
        Ok(holder)
    }
}

/// Runs a cleanup that the lock's TTL makes optional, for at most this long.
fn clean_up(limit: Duration, work: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        // Detached: `drop` cannot wait, and the work has a time limit.
        runtime.spawn(async move { tokio::time::timeout(limit, work).await });
    }
}

/// Removes the records of an acquisition, also through outages. A read can overtake an unanswered put, so the reads continue until
/// that put has arrived or is overdue.
async fn remove_records(key: LockKey, id_prefix: String, mut unanswered: Vec<String>) {
    let overdue = Instant::now() + LATE_PUT_TIME;
    for round in 0.. {
        let is_overdue = Instant::now() >= overdue;
        let removed = match key.holder().await {
            Ok(Some(holder)) if holder.id.starts_with(&id_prefix) => {
                unanswered.retain(|id| *id != holder.id);
                key.delete_if(holder.encode()).await.map(drop)
            }
            read => read.map(drop),
        };
        match removed {
            Ok(()) if unanswered.is_empty() || is_overdue => return,
            Err(error) if !is_transient(&error) => return,
            Ok(()) | Err(_) => pause(round).await,
        }
    }
}

/// The state of one call that acquires a lock.
struct Acquisition {
    key: LockKey,
    holders: HolderReader,
    options: LockOptions,
    /// The holder ids of all its puts begin with this text.
    id_prefix: String,
    puts: u64,
    /// A put may have left a record that no [`Lock`] owns.
    may_have_record: bool,
    /// The holder ids of the puts that may still be on their way.
    unanswered: Vec<String>,
}

impl Acquisition {
    fn new(holders: HolderReader, options: LockOptions) -> Result<Self> {
        options.check()?;
        let id_prefix = format!("{:032x}-", rand::random::<u128>());
        let key = holders.key.clone();
        Ok(Self { key, holders, options, id_prefix, puts: 0, may_have_record: false, unanswered: Vec::new() })
    }

    /// Returns `None` if another client has the lock. After [`Error::Ambiguous`], the next attempt resolves the outcome.
    async fn attempt(&mut self) -> Result<Option<Lock>> {
        let expect = match self.holders.read().await? {
            None => Expect::Absent,
            Some(holder) if holder.id.starts_with(&self.id_prefix) => Expect::Value(holder.encode()),
            Some(_) => return Ok(None),
        };
        self.puts += 1;
        let holder =
            LockHolder { id: format!("{}{}", self.id_prefix, self.puts), label: self.options.label.clone() };
        let (ttl, had_record) = (self.options.ttl, std::mem::replace(&mut self.may_have_record, true));
        let (sent, put) = (Instant::now(), PutOptions::new().ttl(ttl).when(expect));
        self.unanswered.push(holder.id.clone());
        let outcome = self.key.table.put_with(&self.key.name, holder.encode(), put).await;
        if !outcome.as_ref().is_err_and(Error::is_ambiguous) {
            self.unanswered.pop();
        }
        match outcome?.change() {
            Some(change) if Instant::now() < deadline_after(sent, ttl) => {
                self.may_have_record = false;
                Ok(Some(Lock::start(self.key.clone(), holder, change.version, sent, ttl)))
            }
            None if !had_record => {
                self.may_have_record = false;
                Ok(None)
            }
            _ => Err(Error::Ambiguous {
                reason: "the write of the lock was not confirmed within its TTL".into(),
            }),
        }
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        if self.may_have_record {
            let (key, id_prefix) = (self.key.clone(), self.id_prefix.clone());
            let work = remove_records(key, id_prefix, std::mem::take(&mut self.unanswered));
            clean_up(LATE_PUT_TIME + self.options.ttl, work);
        }
    }
}

impl Table {
    /// Waits until it holds the lock with this key, also through outages. Waiters are not served in order.
    ///
    /// To limit the wait, use `tokio::time::timeout`. A call that is dropped removes its record in the background. The wait
    /// fails if the table is deleted, even if another table has taken its name.
    pub fn lock(&self, key: impl Into<Key>, options: LockOptions) -> BoxFuture<'static, Result<Lock>> {
        let holders = HolderReader::new(self, key.into());
        Box::pin(async move {
            let (mut acquisition, mut round) = (Acquisition::new(holders, options)?, 0_u32);
            loop {
                match acquisition.attempt().await {
                    Ok(Some(lock)) => return Ok(lock),
                    Err(error) if !is_transient(&error) => return Err(error),
                    Ok(None) | Err(_) => pause(round).await,
                }
                round = round.saturating_add(1);
            }
        })
    }

    /// Takes the lock with this key, or returns `None` if another client has it.
    pub fn try_lock(
        &self,
        key: impl Into<Key>,
        options: LockOptions,
    ) -> BoxFuture<'static, Result<Option<Lock>>> {
        let holders = HolderReader::new(self, key.into());
        Box::pin(async move {
            let (mut acquisition, mut attempts) = (Acquisition::new(holders, options)?, 1);
            loop {
                match acquisition.attempt().await {
                    Err(error) if error.is_ambiguous() && attempts < ATTEMPTS_MAX => attempts += 1,
                    result => return result,
                }
            }
        })
    }

    /// Returns who holds the lock with this key. The read is linearizable and at the primary site.
    pub fn lock_holder(&self, key: impl Into<Key>) -> BoxFuture<'static, Result<Option<LockHolder>>> {
        let key = LockKey::new(self, key.into());
        Box::pin(async move { key.holder().await })
    }
}

/// A lock that this process has acquired. A task renews it until it is released or lost.
///
/// A holder can be paused past the TTL at any moment, so protect its writes with [`Transaction::fence`](crate::Transaction::fence)
/// or [`Lock::token`]. Dropping it releases it in the background.
#[derive(Debug)]
#[must_use = "the lock is released when it is dropped"]
pub struct Lock {
    key: LockKey,
    holder: LockHolder,
    token: u64,
    ttl: Duration,
    /// Until when the lock is held. The channel is closed once the renewals have ended.
    deadline: watch::Receiver<Instant>,
    renewals: AbortHandle,
    is_released: bool,
}

impl Lock {
    fn start(key: LockKey, holder: LockHolder, token: u64, sent: Instant, ttl: Duration) -> Self {
        let (extend, deadline) = watch::channel(deadline_after(sent, ttl));
        // Detached: the lock aborts it when it is released or dropped.
        let renewals = tokio::spawn(renew(key.clone(), holder.encode(), sent, ttl, extend)).abort_handle();
        Self { key, holder, token, ttl, deadline, renewals, is_released: false }
    }

    /// Returns the fencing token, which is greater than that of every earlier holder of this lock.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns this holder as other clients see it.
    pub fn holder(&self) -> &LockHolder {
        &self.holder
    }

    /// Returns false once the lock may have passed to another client. It sends nothing, and never becomes true again.
    pub fn is_held(&self) -> bool {
        let deadline = self.deadline.borrow();
        Instant::now() < *deadline && self.deadline.has_changed().is_ok()
    }

    /// Waits until the lock is lost.
    pub async fn lost(&self) {
        let mut deadline = self.deadline.clone();
        while deadline.changed().await.is_ok() {}
    }

    /// Stops the renewals and frees the lock. It returns [`Error::LockLost`] if the lock was lost before. After any other error,
    /// a task repeats the release until it succeeds or the TTL has passed.
    pub fn release(mut self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let was_held = self.is_held();
            self.renewals.abort();
            let mut attempts = 1;
            let deleted = loop {
                match self.key.delete_if(self.holder.encode()).await {
                    Err(error) if error.is_ambiguous() && attempts < ATTEMPTS_MAX => attempts += 1,
                    result => break result,
                }
            };
            self.is_released = deleted.is_ok();
            // After an ambiguous attempt, that attempt may be why the record is gone.
            if was_held && (deleted? || attempts > 1) { Ok(()) } else { Err(self.lost_error()) }
        })
    }

    pub(crate) fn lost_error(&self) -> Error {
        Error::LockLost { lock: shown(&self.key.name) }
    }

    /// Returns what a commit needs to depend on this lock.
    pub(crate) fn fence(&self) -> LockFence {
        let check = Mutation::check(&self.key.name, Expect::Value(self.holder.encode()));
        LockFence { table: self.key.table.clone(), check, error: self.lost_error() }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewals.abort();
        if !self.is_released {
            let (key, value) = (self.key.clone(), self.holder.encode());
            clean_up(self.ttl, async move {
                for round in 0.. {
                    match key.delete_if(value.clone()).await {
                        Err(error) if is_transient(&error) => pause(round).await,
                        Ok(_) | Err(_) => return,
                    }
                }
            });
        }
    }
}

/// The condition of a commit that a lock is still held.
#[derive(Debug)]
pub(crate) struct LockFence {
    pub table: Table,
    pub check: Mutation,
    /// What the transaction returns if the condition fails.
    pub error: Error,
}

/// Renews a lock three times in each TTL, and returns when it is lost.
async fn renew(
    key: LockKey,
    value: Bytes,
    mut renewed: Instant,
    ttl: Duration,
    deadline: watch::Sender<Instant>,
) {
    let renewal = || Mutation::set_expiry(&key.name, Expiry::After(ttl));
    loop {
        let next = async {
            sleep_until(renewed + ttl / 3).await;
            for round in 0.. {
                // After a pause of the process, a renewal would only keep the next holder waiting.
                let sent = Some(Instant::now()).filter(|now| *now < deadline_after(renewed, ttl))?;
                match key.write_if(value.clone(), renewal()).await {
                    Err(error) if is_transient(&error) => pause(round).await,
                    result => return result.ok()?.then_some(sent),
                }
            }
            None
        };
        let Ok(Some(sent)) = timeout_at(deadline_after(renewed, ttl), next).await else { return };
        // The time is read while the channel is locked, so that `is_held` cannot have seen the deadline pass.
        let is_extended = deadline.send_if_modified(|deadline| {
            let is_in_time = Instant::now() < *deadline;
            if is_in_time {
                *deadline = deadline_after(sent, ttl);
            }
            is_in_time
        });
        if !is_extended {
            return;
        }
        renewed = sent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_a_lock_has_the_documented_format_and_other_records_are_refused() {
        let decode = |value: &'static str, kind| {
            LockHolder::decode(&"k".into(), &Record { value: value.into(), kind, ..Record::default() })
        };
        let holder = LockHolder { id: "a-1".into(), label: "web 1".into() };
        assert_eq!(holder.encode(), "undb-lock/1 a-1 web 1");
        assert_eq!(decode("undb-lock/1 a-1 web 1", 0).expect("a lock"), holder);
        for (value, kind) in
            [("hello", 0), ("undb-lock/1 a", 0), ("undb-lock/2 a b", 0), ("undb-lock/1 a b", 1)]
        {
            assert_eq!(decode(value, kind).expect_err(value).code(), ErrorCode::WrongKind);
        }
    }
}
