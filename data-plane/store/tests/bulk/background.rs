//! Loads, exports and comparisons let commits go first. The values of a load are in data files, so no cache answers a first read.

use super::{commit, stage_everywhere};
use crate::moves::compare_among;
use crate::support::{Cluster, PATIENCE};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use undb_proto::v1::export_client::ExportClient;
use undb_proto::v1::export_response::Step;
use undb_proto::v1::{self, ComparisonState};
use undb_vfs::{OpKind, is_in_background};

/// Runs `work`, and returns whether the stores' operations of one kind on files with this suffix ran in background mode.
async fn background_modes(
    cluster: &Cluster,
    (kind, suffix): (OpKind, &'static str),
    work: impl Future<Output = ()>,
) -> Vec<bool> {
    let modes = Arc::new(Mutex::new(BTreeSet::new()));
    for node in &cluster.nodes {
        let modes = modes.clone();
        node.fs.watch(move |seen, path| {
            if seen == kind && path.to_string_lossy().ends_with(suffix) {
                modes.lock().insert(is_in_background());
            }
        });
    }
    tokio::time::timeout(PATIENCE, work).await.expect("it ends");
    modes.lock().iter().copied().collect()
}

/// Exports the shard from its leader, until that succeeds.
async fn export(cluster: &Cluster) {
    loop {
        let node = &cluster.nodes[cluster.leader().await];
        let channel = undb_runtime::rpc::channel(&node.address).expect("an address");
        let request = v1::ExportRequest { header: Some(cluster.caller().header(node.store_id)), range: None };
        let messages = ExportClient::new(channel).read(request).await.expect("an answer").into_inner();
        let steps: Vec<_> = messages.map(|message| message.expect("a message").step).collect().await;
        if matches!(steps.last(), Some(Some(Step::Ended(_)))) {
            return;
        }
        cluster.control.next_heartbeat().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_an_export_and_a_comparison_work_in_background_mode() {
    let cluster = Cluster::start(3).await;
    let staging = stage_everywhere(&cluster, 1);
    assert_eq!(background_modes(&cluster, (OpKind::Write, "/rows"), staging).await, [true]);
    let install = async { assert_eq!(commit(&cluster, 1).await, Ok(())) };
    assert_eq!(background_modes(&cluster, (OpKind::Read, "/rows"), install).await, [true]);
    assert_eq!(background_modes(&cluster, (OpKind::Read, ".data"), export(&cluster)).await, [true]);
    let comparison = async {
        let found = compare_among(&cluster, 1, &[101, 102, 103]).await;
        assert_eq!(found.state(), ComparisonState::ComparisonEqual);
    };
    assert_eq!(background_modes(&cluster, (OpKind::Read, ".data"), comparison).await, [true]);
}
