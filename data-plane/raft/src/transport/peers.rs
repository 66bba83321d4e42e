//! The stores that this host talks to.

use super::link::{Dial, Link};
use super::log_holds::LogHolds;
use super::rate::CopyRate;
use super::turns::Turns;
use crate::config::HostOptions;
use crate::neighbours::Neighbours;
use crate::rollback::RollbackGuard;
use crate::{AddressBook, Member};
use foldhash::HashMap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use undb_proto::v1::RaftGroup;
use undb_runtime::Credentials;
use undb_runtime::rpc::TransferProgress;
use undb_types::GroupId;

// In unit tests, a channel may lead through a simulated network.
#[cfg(test)]
pub(super) use crate::fast_path::simulation::{AuthChannel, patient_channel_with};
#[cfg(not(test))]
pub(super) use undb_runtime::rpc::{AuthChannel, patient_channel_with};

/// What shares a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Traffic {
    /// Entries.
    Entries,
    /// What must not wait behind entries.
    Control,
}

impl Traffic {
    pub fn name(self) -> &'static str {
        match self {
            Traffic::Entries => "entries",
            Traffic::Control => "control",
        }
    }
}

/// All links of a host. Clones are the same.
#[derive(Clone)]
pub(crate) struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    cluster_id: String,
    store: u64,
    append_timeout: Duration,
    addresses: Arc<dyn AddressBook>,
    credentials: Credentials,
    rate: Arc<CopyRate>,
    log_holds: LogHolds,
    neighbours: Arc<Neighbours>,
    rollback_guard: RollbackGuard,
    // Of snapshots that are sent, by store. Leaf lock.
    sends: Mutex<HashMap<u64, Turns>>,
    all_sends: Turns,
    ended: CancellationToken,
    // Leaf lock. A link lives as long as the host.
    links: Mutex<HashMap<(u64, Traffic), Link>>,
}

impl Peers {
    pub fn new(options: &HostOptions, neighbours: Arc<Neighbours>, ended: CancellationToken) -> Self {
        let inner = Inner {
            cluster_id: options.cluster_id.clone(),
            store: options.store,
            append_timeout: options.timing.election_max * 2,
            addresses: options.addresses.clone(),
            credentials: options.credentials.clone(),
            rate: Arc::new(CopyRate::new(options.snapshot_bytes_per_s, options.store)),
            log_holds: LogHolds::default(),
            sends: Mutex::default(),
            all_sends: Turns::by_memory(),
            neighbours,
            rollback_guard: RollbackGuard::default(),
            ended,
            links: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The link to a member's store.
    pub fn link(&self, member: &Member, traffic: Traffic) -> Link {
        let mut links = self.inner.links.lock();
        let link = links.entry((member.store, traffic)).or_insert_with(|| {
            let dial = Dial { peers: self.clone(), store: member.store, traffic, fallback: Arc::default() };
            Link::start(dial, self.inner.ended.clone())
        });
        link.set_fallback(&member.address);
        link.clone()
    }

    /// A new connection to a store. It lasts as long as bytes move, and reports slow transfers in `progress`.
    pub fn channel(
        &self,
        store: u64,
        fallback: &str,
        progress: TransferProgress,
    ) -> Result<AuthChannel, Status> {
        let address = self.inner.addresses.address(store, fallback);
        let address = address.ok_or_else(|| Status::unavailable("the store has no known address"))?;
        patient_channel_with(&address, self.inner.credentials.clone(), progress)
            .map_err(|e| Status::unavailable(e.to_string()))
    }

    /// Returns an address without the cluster's name. A link adds the name for as long as its peer needs it.
    pub fn header(&self, from: GroupId, to_replica: u64, to_store: u64) -> RaftGroup {
        RaftGroup {
            shard_id: from.shard.0,
            from_replica: from.replica.0,
            to_replica,
            cluster_id: String::new(),
            to_store,
        }
    }

    pub fn cluster_id(&self) -> &str {
        &self.inner.cluster_id
    }

    /// Returns how long the answer to an append is awaited while no transfer advances. A follower may take long to sync, and the connection shows when
    /// one is lost.
    pub fn append_timeout(&self) -> Duration {
        self.inner.append_timeout
    }

    /// What stores say of themselves.
    pub fn neighbours(&self) -> &Neighbours {
        &self.inner.neighbours
    }

    pub fn rollback_guard(&self) -> &RollbackGuard {
        &self.inner.rollback_guard
    }

    /// Places for snapshots that go to a store.
    pub fn sends(&self, store: u64) -> Turns {
        self.inner.sends.lock().entry(store).or_default().clone()
    }

    /// Places for snapshots, wherever they go.
    pub fn all_sends(&self) -> &Turns {
        &self.inner.all_sends
    }

    /// Is cancelled when the host ends.
    pub fn ended(&self) -> CancellationToken {
        self.inner.ended.clone()
    }

    pub fn rate(&self) -> &Arc<CopyRate> {
        &self.inner.rate
    }

    pub fn log_holds(&self) -> &LogHolds {
        &self.inner.log_holds
    }

    /// The label of this host's metrics.
    pub fn store_label(&self) -> String {
        self.inner.store.to_string()
    }
}
