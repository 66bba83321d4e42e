//! What loads may take of a store, and what clients that are careless or hostile cannot.

use super::*;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use undb_proto::v1::kv_client::KvClient;

/// Makes every call one of `Stage`.
struct AsStage(rpc::Channel);

impl Service<http::Request<Body>> for AsStage {
    type Response = http::Response<Body>;
    type Error = <rpc::Channel as Service<http::Request<Body>>>::Error;
    type Future = <rpc::Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        *request.uri_mut() = http::Uri::from_static("/undb.v1.Bulk/Stage");
        self.0.call(request)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_never_send_their_message_hold_up_no_load() {
    let cluster = Cluster::start(3).await;
    let channel = rpc::channel(&cluster.nodes[0].address).expect("an address");
    for _ in 0..16 {
        let mut client = KvClient::new(AsStage(channel.clone()));
        tokio::spawn(
            async move { client.session(futures::stream::pending::<v1::KvRequests>()).await.is_ok() },
        );
    }
    // They have arrived by then.
    cluster.leader().await;
    for _ in 0..10 {
        cluster.control.next_heartbeat().await;
    }
    tokio::time::timeout(PATIENCE, stage_everywhere(&cluster, 1)).await.expect("it has its turn");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_brings_no_bytes_to_the_disk_that_a_quota_does_not_count() {
    let cluster = Cluster::start(3).await;
    stage_everywhere(&cluster, 1).await;
    // Of a field that comes twice the last counts.
    let field = |value: Vec<u8>| v1::Record { value: value.into(), ..Default::default() }.encode_to_vec();
    let key = v1::Record { key: encode_key(Partitioning::Range, b"k", b""), ..Default::default() };
    let record = [key.encode_to_vec(), field(vec![0; 1 << 20]), field(vec![1])].concat();
    let mut padded = Vec::new();
    prost::encode_length_delimiter(record.len(), &mut padded).expect("room");
    padded.extend(record);
    assert_eq!(stage(&cluster, 0, 2, 0, padded.into()).await, Err(ErrorCode::InvalidArgument));
}

/// One record.
fn large_part(number: u32, bytes: usize) -> Bytes {
    let key = encode_key(Partitioning::Range, format!("k{number}").as_bytes(), b"");
    v1::Record { key, value: vec![1; bytes].into(), ..Default::default() }
        .encode_length_delimited_to_vec()
        .into()
}

fn stats(control: &State, node: &support::Node) -> Option<v1::StoreStats> {
    control.heartbeats.get(&node.store_id)?.stats
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_that_fits_twice_is_installed_and_its_leader_is_not_called_full() {
    let cluster = Cluster::start(3).await;
    stage_everywhere(&cluster, 1).await;
    for (number, i) in (0..PARTS).flat_map(|number| (0..3).map(move |i| (number, i))) {
        stage(&cluster, i, 2, number, large_part(number, 4 << 20)).await.expect("staged");
    }
    for node in &cluster.nodes {
        // The reserve is a tenth. That leaves 20 MiB beside the parts, of which the load needs 8.
        node.fs.set_quota(Some((node.fs.used() + (20 << 20)) / 9 * 10));
    }
    // Free space is measured once a second, which no heartbeat shows.
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    assert_eq!(commit(&cluster, 2).await, Ok(()));
    cluster.control.next_heartbeat().await;
    let control = cluster.control.state.lock();
    assert!(cluster.nodes.iter().all(|node| !stats(&control, node).expect("said").disk_full));
}

fn loads_at(node: &support::Node) -> usize {
    std::fs::read_dir(node.dir.join("bulk")).map_or(0, Iterator::count)
}

/// An import begins anew every few seconds while one replica is away, and the others keep each first part.
#[tokio::test(flavor = "multi_thread")]
async fn attempts_that_were_given_up_do_not_keep_the_next_one_out() {
    let cluster = Cluster::start(3).await;
    for load_id in 1..=16 {
        stage_everywhere(&cluster, load_id).await;
    }
    tokio::time::timeout(PATIENCE, stage_everywhere(&cluster, 17)).await.expect("the others make way");
    assert_eq!(commit(&cluster, 17).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parts_of_a_client_that_has_gone_do_not_keep_a_disk_full() {
    let cluster = Cluster::start(3).await;
    stage_everywhere(&cluster, 1).await;
    let node = &cluster.nodes[0];
    node.fs.set_quota(Some(node.fs.used() + node.fs.used() / 12));
    cluster.control.wait("the files to go", |_| (loads_at(node) == 0).then_some(())).await;
    assert_eq!(loads_at(&cluster.nodes[1]), 1, "where there is room its client may come back");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_beyond_its_shards_share_asks_control_for_more_and_waits() {
    let cluster = Cluster::start(3).await;
    stage_everywhere(&cluster, 1).await;
    // The table is said to be empty, but other shards may be using the other half right now.
    share(&cluster, 0, 50_000).await;
    let shard = cluster.shard.shard_id;
    let asked = |c: &State| Some(c.report(c.leader(shard)?, shard)?.load.as_ref()?.asked_write_bytes_per_s);
    let mut committing = std::pin::pin!(commit(&cluster, 1));
    tokio::select! {
        answer = &mut committing => panic!("{answer:?} beyond its share"),
        bytes = cluster.control.wait("its demand", asked) => share(&cluster, 0, bytes).await,
    }
    assert_eq!(committing.await, Ok(()));
    cluster.control.wait("the end of its demand", |c| asked(c).is_none().then_some(())).await;
}
