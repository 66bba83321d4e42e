//! Keys over HTTP. `openapi.json` describes it in full and is served at /v1/openapi.json.
//!
//! ```text
//! GET    /v1/tables                             what is served
//! GET    /v1/tables/{table}/kv/{key}            the value's bytes, with etag and x-undb-expire-at-ms
//! PUT    /v1/tables/{table}/kv/{key}?ttl=1h     the body is the value
//! DELETE /v1/tables/{table}/kv/{key}
//! POST   /v1/tables/{table}/increment/{key}?by=1
//! PUT    /v1/tables/{table}/ttl/{key}?ttl=1h    DELETE removes the expiry
//! POST   /v1/tables/{table}/batch               the body is JSON
//! POST   /v1/commit                             a transaction in JSON, with the checks of reads that had check=true
//! GET    /v1/tables/{table}/scan?prefix=P&limit=N&values=true&encoding=text&cursor=C
//! GET    /v1/tables/{table}/changes?prefix=P&from=now&cursor=C&follow=false
//! POST   /v1/snapshots                          the body names the tables; PUT /v1/snapshots/{snapshot} renews, and DELETE closes
//! GET    /v1/snapshots/{snapshot}/tables/{table}/kv/{key}    also .../scan, and POST .../get for several keys
//! ```
//! Both kinds of reads take `stale_ms=N` or `stale_ms=any`: then any replica may answer.
//!
//! Keys are percent-encoded, and are those of the Redis protocol. if-match and if-none-match hold for all
//! three methods. Errors are JSON: {"code": "...", "message": "..."}. A request whose head cannot be read
//! never gets here: the listener refuses it, in JSON too.

mod batch;
mod body;
mod changes;
mod checked;
mod commit;
mod content_type;
mod json;
mod key;
mod scan;
mod snapshots;
mod tagged_keys;
mod tenant;
#[cfg(test)]
mod tests;
mod traced;
mod update;
mod wanted;

use crate::Failure;
use crate::command::{Contender, Context, top};
use crate::keyspace::Keyspace;
use crate::room::Incoming;
use crate::server::Shared;
use crate::users::Who;
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{Extension, FromRequestParts, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post, put};
use body::{discard, received, sent, too_large};
use key::{KeyEncoding, KeyPath, KeyQuery};
use scan::scan;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use undb_runtime::listen::http::{OTHER_HOST, is_for_this_machine};
use undb_runtime::listen::{Peer, Standing};
use undb_sdk::{Change, ErrorCode, Expect, Kind, Mutation, PutOptions, Record, WriteOutcome};
use undb_types::VALUE_BYTES_MAX;
use wanted::Wanted;

const OPENAPI: &str = include_str!("openapi.json");

/// What an address that is not served is told.
const SERVED: &str = "this proxy serves GET, PUT and DELETE on /v1/tables/TABLE/kv/KEY, POST on \
                      /v1/tables/TABLE/increment/KEY, /v1/tables/TABLE/batch and /v1/commit, PUT and DELETE on \
                      /v1/tables/TABLE/ttl/KEY, and GET on \
                      /v1/tables/TABLE/scan, /v1/tables/TABLE/changes, /v1/tables, /v1/openapi.json, /healthz \
                      and /readyz; for snapshots, it serves POST on /v1/snapshots and \
                      /v1/snapshots/TOKEN/tables/TABLE/get, PUT and DELETE on /v1/snapshots/TOKEN, and GET on \
                      /v1/snapshots/TOKEN/tables/TABLE/kv/KEY and /v1/snapshots/TOKEN/tables/TABLE/scan";

/// The routes beside those of `pages`, which need no token.
pub fn router(shared: Arc<Shared>, pages: Router) -> Router {
    let scans: MethodRouter<Arc<Shared>> =
        get(scan).layer(Extension(Arc::<tagged_keys::LargeTables>::default()));
    let keys = Router::new()
        .route("/v1/tables", get(tables))
        .route("/v1/tables/{table}/kv/{*key}", get(read).put(write).delete(remove))
        .route("/v1/tables/{table}/increment/{*key}", post(update::increment))
        .route("/v1/tables/{table}/ttl/{*key}", put(update::set_ttl).delete(update::remove_ttl))
        .route("/v1/tables/{table}/batch", post(batch::batch))
        .route("/v1/commit", post(commit::commit))
        .route("/v1/tables/{table}/scan", scans.clone())
        .route("/v1/tables/{table}/changes", get(changes::changes).post(changes::changes))
        .route("/v1/snapshots", post(snapshots::open))
        .route("/v1/snapshots/{snapshot}", put(snapshots::renew).delete(snapshots::close))
        .route("/v1/snapshots/{snapshot}/tables/{table}/kv/{*key}", get(read))
        .route("/v1/snapshots/{snapshot}/tables/{table}/get", post(snapshots::multi_get))
        .route("/v1/snapshots/{snapshot}/tables/{table}/scan", scans)
        .with_state(shared.clone())
        .layer(from_fn_with_state(shared.clone(), tenant::admit))
        .layer(from_fn_with_state(shared.clone(), authorize));
    let openapi = get(async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI));
    let all = explained(keys.route("/v1/openapi.json", openapi).merge(pages));
    all.layer(from_fn_with_state(shared, refuse_other_hosts))
}

