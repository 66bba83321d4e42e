//! Chooses whether the stores' disruption budgets or the eviction webhook enforce the availability gate.
//!
//! A budget that allows no disruption keeps AKS from starting an upgrade, and node autoscalers from removing a node.
//! With `--permissive-budgets` or `--node-autoscaling`, a store's budget therefore always allows one disruption. It
//! still selects its Pod, because AKS requires `minAvailable` to be below the number of selected Pods.
//!
//! Invariants: a budget becomes permissive only when all of the following hold.
//! - The API server refuses evictions that the webhook does not answer.
//! - Its Store has the label by which the chart's admission policy refuses evictions after an uninstall.
//! - Its Pod has the annotations that keep node autoscalers away, unless they may remove it.
//!
//! ## What protects the stores
//!
//! Permissive budgets have these protections:
//!
//! | Situation | What protects the stores |
//! |---|---|
//! | The webhook is down or unreachable. | The API server refuses to evict any Pod in the watched namespaces whose name ends in a hyphen and a number. |
//! | The chart is uninstalled, or the namespace is no longer watched. | The admission policy `undb-eviction-NAMESPACE`, which Helm keeps, refuses evictions of stores once the operator's Role is gone. Do not uninstall during a drain. **If `admissionPolicy` is disabled, or your tool deletes kept objects, nothing protects them**, so switch to `Blocking` first. |
//! | The webhook's configuration is deleted or set to `Ignore`. | Nothing, until a running operator makes the budgets blocking about 15 seconds later. |

use super::observe::Children;
use crate::apply::{self, Object, api};
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::{fence, webhook};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use undb_crd::StoreCluster;
use undb_spec::EvictionWebhook;

/// On a Store with a permissive budget: the namespace of the operator whose webhook protects it.
const PROTECTED_BY: &str = "undb.io/protected-by";

/// Hands the enforcement of each store's budget to the webhook, or takes it back.
pub(super) async fn keep(ctx: &Ctx, parent: &StoreCluster, children: &Children) -> Result<()> {
    let is_delegated = ctx.settings.platform.delegates_budgets()
        && parent.spec.disruption_policy.eviction_webhook != EvictionWebhook::Off
        && webhook::fails_closed(ctx).await?;
    if is_delegated {
        label_stores(ctx, children, Some(&ctx.settings.namespace)).await?;
        annotate_pods(ctx, children).await?;
    }
    for budget in children.fences.values() {
        fence::set_delegated(ctx, budget, is_delegated).await?;
    }
    if !is_delegated {
        label_stores(ctx, children, None).await?;
    }
    Ok(())
}

async fn label_stores(ctx: &Ctx, children: &Children, operator: Option<&String>) -> Result<()> {
    for store in &children.stores {
        if store.labels().get(PROTECTED_BY) != operator {
            patch_metadata(ctx, store, json!({"labels": {PROTECTED_BY: operator}})).await?;
        }
    }
    Ok(())
}

/// Adds the annotations to Pods that were created without them. This restarts nothing.
async fn annotate_pods(ctx: &Ctx, children: &Children) -> Result<()> {
    for pod in children.pods.values() {
        let mut missing: BTreeMap<_, _> = ctx.settings.platform.store_annotations().iter().copied().collect();
        missing.retain(|key, _| !pod.annotations().contains_key(*key));
        if !missing.is_empty() {
            patch_metadata(ctx, pod, json!({"annotations": missing})).await?;
        }
    }
    Ok(())
}

async fn patch_metadata<K: Object>(ctx: &Ctx, object: &K, metadata: Value) -> Result<()> {
    let (objects, patch) = (api::<K>(ctx, &apply::namespace(object)?), json!({"metadata": metadata}));
    match objects
        .patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(patch))
        .await
        .map_err(Error::from)
    {
        Err(error) if error.is_not_found() => Ok(()),
        outcome => outcome.map(drop),
    }
}
