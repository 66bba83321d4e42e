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
