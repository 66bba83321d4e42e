//! Each tenant's share of the connections of clients: one that leaks them shuts out itself, not the others. Sessions are
//! bounded by connection, and so by tenant too.

use crate::store::Store;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::service::Interceptor;
use tonic::{Request, Status};
use undb_guard::{Caller, Entrance};
use undb_runtime::listen::{Peer, raise_descriptor_limit};
use undb_runtime::{CallCheck, Unlogged};

/// Where descriptors are few, clients may have three eighths of them: a tenant gets a third of that.
const DESCRIPTORS_A_SEAT: u64 = 8;

struct Seats {
    of_tenant_max: usize,
    // Leaf lock. Only tenants that have shown a ticket have an entry.
    free: Mutex<HashMap<String, Arc<Semaphore>>>,
    unlogged: Unlogged,
}

/// By tenant; kept with a connection, and given back when that ends.
type Taken = Mutex<HashMap<String, OwnedSemaphorePermit>>;

/// The way in for clients. It refuses the calls of a connection beyond its tenant's share: such a one stays a stranger's, and
/// makes room for others.
pub fn entrance(store: &Store, tokens: CallCheck) -> impl Interceptor + Clone + use<> {
    let affordable = usize::try_from(raise_descriptor_limit() / DESCRIPTORS_A_SEAT).unwrap_or(usize::MAX);
    let of_tenant_max = store.config.limits.tenant_connections.min(affordable).min(Semaphore::MAX_PERMITS);
    let seats = Arc::new(Seats { of_tenant_max, free: Mutex::default(), unlogged: Unlogged::default() });
    let seating = seats.clone();
    let mut entrance =
        Entrance::new(tokens, store.guard.clone()).seating(move |tenant, peer| seating.take(tenant, peer));
    move |request: Request<()>| {
        let request = entrance.call(request)?;
        let tenant = request.extensions().get::<Caller>().and_then(Caller::tenant);
        if let Some((tenant, peer)) = tenant.zip(request.extensions().get::<Peer>())
            && !peer.keep(Taken::default).is_some_and(|taken| taken.lock().contains_key(tenant))
        {
            return Err(seats.refuse(tenant));
        }
        Ok(request)
    }
}

impl Seats {
    /// True also when the connection counts already.
    fn take(&self, tenant: &str, peer: &Peer) -> bool {
        let Some(taken) = peer.keep(Taken::default) else { return false };
        let mut taken = taken.lock();
        if taken.contains_key(tenant) {
            return true;
        }
        let all = || Arc::new(Semaphore::new(self.of_tenant_max));
        let free = self.free.lock().entry(tenant.into()).or_insert_with(all).clone();
        free.try_acquire_owned().map(|seat| taken.insert(tenant.into(), seat)).is_ok()
    }

    fn refuse(&self, tenant: &str) -> Status {
        metrics::counter!("undb_tenant_refused_total", "role" => "store", "reason" => "connections")
            .increment(1);
        if let Some(count) = self.unlogged.due() {
            tracing::warn!(tenant, reason = "connections", count, "rejected a tenant's request");
        }
        Status::resource_exhausted(format!(
            "tenant {tenant} has reached its limit of {} connections to this store; close unused clients, \
             or raise limits.tenant_connections and the store's limit of open files",
            self.of_tenant_max
        ))
    }
}
