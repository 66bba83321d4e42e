//! How many connections a process takes, all its ports together.

use super::raise_descriptor_limit;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// Descriptors kept for files and for connections that the process makes itself; half, where there are few.
const KEPT_FOR_FILES: usize = 8_192;
/// Beyond this the memory of connections counts more than their descriptors.
const OPEN_MAX: usize = 32_768;
const NEW_MAX: usize = 2_048;
/// For what all strangers together have said. A thousand honest ones, who only greet and show a token, need half of it.
const HEARD_BYTES_MAX: usize = 32 << 20;

/// What a connection has shown so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Standing {
    /// Nothing.
    New,
    /// That it may call what clients call.
    Client,
    /// That it belongs to the cluster.
    Peer,
}

/// As many clients as may be are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process has reached its connection limit; close unused connections, or add processes")]
pub struct Full;

/// Bounds, as numbers of connections.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// All together.
    pub open: usize,
    /// Those that were not let in yet.
    pub new: usize,
    /// Clients; what is left is for peers.
    pub clients: usize,
}

impl Limits {
    /// For a process that may have this many descriptors.
    pub fn of_descriptors(limit: u64) -> Self {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let open = (limit - KEPT_FOR_FILES.min(limit / 2)).min(OPEN_MAX);
        Self { open, new: (open / 8).clamp(1, NEW_MAX), clients: open / 4 * 3 }
    }
}

/// The descriptors, out of `limit`, that accepted connections never take. Files and outgoing connections share them.
pub fn descriptors_beside_listeners(limit: u64) -> u64 {
    let Limits { open, new, .. } = Limits::of_descriptors(limit);
    limit.saturating_sub((open + new) as u64)
}

/// The room for connections.
#[derive(Debug)]
pub(super) struct Slots {
    limits: Limits,
    // Leaf lock; taken when a connection comes, is let in and goes, and when a stranger is heard.
    state: Mutex<State>,
}

/// Connections by where they come from, and by age. No entry is empty.
type BySource<T> = HashMap<IpAddr, BTreeMap<u64, T>>;

#[derive(Debug, Default)]
struct State {
    new: BySource<CancellationToken>,
    new_len: usize,
    /// Those of `new` whose words take memory, and how much.
    heard: BySource<usize>,
    heard_bytes: usize,
    clients: usize,
    open: usize,
    next: u64,
}

/// The place of one connection; free again when this is dropped.
#[derive(Debug)]
pub(super) struct Slot(Arc<Held>);

/// What a connection's calls know of its place. It may outlive the connection.
#[derive(Debug)]
pub(super) struct Held {
    id: u64,
    source: IpAddr,
    slots: Arc<Slots>,
    // Changed under the lock of `slots` only.
    standing: AtomicU8,
    /// Wrong tokens that came over it.
    pub guesses: AtomicU32,
    /// Woken when it is let in: its connection may wait for that.
    pub entered: AtomicWaker,
    out: CancellationToken,
}

impl Slots {
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, state: Mutex::default() })
    }

    /// Those of this process.
    pub fn of_process() -> Arc<Self> {
        static SLOTS: OnceLock<Arc<Slots>> = OnceLock::new();
        SLOTS.get_or_init(|| Self::new(Limits::of_descriptors(raise_descriptor_limit()))).clone()
    }

    /// A place for a new connection, made by pushing out one that was not let in, if need be.
    pub fn take(self: &Arc<Self>, from: IpAddr) -> Option<Slot> {
        let source = source(from);
        let mut state = self.state.lock();
        if state.new_len >= self.limits.new || state.open >= self.limits.open {
            state.push_out();
        }
        // Those that were pushed out hold their descriptors for a moment more.
        if state.open >= self.limits.open + self.limits.new {
            return None;
        }
        let id = state.next;
        state.next += 1;
        state.open += 1;
        let out = CancellationToken::new();
        state.new.entry(source).or_default().insert(id, out.clone());
        state.new_len += 1;
        drop(state);
        gauge(Standing::New, 1.0);
        Some(Slot(Arc::new(Held {
            id,
            source,
            slots: self.clone(),
            standing: AtomicU8::new(Standing::New as u8),
            guesses: AtomicU32::new(0),
            entered: AtomicWaker::new(),
            out,
        })))
    }

    /// Ends a connection that was not let in, for want of descriptors. False: there is none.
    pub fn push_out(&self) -> bool {
        self.state.lock().push_out()
    }

    /// Connections that hold a place.
    #[cfg(test)]
    pub fn open(&self) -> usize {
        self.state.lock().open
    }
}