/// With words for what no route takes.
fn explained(router: Router) -> Router {
    router.fallback(no_such_path).method_not_allowed_fallback(no_such_method)
}

// Not NOT_FOUND: that says that there is no such record.
async fn no_such_path() -> Response {
    problem(StatusCode::NOT_FOUND, "INVALID_ARGUMENT", &format!("there is nothing at this path; {SERVED}"))
}

async fn no_such_method() -> Response {
    let message = format!("this path does not support this method; {SERVED}");
    problem(StatusCode::METHOD_NOT_ALLOWED, "NOT_SUPPORTED", &message)
}

/// Without a token, a page whose name was made to point here would read whatever its visitors can reach.
async fn refuse_other_hosts(State(shared): State<Arc<Shared>>, request: Request, next: Next) -> Response {
    if shared.token.is_on() || is_for_this_machine(request.headers()) {
        return next.run(request).await;
    }
    problem(StatusCode::MISDIRECTED_REQUEST, "PERMISSION_DENIED", OTHER_HOST)
}

async fn authorize(State(shared): State<Arc<Shared>>, mut request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<Peer>().cloned();
    let headers = request.headers();
    match shared.authenticate(headers, peer.as_ref(), "http").await {
        Ok(who) => {
            request.extensions_mut().insert(who);
            let_in(request, next).await
        }
        Err(failure @ Failure(_, ErrorCode::Unauthenticated, _)) => {
            ([(header::WWW_AUTHENTICATE, "Bearer")], Refused::from(failure)).into_response()
        }
        Err(failure) => Refused::from(failure).into_response(),
    }
}

async fn let_in(request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<Peer>().cloned();
    match peer.map_or(Ok(()), |peer| peer.let_in(Standing::Client)) {
        Ok(()) => {
            let span = traced::begin(&request);
            let mut response = span.scope(next.run(request)).await;
            traced::end(&span, &response);
            // Caches may keep any answer, also that there is no record, but must ask whether it still holds.
            response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            response
        }
        Err(full) => problem(StatusCode::SERVICE_UNAVAILABLE, "SERVER_BUSY", &full.to_string()),
    }
}

fn problem(status: StatusCode, code: &str, message: &str) -> Response {
    (status, axum::Json(json!({"code": code, "message": message}))).into_response()
}

// Boxed: a response is large, and most calls answer.
struct Refused(Box<Response>);

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        let retry_after =
            failure.2.map(|wait| [(header::RETRY_AFTER, wait.as_millis().div_ceil(1000).to_string())]);
        let code = failure.1;
        let status = match (code, code.kind()) {
            (ErrorCode::TableNotFound | ErrorCode::NotFound, _) => StatusCode::NOT_FOUND,
            (ErrorCode::TooLarge, _) => StatusCode::PAYLOAD_TOO_LARGE,
            (ErrorCode::QuotaExceeded, _) => StatusCode::TOO_MANY_REQUESTS,
            (ErrorCode::Unauthenticated, _) => StatusCode::UNAUTHORIZED,
            (ErrorCode::PermissionDenied, _) => StatusCode::FORBIDDEN,
            (ErrorCode::NotSupported, _) => StatusCode::NOT_IMPLEMENTED,
            (ErrorCode::DiskFull | ErrorCode::TableFull, _) => StatusCode::INSUFFICIENT_STORAGE,
            (ErrorCode::NotPrimary, _) => StatusCode::MISDIRECTED_REQUEST,
            (ErrorCode::CursorExpired | ErrorCode::SnapshotExpired, _) => StatusCode::GONE,
            (ErrorCode::WrongKind | ErrorCode::NotAnInteger | ErrorCode::Overflow, _) => StatusCode::CONFLICT,
            (_, Kind::Reject) => StatusCode::BAD_REQUEST,
            (_, Kind::Unknown) => StatusCode::GATEWAY_TIMEOUT,
            (_, Kind::Fatal) => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(Box::new((retry_after, problem(status, code.as_str_name(), failure.message())).into_response()))
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        *self.0
    }
}

fn bad(message: &str) -> Refused {
    Refused(Box::new(problem(StatusCode::BAD_REQUEST, "INVALID_ARGUMENT", message)))
}

