//! What the proxies of a table tell each other: published messages, wake-ups for blocked clients, and shared values
//! (docs/internals/relay.md).
//!
//! ```text
//! Bus (one client's view) ─> Link (one for each table) ─> state ─> one stream to the relay on a store
//! Subscriber <─ inbox ─────────────────────────────────────┤
//! Waiter <─────────────────────────────────────────────────┘
//! ```
//! ## Invariants
//! - A subscriber gets a message at most once, and the messages of one publisher in their order.
//! - A waiter may fire without a reason. It always fires some time after one of its keys has changed.
//! - A user's rights on a channel are its rights on the key of the same name.
//!
//! ## Shared values
//!
//! A proxy stores each scan cursor locally and at the relay, and sends its latest cursors again to a new relay. A cursor
//! therefore survives the loss of either its proxy or the relay. Without a relay, it works only on the proxy that issued it. A
//! script that the relay has lost gives `NOSCRIPT` on proxies that have not cached it, and clients load it again.

mod connect;
mod handover;
mod link;
mod state;
mod subscriber;
#[cfg(test)]
pub mod tests;
mod waiters;

pub use connect::Connector;
pub use handover::{Handover, Receipt, Signal};
pub use subscriber::{Message, Subscriber};
pub use undb_relay::v1::{Topic, TopicKind};

use crate::Failure;
use crate::who::Who;
use bytes::Bytes;
use link::Link;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use undb_access::Verb;
use undb_relay::v1::request::Kind;
use undb_relay::v1::{Name, Publish, Space, Value};
use undb_relay::{CHANNEL_BYTES_MAX, PAYLOAD_BYTES_MAX, VALUE_BYTES_MAX};
use undb_sdk::ErrorCode;
use xxhash_rust::xxh3::xxh3_64;

/// How long a request waits for the relay. This covers the election of a new leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a request without which the command still works on this proxy.
const OPTIONAL_CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a write waits for the first connection to the relay.
const CONNECT_WAIT: Duration = Duration::from_millis(100);
/// The time that the proxy which issued a cursor gets to share it again with a new relay.
const RESHARE_WAIT: Duration = Duration::from_millis(500);

/// The links of one proxy. They end when this is dropped.
pub struct Buses {
    connector: Connector,
    // Leaf lock.
    links: Mutex<HashMap<String, Arc<Link>>>,
    stop: CancellationToken,
}

/// One client's view of a table's relay. The default has a relay of its own within the process.
pub struct Bus {
    link: Arc<Link>,
    who: Who,
    is_blocked: Arc<AtomicBool>,
    /// A fair lock that keeps concurrent calls of `publish` in order.
    publishing: tokio::sync::Mutex<()>,
    /// What the reply to this client's write waits for. Its lock is a leaf lock.
    handovers: Mutex<Vec<Handover>>,
}

/// An interest in some keys, until it is dropped.
pub struct Waiter {
    link: Arc<Link>,
    hashes: Vec<u64>,
    signal: Arc<Signal>,
    is_blocked: Arc<AtomicBool>,
}

impl Buses {
    pub fn new(connector: Connector) -> Self {
        Self { connector, links: Mutex::default(), stop: CancellationToken::new() }
    }

    /// Returns a client's view of a table. Nothing is connected before the first use. `is_blocked` is set when the client
    /// begins to wait for a key.
    pub fn of(&self, table: &str, who: Who, is_blocked: Arc<AtomicBool>) -> Bus {
        let new = || Link::new(table, self.connector.clone(), self.stop.clone());
        let link = self.links.lock().entry(table.to_owned()).or_insert_with(new).clone();
        Bus { link, who, is_blocked, publishing: Default::default(), handovers: Mutex::default() }
    }

    /// Returns how many different topics of this kind the clients of this proxy subscribe to.
    pub fn topics(&self, kind: TopicKind) -> usize {
        let links: Vec<_> = self.links.lock().values().cloned().collect();
        links.iter().map(|link| link.state.lock().topics(kind)).sum()
    }
}

impl Drop for Buses {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Default for Bus {
    fn default() -> Self {
        let link = Link::new("", Connector::in_process(), CancellationToken::new());
        Self {
            link,
            who: Who::default(),
            is_blocked: Arc::default(),
            publishing: Default::default(),
            handovers: Mutex::default(),
        }
    }
}

impl Bus {
    /// Returns the table's name.
    pub fn table(&self) -> &str {
        &self.link.table
    }

