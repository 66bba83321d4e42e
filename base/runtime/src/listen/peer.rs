//! What a service knows about the other end of a connection.

use super::slots::{Full, Held, Standing};
use super::{Reason, Speaks, count};
use parking_lot::Mutex;
use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Enough for a process with an old token to be told so.
const GUESSES_MAX: u32 = 10;

/// Who is at the other end of a connection; in the extensions of each of its calls.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Where it comes from.
    pub address: SocketAddr,
    /// It has shown a certificate of our CA.
    pub has_certificate: bool,
    /// The common name in it.
    pub certificate_name: Option<Arc<str>>,
    pub(super) speaks: Speaks,
    pub(super) held: Arc<Held>,
    pub(super) kept: Arc<Mutex<Vec<Arc<dyn Any + Send + Sync>>>>,
    /// An HTTP request of this peer is being handled, so its silence is not idleness.
    pub(super) awaits_response: Arc<AtomicBool>,
}

impl Peer {
    /// What a service keeps for all calls of this connection together; made by the first, one of each type. `make` runs
    /// under a lock, and keeps nothing itself.
    pub fn keep<T: Send + Sync + 'static>(&self, make: impl FnOnce() -> T) -> Option<Arc<T>> {
        let mut kept = self.kept.lock();
        if let Some(known) = kept.iter().find_map(|one| one.clone().downcast::<T>().ok()) {
            return Some(known);
        }
        let made = Arc::new(make());
        kept.push(made.clone());
        Some(made)
    }

    /// Ends the connection: its peer does not take the answers that it asked for. Where streams share a connection, only
    /// their service can tell; the bytes of other streams and of pings may still move.
    pub fn give_up(&self) {
        self.held.out().cancel();
    }

    #[cfg(test)]
    pub(crate) fn for_test(address: SocketAddr, has_certificate: bool) -> Self {
        let slot = super::slots::Slots::of_process().take(address.ip()).expect("room");
        let held = slot.held().clone();
        // It keeps its place, so that it can be let in.
        let slot: Arc<dyn Any + Send + Sync> = Arc::new(slot);
        Self {
            address,
            has_certificate,
            certificate_name: None,
            speaks: Speaks::Rpc,
            held,
            kept: Arc::new(Mutex::new(vec![slot])),
            awaits_response: Arc::default(),
        }
    }

    pub(super) fn set_awaits_response(&self, awaits: bool) {
        self.awaits_response.store(awaits, Ordering::Relaxed);
    }

    /// It has shown that it may call us: from now on its connection does not make room for others. `Full`:
    /// refuse the call and say so.
    pub fn let_in(&self, standing: Standing) -> Result<(), Full> {
        self.held.let_in(standing).inspect_err(|_| count(self.speaks, Reason::TooManyClients, 1))
    }

    /// It has called what only processes of the cluster call, and was let in.
    pub(crate) fn is_of_cluster(&self) -> bool {
        self.held.standing() == Standing::Peer
    }

    /// It has shown a wrong token.
    pub fn has_guessed(&self) {
        self.held.guesses.fetch_add(1, Ordering::Relaxed);
    }

    /// It has shown so many that its tokens are not looked at any more, and its connection ends.
    pub fn is_guessing(&self) -> bool {
        self.held.guesses.load(Ordering::Relaxed) >= GUESSES_MAX
    }
}
