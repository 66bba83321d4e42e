//! What an HTTP request costs its tenant (docs/operate/tenant-isolation.md).

use super::problem;
use crate::server::Shared;
use crate::users::Who;
use axum::body::HttpBody;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use undb_runtime::listen::Peer;
use undb_sdk::groups::{Limit, Refusal};
use undb_types::VALUE_BYTES_MAX;

/// Behind the check of who asks.
pub(super) async fn admit(State(shared): State<Arc<Shared>>, request: Request, next: Next) -> Response {
    let tenant = request.extensions().get::<Who>().and_then(|who| who.tenant()).map(str::to_owned);
    let Some(tenant) = tenant else { return next.run(request).await };
    let peer = request.extensions().get::<Peer>().cloned();
    // A body that does not say its length may be the largest.
    let bytes = request.body().size_hint().upper().unwrap_or(u64::MAX).min(VALUE_BYTES_MAX as u64);
    let entered = shared.door.enter(&tenant, peer.as_ref(), Limit::Commands).await;
    match entered.and_then(|mut pass| pass.hold(bytes).map(|()| pass)) {
        Ok(_pass) => next.run(request).await,
        Err(Refusal { limit, message }) => {
            let refused = match limit {
                None => problem(StatusCode::MISDIRECTED_REQUEST, "PERMISSION_DENIED", &message),
                Some(_) => problem(StatusCode::TOO_MANY_REQUESTS, "SERVER_BUSY", &message),
            };
            // A connection that counts for nobody must not stay.
            ([(header::CONNECTION, "close")], refused).into_response()
        }
    }
}