    /// Refuses a message that is too large, or that this client may not publish.
    pub async fn check_message(&self, channel: &Topic, message: &[u8]) -> Result<(), Failure> {
        if message.len() > PAYLOAD_BYTES_MAX {
            return Err(Failure::new(format!(
                "ERR a published message holds at most {} MiB",
                PAYLOAD_BYTES_MAX >> 20
            )));
        }
        self.check_channels(Verb::Write, std::slice::from_ref(&channel.name)).await
    }

    /// Refuses names that are too long, or on which this client lacks the right.
    pub async fn check_channels(&self, verb: Verb, names: &[Bytes]) -> Result<(), Failure> {
        if names.iter().any(|name| name.len() > CHANNEL_BYTES_MAX) {
            return Err(Failure::new(format!(
                "ERR the name of a channel holds at most {CHANNEL_BYTES_MAX} bytes"
            )));
        }
        let allowed = self
            .who
            .allow(self.table(), verb, |pass| names.iter().all(|name| pass.allows_hash_key(verb, name)));
        allowed.await.map_err(|failure| match failure == Failure::NO_PERMISSION {
            true => Failure(
                "NOPERM this user has no permissions to access one of the channels used as arguments".into(),
                failure.1,
                None,
            ),
            false => failure,
        })
    }

    /// Returns a test of whether this client may read a channel now.
    pub async fn readable(&self) -> Result<impl Fn(&[u8]) -> bool + use<>, Failure> {
        let pass = match &self.who.user {
            Some(user) => Some(user.pass(self.table()).await?),
            None => None,
        };
        Ok(move |name: &[u8]| pass.as_ref().is_none_or(|pass| pass.allows_hash_key(Verb::Read, name)))
    }

    /// Publishes a message, and returns the number of matching subscriptions on all proxies. Concurrent calls, such as those
    /// of a transaction, send their messages in the order in which they were first polled.
    pub async fn publish(&self, channel: Topic, message: Bytes) -> Result<u64, Failure> {
        let turn = async {
            // When a task's budget is used up, Tokio defers its futures and resumes them in another order.
            let turn = tokio::task::coop::unconstrained(self.publishing.lock()).await;
            self.check_message(&channel, &message).await.map(|()| turn)
        };
        let request = Publish {
            channel: Some(channel.clone()),
            payload: message.clone(),
            publisher: self.link.publisher,
        };
        Ok(self.link.call_in_turn(turn, Some(Kind::Publish(request)), CALL_TIMEOUT).await?.count)
    }

    /// Returns the number of clients on all proxies that subscribe to exactly this channel.
    pub async fn subscribers(&self, channel: Topic) -> Result<u64, Failure> {
        Ok(self.link.call(Some(Kind::Count(channel)), CALL_TIMEOUT).await?.count)
    }

    /// Returns what `publish` would return now, or 0 if the relay is unreachable.
    pub async fn receivers(&self, channel: Topic) -> u64 {
        self.link.try_call(Kind::CountReceivers(channel)).await.map_or(0, |answer| answer.count)
    }

    /// Returns the channels of `pattern.kind` that have subscribers, match `pattern.name` and are readable by this client.
    pub async fn channels(&self, pattern: Topic) -> Result<Vec<Bytes>, Failure> {
        let readable = self.readable().await?;
        let mut names = self.link.call(Some(Kind::List(pattern)), CALL_TIMEOUT).await?.names;
        names.retain(|name| readable(name));
        Ok(names)
    }

    /// Returns the number of different patterns that clients of all proxies subscribe to.
    pub async fn patterns(&self) -> Result<u64, Failure> {
        self.who.may_open(self.table()).await?;
        let all = topic(TopicKind::Pattern, b"");
        Ok(self.link.call(Some(Kind::List(all)), CALL_TIMEOUT).await?.count)
    }

    /// Connects to the relay unless this proxy uses it already, so that the wake-up of the coming write leaves with its reply.
    /// A late wake-up could otherwise arrive after the writer's next command has removed what it wrote.
    pub async fn prepare_wake(&self) {
        let is_running = self.link.state.lock().is_running();
        if !is_running {
            let _optional = self.link.call(None, CONNECT_WAIT).await;
        }
    }

    /// Wakes the clients of all proxies that wait for these keys. Returns a handover if there are any.
    pub fn wake<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) -> Option<Handover> {
        let hashes: Vec<u64> = keys.into_iter().map(|key| xxh3_64(key)).collect();
        if hashes.is_empty() { None } else { self.link.change(|state| state.wake(hashes)) }
    }

    /// Returns true if a client of any proxy is known to wait for a key.
    pub fn has_waiter(&self, key: &[u8]) -> bool {
        self.link.state.lock().waiters.has_waiter(xxh3_64(key))
    }

