//! The eviction webhook: what makes `kubectl drain` wait for shards.
//!
//! ```text
//! kubectl drain --eviction--> API server --AdmissionReview--> any replica of the operator
//!     not a store of ours, not running: allowed          (its PDB, if any, decides)
//!     a store: acquire RESTART as eviction/<pod uid>
//!        denied           429 with the shards that block
//!        granted, drains  429 "drain started, N leaders left"    the client comes again
//!        SAFE_TO_STOP     its PDB is opened; allowed
//! ```
//! A store or metadata member whose claim is being deleted is always refused (`claims`).
//! On a cordoned node the stores of a StoreCluster are asked for together (`node`).
//! A store under somebody else's lease may go when that lease says SAFE_TO_STOP and the gate says yes again.
//! An open budget is an answer of the past: when the gate says no by now, it is closed.
//!
//! Never: answers somebody who does not know the secret path, which only the API server does (`identity`);
//! waits for a drain (2 s for the control plane, then 429); decides in memory (any replica answers alike, for
//! the holder of the lease is the Pod's uid). It is a help, not the fence: a store's PDB stays closed until
//! the gate has allowed, so that a webhook that is down, slow or wrong stops nothing. The exception is
//! `store_cluster::budgets`.
//!
//! The same endpoint refuses wrong server settings (`settings`), and tells a proxy its zone (`zone`).
//!
//! Where to look: the wire -> `review`; the decision -> `decide`; certificates -> `certificate`; who issues,
//! rotates and reloads them -> `identity`; TLS -> `listen`.

pub mod certificate;
mod claims;
mod decide;
mod identity;
mod listen;
mod node;
mod review;
mod settings;
mod zone;

pub use decide::Verdict;
pub use identity::{Identity, fails_closed, maintain};
pub use listen::serve;
pub use review::{Denied, Review};

use crate::ctx::Ctx;
use crate::telemetry;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use std::sync::Arc;
use undb_runtime::listen::{Peer, Standing};

/// `POST /evict/SECRET`, as the operator writes it into the ValidatingWebhookConfiguration.
pub fn router(ctx: Arc<Ctx>, identity: Identity) -> axum::Router {
    axum::Router::new().fallback(evict).with_state((ctx, identity))
}

/// An AdmissionReview of an eviction has a few hundred.
const BODY_BYTES_MAX: usize = 1 << 20;

async fn evict(State((ctx, identity)): State<(Arc<Ctx>, Identity)>, request: Request) -> Response {
    // IMPORTANT: before a byte of the body is read. A review begins a drain, and every Pod reaches this port.
    let caller = request.uri().path().strip_prefix(identity::EVICT).unwrap_or_default();
    if !identity.knows(caller) {
        telemetry::eviction_answered("stranger");
        return (StatusCode::FORBIDDEN, "only the API server may call this webhook\n").into_response();
    }
    if let Some(peer) = request.extensions().get::<Peer>() {
        // From now on no stranger pushes it out.
        let _peers_always_have_room = peer.let_in(Standing::Peer);
    }
    let Ok(body) = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await else {
        return (StatusCode::BAD_REQUEST, "the request body is truncated or too large\n").into_response();
    };
    if let Some(answer) = review_object(&ctx, &body).await {
        return ([(header::CONTENT_TYPE, "application/json")], answer.to_string()).into_response();
    }
    let request = match review::parse(&body) {
        Ok(request) => request,
        Err(problem) => {
            tracing::warn!(problem, "rejected a request that is not a valid AdmissionReview");
            return (StatusCode::BAD_REQUEST, format!("{problem}\n")).into_response();
        }
    };
    let verdict = decide::decide(&ctx, &request).await;
    let (decision, reason) = match &verdict {
        Verdict::Allow { .. } => ("allowed", String::new()),
        Verdict::Deny(denied) => ("denied", denied.message.clone()),
    };
    telemetry::eviction_answered(decision);
    tracing::info!(
        namespace = request.namespace,
        pod = request.pod,
        dry_run = request.dry_run,
        decision,
        reason,
        "eviction answered"
    );
    let body = review::answer(&request, &verdict).to_string();
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Answers the review of a Binding or of one of our resources. Returns nothing for any other request.
async fn review_object(ctx: &Ctx, body: &[u8]) -> Option<Value> {
    let review: Value = serde_json::from_slice(body).ok()?;
    let request = &review["request"];
    let mut response = json!({"uid": request["uid"], "allowed": true});
    if request["kind"]["group"] == "undb.io" {
        if let Err(error) = settings::review(request) {
            response["allowed"] = json!(false);
            response["status"] = json!({"code": 400, "message": error.to_string()});
        }
    } else if request["kind"]["kind"] == "Binding" {
        match zone::patch(ctx, request["namespace"].as_str()?, &request["object"]).await {
            Ok(None) => {}
            Ok(Some(patch)) => {
                response["patchType"] = json!("JSONPatch");
                response["patch"] = json!(k8s_openapi::ByteString(patch.to_string().into_bytes()));
            }
            Err(error) => tracing::warn!(%error, "cannot find the zone of a proxy; it starts without one"),
        }
    } else {
        return None;
    }
    Some(json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}))
}

#[cfg(test)]
mod tests;
