//! The pages. Each one gathers its data concurrently, and then renders both HTML and JSON.

mod activity;
mod backups;
mod events;
mod forecasts;
mod health;
mod heat_map;
mod keys;
mod links;
mod overview;
mod plan;
mod plans;
mod processes;
mod requests;
mod shard;
mod shards;
mod store;
mod store_clusters;
mod stores;
mod table;
mod tables;
mod tenants;

pub(super) use plan::decide;

use super::App;
use super::context::Context;
use super::live::Rights;
use super::params::Params;
use super::problem::Problem;
use super::session::{self, Session, login};
use super::view::layout::{self, Frame};
use super::view::parts::{Tone, notice};
use super::view::text::{clip, message};
use super::view::units::duration;
use axum::Json;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{Html, IntoResponse, Response};
use maud::{Markup, html};
use serde_json::{Value, json};
use std::sync::Arc;

struct Page {
    title: String,
    html: Markup,
    /// An object.
    json: Value,
}

/// Serves every page. The viewer is identified first, so that all paths look alike without a token.
pub(super) async fn serve(State(app): State<Arc<App>>, mut request: Parts) -> Response {
    let params = Params::parse(request.uri.query().unwrap_or_default().as_bytes());
    let as_json = params.wants_json();
    let (session, context) = match open(&app, &request, params).await {
        Ok(opened) => opened,
        Err(problem) if problem.status == StatusCode::UNAUTHORIZED && !as_json => {
            return login::redirect(&request.uri);
        }
        Err(problem) => return problem.respond(as_json, None),
    };
    let path = match Path::<String>::from_request_parts(&mut request, &()).await {
        Ok(Path(path)) => path,
        Err(_) if request.uri.path() == "/" => String::new(),
        Err(_) => return Problem::bad_request("The address is not valid UTF-8.").respond(as_json, None),
    };
    let (section, name) = path.split_once('/').unwrap_or((path.as_str(), ""));
    let frame = Frame {
        section: section.to_owned(),
        is_administrator: context.is_administrator(),
        login: session.form_token.map(|form_token| (session.viewer.name.clone(), form_token)),
        json_link: context.params.link(&[("format", "json")]),
    };
    match route(&context, section, name).await {
        Err(problem) => problem.respond(as_json, Some(&frame)),
        Ok(Page { mut json, .. }) if as_json => {
            json["sample"] = json!({
                "ageSeconds": context.sample_age().map(|age| age.as_secs()),
                "error": context.sample_error(),
            });
            json["controlPlaneError"] = outage(&context).into();
            Json(json).into_response()
        }
        Ok(page) => {
            let content = html! { (warnings(&context, section.is_empty())) (page.html) };
            Html(layout::framed(&frame, &clip(&page.title, 80), content).into_string()).into_response()
        }
    }
}

async fn open(app: &App, request: &Parts, params: Params) -> Result<(Session, Context), Problem> {
    let session = session::identify(app, request).await?;
    let context = Context::new(session.clone(), &app.usage, params).await;
    let context = context.inspect_err(|problem| app.sessions.forget_if_refused(&session.viewer, problem))?;
    Ok((session, context))
}

async fn route(context: &Context, section: &str, name: &str) -> Result<Page, Problem> {
    let id = || {
        let wrong =
            |_| Problem::bad_request(format!("`{}` is not an id. Ids are whole numbers.", clip(name, 40)));
        name.parse::<u64>().map_err(wrong)
    };
    match (section, name) {
        ("", "") => overview::page(context).await,
        ("storeclusters", "") => store_clusters::list(context),
        ("storeclusters", name) => store_clusters::page(context, name).await,
        ("stores", "") => stores::page(context),
        ("stores", _) => store::page(context, id()?).await,
        ("tables", "") => tables::page(context),
        ("tables", name) => table::page(context, name).await,
        ("heatmap", "") => heat_map::page(context).await,
        ("shards", "") => shards::page(context).await,
        ("shards", _) => shard::page(context, id()?).await,
        ("requests", "") => requests::page(context).await,
        ("processes", "") => processes::page(context).await,
        ("events", "") => events::page(context).await,
        ("backups", "") => backups::page(context).await,
        ("keys", "") => keys::page(context).await,
        ("tenants", "") => tenants::page(context).await,
        ("links", "") => links::page(context).await,
        ("forecasts", "") => forecasts::page(context),
        ("plans", "") => plans::page(context).await,
        ("plans", name) => plan::page(context, name).await,
        ("activity", "") => activity::page(context).await,
        _ => Err(Problem::no_page()),
    }
}

/// Returns why the control plane has not answered this viewer.
fn outage(context: &Context) -> Option<&str> {
    let failure = match &context.rights {
        Rights::Administrator(panel) => &panel.failure,
        Rights::User(panel) => &panel.failure,
    };
    failure.as_ref().map(|failure| failure.message.as_str())
}

/// Says why the figures of a page are not current. The overview reports an outage in its own way.
fn warnings(context: &Context, is_overview: bool) -> Markup {
    let age = match context.sample_age() {
        Some(age) => format!("Sizes and rates are from {} ago.", duration(age)),
        None => "There is no sample of sizes and rates yet.".to_owned(),
    };
    let warning = |tone, title: &str, cause: &str| {
        notice(tone, html! { b { (title) } " " (age) " Cause: " (message(cause)) })
    };
    html! {
        @if let Some(cause) = outage(context) {
            @if !is_overview { (warning(Tone::Bad, "The control plane does not answer.", cause)) }
        } @else if let Some(cause) = context.sample_error() {
            (warning(Tone::Warn, "Usage cannot be sampled.", &cause))
        } @else if context.sample_age().is_none() {
            (notice(Tone::Info, html! { (age) }))
        }
    }
}
