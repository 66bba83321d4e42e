//! The groups of a host that are awake, and who wants to know.

use super::Pulse;
use foldhash::HashSet;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;
use undb_types::GroupId;

type Changed = Mutex<HashSet<GroupId>>;

/// The list that the pacemaker works from.
#[derive(Default)]
pub(crate) struct Awake {
    // Rank: before the set of a subscriber.
    lists: Mutex<Lists>,
    added: Notify,
}

#[derive(Default)]
struct Lists {
    pulses: Vec<Arc<Pulse>>,
    subscribers: Vec<Weak<Changed>>,
}

impl Lists {
    fn tell(&mut self, pulses: &[Arc<Pulse>]) {
        self.subscribers.retain(|changed| {
            changed.upgrade().inspect(|changed| changed.lock().extend(pulses.iter().map(|p| p.id))).is_some()
        });
    }
}

impl Awake {
    pub(super) fn add(&self, pulse: &Arc<Pulse>) {
        if pulse.is_listed.load(SeqCst) {
            return;
        }
        let mut lists = self.lists.lock();
        if !pulse.is_listed.swap(true, SeqCst) {
            lists.pulses.push(pulse.clone());
            if lists.pulses.len() == 1 {
                self.added.notify_one();
            }
        }
    }

    /// Waits until a group is awake. Cancel safe.
    pub(super) async fn any(&self) {
        while self.lists.lock().pulses.is_empty() {
            self.added.notified().await;
        }
    }

    /// Empties the list. IMPORTANT: before they are looked at, so that what happens meanwhile lists them again.
    pub(super) fn take(&self) -> Vec<Arc<Pulse>> {
        let mut lists = self.lists.lock();
        let pulses = std::mem::take(&mut lists.pulses);
        pulses.iter().for_each(|pulse| pulse.is_listed.store(false, SeqCst));
        lists.tell(&pulses);
        pulses
    }

    /// To fall asleep is a change too.
    pub(super) fn fell_asleep(&self, pulses: &[Arc<Pulse>]) {
        self.lists.lock().tell(pulses);
    }

    /// Lets go of all groups, which hold this list in turn.
    pub fn clear(&self) {
        drop(self.take());
    }

    /// Its first list has what `open` says, which is asked when nothing can be missed any more.
    pub fn subscribe(self: &Arc<Self>, open: impl FnOnce() -> Vec<GroupId>) -> Changes {
        let changed = Arc::<Changed>::default();
        self.lists.lock().subscribers.push(Arc::downgrade(&changed));
        let open = open();
        changed.lock().extend(open);
        Changes { awake: self.clone(), changed }
    }
}

/// Which groups of a host may have changed: for work that must not go over all of them.
pub struct Changes {
    awake: Arc<Awake>,
    changed: Arc<Changed>,
}

impl Changes {
    /// The groups that were awake at any time since the last call; at first, all. The status of any other is as it was, but for
    /// its ages.
    pub fn take(&self) -> Vec<GroupId> {
        let lists = self.awake.lists.lock();
        let mut changed = std::mem::take(&mut *self.changed.lock());
        changed.extend(lists.pulses.iter().map(|pulse| pulse.id));
        changed.into_iter().collect()
    }
}
