//! MULTI, EXEC and WATCH, and what all transactions need: a beginning and a commit.

use super::absences;
use super::job::Job;
use super::model::Item;
use super::{ANSWER_BYTES_MAX, Command, Context, Outcome};
use crate::Failure;
use crate::bus::{Handover, Topic};
use crate::collection::{Hash, is_old_hash, len_of};
use crate::keyspace::Keyspace;
use crate::layout::slot;
use crate::resp::Reply;
use crate::room::Room;
use crate::staged::{Committed, PageSource, Staged, Watched};
use bytes::Bytes;
use futures::future::{BoxFuture, join, join_all};
use std::sync::Arc;
use undb_types::{BATCH_LEN_MAX, LARGE_BATCH_LEN_MAX};

/// What runs a command on a table.
pub type RunTable = fn(Context, Vec<Bytes>) -> BoxFuture<'static, Outcome>;

/// A command that waits for EXEC.
#[derive(Clone)]
pub enum Queued {
    /// Its answer is known already.
    Answer(Reply),
    /// It concerns the table.
    Run(&'static Command, Vec<Bytes>),
}

/// Returns true if all keys share a hash tag, or are the same.
pub fn same_slot<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> bool {
    let mut slots = keys.into_iter().map(|key| slot(key));
    let first = slots.next();
    slots.all(|slot| Some(slot) == first)
}

/// Returns true if `table` stores all keys under one hash key, so that no split can separate them.
pub fn same_hash_key<'a>(table: &dyn Keyspace, keys: impl IntoIterator<Item = &'a Bytes>) -> bool {
    if table.uses_hash_tags() {
        return same_slot(keys);
    }
    let mut keys = keys.into_iter();
    let first = keys.next();
    keys.all(|key| Some(key) == first)
}

/// Refuses too many keys before the command opens them one after the other.
pub fn check_key_count(keys: &[Bytes]) -> Result<(), Failure> {
    if keys.len() > BATCH_LEN_MAX {
        return Err(Failure::new(format!(
            "ERR this command takes at most {BATCH_LEN_MAX} keys; name fewer keys"
        )));
    }
    Ok(())
}

impl Context {
    /// Begins a transaction on the table.
    pub fn begin(&self, watched: Arc<Watched>, pages: Arc<PageSource>) -> Arc<Staged> {
        Arc::new(Staged::new(self.keys.clone(), self.own_ms, watched).reading_pages(pages))
    }

    /// Returns the same context for commands inside a transaction.
    pub fn inside(&self, staged: &Arc<Staged>) -> Self {
        Self { keys: staged.clone(), staged: Some(staged.clone()), ..self.clone() }
    }

    /// Returns the transaction in which the command runs.
    pub fn transaction(&self) -> Result<Arc<Staged>, Failure> {
        self.staged
            .clone()
            .ok_or(Failure::new("ERR internal error: a collection was used outside a transaction"))
    }

    /// Commits a transaction that this context has begun, and then tells those who wait for it.
    pub async fn commit(&self, staged: &Staged) -> Result<(Committed, Option<Handover>), Failure> {
        if staged.wakes() > 0 {
            self.bus.prepare_wake().await;
        }
        let (committed, ()) =
            join(staged.commit(), absences::note_transient(self, staged.transient_keys())).await;
        let mut handover = None;
        // After an error the commit may have been applied.
        if matches!(committed, Ok(Committed::Done) | Err(_)) {
            let effects = staged.take_effects();
            handover = self.bus.wake(&effects.woken);
            if committed.is_ok() {
                // Delivery is at most once, so a committed transaction does not fail for a message.
                join_all(
                    effects.messages.into_iter().map(|(channel, message)| self.bus.publish(channel, message)),
                )
                .await;
            }
        }
        Ok((committed?, handover))
    }

    /// Makes the clients that are blocked on a key look at it again, after the commit if there is a transaction.
    pub fn wake(&self, key: &Bytes) {
        match &self.staged {
            Some(staged) => staged.wake_later(key),
            None => self.bus.wake([key]).into_iter().for_each(|handover| self.bus.add_handover(handover)),
        }
    }

