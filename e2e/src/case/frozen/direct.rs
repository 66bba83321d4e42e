//! Reads that go to one store, whoever leads. The SDK would turn away from a frozen store, and hang up on it.

use super::PATIENCE;
use super::counters::{Asked, Counters};
use crate::case::Failure;
use crate::harness::HarnessError;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use std::collections::HashMap;
use std::fmt::{self, Display};
use std::sync::Arc;
use undb_proto::v1::access_client::AccessClient;
use undb_proto::v1::kv_client::KvClient;
use undb_proto::v1::router_client::RouterClient;
use undb_proto::v1::{self, kv_request, kv_response};
use undb_types::{KeyRange, Partitioning, encode_key};

/// Of each read, from when the store takes it. One that cannot reach a quorum may wait so long.
const DEADLINE_MS: u32 = 5000;

fn failed(error: impl Display) -> HarnessError {
    HarnessError::Other(format!("asking without the SDK: {error}"))
}

/// What a request must name. Replicas do not move in this case, so it stays true.
pub(super) struct Routes {
    cluster: v1::DiscoverResponse,
    table: v1::TableRoute,
}

impl Routes {
    pub async fn find(endpoint: &str, table: &str) -> Result<Self, HarnessError> {
        let mut access = AccessClient::connect(format!("http://{endpoint}")).await.map_err(failed)?;
        let cluster = access.discover(v1::DiscoverRequest::default()).await.map_err(failed)?.into_inner();
        let router = cluster.routers.first().ok_or_else(|| failed("no router"))?;
        let mut router = RouterClient::connect(format!("http://{router}")).await.map_err(failed)?;
        let (cluster_id, table) = (cluster.cluster_id.clone(), table.to_owned());
        let resolved = router.resolve(v1::ResolveRequest { cluster_id, table, ..Default::default() }).await;
        let table = resolved.map_err(failed)?.into_inner().route.ok_or_else(|| failed("no route"))?;
        Ok(Self { cluster, table })
    }

    pub fn stores(&self) -> &[v1::RouteStore] {
        &self.table.stores
    }

    fn get(&self, id: u64, store_id: u64, key: &str) -> v1::KvRequest {
        let key = encode_key(Partitioning::Hash, key.as_bytes(), &[]);
        let has_key =
            |shard: &&v1::Shard| KeyRange::from(shard.range.clone().unwrap_or_default()).contains(&key);
        let mut shards = self.table.shards.iter().filter_map(|route| route.shard.as_ref());
        let shard = shards.find(has_key).expect("a route has no holes");
        let header = v1::Header {
            cluster_id: self.cluster.cluster_id.clone(),
            incarnation: self.cluster.incarnation,
            table_id: self.table.table_id,
            shard_id: shard.shard_id,
            epoch: shard.epoch,
            store_id,
            deadline_ms: DEADLINE_MS,
            ..Default::default()
        };
        let op = kv_request::Op::Get(v1::GetRequest { keys: vec![key], ..Default::default() });
        v1::KvRequest { id, header: Some(header), op: Some(op) }
    }
}

/// How reads were answered, none of them stale.
#[derive(Default)]
pub(super) struct Seen {
    pub served: usize,
    pub refused: usize,
}

impl Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} reads refused, {} served and up to date", self.refused, self.served)
    }
}

/// A session with one store, without keep-alive.
pub(super) struct Direct {
    pub address: String,
    store_id: u64,
    routes: Arc<Routes>,
    counters: Arc<Counters>,
    requests: mpsc::UnboundedSender<v1::KvRequests>,
    answers: BoxStream<'static, Result<v1::KvResponses, HarnessError>>,
    open: HashMap<u64, Asked>,
    last_id: u64,
}

impl Direct {
    pub async fn connect(
        routes: Arc<Routes>,
        store: &v1::RouteStore,
        counters: Arc<Counters>,
    ) -> Result<Self, HarnessError> {
        let mut client = KvClient::connect(format!("http://{}", store.address)).await.map_err(failed)?;
        let (requests, outgoing) = mpsc::unbounded();
        let answers = client.session(outgoing).await.map_err(failed)?.into_inner();
        let answers = answers.map(|answer| answer.map_err(failed)).boxed();
        let (address, store_id) = (store.address.clone(), store.store_id);
        Ok(Self { address, store_id, routes, counters, requests, answers, open: HashMap::new(), last_id: 0 })
    }

    /// Sends a read of each counter.
    pub fn ask(&mut self) {
        let mut requests = Vec::new();
        for (counter, key) in self.counters.keys().iter().enumerate() {
            self.last_id += 1;
            self.open.insert(self.last_id, self.counters.ask(counter));
            requests.push(self.routes.get(self.last_id, self.store_id, key));
        }
        // That the session has ended shows when the answers are waited for.
        let _ended = self.requests.unbounded_send(v1::KvRequests { requests });
    }

    /// Waits for every answer: a read that got lost would prove nothing.
    pub async fn judge(&mut self) -> Result<Seen, Failure> {
        let (mut seen, who) = (Seen::default(), format!("store {}", self.store_id));
        while !self.open.is_empty() {
            let next = tokio::time::timeout(PATIENCE, self.answers.next()).await.ok().flatten();
            let silent = || Failure::Found(format!("{who} leaves {} reads unanswered", self.open.len()));
            for response in next.ok_or_else(silent)??.responses {
                let asked = self.open.remove(&response.id).ok_or_else(|| failed("an answer to nothing"))?;
                let Some(kv_response::Result::Get(get)) = response.result else {
                    seen.refused += 1;
                    continue;
                };
                let record = get.records.first().and_then(|found| found.record.as_ref());
                asked.judge(record.map(|record| &record.value[..]), &who).map_err(Failure::Found)?;
                seen.served += 1;
            }
        }
        Ok(seen)
    }
}
