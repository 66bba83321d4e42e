//! Tests of the HTTP API, on a table in memory.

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
        assert!(is_documented(method, path, head.status), "openapi.json has no {} of {line}", head.status);
        Answer { status: head.status.as_u16(), headers: head.headers, body }
    }
}

const K: &str = "/v1/tables/default/kv/k";

/// True when `openapi.json` has the answer, or not the call.
fn is_documented(method: &str, path: &str, status: StatusCode) -> bool {
    let file: Value = serde_json::from_str(OPENAPI).expect("JSON");
    let path = match path.split('?').next().unwrap_or_default() {
        path if path.starts_with("/v1/snapshots/") && path.contains("/kv/") => {
            "/v1/snapshots/{snapshot}/tables/{table}/kv/{key}"
        }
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
        let Refused(answer) = Failure("ERR x".into(), code, None).into();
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
    assert_eq!((answer.status().as_u16(), &answer.headers()["retry-after"]), (429, &HeaderValue::from(3)));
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
    assert_eq!((read.status, &read.body[..], read.header("etag")), (200, &b"2"[..], second.header("etag")));
    let again = api.ask(&format!("GET {K}"), &[("if-none-match", read.header("etag"))], "").await;
    assert_eq!((again.status, again.body.len()), (304, 0));
    assert_eq!(api.ask(&format!("DELETE {K}"), &[("if-match", read.header("etag"))], "").await.status, 204);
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
        assert_eq!((read.header("content-type"), read.header("content-encoding")), (json.1, want), "{sent}");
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
        let head = format!("PUT {K} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n", value.len());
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
    let expires: u64 =
        api.ask(&format!("GET {K}"), &[], "").await.header("x-undb-expire-at-ms").parse().expect("a time");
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

/// Returns the keys and values of all pages of a scan, sorted, and whether the last page had a warning.
async fn scan_all(api: &Api, query: &str) -> (Vec<String>, bool) {
    let (mut records, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = api
            .ask(&format!("GET /v1/tables/default/scan?encoding=text&{query}{cursor}"), &[], "")
            .await
            .json();
        let text = |field: &Value| field.as_str().unwrap_or_default().to_owned();
        let shown = |record: &Value| {
            format!("{}={}{}", text(&record["key"]), text(&record["value"]), text(&record["type"]))
        };
        records.extend(page["records"].as_array().expect("records").iter().map(shown));
        let Some(next) = page["cursor"].as_str() else {
            records.sort();
            return (records, page["warning"].is_string());
        };
        cursor = format!("&cursor={next}");
    }
}

#[tokio::test]
async fn a_prefix_scan_selects_keys_by_their_names() {
    let mut redis = crate::tests::Client::new(None);
    let api = Api(router(redis.shared.clone(), Router::new()));
    let mut keys = [
        "user:1",
        "user:{2}:cart",
        "user:{2}:name",
        "user:{22}",
        "user:{user:9}",
        "user:{zz}",
        "user:{}x",
        "user:{2",
        "{user:3}:other",
        "other:{2}",
        "2",
        "zz",
    ];
    keys.sort_by_key(|key| format!("{key}="));
    for key in keys {
        redis.ask(&format!("set {key} v")).await;
    }
    for prefix in
        ["", "u", "user:", "user:{", "user:{2", "user:{2}", "user:{2}:c", "user:{}", "{user:", "none"]
    {
        let wanted =
            Vec::from_iter(keys.iter().filter(|key| key.starts_with(prefix)).map(|key| format!("{key}=v")));
        let encoded = prefix.replace('{', "%7B").replace('}', "%7D");
        for limit in [1, 2, 100] {
            let found = scan_all(&api, &format!("prefix={encoded}&limit={limit}")).await;
            assert_eq!(found, (wanted.clone(), false), "prefix {prefix}, limit {limit}");
        }
    }
}

#[tokio::test]
async fn redis_collections_are_named_by_a_scan_and_refused_as_values() {
    let mut redis = crate::tests::Client::new(None);
    let api = Api(router(redis.shared.clone(), Router::new()));
    let members: String = (0..2000).map(|n| format!(" member-number-{n}")).collect();
    for command in [&format!("rpush l{members}"), "sadd s a", "zadd z 1 a", "xadd x * f v"] {
        redis.ask(command).await;
    }
    assert_eq!(scan_all(&api, "limit=2").await.0, ["l=list", "s=set", "x=stream", "z=zset"]);
    let stored = api.ask("GET /v1/tables/default/scan", &[], "").await.json();
    assert_eq!(stored["records"].as_array().map(Vec::len), Some(4), "pages are hidden: {stored}");
    assert_eq!(api.ask("GET /v1/tables/default/kv/l", &[], "").await.status, 409);
    assert_eq!(api.ask("DELETE /v1/tables/default/kv/l", &[], "").await.status, 204);
    assert_eq!(api.ask("PUT /v1/tables/default/kv/s", &[], "text").await.status, 204);
    assert_eq!(scan_all(&api, "limit=2").await.0, ["s=text", "x=stream", "z=zset"]);
}

#[tokio::test]
async fn a_paged_string_is_one_value_and_a_replaced_hash_leaves_no_fields() {
    let mut redis = crate::tests::Client::new(None);
    let api = Api(router(redis.shared.clone(), Router::new()));
    for (method, records) in [("PUT", 1), ("DELETE", 0)] {
        for command in ["del k", "hset k f secret"] {
            redis.ask(command).await;
        }
        let written = api.ask(&format!("{method} {K}"), &[("if-match", "*")], "").await;
        assert_eq!((written.status, redis.memory.len()), (204, records), "{method}");
        assert_eq!(written.header("etag"), api.ask(&format!("GET {K}"), &[], "").await.header("etag"));
    }
    api.ask(&format!("PUT {K}"), &[("content-type", "application/json")], "a").await;
    assert_eq!(redis.ask("setrange k 40000 z").await, ":40001");
    let read = api.ask(&format!("GET {K}"), &[], "").await;
    assert_eq!(read.header("content-type"), "application/json");
    assert!(read.body == [&b"a"[..], &[0; 39_999], b"z"].concat());
    assert_eq!(scan_all(&api, "limit=2").await.0, ["k=string"]);
    for encoding in ["base64", "text"] {
        let page = api.ask(&format!("GET /v1/tables/default/scan?encoding={encoding}"), &[], "").await.json();
        let record = &page["records"][0];
        assert_eq!((record.get("value"), record["value_len"].as_u64()), (None, Some(40_001)), "{page}");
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
    for method in ["GET", "PUT", "DELETE"] {
        let answer = api.ask(&format!("{method} {K}?sort_key=s"), &[], "").await;
        let message = answer.json()["message"].to_string();
        assert!(answer.status == 400 && message.contains("use an SDK"), "{method}: {message}");
    }
    // A key may be any bytes, but a table name may not.
    assert_eq!(api.ask("GET /v1/tables/default/kv/%FF", &[], "").await.json()["code"], "NOT_FOUND");
    assert_eq!(api.ask("GET /v1/tables/%FF/kv/k", &[], "").await.json()["code"], "INVALID_ARGUMENT");
}

#[tokio::test]
async fn the_openapi_file_says_what_is_served() {
    let api = Api::new();
    let file = api.ask("GET /v1/openapi.json", &[], "").await.json();
    let paths = file["paths"].as_object().expect("paths");
    assert_eq!(paths.len(), 14);
    for (path, item) in paths {
        let path = path.replace("{table}", "default").replace("{key}", "k").replace("{snapshot}", "s");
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
            if path == "/v1/openapi.json" || (method == "get" && path.ends_with("/kv/k")) {
                continue;
            }
            let message = refused.json()["message"].as_str().expect("text").to_owned();
            let mut served: Vec<&str> = message.split('`').skip(3).step_by(2).collect();
            // A scan of a snapshot knows these two only to refuse them.
            served
                .retain(|name| !(path.starts_with("/v1/snapshots") && ["stale_ms", "check"].contains(name)));
            // Programs of the previous release still send this one.
            served.retain(|name| *name != "tagged");
            assert_eq!((refused.status, served), (400, named), "{method} {path}: {message}");
        }
    }
}

#[tokio::test]
async fn a_malformed_transaction_is_refused_with_the_place_of_its_mistake() {
    let api = Api::new();
    let delete = |table: &str| {
        format!(r#"{{"checks": [], "mutations": [{{{table}"op": "delete", "key": "a", "by": 1}}]}}"#)
    };
    for (line, body, expected) in [
        ("POST /v1/commit", r#"{"mutations": []}"#, "missing field `checks`"),
        ("POST /v1/commit", r#"{"checks": ["?"]}"#, "checks[0]: the check is not valid base64"),
        (
            "POST /v1/commit",
            r#"{"checks": ["AQIDBAUGBwgJCgsM"]}"#,
            "checks[0]: the check is truncated or damaged",
        ),
        ("POST /v1/commit", r#"{"checks": [""]}"#, "checks[0]: the check is truncated or damaged"),
        ("POST /v1/commit", &delete(""), "mutations[0]: give table"),
        ("POST /v1/commit", &delete(r#""table": "default", "#), "mutations[0]: only an increment"),
        (
            "POST /v1/tables/default/batch",
            r#"{"mutations": [{"table": "t", "op": "delete", "key": "a"}]}"#,
            "use /v1/commit",
        ),
        ("GET /v1/tables/default/kv/k?check=true&stale_ms=any", "", "a stale read has no checks"),
        ("GET /v1/tables/default/scan?check=true&stale_ms=5", "", "a stale read has no checks"),
    ] {
        let answer = api.ask(line, &[], body).await;
        let message = answer.json()["message"].to_string();
        assert!(
            answer.status == 400 && message.contains(expected),
            "{line} {body}: {} {message}",
            answer.status
        );
    }
}

#[tokio::test]
async fn a_malformed_snapshot_request_is_refused_and_never_answered_with_current_data() {
    let api = Api::new();
    assert_eq!(api.ask(&format!("PUT {K}"), &[], "current").await.status, 204);
    for (line, body, expected) in [
        ("GET /v1/tables/default/kv/k?snapshot=s", "", "GET /v1/snapshots/TOKEN/"),
        ("GET /v1/tables/default/scan?snapshot=s", "", "unknown field `snapshot`"),
        ("DELETE /v1/tables/default/kv/k?snapshot=s", "", "GET /v1/snapshots/TOKEN/"),
        ("GET /v1/snapshots/s/tables/default/kv/k?stale_ms=any", "", "neither stale_ms nor check"),
        ("GET /v1/snapshots/s/tables/default/scan?check=true", "", "neither stale_ms nor check"),
        ("POST /v1/snapshots/s/tables/default/get", "{}", "either keys or keys_base64"),
        ("POST /v1/snapshots/s/tables/default/get", r#"{"keys_base64": ["YQ", "?"]}"#, "keys_base64[1]"),
        ("POST /v1/snapshots", r#"{"tables": []}"#, "at least one table"),
        ("PUT /v1/snapshots/s", "", "not the token of a snapshot"),
    ] {
        let answer = api.ask(line, &[], body).await;
        let message = answer.json()["message"].to_string();
        assert!(answer.status == 400 && message.contains(expected), "{line}: {} {message}", answer.status);
    }
    assert_eq!(api.ask("PUT /v1/snapshots/s/tables/default/kv/k", &[], "new").await.status, 405);
}
