//! The clients of one proxy that wait for keys of one table, and the wake-ups that the proxy owes to others.
//!
//! Keys are known by their 64-bit hashes. A collision only wakes a client in vain. Times are in the link's ticks.
//!
//! ## Wake-ups
//!
//! A wake-up carries the 64-bit hash of a key. It is only a hint: the woken command reads the key again. A writing proxy sends
//! wake-ups only while the relay says that another proxy waits for some key of the table, and it combines those that queue up.
//! A proxy connects to the relay at its first use. A commit that may wake a client waits up to 100 ms for that, so that its
//! wake-up is not late.
//!
//! The relay also says for which keys other proxies wait. The wake-up for such a key is a request whose answer the writer waits
//! for (`handover`). A write to any other key waits for nothing.
//!
//! | A wake-up could be missed because | So waiters also fire |
//! |---|---|
//! | The key changed before the relay knew of the waiter, or the relay has moved | When the relay registers the key |
//! | The writer did not know yet that somebody waits, or was not connected | When that proxy learns it; it then wakes all keys |
//! | The writer's proxy died after its commit | When its stream ends, and three more times in the next 1.5 seconds |
//! | The relay is unreachable | Every 500 ms |
//! | The writer is not a proxy, as in an import or a site link | Every 30 seconds |

use super::handover::{Handover, Receipt, Signal};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use undb_relay::v1::Keys;
use undb_relay::v1::request::Kind;

/// A key stays registered for about two seconds after its last waiter, because workers wait for the same key again.
const LINGER_TICKS: u32 = 4;
/// All waiters fire every 30 seconds, for writers that send no wake-up: imports, restores and site links.
const RECHECK_TICKS: u32 = 60;
/// A commit of a dead proxy can be applied after its stream has ended, so waiters fire again during these ticks.
const REPEAT_TICKS: u32 = 3;
/// The most keys in one request. If more wake-ups are owed, one wake-up for all keys replaces them.
const KEYS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Waiters {
    keys: HashMap<u64, AwaitedKey>,
    last_id: u64,
    is_connected: bool,
    to_register: HashSet<u64>,
    to_unregister: HashSet<u64>,
    /// The relay has said that another proxy waits for some key.
    is_awaited: bool,
    /// The keys for which other proxies wait.
    pub awaited_elsewhere: HashSet<u64>,
    owed: HashSet<u64>,
    /// A wake-up was not sent, or may not have arrived.
    owes_all: bool,
    ticks: u32,
    repeats: u32,
}

#[derive(Default)]
struct AwaitedKey {
    /// In the order of arrival, so that a client has its receipt before the one behind it gives up its own.
    signals: BTreeMap<u64, Arc<Signal>>,
    unused_ticks: u32,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Adds a waiter, and returns its signal.
    pub fn add(&mut self, hashes: &[u64]) -> Arc<Signal> {
        self.last_id += 1;
        let signal = Signal::new(self.last_id);
        for hash in hashes {
            if self.is_connected && !self.keys.contains_key(hash) {
                self.to_unregister.remove(hash);
                self.to_register.insert(*hash);
            }
            let key = self.keys.entry(*hash).or_default();
            key.signals.insert(self.last_id, signal.clone());
            key.unused_ticks = 0;
        }
        signal
    }

    pub fn remove(&mut self, id: u64, hashes: &[u64]) {
        for hash in hashes {
            if let Some(key) = self.keys.get_mut(hash) {
                key.signals.remove(&id);
            }
        }
    }

    /// Returns true if a client of any proxy waits for a key.
    pub fn has_waiter(&self, hash: u64) -> bool {
        self.awaited_elsewhere.contains(&hash)
            || self.keys.get(&hash).is_some_and(|key| !key.signals.is_empty())
    }

    /// Wakes this proxy's waiters of some keys, and gives each a receipt.
    pub fn hand_over(&self, hashes: &[u64]) -> (Handover, Receipt) {
        let (handover, receipt) = Handover::begin(self.last_id);
        for key in hashes.iter().filter_map(|hash| self.keys.get(hash)) {
            key.signals.values().for_each(|signal| signal.fire(std::slice::from_ref(&receipt)));
        }
        (handover, receipt)
    }

    /// Queues a wake-up for waiters of other proxies that the relay has not announced.
    pub fn owe(&mut self, hash: u64) {
        if self.is_awaited && self.owed.len() < KEYS_MAX {
            self.owed.insert(hash);
        } else {
            self.owes_all = true;
        }
    }

    /// Handles a wake-up from the relay.
    pub fn accept(&mut self, keys: &Keys) {
        keys.hashes.iter().for_each(|hash| self.fire(*hash));
        if keys.all {
            self.fire_all();
            self.repeats = REPEAT_TICKS;
        }
    }

    pub fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    pub fn connect(&mut self) {
        self.is_connected = true;
        self.to_register = self.keys.keys().copied().collect();
    }

    pub fn disconnect(&mut self) {
        (self.is_connected, self.is_awaited, self.owes_all) = (false, false, true);
        (self.to_register, self.to_unregister, self.owed, self.awaited_elsewhere) = Default::default();
    }

    /// Without a relay, waiters fire at every tick.
    pub fn tick(&mut self) {
        self.ticks = (self.ticks + 1) % RECHECK_TICKS;
        if !self.is_connected || self.ticks == 0 || self.repeats > 0 {
            self.fire_all();
        }
        self.repeats = self.repeats.saturating_sub(1);
        self.keys.retain(|hash, key| {
            key.unused_ticks = if key.signals.is_empty() { key.unused_ticks + 1 } else { 0 };
            let is_kept = key.unused_ticks <= LINGER_TICKS;
            if !is_kept && self.is_connected {
                self.to_register.remove(hash);
                self.to_unregister.insert(*hash);
            }
            is_kept
        });
    }

    pub fn has_requests(&self) -> bool {
        let owes = !self.owed.is_empty() || (self.owes_all && self.is_awaited);
        owes || !self.to_register.is_empty() || !self.to_unregister.is_empty()
    }

    pub fn next_request(&mut self) -> Option<Kind> {
        if let Some(keys) = take_keys(&mut self.to_register) {
            return Some(Kind::Wait(keys));
        }
        if self.is_awaited && std::mem::take(&mut self.owes_all) {
            self.owed.clear();
            return Some(Kind::Wake(Keys { hashes: Vec::new(), all: true }));
        }
        take_keys(&mut self.owed)
            .map(Kind::Wake)
            .or_else(|| take_keys(&mut self.to_unregister).map(Kind::StopWaiting))
    }

    /// Wakes the waiters of a key on this proxy only.
    pub fn fire(&self, hash: u64) {
        self.keys
            .get(&hash)
            .into_iter()
            .flat_map(|key| key.signals.values())
            .for_each(|signal| signal.fire(&[]));
    }

    fn fire_all(&self) {
        self.keys.values().flat_map(|key| key.signals.values()).for_each(|signal| signal.fire(&[]));
    }
}

fn take_keys(set: &mut HashSet<u64>) -> Option<Keys> {
    let hashes: Vec<u64> = set.extract_if(|_| true).take(KEYS_MAX).collect();
    if set.is_empty() {
        set.shrink_to(64);
    }
    (!hashes.is_empty()).then_some(Keys { hashes, all: false })
}
