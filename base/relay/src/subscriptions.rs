//! Which members subscribe to which channels and patterns, and with how many clients.

use crate::glob::Glob;
use crate::hub::MemberId;
use crate::memory::{Limit, Reserved};
use crate::v1::{Topic, TopicKind};
use crate::{CHANNEL_BYTES_MAX, PATTERNS_MAX};
use bytes::Bytes;
use std::collections::HashMap;

/// The memory of a compiled pattern, for each unit of its cost.
const GLOB_BYTES: usize = 2048;

type Subscribers = HashMap<MemberId, (u32, Reserved)>;

#[derive(Default)]
pub(crate) struct Subscriptions {
    channels: HashMap<Topic, Subscribers>,
    patterns: HashMap<Bytes, (Glob, Subscribers)>,
    /// The cost of matching one byte against all patterns.
    pattern_steps: usize,
}

/// Who receives a message.
#[derive(Default)]
pub(crate) struct Receivers {
    /// Each member with its patterns that match.
    pub members: HashMap<MemberId, Vec<Bytes>>,
    /// A client counts once for each of its subscriptions that matches.
    pub clients: u64,
}

impl Subscriptions {
    /// Sets a member's number of subscribers. Returns false if there is no room.
    pub fn set(&mut self, member: MemberId, topic: &Topic, clients: u32, limit: &Limit) -> bool {
        if clients == 0 {
            self.remove(member, topic);
            return true;
        }
        if let Some((known, _)) = self.subscribers(topic).and_then(|members| members.get_mut(&member)) {
            *known = clients;
            return true;
        }
        self.add(member, topic, clients, limit).is_some()
    }

    fn add(&mut self, member: MemberId, topic: &Topic, clients: u32, limit: &Limit) -> Option<()> {
        if topic.kind() != TopicKind::Pattern {
            let reserved =
                limit.reserve(2 * topic.name.len()).filter(|_| topic.name.len() <= CHANNEL_BYTES_MAX)?;
            self.channels.entry(topic.clone()).or_default().insert(member, (clients, reserved));
            return Some(());
        }
        let glob = Glob::new(&topic.name).ok()?;
        let added_steps = if self.patterns.contains_key(&topic.name) { 0 } else { glob.steps(1) };
        if self.pattern_steps + added_steps > PATTERNS_MAX {
            return None;
        }
        let reserved = limit.reserve(topic.name.len() + added_steps * GLOB_BYTES)?;
        self.pattern_steps += added_steps;
        let (_, members) = self.patterns.entry(topic.name.clone()).or_insert((glob, HashMap::new()));
        members.insert(member, (clients, reserved));
        Some(())
    }

    fn remove(&mut self, member: MemberId, topic: &Topic) {
        let Some(members) = self.subscribers(topic) else { return };
        members.remove(&member);
        if !members.is_empty() {
            return;
        }
        if topic.kind() != TopicKind::Pattern {
            self.channels.remove(topic);
        } else if let Some((glob, _)) = self.patterns.remove(&topic.name) {
            self.pattern_steps -= glob.steps(1);
        }
    }

    pub fn remove_member(&mut self, member: MemberId) {
        let remains = |members: &mut Subscribers| {
            members.remove(&member);
            !members.is_empty()
        };
        self.channels.retain(|_, members| remains(members));
        self.patterns.retain(|_, (_, members)| remains(members));
        self.pattern_steps = self.patterns.values().map(|(glob, _)| glob.steps(1)).sum();
    }

    fn subscribers(&mut self, topic: &Topic) -> Option<&mut Subscribers> {
        match topic.kind() {
            TopicKind::Pattern => self.patterns.get_mut(&topic.name).map(|(_, members)| members),
            TopicKind::Channel | TopicKind::ShardChannel => self.channels.get_mut(topic),
        }
    }

    pub fn receivers(&self, channel: &Topic) -> Receivers {
        let mut receivers = Receivers::default();
        let mut add = |members: &Subscribers, pattern: Option<&Bytes>| {
            for (member, (clients, _)) in members {
                receivers.members.entry(*member).or_default().extend(pattern.cloned());
                receivers.clients += u64::from(*clients);
            }
        };
        if let Some(members) = self.channels.get(channel) {
            add(members, None);
        }
        if channel.kind() == TopicKind::Channel {
            for (pattern, (glob, members)) in &self.patterns {
                if glob.matches(&channel.name) {
                    add(members, Some(pattern));
                }
            }
        }
        receivers
    }

    /// Returns a function that tells whether one member receives a channel, and through which patterns.
    pub fn of_member(&self, member: MemberId) -> impl Fn(&Topic) -> Option<Vec<Bytes>> {
        let own: Vec<_> =
            self.patterns.iter().filter(|(_, (_, members))| members.contains_key(&member)).collect();
        move |channel| {
            let matches = |glob: &Glob| channel.kind() == TopicKind::Channel && glob.matches(&channel.name);
            let patterns: Vec<Bytes> = own
                .iter()
                .filter(|(_, (glob, _))| matches(glob))
                .map(|(name, _)| Bytes::clone(name))
                .collect();
            let is_exact = self.channels.get(channel).is_some_and(|members| members.contains_key(&member));
            (is_exact || !patterns.is_empty()).then_some(patterns)
        }
    }

    /// Returns the number of clients that subscribe to exactly this channel.
    pub fn count(&self, channel: &Topic) -> u64 {
        let members = self.channels.get(channel).into_iter().flat_map(HashMap::values);
        members.map(|(clients, _)| u64::from(*clients)).sum()
    }

    pub fn names(&self, kind: TopicKind) -> Vec<Bytes> {
        if kind == TopicKind::Pattern {
            return self.patterns.keys().cloned().collect();
        }
        self.channels.keys().filter(|topic| topic.kind() == kind).map(|topic| topic.name.clone()).collect()
    }
}
