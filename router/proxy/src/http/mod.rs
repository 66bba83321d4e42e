//! Keys over HTTP. `openapi.json` describes it in full and is served at /v1/openapi.json.
//!
//! ```text
//! GET    /v1/tables                             what is served
//! GET    /v1/tables/{table}/kv/{key}            the value's bytes, with etag and x-undb-expire-at-ms
//! PUT    /v1/tables/{table}/kv/{key}?ttl=1h     the body is the value
//! DELETE /v1/tables/{table}/kv/{key}
//! GET    /v1/tables/{table}/scan?prefix=P&limit=N&values=true&encoding=text&cursor=C
//! GET    /v1/tables/{table}/changes?prefix=P&from=now&cursor=C&follow=false
//! ```
//! Both kinds of reads take `stale_ms=N` or `stale_ms=any`: then any replica may answer.
//!
//! Keys are percent-encoded, and are those of the Redis protocol. if-match and if-none-match hold for all
//! three methods. Errors are JSON: {"code": "...", "message": "..."}. A request whose head cannot be read
//! never gets here: the listener refuses it, in JSON too.

mod body;
mod changes;
mod content_type;
mod scan;
mod tenant;
mod traced;
mod wanted;

pub(crate) use changes::STREAMS_MAX;

use crate::Failure;
use crate::command::{Context, top};
use crate::keyspace::Keyspace;
use crate::room::Incoming;
use crate::server::Shared;
use crate::users::Who;
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{Extension, FromRequestParts, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use body::{discard, received, sent, too_large};
use bytes::Bytes;
use scan::scan;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use undb_runtime::listen::http::{OTHER_HOST, is_for_this_machine};
use undb_runtime::listen::{Peer, Standing};
use undb_sdk::{Batch, Change, ErrorCode, Expect, Kind, Mutation, PutOptions, WriteOutcome};
use undb_types::VALUE_BYTES_MAX;
use wanted::Wanted;

/// How long a wrong token is thought about.
const REFUSED_WAIT: Duration = Duration::from_millis(100);
const OPENAPI: &str = include_str!("openapi.json");

/// What an address that is not served is told.
const SERVED: &str = "this proxy serves GET, PUT and DELETE on /v1/tables/TABLE/kv/KEY, and GET on \
                      /v1/tables/TABLE/scan, /v1/tables/TABLE/changes, /v1/tables, /v1/openapi.json, /healthz, \
                      /readyz and /metrics";

/// The routes beside those of `pages`, which need no token.
pub fn router(shared: Arc<Shared>, pages: Router) -> Router {
    let keys = Router::new()
        .route("/v1/tables", get(tables))
        .route("/v1/tables/{table}/kv/{*key}", get(read).put(write).delete(remove))
        .route("/v1/tables/{table}/scan", get(scan))
        .route("/v1/tables/{table}/changes", get(changes::changes).post(changes::changes))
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
    let from = request.extensions().get::<Peer>().map(|peer| peer.address.ip());
    let sent = request.headers().get(header::AUTHORIZATION).and_then(|v| v.to_str().ok());
    let sent = sent.and_then(|v| v.strip_prefix("Bearer ")).unwrap_or_default().to_owned();
    let user = match shared.users_for(&sent) {
        Some(users) => users.log_in(&sent, from).await.map(Some).map_err(Failure::from),
        None if shared.token.matches(&sent) => Ok(None),
        None => {
            if !sent.is_empty() {
                shared.note_wrong_token(from);
            }
            Err(Failure::LOGGED_OUT)
        }
    };
    match user {
        Ok(user) => {
            request.extensions_mut().insert(Who { user, from });
            let_in(request, next).await
        }
        Err(Failure(_, ErrorCode::Unauthenticated)) => unauthorized(&shared, &sent).await,
        Err(failure) => Refused::from(failure).into_response(),
    }
}

async fn unauthorized(shared: &Shared, sent: &str) -> Response {
    let mut message = "send the token as 'authorization: Bearer TOKEN'";
    if !sent.is_empty() {
        shared.logins.refused("http");
        tokio::time::sleep(REFUSED_WAIT).await;
        message =
            "the token is wrong, revoked or expired; send a valid token as 'authorization: Bearer TOKEN'";
    }
    let refused = problem(StatusCode::UNAUTHORIZED, "UNAUTHENTICATED", message);
    ([(header::WWW_AUTHENTICATE, "Bearer")], refused).into_response()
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
            failure.retry_after_ms().map(|ms| [(header::RETRY_AFTER, ms.div_ceil(1000).to_string())]);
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
            (ErrorCode::CursorExpired, _) => StatusCode::GONE,
            (ErrorCode::WrongKind, _) => StatusCode::CONFLICT,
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
type KeyPath = Asked<Path<(String, String)>>;

async fn open(shared: &Arc<Shared>, who: &Who, table: &str) -> Result<Context, Refused> {
    Ok(Context::new(shared, who.confine(table, open_whole(shared, who, table).await?)))
}

/// The caller must check the user's rights on the keys.
async fn open_whole(shared: &Shared, who: &Who, table: &str) -> Result<Arc<dyn Keyspace>, Refused> {
    if !shared.tables.serves(table) {
        let message =
            format!("this proxy does not serve the table {table:?}; it is not in its setting `tables`");
        return Err(Refused(Box::new(problem(StatusCode::FORBIDDEN, "PERMISSION_DENIED", &message))));
    }
    Ok(shared.open_whole(who, table).await?)
}

/// For a read; `stale_ms` is its parameter.
async fn open_reading(
    shared: &Arc<Shared>,
    who: &Who,
    table: &str,
    stale_ms: Option<String>,
) -> Result<Context, Refused> {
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
}

async fn read(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path((table, key))): KeyPath,
    Asked(Query(query)): Asked<Query<ReadQuery>>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    let wanted = Wanted::from(&headers)?;
    let cx = open_reading(&shared, &who, &table, query.stale_ms).await?;
    let record = cx.item(&key.into()).await?.text()?;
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
    for _ in 0..cx.attempts {
        let asked = match expect {
            Some(expect) => mutation.clone().when(expect),
            None => mutation.clone(),
        };
        let version = match cx.keys.write(Batch::new().and(asked)).await? {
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
    }
    Err(Failure::CONTENDED)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteQuery {
    ttl: Option<String>,
    ttl_ms: Option<u64>,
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
    Asked(Path((table, key))): KeyPath,
    Asked(Query(query)): Asked<Query<WriteQuery>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Refused> {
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
    let key = Bytes::from(key);
    let put = Mutation::put_with(top(&key), value, options);
    // A Redis hash may have been there.
    let written = cx.overwrite(std::slice::from_ref(&key), change(&cx, put, &wanted)).await?;
    let Some(Change { version, .. }) = written else { return Ok(not_as_wanted()) };
    let described = [(header::ETAG.as_str(), etag(version)), ("x-undb-version", version.to_string())];
    Ok((StatusCode::NO_CONTENT, described).into_response())
}

async fn remove(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path((table, key))): KeyPath,
    Asked(Query(NoQuery {})): Asked<Query<NoQuery>>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    let wanted = Wanted::from(&headers)?;
    let cx = open(&shared, &who, &table).await?;
    let key = key.into();
    let hash = cx.hash_at(&key).await?;
    let Some(change) = change(&cx, Mutation::delete(top(&key)), &wanted).await? else {
        return Ok(not_as_wanted());
    };
    if let Some(hash) = hash {
        cx.drop_generation(&key, hash).await;
    }
    Ok(if change.existed { StatusCode::NO_CONTENT.into_response() } else { absent() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::to_bytes;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tower::ServiceExt;
    use undb_runtime::Shutdown;
    use undb_runtime::listen::http::serve_connection;

    struct Answer {
        status: u16,
        headers: HeaderMap,
        body: Vec<u8>,
    }

    impl Answer {
        fn json(&self) -> Value {
            serde_json::from_slice(&self.body).expect("JSON")
        }

        fn header(&self, name: &str) -> &str {
            self.headers.get(name).map_or("", |value| value.to_str().expect("text"))
        }
    }

    struct Api(Router);

    impl Api {
        fn new() -> Self {
            Self(router(crate::tests::Client::new(None).shared, Router::new()))
        }

        /// A call like `PUT /path`, with headers, and a body.
        async fn ask(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Answer {
            let (method, path) = line.split_once(' ').expect("a method and a path");
            let mut request = Request::builder().method(method).uri(path);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let request = request.body(Body::from(body.to_owned())).expect("valid");
            let (head, body) = self.0.clone().oneshot(request).await.expect("it always answers").into_parts();
            let body = to_bytes(body, 1 << 20).await.expect("short").to_vec();
            assert!(
                is_documented(method, path, head.status),
                "openapi.json has no {} of {line}",
                head.status
            );
            Answer { status: head.status.as_u16(), headers: head.headers, body }
        }
    }

    const K: &str = "/v1/tables/default/kv/k";

    /// True when `openapi.json` has the answer, or not the call.
    fn is_documented(method: &str, path: &str, status: StatusCode) -> bool {
        let file: Value = serde_json::from_str(OPENAPI).expect("JSON");
        let path = match path.split('?').next().unwrap_or_default() {
            path if path.contains("/kv/") => "/v1/tables/{table}/kv/{key}",
            path if path.ends_with("/scan") => "/v1/tables/{table}/scan",
            path => path,
        };
        let method = method.to_lowercase().replace("head", "get");
        let call = &file["paths"][path][method];
        call.is_null() || !call["responses"][status.as_str()].is_null()
    }

    #[test]
    fn the_openapi_file_has_every_answer_that_a_cluster_can_cause() {
        for code in (1..100).filter_map(|number| ErrorCode::try_from(number).ok()) {
            let Refused(answer) = Failure("ERR x".into(), code).into();
            let of = |method| is_documented(method, K, answer.status());
            let of_changes = is_documented("GET", "/v1/tables/{table}/changes", answer.status());
            assert!(of("GET") || of("PUT") || of_changes, "{code:?}: {}", answer.status());
        }
    }

    #[test]
    fn a_quota_says_when_to_come_again() {
        let message = "the table is at its quota".into();
        let error = undb_sdk::Error::QuotaExceeded { retry_after: Duration::from_millis(2100), message };
        let failure = Failure::from(error);
        assert_eq!(failure.0, "QUOTA_EXCEEDED the table is at its quota; try again in 2100 ms");
        let Refused(answer) = failure.into();
        assert_eq!(
            (answer.status().as_u16(), &answer.headers()["retry-after"]),
            (429, &HeaderValue::from(3))
        );
    }

    #[tokio::test]
    async fn every_change_honours_if_match_and_if_none_match() {
        let api = Api::new();
        let put = api.ask(&format!("PUT {K}"), &[("if-none-match", "*")], "1").await;
        let first = put.header("etag").to_owned();
        assert_eq!(put.status, 204);
        assert_eq!(api.ask(&format!("PUT {K}"), &[("if-none-match", "*")], "2").await.status, 412);
        let second = api.ask(&format!("PUT {K}"), &[("if-match", &first)], "2").await;
        assert_eq!(second.status, 204);
        for line in [format!("PUT {K}"), format!("DELETE {K}"), format!("GET {K}")] {
            let refused = api.ask(&line, &[("if-match", &first)], "3").await;
            assert_eq!((refused.status, refused.json()["code"].as_str()), (412, Some("CONFLICT")), "{line}");
        }
        let read = api.ask(&format!("GET {K}"), &[], "").await;
        assert_eq!(
            (read.status, &read.body[..], read.header("etag")),
            (200, &b"2"[..], second.header("etag"))
        );
        let again = api.ask(&format!("GET {K}"), &[("if-none-match", read.header("etag"))], "").await;
        assert_eq!((again.status, again.body.len()), (304, 0));
        assert_eq!(
            api.ask(&format!("DELETE {K}"), &[("if-match", read.header("etag"))], "").await.status,
            204
        );
        assert_eq!(api.ask(&format!("DELETE {K}"), &[("if-match", "*")], "").await.status, 412);
        assert_eq!(api.ask(&format!("DELETE {K}"), &[], "").await.status, 404);
    }

    #[tokio::test]
    async fn a_change_takes_every_valid_condition() {
        let api = Api::new();
        let put = format!("PUT {K}");
        // No record has version 0, and the store takes that number for "there is none".
        assert_eq!(api.ask(&put, &[("if-match", "\"0\"")], "a").await.status, 412);
        assert_eq!(api.ask(&put, &[("if-none-match", "\"x\"")], "a").await.status, 204);
        let tag = api.ask(&put, &[("if-none-match", "\"x\"")], "b").await.header("etag").to_owned();
        for refused in [("if-none-match", format!("W/{tag}")), ("if-match", format!("W/{tag}, \"x\""))] {
            assert_eq!(api.ask(&put, &[(refused.0, &refused.1)], "c").await.status, 412, "{refused:?}");
        }
        assert_eq!(api.ask(&put, &[("if-match", &tag), ("if-none-match", "*")], "c").await.status, 412);
        assert_eq!(api.ask(&put, &[("if-match", &format!("\"99\", {tag}"))], "d").await.status, 204);
        assert_eq!(api.ask(&format!("GET {K}"), &[("if-none-match", &tag)], "").await.body, b"d");
        assert_eq!(api.ask(&format!("DELETE {K}"), &[("if-none-match", &tag)], "").await.status, 204);
    }

    #[tokio::test]
    async fn a_part_of_a_value_never_replaces_it() {
        let api = Api::new();
        api.ask(&format!("PUT {K}"), &[], "0123456789").await;
        let refused = api.ask(&format!("PUT {K}"), &[("content-range", "bytes 5-9/10")], "56789").await;
        assert_eq!((refused.status, refused.json()["code"].as_str()), (400, Some("INVALID_ARGUMENT")));
        assert_eq!(api.ask(&format!("GET {K}"), &[], "").await.body, b"0123456789");
    }

    #[tokio::test]
    async fn a_packed_value_comes_back_with_its_encoding_or_is_refused() {
        let api = Api::new();
        let json = ("content-type", "application/json");
        for (sent, want) in [("gzip", "gzip"), ("X-GZIP", "gzip"), ("br", "br"), ("identity", "")] {
            api.ask(&format!("PUT {K}"), &[json, ("content-encoding", sent)], "packed").await;
            let read = api.ask(&format!("GET {K}"), &[], "").await;
            assert_eq!(
                (read.header("content-type"), read.header("content-encoding")),
                (json.1, want),
                "{sent}"
            );
        }
        for sent in [&["aws-chunked"][..], &["gzip, br"], &["gzip", "br"]] {
            let headers: Vec<_> = sent.iter().map(|name| ("content-encoding", *name)).collect();
            let refused = api.ask(&format!("PUT {K}"), &headers, "never").await;
            assert_eq!((refused.status, refused.json()["code"].as_str()), (415, Some("NOT_SUPPORTED")));
        }
        assert_eq!(api.ask(&format!("GET {K}"), &[], "").await.body, b"packed");
    }

    #[tokio::test]
    async fn a_cache_asks_each_time_whether_its_copy_still_holds() {
        let api = Api::new();
        let missing = api.ask(&format!("GET {K}"), &[], "").await;
        assert_eq!((missing.status, missing.header("cache-control")), (404, "no-cache"));
        let tag = api.ask(&format!("PUT {K}"), &[], "v").await.header("etag").to_owned();
        for method in ["GET", "HEAD"] {
            let held = api.ask(&format!("{method} {K}"), &[("if-none-match", &format!("W/{tag}"))], "").await;
            assert_eq!(
                (held.status, held.header("cache-control"), held.header("etag")),
                (304, "no-cache", &*tag)
            );
        }
    }

    #[tokio::test]
    async fn a_body_that_is_too_large_is_refused_before_it_is_sent() {
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let serving = serve_connection(server, Api::new().0, Shutdown::new(Duration::from_secs(5)));
        let asking = async move {
            let head = "host: localhost\r\nexpect: 100-continue\r\ncontent-length: 16777217";
            client.write_all(format!("PUT {K} HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).await.expect("sent");
            let mut answer = [0; 12];
            client.read_exact(&mut answer).await.expect("an answer");
            answer
        };
        let ((), answer) = tokio::join!(serving, asking);
        assert_eq!(&answer, b"HTTP/1.1 413");
    }

    #[tokio::test]
    async fn who_has_sent_too_large_a_value_is_told_so_and_may_go_on() {
        let (client, server) = tokio::io::duplex(1 << 16);
        let serving = serve_connection(server, Api::new().0, Shutdown::new(Duration::from_secs(5)));
        let (mut answers, mut requests) = tokio::io::split(client);
        let sending = async {
            let value = vec![0; VALUE_BYTES_MAX + 1];
            let head =
                format!("PUT {K} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n", value.len());
            let next = format!("GET {K} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
            for part in [head.as_bytes(), &value, next.as_bytes()] {
                requests.write_all(part).await.expect("sent");
            }
        };
        let mut received = String::new();
        let ((), (), read) = tokio::join!(serving, sending, answers.read_to_string(&mut received));
        read.expect("answers, and the end");
        assert!(received.starts_with("HTTP/1.1 413") && received.contains("HTTP/1.1 404"), "{received}");
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_is_not_taken_for_a_value_nor_for_a_large_one() {
        let api = Api::new();
        let parts = [Ok("half"), Err(std::io::Error::other("reset by the client"))];
        let body = Body::from_stream(futures::stream::iter(parts));
        let request = Request::builder().method("PUT").uri(K).body(body).expect("valid");
        let refused = api.0.clone().oneshot(request).await.expect("it always answers");
        assert_eq!(refused.status(), 400);
        assert_eq!(api.ask(&format!("GET {K}"), &[], "").await.status, 404);
    }

    #[tokio::test]
    async fn a_parameter_that_means_nothing_is_refused_and_changes_nothing() {
        let api = Api::new();
        for query in ["ttl_s=10", "ttl=0", "ttl_ms=0", "ttl=1&ttl_ms=1", "ttl=x", "ttl=1&ttl=2"] {
            let refused = api.ask(&format!("PUT {K}?{query}"), &[], "v").await;
            assert_eq!(
                (refused.status, refused.json()["code"].as_str()),
                (400, Some("INVALID_ARGUMENT")),
                "{query}"
            );
        }
        assert_eq!(api.ask(&format!("GET {K}"), &[], "").await.status, 404);
        assert_eq!(api.ask(&format!("PUT {K}?ttl=10"), &[], "v").await.status, 204);
        let expires: u64 = api
            .ask(&format!("GET {K}"), &[], "")
            .await
            .header("x-undb-expire-at-ms")
            .parse()
            .expect("a time");
        assert!(expires > 0);
        for line in [format!("DELETE {K}?x=1"), "GET /v1/tables?x=1".into()] {
            assert_eq!(api.ask(&line, &[], "").await.status, 400, "{line}");
        }
        assert_eq!(api.ask("GET /v1/tables/default/scan?reverse=true", &[], "").await.status, 400);
    }

    #[test]
    fn a_ttl_is_a_number_with_an_optional_unit() {
        for (text, seconds) in
            [("90", 90), ("90s", 90), ("2000ms", 2), ("5m", 300), ("1h", 3600), ("2d", 172_800)]
        {
            assert_eq!(parse_ttl(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "h", "-1s", "1.5h", "1 h", "1H", "1w", "1h30m", "1µs"] {
            assert_eq!(parse_ttl(text), None, "{text}");
        }
    }

    #[tokio::test]
    async fn a_value_comes_back_with_its_type_and_a_scan_shows_it_as_it_is() {
        let api = Api::new();
        api.ask(&format!("PUT {K}"), &[("content-type", "application/json")], "{\"a\": 1}").await;
        api.ask("PUT /v1/tables/default/kv/%7Bt%7D/x", &[], "plain").await;
        assert_eq!(api.ask(&format!("GET {K}"), &[], "").await.header("content-type"), "application/json");
        let page = api.ask("GET /v1/tables/default/scan?encoding=text", &[], "").await.json();
        let shown: Vec<_> = page["records"].as_array().expect("records").iter().collect();
        let pairs: Vec<_> = shown.iter().map(|r| (r["key"].as_str(), r["value"].as_str())).collect();
        assert_eq!(pairs, vec![(Some("k"), Some("{\"a\": 1}")), (Some("{t}/x"), Some("plain"))]);
        assert_eq!(page["cursor"], Value::Null);
    }

    #[tokio::test]
    async fn only_tables_of_the_setting_are_served_and_only_under_our_own_name() {
        let api = Api::new();
        assert_eq!(api.ask("GET /v1/tables/payroll/kv/k", &[], "").await.status, 403);
        assert_eq!(api.ask("GET /v1/tables/payroll/scan", &[], "").await.status, 403);
        let tables = api.ask("GET /v1/tables", &[], "").await.json();
        assert_eq!(tables["tables"][0], json!({"name": "default", "database": 0}));
        for (host, status) in
            [("localhost:7381", 200), ("127.0.0.1:7381", 200), ("[::1]:7381", 200), ("rebound.example", 421)]
        {
            assert_eq!(api.ask("GET /v1/tables", &[("host", host)], "").await.status, status, "{host}");
        }
        let page = api.ask("GET /v1/openapi.json", &[("host", "rebound.example")], "").await;
        assert_eq!((page.status, page.json()["code"].as_str()), (421, Some("PERMISSION_DENIED")));
    }

    #[tokio::test]
    async fn who_has_no_token_is_told_how_to_send_one() {
        let api = Api(router(crate::tests::Client::new(Some("correct-horse")).shared, Router::new()));
        let refused = api.ask(&format!("GET {K}"), &[], "").await;
        assert_eq!((refused.status, refused.header("www-authenticate")), (401, "Bearer"));
    }

    #[tokio::test]
    async fn what_is_not_served_is_told_in_json() {
        let api = Api::new();
        let answer = api.ask("GET /v1/tables/default/kv", &[], "").await;
        assert_eq!((answer.status, answer.json()["code"].as_str()), (404, Some("INVALID_ARGUMENT")));
        let message = answer.json()["message"].as_str().expect("text").to_owned();
        assert!(message.contains("nothing at this path") && message.contains(SERVED), "{message}");
        let answer = api.ask(&format!("POST {K}"), &[], "").await;
        assert_eq!((answer.status, answer.json()["code"].as_str()), (405, Some("NOT_SUPPORTED")));
        assert_eq!(answer.header("allow"), "GET,HEAD,PUT,DELETE");
        // Bytes that are no UTF-8 are no key here.
        assert_eq!(
            api.ask("GET /v1/tables/default/kv/%FF", &[], "").await.json()["code"],
            "INVALID_ARGUMENT"
        );
    }

    #[tokio::test]
    async fn the_openapi_file_says_what_is_served() {
        let api = Api::new();
        let file = api.ask("GET /v1/openapi.json", &[], "").await.json();
        let paths = file["paths"].as_object().expect("paths");
        assert_eq!(paths.len(), 5);
        for (path, item) in paths {
            let path = path.replace("{table}", "default").replace("{key}", "k");
            let documented: Vec<&str> = ["get", "put", "post", "delete", "patch"]
                .into_iter()
                .filter(|method| !item[*method].is_null())
                .collect();
            // An unknown method is told which there are.
            let allowed = api.ask(&format!("OPTIONS {path}"), &[], "").await;
            let served = allowed.header("allow").to_lowercase();
            assert_eq!(
                served.split(',').filter(|method| *method != "head").collect::<Vec<_>>(),
                documented,
                "{path}"
            );
            for method in documented {
                let parameters = item[method]["parameters"].as_array().into_iter().flatten();
                let names = parameters.filter(|p| p["in"] == "query").filter_map(|p| p["name"].as_str());
                let named: Vec<&str> = names.collect();
                // The refusal of an unknown one names those that there are.
                let refused = api.ask(&format!("{} {path}?nosuch=1", method.to_uppercase()), &[], "").await;
                if path == "/v1/openapi.json" || (method, path.as_str()) == ("get", K) {
                    continue;
                }
                let message = refused.json()["message"].as_str().expect("text").to_owned();
                let served: Vec<&str> = message.split('`').skip(3).step_by(2).collect();
                assert_eq!((refused.status, served), (400, named), "{method} {path}: {message}");
            }
        }
    }
}
