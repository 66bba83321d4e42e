//! The subscriptions of one connection, and the messages that wait for it.

use super::link::Link;
use super::{Bus, CALL_TIMEOUT, Topic, TopicKind};
use crate::Failure;
use crate::room::Unwritten;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use undb_relay::PATTERNS_MAX;
use undb_sdk::ErrorCode;

/// A subscriber is disconnected when more than this waits for it. Redis has the same default.
const INBOX_BYTES_MAX: usize = 32 << 20;
/// The most subscriptions of one connection.
const SUBSCRIPTIONS_MAX: usize = 100_000;
/// What a subscription takes in the proxy, in addition to its name.
const SUBSCRIPTION_BYTES: usize = 256;

/// A published message, for one subscription.
pub struct Message {
    /// The channel or pattern that the client has subscribed to.
    pub matched: Topic,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// One connection's subscriptions in one table. They end when this is dropped.
pub struct Subscriber {
    link: Arc<Link>,
    id: u64,
    inbox: Arc<Inbox>,
    // Leaf lock.
    topics: Mutex<Topics>,
}

#[derive(Default)]
struct Topics {
    /// By `TopicKind`.
    names: [BTreeSet<Bytes>; 3],
    bytes: usize,
}

pub(super) struct Inbox {
    // Leaf lock.
    queue: Mutex<Queue>,
    arrived: Notify,
    /// Counts the queue among the unread replies of all clients.
    unwritten: Unwritten,
    /// Closes the connection.
    killed: CancellationToken,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Message>,
    bytes: usize,
}

impl Message {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.matched.name.len() + self.channel.len() + self.payload.len()
    }
}

impl Inbox {
    pub fn push(&self, message: Message) {
        if self.killed.is_cancelled() {
            return;
        }
        let mut queue = self.queue.lock();
        queue.bytes += message.bytes();
        if queue.bytes > INBOX_BYTES_MAX || self.unwritten.grow_to(queue.bytes).is_err() {
            *queue = Queue::default();
            let _shrinks = self.unwritten.grow_to(0);
            return self.disconnect("slow");
        }
        queue.messages.push_back(message);
        self.arrived.notify_one();
    }

    pub fn disconnect(&self, reason: &'static str) {
        if !self.killed.is_cancelled() {
            metrics::counter!("undb_proxy_subscribers_disconnected_total", "reason" => reason).increment(1);
            self.killed.cancel();
        }
    }
}

impl Subscriber {
    /// Creates a subscriber without subscriptions. `killed` is cancelled if it has to be disconnected.
    pub fn new(bus: &Bus, unwritten: Unwritten, killed: CancellationToken) -> Self {
        let inbox = Arc::new(Inbox { queue: Mutex::default(), arrived: Notify::new(), unwritten, killed });
        let id = bus.link.state.lock().new_id();
        Self { link: bus.link.clone(), id, inbox, topics: Mutex::default() }
    }

    /// Returns the name of its table.
    pub fn table(&self) -> &str {
        &self.link.table
    }

    /// Returns the number of its subscriptions of each `TopicKind`.
    pub fn counts(&self) -> [usize; 3] {
        self.topics.lock().names.each_ref().map(BTreeSet::len)
    }

    pub fn names(&self, kind: TopicKind) -> Vec<Bytes> {
        self.topics.lock().names[kind as usize].iter().cloned().collect()
    }

    /// Returns the memory of its subscriptions.
    pub fn subscription_bytes(&self) -> usize {
        self.topics.lock().bytes
    }

    /// Returns the memory of the messages that wait.
    pub fn message_bytes(&self) -> usize {
        self.inbox.queue.lock().bytes
    }

