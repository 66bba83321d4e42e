//! The Kv sessions in which this store sends the steps of transactions and snapshots to other stores.
//!
//! There is one session for each store, which is opened on first use. The steps that are queued together share a message.
//! While the link to a store is broken, its session leads through a third store.

use super::route::StepSender;
use foldhash::HashMap;
use futures::stream;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;
use undb_proto::v1::kv_client::KvClient;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::rpc;

/// A message takes no further step once it has this many bytes.
const MESSAGE_BYTES: usize = 256 << 10;
/// A session that takes longer to open is given up, so that the next step can take a detour.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a call that is waiting checks whether its link is broken. The session's own pings take much longer to find that.
const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The sessions by store. Leaf lock.
#[derive(Default)]
pub struct Peers(Mutex<HashMap<u64, Arc<Peer>>>);

struct Peer {
    address: String,
    /// It does not lead through a third store.
    is_direct: bool,
    /// Bounded by the transactions in progress, which hold request memory, and by the steps that are being resolved.
    requests: mpsc::UnboundedSender<v1::KvRequest>,
    last_id: AtomicU64,
    waiting: Arc<Waiting>,
}

/// The callers that wait for a response, by request id. It is `None` once the session has ended. Leaf lock.
type Waiting = Mutex<Option<HashMap<u64, oneshot::Sender<v1::KvResponse>>>>;

/// Forgets a caller that has stopped waiting.
struct Call<'a> {
    peer: &'a Peer,
    id: u64,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = &mut *self.peer.waiting.lock() {
            waiting.remove(&self.id);
        }
    }
}

impl StepSender {
    /// Sends a step to the store that the header names. After UNAVAILABLE, the step may still arrive.
    pub(super) async fn call_peer(
        &self,
        header: v1::Header,
        step: v1::StepRequest,
        deadline: Instant,
    ) -> Result<v1::StepResponse, v1::Error> {
        let store_id = header.store_id;
        match self.call_store(header, v1::kv_request::Op::Step(step), deadline).await? {
            v1::kv_response::Result::Step(response) => Ok(response),
            _ => Err(unexpected_response(store_id)),
        }
    }

    /// The same for any request.
    pub(crate) async fn call_store(
        &self,
        header: v1::Header,
        op: v1::kv_request::Op,
        deadline: Instant,
    ) -> Result<v1::kv_response::Result, v1::Error> {
        let store_id = header.store_id;
        let silent = || wire_error(ErrorCode::Unavailable, format!("store {store_id} does not answer"));
        let peer = self.peer(store_id).ok_or_else(silent)?;
        let call = Call { peer: &peer, id: peer.last_id.fetch_add(1, Relaxed) + 1 };
        let (sender, mut response) = oneshot::channel();
        peer.waiting.lock().as_mut().ok_or_else(silent)?.insert(call.id, sender);
        let request = v1::KvRequest { id: call.id, header: Some(header), op: Some(op) };
        peer.requests.send(request).map_err(|_| silent())?;
        let response = loop {
            match timeout_at(deadline.min(Instant::now() + LINK_CHECK_INTERVAL), &mut response).await {
                Ok(response) => break response.map_err(|_| silent())?,
                Err(_) if Instant::now() >= deadline => return Err(silent()),
                Err(_) => self.check_link(store_id, &peer),
            }
        };
        match response.result {
            Some(v1::kv_response::Result::Error(error)) => Err(error),
            result => result.ok_or_else(|| unexpected_response(store_id)),
        }
    }

    /// Looks for a detour if Raft has noticed a failure of a direct session's link. Ends the session once there is one.
    fn check_link(&self, store_id: u64, peer: &Peer) {
        if peer.is_direct && self.detours.is_in_use(store_id) {
            *peer.waiting.lock() = None;
        } else if peer.is_direct && self.host.is_silent(store_id) {
            self.search_detour(store_id, &peer.address);
        }
    }

    fn search_detour(&self, store_id: u64, address: &str) {
        let (stores, _) = self.addresses.all();
        let others =
            stores.iter().filter(|(id, _)| **id != self.names.store_id && !self.host.is_silent(**id));
        let others = others.map(|(id, address)| (*id, address.as_str()));
        self.detours.search(store_id, address, self.host.credentials(), others);
    }

    /// Returns the session with a store, or `None` if its address is unknown.
    fn peer(&self, store_id: u64) -> Option<Arc<Peer>> {
        let address = self.addresses.get(store_id)?;
        let known = self.peers.0.lock().get(&store_id).cloned().filter(|peer| peer.address == address);
        let has_failed = known.as_ref().is_some_and(|peer| peer.waiting.lock().is_none());
        if let Some(peer) = known.filter(|_| !has_failed) {
            return Some(peer);
        }
        // The last session has failed, or Raft has noticed a failure first.
        if has_failed || self.host.is_silent(store_id) {
            self.search_detour(store_id, &address);
        }
        let is_direct = !self.detours.is_in_use(store_id);
        let channel = self.detours.channel(store_id, &address, self.host.credentials(), Default::default());
        let client = channel.map(|(channel, origin)| KvClient::with_origin(channel, origin)).ok()?;
        let (requests, queued) = mpsc::unbounded_channel();
        let waiting = Arc::new(Mutex::new(Some(HashMap::default())));
        let peer = Arc::new(Peer {
            address,
            is_direct,
            requests,
            last_id: AtomicU64::new(0),
            waiting: waiting.clone(),
        });
        // A session that is replaced ends when its last caller has left.
        self.peers.0.lock().insert(store_id, peer.clone());
        let closing = self.lifecycle.closing.clone();
        self.lifecycle.tasks.spawn("transaction peer", async move {
            if let Some(Err(status)) = closing.run_until_cancelled(converse(client, queued, &waiting)).await {
                tracing::debug!(peer = store_id, %status, "a session for transactions has ended");
            }
            *waiting.lock() = None;
        });
        Some(peer)
    }
}

pub(crate) fn unexpected_response(store_id: u64) -> v1::Error {
    wire_error(ErrorCode::Internal, format!("store {store_id} sent an unexpected response"))
}

impl Peers {
    /// Ends all sessions, so that the other stores do not wait for them.
    pub fn close(&self) {
        self.0.lock().clear();
    }
}

async fn converse(
    client: KvClient<rpc::AuthChannel>,
    queued: mpsc::UnboundedReceiver<v1::KvRequest>,
    waiting: &Waiting,
) -> Result<(), Status> {
    let messages = stream::unfold(queued, |mut queued| async move {
        let first = undb_raft::after_turn(queued.recv()).await?;
        let (mut bytes, mut requests) = (first.encoded_len(), vec![first]);
        while bytes < MESSAGE_BYTES
            && let Ok(next) = queued.try_recv()
        {
            bytes += next.encoded_len();
            requests.push(next);
        }
        Some((v1::KvRequests { requests }, queued))
    });
    let mut client = client.max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
    let opened = timeout(OPEN_TIMEOUT, client.session(messages)).await;
    let mut responses = opened.map_err(|_| Status::unavailable("the session did not open"))??.into_inner();
    while let Some(message) = responses.message().await? {
        for response in message.responses {
            let caller = waiting.lock().as_mut().and_then(|waiting| waiting.remove(&response.id));
            if let Some(caller) = caller {
                let _has_left = caller.send(response);
            }
        }
    }
    Ok(())
}
