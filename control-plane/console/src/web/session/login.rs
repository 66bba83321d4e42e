//! The login form, and the requests that begin and end a session.

use super::{SESSION_LIFETIME, cookie, cookie_name, header_text};
use crate::web::App;
use crate::web::params::{Params, encoded};
use crate::web::problem::Problem;
use crate::web::view::layout;
use crate::web::view::parts::{Tone, notice};
use crate::web::view::text::message;
use axum::extract::{RawQuery, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use bytes::Bytes;
use maud::html;
use std::sync::Arc;
use undb_access::token_hash;
use undb_runtime::listen::Peer;

const NEXT_BYTES_MAX: usize = 2_000;

/// Sends the browser to the login form, which returns it to `uri`.
pub(in crate::web) fn redirect(uri: &Uri) -> Response {
    let next = local_address(uri.path_and_query().map(|address| address.as_str()));
    Redirect::to(&format!("/login?next={}", encoded(next))).into_response()
}

pub(in crate::web) async fn form(State(app): State<Arc<App>>, RawQuery(query): RawQuery) -> Response {
    if !app.requires_login {
        return Redirect::to("/").into_response();
    }
    page(local_address(Params::parse(query.unwrap_or_default().as_bytes()).get("next")), None)
}

pub(in crate::web) async fn log_in(State(app): State<Arc<App>>, request: Parts, body: Bytes) -> Response {
    let form = Params::parse(&body);
    let (token, next) = (form.get("token").unwrap_or_default().trim(), local_address(form.get("next")));
    if !app.requires_login {
        return Redirect::to(next).into_response();
    }
    match app.sessions.verify(token, request.extensions.get::<Peer>()).await {
        Ok(viewer) => {
            let value = app.sessions.begin(viewer);
            let set = set_cookie(&app, &request.headers, &value, SESSION_LIFETIME.as_secs());
            ([(header::SET_COOKIE, set)], Redirect::to(next)).into_response()
        }
        Err(problem) => page(next, Some(&problem)),
    }
}

pub(in crate::web) async fn log_out(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let cookie = cookie(&headers).unwrap_or_default();
    if let Some(session) = app.sessions.find(cookie) {
        if Params::parse(&body).get("form_token").map(token_hash)
            != session.form_token.as_deref().map(token_hash)
        {
            let problem =
                Problem::forbidden("The form belongs to another session. Reload the page, and try again.");
            return problem.respond(false, None);
        }
        app.sessions.end(cookie);
    }
    ([(header::SET_COOKIE, set_cookie(&app, &headers, "", 0))], Redirect::to("/login")).into_response()
}

fn set_cookie(app: &App, headers: &HeaderMap, value: &str, seconds: u64) -> String {
    // The origin shows whether a proxy in front of the console terminates TLS.
    let is_behind_tls =
        header_text(headers, header::ORIGIN).is_some_and(|origin| origin.starts_with("https:"));
    let secure = if app.is_https || is_behind_tls { "; Secure" } else { "" };
    format!("{}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}", cookie_name(headers))
}

/// Returns `address` if it is a path on this host, and otherwise the overview.
fn local_address(address: Option<&str>) -> &str {
    let is_local = |address: &&str| {
        let is_plain =
            address.len() <= NEXT_BYTES_MAX && address.bytes().all(|b| b.is_ascii_graphic() && b != b'\\');
        is_plain && address.starts_with('/') && !address.starts_with("//")
    };
    address.filter(is_local).unwrap_or("/")
}

fn page(next: &str, problem: Option<&Problem>) -> Response {
    let body = html! {
        form.card.login method="post" action="/login" {
            h1 { "Log in" }
            @if let Some(problem) = problem { (notice(Tone::Bad, message(&problem.message))) }
            label for="token" { "Token" }
            input id="token" name="token" type="password" autocomplete="current-password" required autofocus;
            input type="hidden" name="next" value=(next);
            button.button.primary { "Log in" }
            p.muted {
                "The administrators' token shows the whole cluster. A token from "
                code { "undb access token" } " shows the tables that its user administers."
            }
        }
    };
    let status = problem.map_or(StatusCode::OK, |problem| problem.status);
    (status, Html(layout::bare("Log in", body).into_string())).into_response()
}
