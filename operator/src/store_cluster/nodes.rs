//! What a pass needs to know about Nodes.
//!
//! Node objects are large and a cluster may have thousands, so a pass reads only the Nodes of stores that are not
//! serving. Nothing watches them: a store that is not serving makes the controller poll.

use super::model::{NodeSeen, NodeState, Observed, StoreSeen};
use crate::conditions;
use crate::ctx::Ctx;
use crate::error::Result;
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};

/// Above this number of Nodes, listing all of them is cheaper than reading each.
const GETS_MAX: usize = 256;
const GETS_AT_ONCE: usize = 8;
/// Nodes that are in memory at a time while they are listed.
const PAGE: u32 = 100;

/// Fills in the state of each store's Node. `label` is the node label that names zones.
pub async fn fill_in(ctx: &Ctx, observed: &mut Observed, label: &str) -> Result<()> {
    let troubled = observed.stores.iter().filter(|store| !is_serving(store));
    let names: BTreeSet<String> = troubled.filter_map(|store| store.node.name.clone()).collect();
    let found = read(ctx, names.clone(), label).await?;
    for store in &mut observed.stores {
        let Some(name) = store.node.name.clone() else { continue };
        store.node = match found.get(&name) {
            Some(node) => node.clone(),
            None if names.contains(&name) => {
                NodeSeen { name: Some(name), state: NodeState::Gone, ..NodeSeen::default() }
            }
            None => {
                let zone = store.pod.as_ref().and_then(|pod| pod.zone.clone());
                NodeSeen { name: Some(name), state: NodeState::Ready, is_cordoned: false, zone }
            }
        };
    }
    Ok(())
}

/// A serving store proves that its Node works, and its Pod records the zone.
fn is_serving(store: &StoreSeen) -> bool {
    store.live_pod().is_some_and(|pod| pod.is_ready && pod.zone.is_some())
        && store.known().is_none_or(|known| known.is_alive)
}

/// Whether there are several zones, and each has a Node that accepts Pods.
pub async fn is_every_zone_up(ctx: &Ctx, label: &str) -> Result<bool> {
    let mut zones: BTreeMap<String, bool> = BTreeMap::new();
    for node in list(ctx, label).await? {
        if let Some(zone) = node.zone {
            *zones.entry(zone).or_default() |= node.state == NodeState::Ready && !node.is_cordoned;
        }
    }
    Ok(zones.len() > 1 && zones.values().all(|is_up| *is_up))
}

/// Returns at least those of the named Nodes that exist.
async fn read(ctx: &Ctx, names: BTreeSet<String>, label: &str) -> Result<BTreeMap<String, NodeSeen>> {
    let mut found = Vec::new();
    if names.len() > GETS_MAX {
        found = list(ctx, label).await?;
    } else {
        let api: Api<Node> = Api::all(ctx.client.clone());
        let get = move |name: String| {
            let api = api.clone();
            async move { api.get_opt(&name).await }
        };
        let mut answers = stream::iter(names).map(get).buffer_unordered(GETS_AT_ONCE).boxed();
        while let Some(answer) = answers.next().await {
            found.extend(answer?.map(|node| seen(&node, label)));
        }
    }
    Ok(found.into_iter().filter_map(|node| Some((node.name.clone()?, node))).collect())
}

async fn list(ctx: &Ctx, label: &str) -> Result<Vec<NodeSeen>> {
    let api: Api<Node> = Api::all(ctx.client.clone());
    let (mut all, mut params) = (Vec::new(), ListParams::default().limit(PAGE));
    loop {
        let page = api.list(&params).await?;
        all.extend(page.items.iter().map(|node| seen(node, label)));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(all),
        }
    }
}

fn seen(node: &Node, label: &str) -> NodeSeen {
    let conditions = node.status.as_ref().and_then(|s| s.conditions.as_ref());
    let ready = conditions.and_then(|all| all.iter().find(|c| c.type_ == "Ready"));
    // `u64::MAX`: nobody knows since when, so its store is never overdue to be replaced.
    let state = match ready {
        Some(ready) if ready.status == "True" => NodeState::Ready,
        Some(ready) => NodeState::NotReady {
            since_ms: ready.last_transition_time.as_ref().map_or(u64::MAX, conditions::time_ms),
        },
        None => NodeState::NotReady { since_ms: u64::MAX },
    };
    NodeSeen {
        name: Some(node.name_any()),
        state,
        is_cordoned: node.spec.as_ref().is_some_and(|s| s.unschedulable == Some(true)),
        zone: node.labels().get(label).cloned(),
    }
}