fn absent() -> Response {
    problem(StatusCode::NOT_FOUND, "NOT_FOUND", "there is no record with this key")
}

/// An extractor whose refusals are JSON too.
struct Asked<E>(E);

impl<E, S> FromRequestParts<S> for Asked<E>
where
    E: FromRequestParts<S, Rejection: std::fmt::Display>,
    S: Send + Sync,
{
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refused> {
        E::from_request_parts(parts, state).await.map(Asked).map_err(|refused| bad(&refused.to_string()))
    }
}

/// A call that takes no parameters refuses them: one that is overlooked changes what happens.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoQuery {}

type Client = Asked<Extension<Who>>;

async fn open(shared: &Arc<Shared>, who: &Who, table: &str) -> Result<Context, Refused> {
    Ok(confined(shared, who, table, shared.open_served(who, table).await?))
}

async fn open_in_snapshot(shared: &Shared, who: &Who, table: &str, token: &str) -> Result<Context, Refused> {
    let at_snapshot = Box::pin(crate::snapshots::table(shared, who, token, table)).await?;
    Ok(confined(shared, who, table, crate::layout::keyspace_of(at_snapshot)))
}

fn confined(shared: &Shared, who: &Who, table: &str, whole: Arc<dyn Keyspace>) -> Context {
    Context { keys: crate::users::confine(who, table, whole.clone()), ..Context::new(shared, whole) }
}

/// For a read; `snapshot` is the token in its path, and `stale_ms` is its parameter.
async fn open_reading(
    shared: &Arc<Shared>,
    who: &Who,
    table: &str,
    snapshot: Option<String>,
    stale_ms: Option<String>,
    with_checks: bool,
) -> Result<Context, Refused> {
    if let Some(token) = snapshot {
        if stale_ms.is_some() || with_checks {
            return Err(bad("a read of a snapshot takes neither stale_ms nor check; remove the parameter"));
        }
        return open_in_snapshot(shared, who, table, &token).await;
    }
    let consistency =
        stale_ms.map(|text| text.parse()).transpose().map_err(|why| bad(&format!("stale_ms: {why}")))?;
    Ok(open(shared, who, table).await?.reading(consistency))
}

async fn tables(
    State(shared): State<Arc<Shared>>,
    Asked(Query(NoQuery {})): Asked<Query<NoQuery>>,
) -> Response {
    let numbered = shared.tables.numbered().iter().enumerate();
    let tables: Vec<Value> =
        numbered.map(|(number, name)| json!({"name": name, "database": number})).collect();
    axum::Json(json!({"tables": tables, "others_by_name": shared.tables.has_others()})).into_response()
}

fn etag(version: u64) -> String {
    format!("\"{version}\"")
}

/// Unknown parameters are ignored, because clients add them to bypass caches. A misspelled `stale_ms` is harmless: the
/// read is then linearizable.
#[derive(Deserialize)]
struct ReadQuery {
    stale_ms: Option<String>,
    key_encoding: Option<KeyEncoding>,
    check: Option<bool>,
}

async fn read(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    mut path: KeyPath,
    Asked(Query(query)): Asked<Query<ReadQuery>>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    let snapshot = path.snapshot.take();
    let (table, key) = path.decode(query.key_encoding)?;
    let wanted = Wanted::from(&headers)?;
    let wants_check = checked::wants_checks(query.check, query.stale_ms.as_deref())?;
    let cx = open_reading(&shared, &who, &table, snapshot, query.stale_ms, wants_check).await?;
    let (record, check) = match wants_check {
        true => Box::pin(checked::text(&cx, &who, &key)).await?,
        false => (cx.text(&key).await?, None),
    };
    Ok((check.map(|token| [(checked::CHECK_HEADER, token)]), respond_with(&cx, record, &wanted)?)
        .into_response())
}

fn respond_with(cx: &Context, record: Option<Record>, wanted: &Wanted) -> Result<Response, Refused> {
    let version = record.as_ref().map(|record| record.version);
    if !wanted.has_match(version) {
        return Ok(not_as_wanted());
    }
    let Some(record) = record else { return Ok(absent()) };
    let described = [
        (header::ETAG.as_str(), etag(record.version)),
        ("x-undb-version", record.version.to_string()),
        ("x-undb-expire-at-ms", record.expire_at_ms.to_string()),
    ];
    if wanted.is_known(version) {
        return Ok((StatusCode::NOT_MODIFIED, described).into_response());
    }
    let content_type = content_type::content_type(record.kind);
    // What users have stored must not run with the rights of this address.
    let shown = [
        ("content-type", content_type.as_str()),
        ("x-content-type-options", "nosniff"),
        ("content-security-policy", "sandbox"),
        ("accept-ranges", "none"),
    ];
    let packed = content_type::content_encoding(record.kind).map(|name| [(header::CONTENT_ENCODING, name)]);
    Ok((described, shown, packed, sent(record.value, &cx.unwritten)?).into_response())
}

