//! Many clients on many stores, through real proxies: how many connections does a store get? The stores are listeners in this
//! process that have no records, and each leads one shard.

use crate::Result;
use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};
use undb_proto::v1::{self, access_server, kv_response, kv_server, router_server};
use undb_runtime::rpc::Routes;
use undb_test_support::Process;
use undb_test_support::roles::{self, Addresses};

const READS_PER_CLIENT: usize = 40;
const PATIENCE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
pub struct Crowd {
    pub clients: usize,
    pub stores: u32,
    pub proxies: usize,
}

/// The connections that each store has when all clients have read.
pub async fn connections(program: &str, crowd: Crowd, dir: &Path) -> Result<Vec<usize>> {
    let mut servers = JoinSet::new();
    let stores: Vec<Store> = (0..crowd.stores).map(|_| Store::default()).collect();
    let serve_store =
        |store: &Store| serve(&mut servers, Routes::new(kv_server::KvServer::new(store.clone())));
    let addresses = stores.iter().map(serve_store).collect::<Result<Vec<_>>>()?;
    let front = Front { route: Arc::new(route(&addresses)), address: Arc::default() };
    let routes = Routes::new(access_server::AccessServer::new(front.clone()));
    let entry = serve(&mut servers, routes.add_service(router_server::RouterServer::new(front.clone())))?;
    front.address.lock().clone_from(&entry);
    let proxies = (0..crowd.proxies).map(|n| start_proxy(program, &entry, &dir.join(format!("proxy-{n}"))));
    let proxies = proxies.collect::<Result<Vec<_>>>()?;
    // One by one at first: a busy machine cannot open a thousand connections within a client's timeout.
    for n in 0..crowd.stores as usize * crowd.proxies / 10 {
        let first = read(&proxies[n % proxies.len()].0, crowd.clients + n);
        tokio::time::timeout(PATIENCE, first).await.map_err(|_| "a proxy does not answer")??;
    }
    let clients = (0..crowd.clients).map(|n| read(&proxies[n % proxies.len()].0, n));
    let read = tokio::time::timeout(PATIENCE, futures::future::try_join_all(clients)).await;
    read.map_err(|_| "the proxies do not answer")??;
    Ok(stores.iter().map(Store::connections).collect())
}

fn serve(servers: &mut JoinSet<()>, routes: Routes) -> Result<String> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
    let address = incoming.local_addr()?.to_string();
    let serving = tonic::transport::Server::builder().add_routes(routes).serve_with_incoming(incoming);
    servers.spawn(async move { drop(serving.await) });
    Ok(address)
}

fn start_proxy(program: &str, entry: &str, dir: &Path) -> Result<(String, Process)> {
    let role = roles::proxy(&Addresses { access: entry.into(), ..Addresses::pick(0)? })?;
    std::fs::create_dir_all(dir)?;
    let mut process = role.process(Path::new(program), dir)?;
    process.start()?;
    Ok((role.listen, process))
}

/// One Redis client.
async fn read(proxy: &str, client: usize) -> Result<()> {
    let mut stream = loop {
        match TcpStream::connect(proxy).await {
            Ok(stream) => break BufStream::new(stream),
            Err(error) if error.kind() != std::io::ErrorKind::ConnectionRefused => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    };
    for number in 0..READS_PER_CLIENT {
        let (key, mut answer) = (format!("{client}-{number}"), String::new());
        stream.write_all(format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()).as_bytes()).await?;
        stream.flush().await?;
        stream.read_line(&mut answer).await?;
        if answer != "$-1\r\n" {
            return Err(format!("a proxy answers a GET with {answer:?}").into());
        }
    }
    Ok(())
}

fn route(addresses: &[String]) -> v1::TableRoute {
    let records = undb_meta::plan::first_shards(1, 1, &undb_types::hash_split_points(addresses.len() as u32));
    let led = |shard: v1::Shard| {
        let id = shard.shard_id;
        let replicas = vec![v1::Replica { replica_id: id, store_id: id, role: v1::Role::Voter as i32 }];
        v1::RouteShard { shard: Some(v1::Shard { replicas, ..shard }), leader_replica_id: id, term: 1 }
    };
    let store = |(store_id, address): (u64, &String)| v1::RouteStore {
        store_id,
        address: address.clone(),
        zone: String::new(),
    };
    v1::TableRoute {
        table_id: 1,
        name: undb_meta::DEFAULT_NAME.into(),
        partitioning: v1::Partitioning::Hash as i32,
        version: Some(v1::RouteVersion { incarnation: 1, version: 1 }),
        shards: records.into_iter().filter_map(|record| record.shard).map(led).collect(),
        stores: (1..).zip(addresses).map(store).collect(),
        ..Default::default()
    }
}

#[derive(Clone, Default)]
struct Store {
    /// Where each session comes from, for as long as it is open.
    peers: Arc<Mutex<Vec<Weak<Option<SocketAddr>>>>>,
}

impl Store {
    fn connections(&self) -> usize {
        self.peers.lock().iter().filter_map(Weak::upgrade).collect::<HashSet<_>>().len()
    }
}

#[tonic::async_trait]
impl kv_server::Kv for Store {
    type SessionStream = BoxStream<'static, Result<v1::KvResponses, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::KvRequests>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let peer = Arc::new(request.remote_addr());
        self.peers.lock().push(Arc::downgrade(&peer));
        let nothing = |request: v1::KvRequest| {
            let keys = if let Some(v1::kv_request::Op::Get(get)) = request.op { get.keys.len() } else { 0 };
            let found =
                v1::GetResponse { records: vec![v1::MaybeRecord::default(); keys], ..Default::default() };
            v1::KvResponse {
                id: request.id,
                result: Some(kv_response::Result::Get(found)),
                ..Default::default()
            }
        };
        let answer = move |asked: v1::KvRequests| v1::KvResponses {
            mark: 0,
            responses: asked.requests.into_iter().map(nothing).collect(),
        };
        let answers = request.into_inner().map(move |asked| {
            let _open = &peer;
            asked.map(answer)
        });
        Ok(Response::new(answers.boxed()))
    }
}

/// Access and routing for the one table.
#[derive(Clone)]
struct Front {
    route: Arc<v1::TableRoute>,
    address: Arc<Mutex<String>>,
}

#[tonic::async_trait]
impl access_server::Access for Front {
    async fn discover(
        &self,
        _: Request<v1::DiscoverRequest>,
    ) -> Result<Response<v1::DiscoverResponse>, Status> {
        let (cluster_id, routers) = ("simulated".into(), vec![self.address.lock().clone()]);
        Ok(Response::new(v1::DiscoverResponse { cluster_id, incarnation: 1, routers, ..Default::default() }))
    }
}

#[tonic::async_trait]
impl router_server::Router for Front {
    type SubscribeStream = BoxStream<'static, Result<v1::RouteUpdate, Status>>;

    async fn resolve(&self, _: Request<v1::ResolveRequest>) -> Result<Response<v1::ResolveResponse>, Status> {
        Ok(Response::new(v1::ResolveResponse { route: Some((*self.route).clone()), ..Default::default() }))
    }

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        // Nothing ever changes.
        Ok(Response::new(request.into_inner().flat_map(|_| stream::empty()).boxed()))
    }

    async fn report(&self, _: Request<v1::RouteReport>) -> Result<Response<v1::Empty>, Status> {
        Ok(Response::new(v1::Empty {}))
    }
}
