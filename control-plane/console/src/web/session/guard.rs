//! The checks that precede every request, and the security headers of every response.

use super::header_text;
use crate::web::App;
use crate::web::problem::Problem;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use undb_runtime::listen::http::{OTHER_HOST, is_for_this_machine};

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, browsers would send `Origin: null` with the console's own forms.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(in crate::web) async fn check(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let mut response = if !app.requires_login && !is_for_this_machine(request.headers()) {
        (StatusCode::MISDIRECTED_REQUEST, format!("{OTHER_HOST}\n")).into_response()
    } else if !request.method().is_safe() && !is_same_origin(request.headers()) {
        Problem::forbidden(
            "The form was not sent from a page of this console. Reload the page, and try again.",
        )
        .respond(false, None)
    } else {
        next.run(request).await
    };
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Browsers send `Sec-Fetch-Site` over HTTPS and to localhost. It also works behind a proxy that rewrites `Host`.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = header_text(headers, "sec-fetch-site") {
        return site == "same-origin";
    }
    let origin = header_text(headers, header::ORIGIN).and_then(|origin| origin.split_once("://"));
    origin
        .zip(header_text(headers, header::HOST))
        .is_some_and(|((_, from), to)| from.eq_ignore_ascii_case(to))
}
