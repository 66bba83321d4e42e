//! The Redis connections of this proxy, as CLIENT and INFO see them.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// All connections, by id.
#[derive(Default)]
pub struct Clients {
    // Leaf lock.
    by_id: Mutex<BTreeMap<u64, Arc<ClientRecord>>>,
}

/// What other connections can see of one connection, and do to it.
pub struct ClientRecord {
    pub id: u64,
    pub connected: Instant,
    /// Closes the connection. Commands that have begun still run to their end.
    pub killed: CancellationToken,
    /// A blocking command has found nothing, and waits.
    pub is_blocked: Arc<AtomicBool>,
    // Leaf lock.
    pub details: Mutex<Details>,
}

/// The part of a record that its own session changes.
#[derive(Clone, Default)]
pub struct Details {
    pub address: Option<SocketAddr>,
    /// The address of this machine to which the client has connected.
    pub local_address: Option<SocketAddr>,
    pub name: String,
    pub library: String,
    pub library_version: String,
    /// None for a client with the proxy's token.
    pub user: Option<String>,
    pub table: String,
    pub is_resp3: bool,
    /// By `TopicKind`.
    pub subscriptions: [usize; 3],
    /// The number of commands that wait for EXEC.
    pub queued: Option<usize>,
    pub last_command: Option<(&'static str, Instant)>,
    /// Ends the blocking command that runs.
    pub interrupt: Option<CancellationToken>,
    /// CLIENT UNBLOCK has asked for an error instead of a timeout.
    pub is_unblocked_with_error: bool,
}

impl Clients {
    /// Adds a connection. Its session removes it again.
    pub fn add(&self, id: u64) -> Arc<ClientRecord> {
        let record = Arc::new(ClientRecord {
            id,
            connected: Instant::now(),
            killed: CancellationToken::new(),
            is_blocked: Arc::default(),
            details: Mutex::default(),
        });
        self.by_id.lock().insert(id, record.clone());
        record
    }

    pub fn remove(&self, id: u64) {
        self.by_id.lock().remove(&id);
    }

    pub fn get(&self, id: u64) -> Option<Arc<ClientRecord>> {
        self.by_id.lock().get(&id).cloned()
    }

    pub fn all(&self) -> Vec<Arc<ClientRecord>> {
        self.by_id.lock().values().cloned().collect()
    }
}

impl ClientRecord {
    pub fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    pub fn is_subscriber(&self) -> bool {
        self.details.lock().subscriptions != [0; 3]
    }
}
