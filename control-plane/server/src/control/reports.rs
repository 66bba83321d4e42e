//! What stores said: the observations that the plan takes, and the leaders that routing follows.

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use undb_meta::plan::{Heard, Observations, Settings};
use undb_meta::{IdMap, State};
use undb_proto::v1;

/// Soft state of a worker. Begins anew with every lease, and with other partitions.
pub(super) struct Reports {
    settings: Settings,
    // Leaf lock; held for one heartbeat or one copy.
    heard: Mutex<Heard>,
    /// Marked when a leader has changed.
    led: watch::Sender<()>,
    /// Something happened that the plan may depend on.
    pub stirred: Notify,
}

impl Reports {
    pub fn new(now_ms: u64, settings: Settings) -> Self {
        let heard = Mutex::new(Heard::new(Observations::new(now_ms)));
        Self { settings, heard, led: watch::Sender::default(), stirred: Notify::new() }
    }

    /// Forgets everything: what was heard under an older lease is about another time. What was not heard goes on.
    pub fn begin(&self, state: &State, partitions: u64, now_ms: u64, has_listened: bool) {
        let mut new = Observations::following(state, now_ms).of_partitions(partitions);
        if has_listened {
            self.read(|before| new.keep_silences(before, state, self.settings.disconnected_ms));
        }
        let new = Heard::new(new);
        // Freed without the lock.
        let _old = std::mem::replace(&mut *self.heard.lock(), new);
    }

    /// Plans or describes with a copy of what was heard: no heartbeat waits for it.
    pub fn read<T>(&self, read: impl FnOnce(&Observations) -> T) -> T {
        let copy = self.heard.lock().observations.clone();
        read(&copy)
    }

    pub fn registered(&self, store_id: u64, now_ms: u64) {
        self.heard.lock().registered(store_id, now_ms, &self.settings);
        self.stirred.notify_one();
    }

    /// What control has done itself.
    pub fn note(&self, note: impl FnOnce(&mut Observations)) {
        note(&mut self.heard.lock().observations);
    }

    pub fn founded(&self, shard_id: u64, now_ms: u64) {
        self.heard.lock().observations.founded(shard_id, now_ms);
    }

    /// Stores that have been silent for so long that an empty one may take their place.
    pub fn disconnected<'a>(
        &self,
        stores: impl Iterator<Item = &'a v1::StoreRecord>,
        now_ms: u64,
    ) -> Vec<u64> {
        let is_silent = |seen: &Observations, id| seen.silent_ms(id, now_ms) >= self.settings.disconnected_ms;
        self.read(|seen| stores.map(|s| s.store_id).filter(|id| is_silent(seen, *id)).collect())
    }

    /// False: it is not taken.
    pub fn heartbeat(&self, request: v1::HeartbeatRequest, now_ms: u64) -> bool {
        self.hear(|heard| heard.whole(request, now_ms, &self.settings))
    }

    /// Likewise.
    pub fn changes(&self, changes: v1::HeartbeatChangesRequest, now_ms: u64) -> bool {
        self.hear(|heard| heard.changes(changes, now_ms, &self.settings))
    }

    /// A store's answer to ListReplicas.
    pub fn listed(&self, store_id: u64, answer: v1::ListReplicasResponse, now_ms: u64) {
        self.hear(|heard| heard.listed(store_id, answer, now_ms, &self.settings));
        self.stirred.notify_one();
    }

    /// The leaders of all shards of this worker.
    pub fn leaders(&self) -> IdMap<v1::LeaderInfo> {
        self.heard.lock().leaders.clone()
    }

    pub fn follow_leaders(&self) -> watch::Receiver<()> {
        self.led.subscribe()
    }

    fn hear<T>(&self, take: impl FnOnce(&mut Heard) -> T) -> T {
        let mut heard = self.heard.lock();
        let before = heard.leaders.clone();
        let outcome = take(&mut heard);
        let has_changed = !heard.leaders.changed_since(&before).is_empty();
        drop(heard);
        if has_changed {
            self.led.send_replace(());
        }
        outcome
    }
}
