//! Claims follow the spec: a bound one is expanded, and an unused leftover of another StorageClass is replaced.

use super::{Action, Plan};
use crate::store_cluster::model::Observed;

/// Expansions that one pass requests. Refused ones are requested again in every pass.
const EXPANSIONS_MAX: usize = 32;

pub(super) fn plan(observed: &Observed, plan: &mut Plan) {
    let mut expansions = 0;
    for store in observed.counted() {
        for claim in &store.claims {
            let name = &claim.name;
            if claim.is_leftover {
                plan.act(Action::DeleteLeftoverClaim { store: store.name.clone(), claim: name.clone() });
            } else if !claim.is_bound && claim.has_other_class() {
                let message =
                    format!("{}, and it is not bound; delete it, and it is recreated", claim.other_class());
                plan.wait(&store.name, "ClaimUnusable", message);
            } else if claim.is_too_small() && expansions < EXPANSIONS_MAX {
                expansions += 1;
                let (store, bytes) = (store.name.clone(), claim.wanted_bytes);
                plan.act(Action::ExpandClaim { store, claim: name.clone(), bytes });
            } else if claim.is_expanding() && claim.is_expansion_infeasible {
                let cause = claim.expansion_note.as_deref().unwrap_or("see the claim's events");
                let message = format!("the storage driver cannot expand claim {name}: {cause}");
                plan.wait(&store.name, super::EXPANSION_FAILED, message);
            }
        }
    }
}
