//! One task a host: looks at the groups that are awake, and does what the rules say.

use super::announcements::Announcements;
use super::election::Elections;
use super::lists::Lists;
use super::rules::{Following, Leading, Peer, Step};
use super::{Awake, Pairs, Pulse};
use crate::Member;
use crate::codec;
use crate::group::Group;
use crate::host::Inner;
use crate::kinds::{LeaderId, Metrics, Vote};
use crate::transport::Traffic;
use crate::view::{ViewWatch, current_leader};
use foldhash::HashMap;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::raft_message::Body;
use undb_types::GroupId;

/// Looks in one heartbeat. What is due together goes out together, in one message to each store.
const LOOKS: u32 = 4;
/// For each so many groups that are awake the looks are further apart, up to a heartbeat.
const GROUPS_PER_PAUSE: usize = 100;

/// Runs until it is dropped, or the host is.
pub(crate) fn run(host: &Arc<Inner>) -> impl Future<Output = ()> + use<> {
    let beating = beat(Arc::downgrade(host), host.awake.clone(), host.options.timing.heartbeat / LOOKS);
    AssertUnwindSafe(beating).catch_unwind().map(|ended| {
        if ended.is_err() {
            // Its store would go on to vouch for replicas that nobody looks after.
            tracing::error!("the Raft ticker panicked; aborting the process");
            std::process::abort()
        }
    })
}

async fn beat(host: Weak<Inner>, awake: Arc<Awake>, pause: Duration) {
    let (mut pacemaker, mut pauses) = (Pacemaker::default(), 1);
    loop {
        let pause = pause * pauses;
        let announcement = pacemaker.announcements.first();
        let mut due = std::pin::pin!(async {
            match announcement {
                Some(at) => drop(tokio::time::timeout_at(at, awake.any()).await),
                None => awake.any().await,
            }
            tokio::time::sleep(pause).await;
        });
        loop {
            tokio::select! {
                biased;
                () = &mut due => break,
                Some(()) = pacemaker.errands.next() => {}
            }
        }
        let Some(host) = host.upgrade() else { return };
        pacemaker.announcements.wake_due(Instant::now());
        let mut pulses = awake.take();
        pauses = (pulses.len() / GROUPS_PER_PAUSE).clamp(1, LOOKS as usize) as u32;
        pulses.retain(|pulse| {
            let is_asleep = pacemaker.look(&host, pulse);
            if !is_asleep {
                pulse.wake_by_ref();
            }
            is_asleep
        });
        awake.fell_asleep(&pulses);
        pacemaker.errands.extend(pacemaker.lists.send(&host.peers, host.options.timing));
    }
}

#[derive(Default)]
struct Pacemaker {
    /// What was decided and may have to wait; also the watches of the pairs.
    errands: FuturesUnordered<BoxFuture<'static, ()>>,
    elections: Elections,
    lists: Lists,
    announcements: Announcements,
    /// Each holds the waker of its group.
    sleepers: HashMap<GroupId, ViewWatch>,
}

impl Pacemaker {
    /// True when the group needs no further look.
    fn look(&mut self, host: &Inner, pulse: &Arc<Pulse>) -> bool {
        let Some(group) = host.find(pulse.id) else {
            self.sleepers.remove(&pulse.id);
            return end(pulse);
        };
        let mut watch = group.inner.view.watch();
        watch.mark_seen();
        let source = group.inner.view.source();
        let is_closed = source.metrics.is_closed();
        let metrics = source.metrics.borrow_watched();
        if is_closed || metrics.running_state.is_err() || !Arc::ptr_eq(&group.inner.pulse, pulse) {
            return end(pulse);
        }
        self.watch_stores(host, pulse, &metrics);
        let (now, chance) = (Instant::now(), rand::random());
        let step = match leading(&metrics, &pulse.pairs) {
            Some(view) => {
                let mut memory = pulse.memory();
                memory.announce_after = self.announcements.delay(host.options.timing);
                let step = memory.look_leading(&view, now, chance);
                self.announcements.set(pulse, memory.announce_at);
                drop(memory);
                let is_listed = step == Step::Heartbeat && self.lists.try_add(host, pulse, &view, &metrics);
                if is_listed { Step::Wait } else { step }
            }
            None => {
                let view = following(&metrics, &pulse.pairs);
                pulse.memory().look_following(&view, now, chance)
            }
        };
        if pulse.memory().take_alarm() {
            pulse.pairs.raise_alarm(pulse.id.shard);
            pulse.replans.notify_waiters();
        }
        self.begin(step, &group, &metrics);
        drop(metrics);
        drop(source);
        if step != Step::Sleep {
            return false;
        }
        let is_quiet = watch.poll_changed(&mut Context::from_waker(&Waker::from(pulse.clone()))).is_pending();
        self.sleepers.insert(pulse.id, watch);
        is_quiet
    }