fn not_as_wanted() -> Response {
    let message = "the record does not satisfy if-match or if-none-match";
    problem(StatusCode::PRECONDITION_FAILED, "CONFLICT", message)
}

/// Makes a change if the record is as wanted. None: it is not, and nothing has changed.
async fn change(cx: &Context, mutation: Mutation, wanted: &Wanted) -> Result<Option<Change>, Failure> {
    let mut expect = wanted.expectation();
    let mut contender = Contender::writer();
    loop {
        let asked = match expect {
            Some(expect) => mutation.clone().when(expect),
            None => mutation.clone(),
        };
        let version = match contender.context(cx).overwrite(vec![asked]).await? {
            WriteOutcome::Applied(changes) => {
                return Ok(Some(changes.into_iter().next().unwrap_or_default()));
            }
            WriteOutcome::ConditionFailed { current, .. } => current.map(|record| record.version),
        };
        if !wanted.has_match(version) || wanted.is_known(version) {
            return Ok(None);
        }
        // It is as wanted, which was more than the store can check: now it checks that nobody comes between.
        expect = Some(version.map_or(Expect::Absent, Expect::Version));
        contender.lost(cx, std::slice::from_ref(&mutation.key().hash)).await?;
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteQuery {
    ttl: Option<String>,
    ttl_ms: Option<u64>,
    key_encoding: Option<KeyEncoding>,
}

impl WriteQuery {
    fn ttl(&self) -> Result<Option<Duration>, Refused> {
        let ttl = match (&self.ttl, self.ttl_ms) {
            (Some(_), Some(_)) => return Err(bad("give ttl or ttl_ms, not both")),
            (Some(text), None) => Some(parse_ttl(text).ok_or_else(|| {
                bad("ttl must be a whole number of seconds, or a whole number followed by ms, s, m, h or d")
            })?),
            (None, ms) => ms.map(Duration::from_millis),
        };
        match ttl {
            Some(Duration::ZERO) => Err(bad(
                "a ttl of 0 would remove the record immediately; omit ttl for a record that does not expire",
            )),
            ttl => Ok(ttl),
        }
    }
}

/// Accepts the same forms as `undb kv put --ttl`.
fn parse_ttl(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit_ms = match unit {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    Some(Duration::from_millis(number.parse::<u64>().ok()?.saturating_mul(unit_ms)))
}

async fn write(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    path: KeyPath,
    Asked(Query(query)): Asked<Query<WriteQuery>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Refused> {
    let (table, key) = path.decode(query.key_encoding)?;
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(bad(
            "content-range: partial writes are not supported; send the whole value without this header",
        ));
    }
    let Some(kind) = content_type::kind(&headers) else {
        let known = content_type::ENCODINGS.join(", ");
        let message = format!(
            "content-encoding must be one of {known}; send the value in one of these encodings, or \
             uncompressed"
        );
        return Ok(problem(StatusCode::UNSUPPORTED_MEDIA_TYPE, "NOT_SUPPORTED", &message));
    };
    let mut options = PutOptions::new().kind(kind);
    let wanted = Wanted::from(&headers)?;
    if let Some(ttl) = query.ttl()? {
        options = options.ttl(ttl);
    }
    if body.size_hint().lower() > VALUE_BYTES_MAX as u64 {
        // A client that asks before it sends must not be told to.
        if !headers.contains_key(header::EXPECT) {
            discard(body.into_data_stream()).await;
        }
        return Err(too_large());
    }
    let cx = open(&shared, &who, &table).await?;
    // It counts until the value is written.
    let mut incoming = Incoming::new(&shared.room);
    let value = received(body, &mut incoming).await?;
    let put = Mutation::put_with(top(&key), value, options);
    let written = change(&cx, put, &wanted).await?;
    let Some(Change { version, .. }) = written else { return Ok(not_as_wanted()) };
    let described = [(header::ETAG.as_str(), etag(version)), ("x-undb-version", version.to_string())];
    Ok((StatusCode::NO_CONTENT, described).into_response())
}

async fn remove(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    path: KeyPath,
    Asked(Query(query)): Asked<Query<KeyQuery>>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    let (table, key) = path.decode(query.key_encoding)?;
    let wanted = Wanted::from(&headers)?;
    let cx = open(&shared, &who, &table).await?;
    let Some(change) = change(&cx, Mutation::delete(top(&key)), &wanted).await? else {
        return Ok(not_as_wanted());
    };
    Ok(if change.existed { StatusCode::NO_CONTENT.into_response() } else { absent() })
}