    /// Makes `finish_handovers` wait for a handover.
    pub fn add_handover(&self, handover: Handover) {
        let mut handovers = self.handovers.lock();
        handovers.retain(|earlier| !earlier.has_ended());
        handovers.push(handover);
    }

    /// Waits until the clients that this one has woken have looked at their keys.
    ///
    /// IMPORTANT: the caller must hold no lane and no turn, because those clients need them.
    pub async fn finish_handovers(&self) {
        let handovers = std::mem::take(&mut *self.handovers.lock());
        for handover in handovers {
            // Boxed, so that other commands do not carry its timer around.
            Box::pin(handover.ended()).await;
        }
    }

    /// Wakes the clients of this proxy that wait for these keys, without any request to the relay.
    pub fn wake_locally(&self, keys: &[Bytes]) {
        let state = self.link.state.lock();
        if !state.waiters.is_empty() {
            keys.iter().for_each(|key| state.waiters.fire(xxh3_64(key)));
        }
    }

    /// Registers an interest in some keys. The waiter also fires when the relay has learned of the interest, which covers
    /// the changes that were made before.
    pub async fn wait_for(&self, keys: &[Bytes]) -> Waiter {
        let hashes: Vec<u64> = keys.iter().map(|key| xxh3_64(key)).collect();
        let signal = self.link.change(|state| state.waiters.add(&hashes));
        Waiter { link: self.link.clone(), hashes, signal, is_blocked: self.is_blocked.clone() }
    }

    /// Counts this client as blocked until its command returns.
    pub fn note_blocked(&self) {
        self.is_blocked.store(true, Ordering::Relaxed);
    }

    /// Leaves a value for the other proxies, if the relay is reachable and has room.
    pub async fn share(&self, name: &str, value: Bytes) {
        if value.len() <= VALUE_BYTES_MAX {
            self.link.try_call(Kind::Put(Value { name: Some(shared_name(name)), value })).await;
        }
    }

    /// Returns a value that a proxy has shared, if the relay is reachable and still has it.
    pub async fn look_up(&self, name: &str) -> Option<Bytes> {
        let value = self.link.try_call(Kind::Get(shared_name(name))).await?.value?;
        Some(Bytes::copy_from_slice(&value))
    }

    /// Removes the shared values whose names have this prefix, and waits until the connected proxies have a new `copies_epoch`.
    pub async fn forget(&self, prefix: &str) -> Result<(), Failure> {
        match self.link.call(Some(Kind::Forget(shared_name(prefix))), CALL_TIMEOUT).await {
            // Stores without a relay have shared nothing.
            Ok(_) | Err(Failure(_, ErrorCode::NotSupported, _)) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// Returns a number that changes when any proxy calls `forget`. A copy of a shared value is valid until then.
    pub fn copies_epoch(&self) -> u64 {
        self.link.change(|state| {
            state.has_copies = true;
            state.forgotten
        })
    }

    /// Makes a cursor known to the other proxies, now or after the next reconnect.
    pub async fn share_cursor(&self, cursor: u64, position: Bytes) {
        let value = Value { name: Some(cursor_name(cursor)), value: position };
        self.link.change(|state| state.remember_cursor(value.clone()));
        self.link.try_call(Kind::Put(value)).await;
    }

    /// Returns the position of a cursor that another proxy has issued.
    pub async fn look_up_cursor(&self, cursor: u64) -> Result<Option<Bytes>, Failure> {
        let get = || self.link.call(Some(Kind::Get(cursor_name(cursor))), CALL_TIMEOUT);
        let mut position = get().await?.value;
        if position.is_none() && self.link.is_new() {
            tokio::time::sleep(RESHARE_WAIT).await;
            position = get().await?.value;
        }
        Ok(position)
    }
}

impl Waiter {
    /// Returns the signal through which it is woken.
    pub fn signal(&self) -> Arc<Signal> {
        self.signal.clone()
    }

    /// Returns when a key may have changed since the last call. It is cancel-safe.
    pub async fn woken(&mut self) {
        self.is_blocked.store(true, Ordering::Relaxed);
        self.signal.notify.notified().await;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.link.state.lock().waiters.remove(self.signal.id, &self.hashes);
    }
}

/// Creates a topic with a copy of the name, so that it does not keep a connection's input buffer alive.
pub fn topic(kind: TopicKind, name: &[u8]) -> Topic {
    Topic { kind: kind as i32, name: Bytes::copy_from_slice(name) }
}

fn shared_name(name: &str) -> Name {
    Name { space: Space::Shared as i32, name: Bytes::copy_from_slice(name.as_bytes()) }
}

fn cursor_name(cursor: u64) -> Name {
    Name { space: Space::Cursors as i32, name: Bytes::copy_from_slice(&cursor.to_be_bytes()) }
}