    /// IMPORTANT: before the rules look at these stores, or what happens to one in between would wake nobody.
    fn watch_stores(&mut self, host: &Inner, pulse: &Arc<Pulse>, metrics: &Metrics) {
        let (options, peers) = (&host.options, &host.peers);
        let stores = || others(metrics).map(|(_, member)| member.store);
        if !options.timing.sleeps || pulse.memory().watched.iter().copied().eq(stores()) {
            return;
        }
        let before = std::mem::replace(&mut pulse.memory().watched, stores().collect());
        let gone = before.iter().filter(|store| stores().all(|now| now != **store));
        gone.for_each(|store| pulse.pairs.leave(*store, pulse));
        pulse.replans.notify_waiters();
        for (_, member) in others(metrics).filter(|(_, member)| !before.contains(&member.store)) {
            if pulse.pairs.join(member, pulse) {
                self.errands
                    .push(pulse.pairs.clone().watch(member.store, peers.clone(), options.timing).boxed());
            }
        }
    }

    fn begin(&mut self, step: Step, group: &Group, metrics: &Metrics) {
        let (group, pulse) = (group.clone(), group.inner.pulse.clone());
        let errand = match step {
            Step::Heartbeat if !pulse.is_busy.swap(true, Relaxed) => async move {
                // An error says that the group has stopped, which the next look finds.
                let _stopped = group.heartbeat().await;
                pulse.is_busy.store(false, Relaxed);
            }
            .boxed(),
            Step::Stand if !pulse.is_standing.swap(true, Relaxed) => {
                let standing = self.elections.stand(group, metrics.current_term, is_alone(metrics));
                standing.map(move |()| pulse.is_standing.store(false, Relaxed)).boxed()
            }
            Step::Ask => match leader(metrics) {
                Some((_, member)) => ask(group, vote(metrics), member.clone()).boxed(),
                None => return,
            },
            _ => return,
        };
        self.errands.push(errand);
    }
}

/// A replica was closed, or has stopped; it needs no further look.
fn end(pulse: &Arc<Pulse>) -> bool {
    let watched = {
        let mut memory = pulse.memory();
        memory.end();
        std::mem::take(&mut memory.watched)
    };
    watched.into_iter().for_each(|store| pulse.pairs.leave(store, pulse));
    // Also when it ended before its first look: it may have acknowledged something by then.
    pulse.pairs.raise_alarm(pulse.id.shard);
    pulse.replans.notify_waiters();
    true
}

async fn ask(group: Group, leader: LeaderId, member: Member) {
    let (peers, asked) = (&group.inner.peers, Instant::now());
    let header = peers.header(group.id(), leader.node_id, member.store);
    let question = Body::Leads(codec::encode_vote(&Vote::new_committed(leader.term, leader.node_id)));
    let (link, pulse) = (peers.link(&member, Traffic::Control), group.inner.pulse.clone());
    let within = group.inner.timing.election_min;
    // A group that is closed meanwhile lets go of its log.
    drop(group);
    if let Ok(Body::LeadsReply(true)) = link.ask(header, question, within).await {
        pulse.change(|memory| memory.trust(leader, asked));
    }
}

fn others(metrics: &Metrics) -> impl Iterator<Item = (&u64, &Member)> {
    metrics.membership_config.membership().nodes().filter(|(replica, _)| **replica != metrics.id)
}

/// True when no other replica votes.
pub(crate) fn is_alone(metrics: &Metrics) -> bool {
    let mut voters = metrics.membership_config.membership().get_joint_config().iter().flatten();
    voters.next() == Some(&metrics.id) && voters.all(|voter| *voter == metrics.id)
}

/// The vote in the metrics is the one on the disk, which may be older than their term and leader.
fn vote(metrics: &Metrics) -> LeaderId {
    let elected = current_leader(metrics).map(|node_id| LeaderId { term: metrics.current_term, node_id });
    elected.unwrap_or(*metrics.vote.leader_id())
}

fn leader(metrics: &Metrics) -> Option<(&u64, &Member)> {
    let leader = current_leader(metrics)?;
    others(metrics).find(|(replica, _)| **replica == leader)
}

fn peer((replica, member): (&u64, &Member), metrics: &Metrics, pairs: &Pairs) -> Peer {
    let matched = metrics.replication.as_ref().and_then(|peers| *peers.get(replica)?);
    let has_all = matched.map(|id| id.index) == metrics.last_log_index;
    Peer { replica: *replica, store: member.store, sight: pairs.sight(member.store), has_all }
}

/// None: it does not lead.
pub(crate) fn leading<'a>(metrics: &'a Metrics, pairs: &Pairs) -> Option<Leading<'a>> {
    (metrics.state == ServerState::Leader).then(|| Leading {
        id: vote(metrics),
        configs: metrics.membership_config.membership().get_joint_config(),
        commit: metrics.cluster_committed.map(|id| id.index),
        peers: others(metrics).map(|other| peer(other, metrics, pairs)).collect(),
    })
}

pub(crate) fn following(metrics: &Metrics, pairs: &Pairs) -> Following {
    // One whose removal is not committed may be needed to commit it.
    let configs = [&metrics.membership_config, &metrics.committed_membership_config];
    let mut voters = configs.iter().flat_map(|config| config.membership().get_joint_config());
    Following {
        vote: vote(metrics),
        leader: leader(metrics).map(|leader| peer(leader, metrics, pairs)),
        is_voter: voters.any(|voters| voters.contains(&metrics.id)),
        is_alone: is_alone(metrics),
    }
}