    /// Subscribes to all the topics or to none, and waits for the relay. Returns `counts` as it was after each topic.
    pub async fn subscribe(&self, topics: &[Topic]) -> Result<Vec<[usize; 3]>, Failure> {
        if self.counts().iter().sum::<usize>() + topics.len() > SUBSCRIPTIONS_MAX {
            return Err(Failure::new(format!(
                "ERR a connection can have at most {SUBSCRIPTIONS_MAX} subscriptions"
            )));
        }
        let (mut added, mut counts) = (Vec::new(), Vec::new());
        for topic in topics {
            if self.topics.lock().insert(topic) {
                added.push(topic.clone());
            }
            counts.push(self.counts());
        }
        self.link.change(|state| added.iter().for_each(|topic| state.subscribe(topic, self.id, &self.inbox)));
        let confirmed = self.link.call(None, CALL_TIMEOUT).await.and_then(|_| {
            let (mut state, now) = (self.link.state.lock(), Instant::now());
            added.iter().all(|topic| state.confirm(topic, self.id, now)).then_some(()).ok_or_else(no_room)
        });
        if confirmed.is_err() {
            self.remove(&added);
            self.drop_unwanted();
        }
        confirmed.map(|()| counts)
    }

    /// Ends subscriptions. Returns `counts` as it was after each topic.
    pub async fn unsubscribe(&self, topics: &[Topic]) -> Vec<[usize; 3]> {
        let counts = self.remove(topics);
        // After the answer, no publisher counts the subscriptions. Without a relay, nobody publishes.
        self.link.try_call(None).await;
        counts
    }

    fn remove(&self, topics: &[Topic]) -> Vec<[usize; 3]> {
        self.link.change(|state| topics.iter().for_each(|topic| state.unsubscribe(topic, self.id)));
        let mut own = self.topics.lock();
        let remove = |topic| {
            own.remove(topic);
            own.names.each_ref().map(BTreeSet::len)
        };
        topics.iter().map(remove).collect()
    }

    /// Drops the messages of subscriptions that were never confirmed.
    fn drop_unwanted(&self) {
        let names = self.topics.lock().names.clone();
        let mut queue = self.inbox.queue.lock();
        queue
            .messages
            .retain(|message| names[message.matched.kind() as usize].contains(&message.matched.name));
        queue.bytes = queue.messages.iter().map(Message::bytes).sum();
        let _shrinks = self.inbox.unwritten.grow_to(queue.bytes);
    }

    /// Waits until a message is there. It is cancel-safe.
    pub async fn arrived(&self) {
        while self.message_bytes() == 0 {
            self.inbox.arrived.notified().await;
        }
    }

    /// Takes the oldest messages, until they have at least `bytes` or none is left.
    pub fn take(&self, bytes: usize) -> Vec<Message> {
        let mut queue = self.inbox.queue.lock();
        let (left, mut taken) = (queue.bytes.saturating_sub(bytes), Vec::new());
        while queue.bytes > left
            && let Some(message) = queue.messages.pop_front()
        {
            queue.bytes -= message.bytes();
            taken.push(message);
        }
        if queue.messages.is_empty() {
            queue.messages.shrink_to(16);
        }
        let _shrinks = self.inbox.unwritten.grow_to(queue.bytes);
        taken
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let names = std::mem::take(&mut self.topics.get_mut().names);
        let mut state = self.link.state.lock();
        for (kind, names) in (0..).zip(names) {
            names.into_iter().for_each(|name| state.unsubscribe(&Topic { kind, name }, self.id));
        }
        drop(state);
        self.link.has_requests.notify_one();
    }
}

impl Topics {
    fn insert(&mut self, topic: &Topic) -> bool {
        let is_new = self.names[topic.kind() as usize].insert(topic.name.clone());
        if is_new {
            self.bytes += SUBSCRIPTION_BYTES + topic.name.len();
        }
        is_new
    }

    fn remove(&mut self, topic: &Topic) {
        if self.names[topic.kind() as usize].remove(&topic.name) {
            self.bytes -= SUBSCRIPTION_BYTES + topic.name.len();
        }
    }
}

fn no_room() -> Failure {
    let message = format!(
        "OOM the table's relay has no room for the subscription: its memory is full, or the table has {PATTERNS_MAX} \
         patterns; unsubscribe from others first"
    );
    Failure(message.into(), ErrorCode::ServerBusy, None)
}
