//! Passes calls on to another store, for clients and stores whose own link to it is broken (`undb_runtime::rpc::Detours`).
//!
//! Only the services for clients are forwarded, and only to addresses that cluster control has named. A lasting call is
//! evidence of a broken link, so it appears in the health verdict.

use crate::cluster::addresses::Addresses;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use undb_proto::v1;
use undb_raft::Host;
use undb_runtime::listen::Peer;
use undb_runtime::{Concern, Concerns, rpc};

const SERVICES: [&str; 5] = [
    v1::kv_server::SERVICE_NAME,
    v1::changes_server::SERVICE_NAME,
    v1::export_server::SERVICE_NAME,
    v1::bulk_server::SERVICE_NAME,
    super::relay::RelayServer::NAME,
];
/// A call takes a connection, and can fill a window in each direction. The store forwards one for this much of its memory.
const MEMORY_BYTES_PER_CALL: u64 = 32 << 20;
/// A detour that was taken by mistake ends sooner than this.
const REPORTED_AFTER: Duration = Duration::from_secs(5);

/// The service `Forward`. Clones share their calls.
#[derive(Clone)]
pub struct Forwarder {
    host: Host,
    addresses: Arc<Addresses>,
    calls: Arc<Mutex<Calls>>,
}

/// The calls in progress, oldest first. Leaf lock.
#[derive(Default)]
struct Calls {
    by_id: BTreeMap<u64, Call>,
    last_id: u64,
}

struct Call {
    caller: Option<IpAddr>,
    store: u64,
    address: String,
    began: Instant,
}

/// Forgets a call when it ends.
struct Registration(Arc<Mutex<Calls>>, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.lock().by_id.remove(&self.1);
    }
}

impl Calls {
    fn concern(&self) -> Option<Concern> {
        let call = self.by_id.values().next().filter(|call| call.began.elapsed() >= REPORTED_AFTER)?;
        let caller = call.caller.map_or("a process".into(), |address| format!("a process at {address}"));
        let message = format!(
            "{caller} cannot reach store {} at {}, so this store is forwarding requests for it; see \
             docs/operate/runbooks/broken-link-or-hung-disk.md",
            call.store, call.address
        );
        Some(Concern::problem("forwarded requests", message))
    }
}

impl Forwarder {
    /// Creates the service, and lists its lasting calls in `concerns`.
    pub fn new(host: Host, addresses: Arc<Addresses>, concerns: &Concerns) -> Self {
        let calls = Arc::<Mutex<Calls>>::default();
        let watched = calls.clone();
        concerns.watch(move || Vec::from_iter(watched.lock().concern()));
        Self { host, addresses, calls }
    }

    async fn forward(self, mut request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let is_allowed = |(_, uri): &(u64, http::Uri)| {
            uri.path() == rpc::PROBE_PATH
                || uri.path().split('/').nth(1).is_some_and(|name| SERVICES.contains(&name))
        };
        let target = rpc::forwarding_target(request.uri()).filter(is_allowed);
        let (store, uri) = target.ok_or_else(|| Status::unimplemented("this call cannot be forwarded"))?;
        let address = self.addresses.get(store).filter(|_| !self.host.is_silent(store));
        let address = address
            .ok_or_else(|| Status::unavailable(format!("this store cannot reach store {store} either")))?;
        let caller = request.extensions().get::<Peer>().map(|peer| peer.address.ip());
        let registration =
            self.register(Call { caller, store, address: address.clone(), began: Instant::now() })?;
        *request.uri_mut() = uri;
        rpc::forward(request, &address, self.host.credentials().tls, registration).await
    }

    fn register(&self, call: Call) -> Result<Registration, Status> {
        let mut calls = self.calls.lock();
        if calls.by_id.len() as u64 >= undb_runtime::memory_bytes() / MEMORY_BYTES_PER_CALL {
            return Err(Status::unavailable("this store is forwarding too many calls; try again"));
        }
        calls.last_id += 1;
        let id = calls.last_id;
        calls.by_id.insert(id, call);
        Ok(Registration(self.calls.clone(), id))
    }
}

impl NamedService for Forwarder {
    const NAME: &'static str = rpc::FORWARD_SERVICE;
}

impl Service<http::Request<Body>> for Forwarder {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.clone().forward(request).map(|response| Ok(response.unwrap_or_else(Status::into_http))).boxed()
    }
}
