//! Claims follow the spec: a bound one is expanded, and an unused one of another StorageClass or size is replaced.

use super::{Action, Plan};
use crate::store_cluster::claims::{EXPANSION_MINUTES_MAX, is_overdue};
use crate::store_cluster::model::{ClaimSeen, Observed};

/// Expansions that one pass requests. Refused ones are requested again in every pass.
const EXPANSIONS_MAX: usize = 32;

pub(super) fn plan(observed: &Observed, now_ms: u64, plan: &mut Plan) {
    let mut expansions = 0;
    for store in observed.counted() {
        // A Pod is limited to the sizes of the claims that it was created for. It cannot start while one is unbound.
        let is_oversized =
            |claim: &ClaimSeen| claim.is_leftover && claim.requested_bytes > claim.wanted_bytes;
        if let Some(pod) =
            store.live_pod().filter(|pod| pod.is_pending && store.claims.iter().any(is_oversized))
        {
            plan.act(Action::DeletePod { store: store.name.clone(), pod_uid: pod.uid.clone() });
        }
        for claim in &store.claims {
            let name = &claim.name;
            if claim.is_leftover {
                plan.act(Action::DeleteLeftoverClaim { store: store.name.clone(), claim: name.clone() });
            } else if !claim.is_bound && claim.has_other_class() {
                let message =
                    format!("{}, and it is not bound; delete it, and it is recreated", claim.other_class());
                plan.wait(&store.name, "ClaimUnusable", message);
            } else if (claim.is_too_small() || claim.requests_too_much()) && expansions < EXPANSIONS_MAX {
                expansions += 1;
                let (store, bytes) = (store.name.clone(), claim.wanted_bytes);
                plan.act(Action::ExpandClaim { store, claim: name.clone(), bytes });
            } else if claim.is_expanding() && claim.is_expansion_infeasible {
                let cause = claim.expansion_note.as_deref().unwrap_or("see the claim's events");
                let message = format!(
                    "the storage driver cannot expand claim {name}: {cause}. If the size is a mistake, lower it \
                     in spec.storage"
                );
                plan.wait(&store.name, super::EXPANSION_FAILED, message);
            } else if claim.is_expanding() && is_overdue(claim.expanding_since_ms, now_ms) {
                let cause = claim.expansion_note.as_deref().unwrap_or("see the claim's events");
                let message = format!(
                    "claim {name} has not been expanded within {EXPANSION_MINUTES_MAX} minutes: {cause}. Some \
                     drivers expand only volumes that are not in use. Restart the stores with the annotation \
                     undb.io/restartedAt; if that does not help, set spec.offline of the Store to replace it \
                     with a larger one. To withdraw the size, lower it again in spec.storage"
                );
                plan.wait(&store.name, super::EXPANSION_FAILED, message);
            }
        }
    }
}
