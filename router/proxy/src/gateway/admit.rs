//! What surrounds each call of the gateway. A caller is authenticated before its request is read.

use super::deadline::WriteDeadline;
use super::{COMMIT_BYTES_MAX, Caller, Service};
use crate::server::Shared;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::server::NamedService;
use undb_gateway::ERROR_CODE_TRAILER;
use undb_gateway::v1::gateway_server::{GatewayServer, SERVICE_NAME};
use undb_runtime::trace::{Span, TraceContext};
use undb_sdk::ErrorCode;

/// The values of the metrics' label `method`.
const METHODS: [&str; 22] = [
    "Get",
    "Batch",
    "Put",
    "MultiGet",
    "Delete",
    "Increment",
    "SetExpiry",
    "Scan",
    "Describe",
    "StreamGets",
    "DeleteRange",
    "Watch",
    "Commit",
    "CreateTable",
    "ListTables",
    "DeleteTable",
    "OpenSnapshot",
    "RenewSnapshot",
    "CloseSnapshot",
    "SnapshotGet",
    "SnapshotMultiGet",
    "SnapshotScan",
];

#[derive(Clone)]
pub(super) struct Admitted {
    pub gateway: GatewayServer<Service>,
    pub shared: Arc<Shared>,
}

impl NamedService for Admitted {
    const NAME: &'static str = SERVICE_NAME;
}

impl tonic::codegen::Service<Request<Body>> for Admitted {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { mut gateway, shared } = self.clone();
        Box::pin(async move {
            let (began, (mut head, body)) = (Instant::now(), request.into_parts());
            let named = head.uri.path().rsplit('/').next();
            let method = METHODS.into_iter().find(|method| Some(*method) == named).unwrap_or("other");
            if method == "Commit" {
                gateway = gateway.max_decoding_message_size(COMMIT_BYTES_MAX);
            }
            let is_write =
                matches!(method, "Batch" | "Put" | "Delete" | "Increment" | "SetExpiry" | "Commit");
            let deadline = if is_write { WriteDeadline::of(&head.headers) } else { WriteDeadline::default() };
            let response = match deadline.limit(Box::pin(Caller::admit(shared, &head, deadline))).await {
                Err(error) => Status::from(error).into_http(),
                Ok(caller) => {
                    let traceparent = head.headers.get("traceparent").and_then(|value| value.to_str().ok());
                    let span = Span::request("grpc", method, traceparent.and_then(TraceContext::parse));
                    head.extensions.insert(caller.clone());
                    let response = span.scope(gateway.call(Request::from_parts(head, body))).await?;
                    let response = super::watch::with_own_body(response);
                    if let Some(code) = error_code(response.headers()) {
                        span.fail(code);
                    }
                    span.end();
                    // The body keeps the caller, so that a stream counts for its tenant until it ends.
                    response.map(|body| {
                        Body::new(body.map_frame(move |frame| frame.map_data(|data| caller.until_sent(data))))
                    })
                }
            };
            let result = error_code(response.headers()).unwrap_or("ok");
            metrics::counter!("undb_gateway_calls_total", "method" => method, "result" => result)
                .increment(1);
            metrics::histogram!("undb_gateway_call_seconds", "method" => method)
                .record(began.elapsed().as_secs_f64());
            Ok(response)
        })
    }
}

/// A call that fails before its first response has its status in the headers.
fn error_code(headers: &HeaderMap) -> Option<&'static str> {
    headers.get(Status::GRPC_STATUS)?;
    let code = headers.get(ERROR_CODE_TRAILER).and_then(|code| ErrorCode::from_str_name(code.to_str().ok()?));
    Some(code.unwrap_or(ErrorCode::InvalidArgument).as_str_name())
}
