//! The stores that leave a drained node together.
//!
//! They are asked for under one lease, all or none: so their leaders leave at once, and of two nodes that are drained at
//! a time each does not get a half, and wait for the other's. Where they share a shard they go one by one.
//!
//! Only those of one StoreCluster: its pass ends the lease, and must see every fence that was opened under it.

use crate::ctx::Ctx;
use crate::error::Result;
use crate::workload::LABEL_STORE_CLUSTER;
use k8s_openapi::api::core::v1::{Node, NodeSpec, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};

/// The Pods of its StoreCluster on the node of this one, itself among them. None unless the node is cordoned, as a
/// drain does first: who evicts one Pod means one.
pub(super) async fn drained_with(ctx: &Ctx, pod: &Pod) -> Result<Vec<Pod>> {
    let (Some(name), Some(namespace)) = (node_of(pod), pod.namespace()) else { return Ok(Vec::new()) };
    let node = Api::<Node>::all(ctx.client.clone()).get_opt(name).await?;
    if !node.and_then(|node| node.spec).is_some_and(|spec| is_being_drained(&spec)) {
        return Ok(Vec::new());
    }
    let cluster = pod.labels().get(LABEL_STORE_CLUSTER).map_or("", String::as_str);
    let there = ListParams::default().labels(&format!("{LABEL_STORE_CLUSTER}={cluster}"));
    let pods = Api::<Pod>::namespaced(ctx.client.clone(), &namespace);
    let found = pods.list(&there.fields(&format!("spec.nodeName={name}"))).await?.items;
    // A store that is never evicted would keep the shared lease from ending.
    super::claims::evictable(ctx, found).await
}

/// Autoscalers taint a node instead of cordoning it.
fn is_being_drained(node: &NodeSpec) -> bool {
    const TAINTS: [&str; 2] = ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted"];
    node.unschedulable == Some(true)
        || node.taints.iter().flatten().any(|taint| TAINTS.contains(&taint.key.as_str()))
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}
