//! The span of an HTTP request. It omits the path, because the path contains the key.

use axum::extract::Request;
use axum::response::Response;
use undb_runtime::trace::{Span, TraceContext};

/// Begins the span, as a child of the request's `traceparent` if that is well formed.
pub(super) fn begin(request: &Request) -> Span {
    let method =
        ["GET", "HEAD", "PUT", "POST", "DELETE"].into_iter().find(|name| *name == request.method().as_str());
    let traceparent = request.headers().get("traceparent").and_then(|value| value.to_str().ok());
    Span::request("http", method.unwrap_or("OTHER"), traceparent.and_then(TraceContext::parse))
}

/// Ends the span with the status of the response.
pub(super) fn end(span: &Span, response: &Response) {
    let status = response.status();
    span.number("http.response.status_code", u64::from(status.as_u16()));
    if status.is_server_error() {
        span.fail(status.canonical_reason().unwrap_or("Server Error"));
    }
    span.end();
}