impl State {
    fn push_out(&mut self) -> bool {
        self.end(first_to_go(&self.new))
    }

    fn end(&mut self, which: Option<(IpAddr, u64)>) -> bool {
        which.and_then(|(source, id)| self.remove(source, id)).inspect(CancellationToken::cancel).is_some()
    }

    fn is_new(&self, held: &Held) -> bool {
        self.new.get(&held.source).is_some_and(|new| new.contains_key(&held.id))
    }

    /// It is not new any more; none: it was not.
    fn remove(&mut self, source: IpAddr, id: u64) -> Option<CancellationToken> {
        let removed = take_out(&mut self.new, source, id)?;
        self.new_len -= 1;
        self.heard_bytes -= take_out(&mut self.heard, source, id).unwrap_or(0);
        Some(removed)
    }
}

/// The oldest of the source that has most: whoever floods us pushes out their own.
fn first_to_go<T>(all: &BySource<T>) -> Option<(IpAddr, u64)> {
    let (source, most) =
        all.iter().max_by_key(|(_, its)| (its.len(), Reverse(its.keys().next().copied())))?;
    Some((*source, *most.keys().next()?))
}

fn take_out<T>(all: &mut BySource<T>, source: IpAddr, id: u64) -> Option<T> {
    let its = all.get_mut(&source)?;
    let taken = its.remove(&id);
    if its.is_empty() {
        all.remove(&source);
    }
    taken
}

/// One customer of a network has many IPv6 addresses, and one network of them.
fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

impl Slot {
    pub fn held(&self) -> &Arc<Held> {
        &self.0
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let held = &self.0;
        let mut state = held.slots.state.lock();
        state.open -= 1;
        state.remove(held.source, held.id);
        let standing = held.standing();
        if standing == Standing::Client {
            state.clients -= 1;
        }
        drop(state);
        gauge(standing, -1.0);
    }
}

impl Held {
    pub fn standing(&self) -> Standing {
        match self.standing.load(Ordering::Acquire) {
            n if n == Standing::Client as u8 => Standing::Client,
            n if n == Standing::Peer as u8 => Standing::Peer,
            _ => Standing::New,
        }
    }

    /// From now on nobody pushes it out. Cheap when it was let in before.
    pub fn let_in(&self, standing: Standing) -> Result<(), Full> {
        if self.standing() != Standing::New || standing == Standing::New {
            return Ok(());
        }
        let mut state = self.slots.state.lock();
        if !state.is_new(self) {
            // Let in by another call, pushed out, or gone.
            return Ok(());
        }
        if standing == Standing::Client {
            if state.clients >= self.slots.limits.clients {
                return Err(Full);
            }
            state.clients += 1;
        }
        state.remove(self.source, self.id);
        self.standing.store(standing as u8, Ordering::Release);
        drop(state);
        self.entered.wake();
        gauge(Standing::New, -1.0);
        gauge(standing, 1.0);
        Ok(())
    }

    /// Its words may take `bytes` more of memory, `bytes_max` in all. Cheap when it was let in.
    pub fn heard(&self, bytes: usize, bytes_max: usize) {
        if self.standing() != Standing::New {
            return;
        }
        let state = &mut *self.slots.state.lock();
        if !state.is_new(self) {
            return;
        }
        let its = state.heard.entry(self.source).or_default().entry(self.id).or_default();
        let more = bytes.min(bytes_max.saturating_sub(*its));
        *its += more;
        state.heard_bytes += more;
        while state.heard_bytes > HEARD_BYTES_MAX && state.end(first_to_go(&state.heard)) {}
    }

    /// Cancelled when the connection has to make room, or is given up.
    pub fn out(&self) -> &CancellationToken {
        &self.out
    }
}

