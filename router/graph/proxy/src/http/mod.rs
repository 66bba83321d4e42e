//! HTTP/JSON: `POST /v1/graphs/TABLE/WHAT`. Each request is a transaction of its own.

mod asked;
mod reads;
mod shown;
mod write;

use crate::error::{Code, Failure, Result};
use crate::retry::Retries;
use crate::room::Seat;
use crate::service::{Caller, Opened, Service, count, end_span};
use crate::work::{Terms, Work};
use asked::Asked;
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use undb_cypher::Parameters;
use undb_runtime::listen::http::{OTHER_HOST, is_for_this_machine};
use undb_runtime::listen::{Peer, Standing};
use undb_runtime::trace::{Span, TraceContext};
use undb_sdk::groups::Limit;

const BODY_BYTES_MAX: usize = 4 << 20;
const BODY_WITHIN: Duration = Duration::from_secs(60);
/// What a byte of JSON may come to when it is parsed: a map of one entry has a node of 600 bytes.
const PARSED_BYTES: usize = 100;
const JSON: &str = "application/json";
/// The names of spans. A path that is not listed here is user input, which spans never contain.
const OPERATIONS: [&str; 7] = ["cypher", "vertices", "neighbours", "hops", "path", "subgraph", "write"];
const SERVED: &str = "this proxy serves POST on /v1/graphs/TABLE/ followed by cypher, vertices, \
                      neighbours, hops, path, subgraph or write, and GET on /healthz and /readyz";

/// The routes beside those of `pages`, which need no token.
pub fn router(service: Arc<Service>, pages: Router) -> Router {
    let graphs = Router::new().fallback(answer).with_state(service.clone());
    pages.fallback_service(graphs).layer(from_fn_with_state(service, refuse_other_hosts))
}

