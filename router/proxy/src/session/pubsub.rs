//! SUBSCRIBE and its relatives, and the messages that a connection receives.
//!
//! These commands run alone, and the connection sends no messages meanwhile. So a subscription's confirmation precedes its
//! messages, and the confirmation of its end follows them.

use super::{Found, Session, Step};
use crate::Failure;
use crate::bus::{Bus, Message, Subscriber, Topic, TopicKind, topic};
use crate::resp::{Protocol, Reply};
use bytes::Bytes;
use std::sync::Arc;
use undb_access::Verb;
use undb_relay::glob::{PATTERN_BYTES_MAX, PatternTooLong};

/// What a RESP2 client may send while it has subscriptions.
const WHILE_SUBSCRIBED: [&str; 3] = ["ping", "quit", "reset"];
/// About this many bytes of messages go into the connection's output at a time.
const MESSAGES_BYTES: usize = 64 << 10;

impl Session {
    pub(super) fn subscriptions(&self) -> [usize; 3] {
        self.subscriber.as_ref().map_or([0; 3], |subscriber| subscriber.counts())
    }

    /// Returns true if replies could be mistaken for messages, so that most commands are refused.
    pub(super) fn is_in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions() != [0; 3]
    }

    pub(super) fn refuse_while_subscribed(&self, name: &str) -> Option<Reply> {
        let is_refused =
            self.is_in_subscriber_mode() && !name.ends_with("subscribe") && !WHILE_SUBSCRIBED.contains(&name);
        is_refused.then(|| {
            Reply::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                 this context"
            ))
        })
    }

    /// Returns the memory of the messages that wait for this connection.
    pub fn message_bytes(&self) -> usize {
        self.subscriber.as_ref().map_or(0, |subscriber| subscriber.message_bytes())
    }

    /// Waits for the next messages. An error means that the client has lost its rights. It is cancel-safe.
    pub async fn messages(&self) -> Result<Vec<Reply>, Failure> {
        let Some(subscriber) = &self.subscriber else { return std::future::pending().await };
        subscriber.arrived().await;
        take_messages(&self.bus_of_subscriptions(subscriber), subscriber, MESSAGES_BYTES).await
    }

    /// A RESP3 client can select another table and keep its subscriptions.
    fn bus_of_subscriptions(&self, subscriber: &Subscriber) -> Arc<Bus> {
        if subscriber.table() == self.bus.table() {
            self.bus.clone()
        } else {
            self.bus_of(subscriber.table())
        }
    }

    pub(super) fn subscribe(&mut self, command: &'static str, names: &[Bytes]) -> Step {
        if self.subscriptions() == [0; 3] {
            self.subscriber = None;
        }
        let new = || {
            Arc::new(Subscriber::new(&self.bus, self.shared.room.unwritten(0), self.record.killed.clone()))
        };
        let subscriber = self.subscriber.clone().unwrap_or_else(new);
        if subscriber.table() != self.bus.table() {
            return Step::Answer(Reply::error(format!(
                "ERR this connection subscribes to channels of the table {:?}; unsubscribe from them first, or use \
                 another connection",
                subscriber.table()
            )));
        }
        self.subscriber = Some(subscriber.clone());
        let (shared, bus, who, kept) =
            (self.shared.clone(), self.bus.clone(), self.who.clone(), self.kept_bytes());
        let (kind, names) = (kind_of(command), names.to_vec());
        let subscribe = async move {
            shared.room.check(kept + names.iter().map(Bytes::len).sum::<usize>())?;
            if kind == TopicKind::Pattern {
                // Each message is checked against the user's rights when it is delivered.
                who.may_open(bus.table()).await?;
                if names.iter().any(|pattern| pattern.len() > PATTERN_BYTES_MAX) {
                    return Err(PatternTooLong.into());
                }
            } else {
                bus.check_channels(Verb::Read, &names).await?;
            }
            let topics: Vec<Topic> = names.iter().map(|name| topic(kind, name)).collect();
            let counts = subscriber.subscribe(&topics).await?;
            Ok::<_, Failure>(Reply::Frames(confirmations(command, topics, counts).collect()))
        };
        Step::Alone(Box::pin(async move {
            Found::Answer(subscribe.await.unwrap_or_else(|failure| Reply::Error(failure.0)))
        }))
    }

    pub(super) fn unsubscribe(&mut self, command: &'static str, names: &[Bytes]) -> Step {
        let kind = kind_of(command);
        let names = match &self.subscriber {
            Some(subscriber) if names.is_empty() => subscriber.names(kind),
            _ => names.to_vec(),
        };
        if names.is_empty() {
            return Step::Answer(confirmation(command, Reply::Null, self.subscriptions()));
        }
        let topics: Vec<Topic> = names.iter().map(|name| topic(kind, name)).collect();
        let Some(subscriber) = self.subscriber.clone() else {
            let counts = vec![[0; 3]; topics.len()];
            return Step::Answer(Reply::Frames(confirmations(command, topics, counts).collect()));
        };
        let bus = self.bus_of_subscriptions(&subscriber);
        Step::Alone(Box::pin(async move {
            let counts = subscriber.unsubscribe(&topics).await;
            let mut frames = take_messages(&bus, &subscriber, usize::MAX).await.unwrap_or_else(|_| {
                subscriber.take(usize::MAX);
                Vec::new()
            });
            frames.extend(confirmations(command, topics, counts));
            Found::Answer(Reply::Frames(frames))
        }))
    }
}

fn kind_of(command: &str) -> TopicKind {
    match command {
        "psubscribe" | "punsubscribe" => TopicKind::Pattern,
        "ssubscribe" | "sunsubscribe" => TopicKind::ShardChannel,
        _ => TopicKind::Channel,
    }
}

/// Takes messages, and drops those of channels that the client may not read now.
async fn take_messages(bus: &Bus, subscriber: &Subscriber, bytes: usize) -> Result<Vec<Reply>, Failure> {
    let readable = bus.readable().await?;
    Ok(subscriber.take(bytes).into_iter().filter(|message| readable(&message.channel)).map(push).collect())
}

fn push(Message { matched, channel, payload }: Message) -> Reply {
    let word = |word: &'static str| Reply::Bulk(Bytes::from_static(word.as_bytes()));
    let mut words = match matched.kind() {
        TopicKind::Channel => vec![word("message")],
        TopicKind::ShardChannel => vec![word("smessage")],
        TopicKind::Pattern => vec![word("pmessage"), Reply::Bulk(matched.name)],
    };
    words.extend([Reply::Bulk(channel), Reply::Bulk(payload)]);
    Reply::Push(words)
}

fn confirmations(
    command: &'static str,
    topics: Vec<Topic>,
    counts: Vec<[usize; 3]>,
) -> impl Iterator<Item = Reply> {
    topics
        .into_iter()
        .zip(counts)
        .map(move |(topic, counts)| confirmation(command, Reply::Bulk(topic.name), counts))
}

fn confirmation(command: &str, name: Reply, [channels, patterns, shard_channels]: [usize; 3]) -> Reply {
    let count =
        if kind_of(command) == TopicKind::ShardChannel { shard_channels } else { channels + patterns };
    Reply::Push(vec![Reply::text(command), name, Reply::Int(count as i64)])
}