    /// Publishes a message, after the commit if there is a transaction. Returns the number of subscribers.
    pub async fn publish(&self, channel: Topic, message: Bytes) -> Result<u64, Failure> {
        let Some(staged) = &self.staged else { return self.bus.publish(channel, message).await };
        staged.publish_later(channel.clone(), message)?;
        Ok(self.bus.receivers(channel).await)
    }
}

/// EXEC with its commands. Its reply has their replies, or is null if something watched has changed.
#[derive(Clone)]
pub struct Exec {
    queued: Arc<Vec<Queued>>,
    pub(super) watched: Arc<Watched>,
    room: Arc<Room>,
}

impl Exec {
    /// The replies must fit into `room`.
    pub fn new(queued: Vec<Queued>, watched: Watched, room: Arc<Room>) -> Self {
        Self { queued: Arc::new(queued), watched: Arc::new(watched), room }
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = (&'static Command, &[Bytes])> {
        self.queued.iter().filter_map(|queued| match queued {
            Queued::Run(command, args) => Some((*command, &args[..])),
            Queued::Answer(_) => None,
        })
    }

    pub(super) fn keys_to_read(&self) -> Vec<(Bytes, bool)> {
        self.commands().flat_map(|(command, args)| command.keys_to_read(args)).collect()
    }

    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    pub(super) fn may_have_effect(&self) -> bool {
        self.commands().any(|(command, _)| command.may_have_effect())
    }

    /// Runs the commands, inside the context's transaction if it has one. Nothing may be watched then.
    pub(super) async fn run(mut self, cx: Context) -> Outcome {
        if cx.is_staged() {
            return self.stage(cx).await;
        }
        let cx = cx.at_primary_if(true);
        if !absences::resolve(&cx, Arc::make_mut(&mut self.watched)).await? {
            return Ok(Reply::NullArray);
        }
        let (watched, may_have_effect) = (self.watched.clone(), self.may_have_effect());
        let job = Job::new(cx, self.keys_to_read(), Box::new(move |cx| Box::pin(self.clone().stage(cx))));
        match () {
            () if !watched.is_empty() => job.run_watching(watched).await,
            () if may_have_effect => job.run().await,
            () => job.read().await,
        }
    }

    pub(super) async fn stage(self, cx: Context) -> Outcome {
        let (mut answers, mut bytes) = (Vec::with_capacity(self.queued.len()), 0);
        for command in self.queued.iter() {
            let answer = match command {
                Queued::Answer(reply) => reply.clone(),
                // As in Redis, a command that fails does not stop the others.
                Queued::Run(command, args) => command
                    .call(cx.clone(), args.clone())
                    .await
                    .unwrap_or_else(|failure| Reply::Error(failure.0)),
            };
            // One value may be asked for many times. Refused here, nothing has happened yet.
            bytes += answer.bytes();
            let fits = match bytes > ANSWER_BYTES_MAX {
                true => Err(Failure::too_much("a transaction")),
                false => self.room.check(bytes),
            };
            if let Err(failure) = fits {
                return Err(cx.transaction()?.fail(failure));
            }
            answers.push(answer);
        }
        Ok(Reply::Array(answers))
    }
}

/// What must not change until EXEC for these keys to be as they are now.
pub async fn watch(cx: Context, keys: Vec<Bytes>) -> Result<Watched, Failure> {
    if keys.len() > BATCH_LEN_MAX {
        return Err(Failure::new(format!("ERR at most {BATCH_LEN_MAX} keys can be watched")));
    }
    let staged = cx.begin(Arc::default(), Arc::default());
    let inside = cx.inside(&staged);
    let mut records = keys.len() as u64;
    for key in &keys {
        if let Item::Collection(record) = inside.item(key).await?
            && is_old_hash(&record)
        {
            records = records.saturating_add(len_of(&record).unwrap_or(0));
            if records > LARGE_BATCH_LEN_MAX as u64 {
                let message =
                    format!("ERR at most {LARGE_BATCH_LEN_MAX} keys and hash fields can be watched");
                return Err(Failure::new(message));
            }
            // A new value of a field that was there leaves the hash's own record as it is.
            Hash::open_or_new(&inside, key).await?.all(false).await?;
        }
    }
    absences::mark(&cx, staged.versions()).await
}