/// Without a token, a page whose name was made to point here would read whatever its visitors can reach.
async fn refuse_other_hosts(State(service): State<Arc<Service>>, request: Request, next: Next) -> Response {
    if service.token.is_on() || is_for_this_machine(request.headers()) {
        return next.run(request).await;
    }
    Code::ELSEWHERE.says(OTHER_HOST).into_response()
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response =
            (status, axum::Json(json!({"code": self.code.name, "message": self.message}))).into_response();
        let (name, value) = match self.code {
            Code::UNAUTHENTICATED => (header::WWW_AUTHENTICATE, "Bearer"),
            // A connection that counts for nobody must not stay.
            Code::ELSEWHERE | Code::BUSY => (header::CONNECTION, "close"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}

async fn answer(State(service): State<Arc<Service>>, request: Request) -> Result<Response> {
    let began = Instant::now();
    let answered = serve(&service, request).await;
    count("http", began, &answered);
    Ok(([(header::CONTENT_TYPE, JSON)], answered?).into_response())
}

async fn serve(service: &Service, request: Request) -> Result<Bytes> {
    let (head, body) = request.into_parts();
    let path = head.uri.path().strip_prefix("/v1/graphs/").and_then(|rest| rest.split_once('/'));
    let Some((table, what)) = path.filter(|_| head.method == Method::POST && head.uri.query().is_none())
    else {
        return Err(no_such_path());
    };
    let said =
        |name| head.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default();
    let caller = let_in(service, said(header::AUTHORIZATION), head.extensions.get::<Peer>()).await?;
    // Also because the form of another site's page cannot say so.
    if !said(header::CONTENT_TYPE).starts_with(JSON) {
        return Err(
            Code::REQUEST.says("send JSON, with 'content-type: application/json', as `curl --json` does")
        );
    }
    let mut held = service.share(&caller);
    let len = body.size_hint().upper().map_or(BODY_BYTES_MAX, |len| len.min(BODY_BYTES_MAX as u64) as usize);
    held.set(len)?;
    let bytes = read(body).await?;
    held.set(bytes.len() * PARSED_BYTES)?;
    let mut asked = Asked::parse(&bytes)?;
    let mut terms = Terms::new(service.config.budget);
    for (name, value) in asked.take::<BTreeMap<String, u64>>("budget")?.unwrap_or_default() {
        terms.set(&name, value)?;
    }
    if what != "write" {
        terms.takes_partial = asked.take("partial")?.unwrap_or_default();
    }
    let opened = service.open(&caller, table).await?;
    let operation = OPERATIONS.into_iter().find(|name| *name == what).unwrap_or("unknown");
    let traceparent = head.headers.get("traceparent").and_then(|value| value.to_str().ok());
    let span = Span::request("graph", operation, traceparent.and_then(TraceContext::parse));
    let answered = match what {
        "cypher" => span.scope(cypher(service, &caller, opened, asked, terms)).await,
        "write" => span.scope(write::write(service, &caller, &opened, asked, terms)).await,
        _ => {
            let question =
                reads::Question::parse(what, asked).inspect_err(|failure| span.fail(failure.code.name))?;
            span.scope(question.answer(service, &caller, &opened, terms)).await
        }
    };
    end_span(&span, &answered);
    answered
}

fn no_such_path() -> Failure {
    Code { status: 404, ..Code::REQUEST }.says(format!("there is nothing at this path; {SERVED}"))
}

async fn let_in(service: &Service, authorization: &str, peer: Option<&Peer>) -> Result<Caller> {
    let secret = authorization.strip_prefix("Bearer ").unwrap_or_default();
    if secret.is_empty() && service.token.is_on() {
        return Err(Code::UNAUTHENTICATED.says("send the token as 'authorization: Bearer TOKEN'"));
    }
    let mut caller = service.identify(None, secret, peer.map(|peer| peer.address.ip()), "http").await?;
    peer.map_or(Ok(()), |peer| peer.let_in(Standing::Client)).map_err(|full| Code::BUSY.says(full))?;
    if let Some(user) = &caller.user {
        caller.seat = Some(Seat::new(service.door.enter(&user.tenant, peer, Limit::Commands).await?));
    }
    Ok(caller)
}

async fn read(body: Body) -> Result<Bytes> {
    match timeout(BODY_WITHIN, axum::body::to_bytes(body, BODY_BYTES_MAX)).await {
        Ok(read) => {
            read.map_err(|error| Code::TOO_LARGE.says(format!("a request can have at most 4 MiB: {error}")))
        }
        Err(_) => Err(Code::REQUEST.says("the request did not arrive within a minute")),
    }
}

async fn cypher(
    service: &Service,
    caller: &Caller,
    opened: Opened,
    mut asked: Asked,
    mut terms: Terms,
) -> Result<Bytes> {
    let query: String = asked.need("query")?;
    let parameters = asked::parameters(asked.take("parameters")?.unwrap_or_default())?;
    terms.is_read_only = asked.take("read_only")?.unwrap_or_default();
    asked.finish()?;
    let (parameters, mut retries) = (Arc::new(parameters), Retries::new(&terms));
    loop {
        let work = Work::new(service, caller, opened.clone(), terms, true);
        match run_and_commit(service, work, query.clone(), parameters.clone(), &mut retries).await {
            Err(failure) => retries.after(&service.conflict_queues, failure).await?,
            answered => return answered,
        }
    }
}

async fn run_and_commit(
    service: &Service,
    mut work: Work,
    query: String,
    parameters: Arc<Parameters>,
    retries: &mut Retries,
) -> Result<Bytes> {
    let (summary, mut out) = work.run(service, query, parameters, shown::begin_with_rows).await?;
    let counters: BTreeMap<String, u64> =
        summary.counters.iter().map(|(name, count)| (name.replace('-', "_"), *count)).collect();
    shown::field("columns", &summary.columns, &mut out)?;
    shown::field("counters", &counters, &mut out)?;
    let answer = shown::end(summary.partial, summary.statistics, out)?;
    // Last: nothing may fail behind it.
    work.commit(service, Some(retries)).await?;
    Ok(answer)
}