fn gauge(standing: Standing, by: f64) {
    let standing = match standing {
        Standing::New => "new",
        Standing::Client => "client",
        Standing::Peer => "peer",
    };
    metrics::gauge!("undb_connections", "standing" => standing).increment(by);
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    fn slots() -> Arc<Slots> {
        Slots::new(Limits { open: 8, new: 3, clients: 4 })
    }

    fn is_out(slot: &Slot) -> bool {
        slot.held().out().is_cancelled()
    }

    #[test]
    fn who_was_not_let_in_makes_room_oldest_first_and_who_was_stays() {
        let slots = slots();
        let client = slots.take(HERE).expect("room");
        client.held().let_in(Standing::Client).expect("few clients");
        let strangers: Vec<Slot> = (0..5).map(|_| slots.take(HERE).expect("room")).collect();
        assert_eq!(strangers.iter().map(is_out).collect::<Vec<_>>(), [true, true, false, false, false]);
        assert!(!is_out(&client));
        drop(strangers);
        assert_eq!(slots.open(), 1);
    }

    #[test]
    fn a_flood_from_one_place_pushes_out_its_own() {
        let slots = slots();
        let neighbour = slots.take([10, 0, 0, 1].into()).expect("room");
        let flood: Vec<Slot> = (0..6).map(|_| slots.take([10, 0, 0, 2].into()).expect("room")).collect();
        assert!(!is_out(&neighbour) && !is_out(&flood[5]) && is_out(&flood[0]));
        let same = |a: &str, b: &str| source(a.parse().expect("valid")) == source(b.parse().expect("valid"));
        assert!(same("2001:db8::1", "2001:db8::ffff:2") && !same("2001:db8::1", "2001:db8:0:1::1"));
        assert!(same("::ffff:10.0.0.1", "10.0.0.1"));
    }

    #[test]
    fn strangers_whose_words_take_too_much_memory_push_out_their_own() {
        let slots = Slots::new(Limits::of_descriptors(1_024));
        let [neighbour, silent, client, first, second, third] =
            [1, 2, 2, 2, 2, 2].map(|host| slots.take([10, 0, 0, host].into()).expect("room"));
        let talk = |slot: &Slot| slot.held().heard(usize::MAX, HEARD_BYTES_MAX / 3);
        talk(&client);
        client.held().let_in(Standing::Client).expect("few clients");
        [&client, &neighbour, &first, &second, &second].into_iter().for_each(talk);
        assert!(!is_out(&first));
        [&third, &first].into_iter().for_each(talk);
        assert!(is_out(&first));
        assert_eq!([neighbour, silent, client, second, third].map(|slot| is_out(&slot)), [false; 5]);
        assert_eq!(slots.state.lock().heard_bytes, 0);
    }

    #[test]
    fn clients_leave_room_for_peers() {
        let slots = slots();
        let client = |_| {
            let slot = slots.take(HERE).expect("room");
            slot.held().let_in(Standing::Client).expect("up to four");
            slot
        };
        let clients: Vec<Slot> = (0..4).map(client).collect();
        let late = slots.take(HERE).expect("room to ask");
        assert_eq!(late.held().let_in(Standing::Client), Err(Full));
        let peer = slots.take(HERE).expect("room");
        peer.held().let_in(Standing::Peer).expect("always");
        drop(clients);
        late.held().let_in(Standing::Client).expect("room again");
    }

    #[test]
    fn there_is_an_end_also_while_those_who_were_pushed_out_have_not_gone() {
        let slots = slots();
        let all: Vec<Slot> = std::iter::from_fn(|| slots.take(HERE)).take(100).collect();
        assert_eq!(all.len(), 8 + 3);
        drop(all);
        assert!(slots.take(HERE).is_some());
    }

    #[test]
    fn a_call_that_outlives_its_connection_counts_for_nothing() {
        let slots = slots();
        let slot = slots.take(HERE).expect("room");
        let held = slot.held().clone();
        drop(slot);
        held.let_in(Standing::Client).expect("nothing to refuse");
        assert_eq!(held.standing(), Standing::New);
        assert_eq!((slots.open(), slots.state.lock().clients), (0, 0));
    }

    #[test]
    fn files_keep_half_of_few_descriptors_and_a_fixed_part_of_many() {
        let few = Limits::of_descriptors(1_024);
        assert_eq!((few.open, few.new, few.clients), (512, 64, 384));
        let many = Limits::of_descriptors(20_000);
        assert_eq!((many.open, many.new, many.clients), (11_808, 1_476, 8_856));
        let endless = Limits::of_descriptors(u64::MAX);
        assert_eq!((endless.open, endless.new), (OPEN_MAX, NEW_MAX));
    }
}
