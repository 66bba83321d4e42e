//! Lets node autoscalers evict stores.
//!
//! Cluster Autoscaler and Karpenter never begin to remove a node with a Pod whose budget allows no disruption. With
//! `--node-autoscaling`, a store's budget therefore selects no Pod. It still records whether the store may stop, and
//! the eviction webhook alone enforces the availability gate.
//!
//! Invariant: this happens only while the API server refuses evictions that the webhook does not answer.

use super::observe::Children;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::{fence, webhook};
use undb_crd::StoreCluster;
use undb_spec::EvictionWebhook;

/// Hands the enforcement of each store's budget to the webhook, or takes it back.
pub(super) async fn keep(ctx: &Ctx, parent: &StoreCluster, children: &Children) -> Result<()> {
    let is_delegated = ctx.settings.platform.has_node_autoscaling
        && parent.spec.disruption_policy.eviction_webhook != EvictionWebhook::Off
        && webhook::fails_closed(ctx).await?;
    for budget in children.fences.values() {
        fence::set_delegated(ctx, budget, is_delegated).await?;
    }
    Ok(())
}
