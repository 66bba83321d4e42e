//! A store reports each byte that it has written exactly once, in its heartbeats and in its metrics.

use crate::compare::metric;
use crate::support::Cluster;
use undb_runtime::admin::install_metrics;
use undb_vfs::Fs;

const WRITTEN: &str = "undb_store_written_bytes_total";
const LABEL: &str = "written";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_causes_add_up_to_what_the_disk_has_received() {
    let cluster = Cluster::start_tuned(1, |config| {
        install_metrics();
        config.label = LABEL.into();
        config.log.segment_bytes = 64 << 10;
        config.log.retained_bytes = 256 << 10;
    })
    .await;
    let (caller, node) = (cluster.caller(), &cluster.nodes[0]);
    for key in 0..40 {
        caller.put_once(&format!("k{key}"), vec![1; 24_000], key + 1).await.expect("written");
    }
    let stats = cluster
        .control
        .wait("a flush, and reports of all written bytes", |state| {
            let stats = state.heartbeats.get(&node.store_id)?.stats?;
            let reported = stats.log_bytes + stats.index_bytes + stats.relocated_bytes + stats.other_bytes;
            let written = node.fs.counters().total.written_bytes;
            (stats.index_bytes > 0 && reported == written && metric(WRITTEN, &[LABEL]) == written)
                .then_some(stats)
        })
        .await;
    assert!(stats.log_bytes > 40 * 24_000, "{stats:?}");
    assert!(metric(WRITTEN, &[LABEL, "log"]) >= stats.log_bytes);
    assert!(metric(WRITTEN, &[LABEL, "index"]) >= stats.index_bytes);
}
