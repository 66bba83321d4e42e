//! The web console: HTML rendered on the server, with charts as inline SVG.
//!
//! ```text
//! request --> session::guard --> session (who) --> Context (its rights) --> pages --> view, charts
//!                                                     |-- live: admin calls with the viewer's own token
//!                                                     '-- Usage: samples, history and forecasts
//! ```
//!
//! The console has no token of its own for viewers. The admin token and the users' tokens already say who may see what, and a
//! third kind of token would have to be configured in every role.
//!
//! ## Invariants
//! - [`Usage`] is collected with the administrators' token. Pages read it only through `Context`, which applies the
//!   viewer's rights.
//! - All markup comes from `maud::html!`, which escapes text. Nothing here uses `PreEscaped`.
//! - The console changes nothing in the cluster except the approval of a plan, and shows a value only in the
//!   key browser, which reads it with the viewer's own token.

mod assets;
mod charts;
mod context;
mod live;
mod pages;
mod params;
mod problem;
mod session;
mod view;

pub use live::{AdminCalls, Connect, RecordPage, RecordQuery};

use crate::usage::Usage;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use session::{Sessions, guard, login};
use std::sync::Arc;

/// The login form has the largest body: a token and an address.
const BODY_BYTES_MAX: usize = 32 << 10;

/// How the console reaches the cluster, and how browsers reach the console.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The endpoints and TLS settings. Each viewer adds its own token.
    pub sdk: undb_sdk::Options,
    /// Whether the cluster has tokens. If not, only requests addressed to this machine are served.
    pub requires_login: bool,
    /// Whether the console is served over TLS.
    pub is_https: bool,
}

struct App {
    sessions: Sessions,
    usage: Usage,
    requires_login: bool,
    is_https: bool,
}

/// Returns the routes of the console.
pub fn router(settings: Settings, usage: Usage) -> Router {
    let connect = live::through_sdk(settings.sdk.clone());
    router_with(&settings, usage, connect)
}

/// Like [`router`], but makes admin calls through `connect` instead of the SDK.
pub fn router_with(settings: &Settings, usage: Usage, connect: Connect) -> Router {
    let app = Arc::new(App {
        sessions: Sessions::new(connect),
        usage,
        requires_login: settings.requires_login,
        is_https: settings.is_https,
    });
    Router::new()
        .route("/", get(pages::serve))
        .route("/{*path}", get(pages::serve).post(pages::decide))
        .route("/assets/{name}", get(assets::serve))
        .route("/login", get(login::form).post(login::log_in))
        .route("/logout", post(login::log_out))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(app.clone(), guard::check))
        .with_state(app)
}
