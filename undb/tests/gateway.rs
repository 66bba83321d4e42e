//! The gRPC gateway as a generated client sees it. `e2e/run sdks` tests the SDKs that are built on it.

mod snapshots;

use crate::harness::{Dev, must, patient_timeouts, undb, until};
use bytes::Bytes;
use std::path::Path;
use std::time::Duration;
use tonic::{Code, Response, Status};
use undb_gateway::v1::commit_response::Outcome;
use undb_gateway::v1::mutation::Operation;
use undb_gateway::v1::{self as gw, gateway_client::GatewayClient, span};
use undb_runtime::{Bearer, Clock, rpc};
use undb_sdk::gateway_wire::error_in;
use undb_sdk::{Client, ErrorCode, Options};

const TOKEN: &str = "the-token-of-this-cluster";
const CARTS: &str = "shop-carts";

type Stub = GatewayClient<rpc::AuthChannel>;

struct Cluster {
    dev: Dev,
    gateway: String,
    token_file: String,
    /// The token that `undb dev` has generated.
    admin_token_file: String,
}

impl Cluster {
    fn start(dir: &Path) -> Self {
        let (gateway, token_file) = (
            undb_runtime::listen::unused_address().expect("a port").to_string(),
            dir.join("token").display().to_string(),
        );
        std::fs::write(&token_file, TOKEN).expect("written");
        let dev = Dev::start_at(
            &dir.join("data"),
            ["127.0.0.1:0"; 3],
            &["--stores", "1", "--grpc", &gateway, "--token-file", &token_file],
        );
        let admin_token_file = dir.join("data/admin-token").display().to_string();
        Self { dev, gateway, token_file, admin_token_file }
    }

    fn run(&self, args: &[&str], input: &str) -> String {
        let mut printed = String::new();
        until(&format!("{args:?} succeeds"), || {
            let ran = self
                .dev
                .run_fed(&[args, &["--token-file", &self.admin_token_file]].concat(), input.as_bytes());
            printed = ran.text();
            ran.code == 0
        });
        printed
    }

    fn apply(&self, kind: &str, name: &str, spec: &str) {
        self.run(
            &["apply", "-f", "-"],
            &format!(
                "{{apiVersion: undb.io/v1alpha1, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}"
            ),
        );
    }

    fn stub(&self, token: Option<&str>) -> Stub {
        Stub::new(rpc::auth_channel(&self.gateway, Bearer::new(token).expect("a token")).expect("an address"))
    }
}

/// Returns the gRPC code, UNDB's code and the message.
fn refusal<T>(result: Result<Response<T>, Status>) -> (Code, String, String) {
    let status = result.map(drop).expect_err("refused");
    let error = error_in(&status).expect("an error in the trailers");
    assert_eq!(status.metadata().get("undb-error-code").expect("a code"), error.code.as_str());
    (status.code(), error.code, error.message)
}

fn increment(table: &str, key: &'static str, id: &str, created_ms: u64) -> gw::IncrementRequest {
    let idempotency_key = Some(gw::IdempotencyKey { id: id.into(), created_ms, ..Default::default() });
    gw::IncrementRequest {
        table: table.into(),
        key: key.into(),
        by: 1,
        idempotency_key,
        ..Default::default()
    }
}

async fn sum(stub: &mut Stub, request: gw::IncrementRequest) -> i64 {
    stub.increment(request).await.expect("incremented").into_inner().result.expect("applied").number
}

fn prefix(prefix: &'static str) -> Option<gw::Span> {
    Some(gw::Span { span: Some(span::Span::Prefix(prefix.into())), all: false })
}

fn with_checks() -> Option<gw::ReadOptions> {
    Some(gw::ReadOptions { with_checks: true, ..Default::default() })
}

async fn checked_get(stub: &mut Stub, table: &str, key: &'static str) -> (Option<Bytes>, Bytes) {
    let get =
        gw::GetRequest { table: table.into(), key: key.into(), options: with_checks(), ..Default::default() };
    let response = stub.get(get).await.expect("read").into_inner();
    (response.record.map(|record| record.value), response.check)
}

async fn scan_checks(stub: &mut Stub, table: &str, start: &'static str) -> Vec<Bytes> {
    let scan = gw::ScanRequest {
        table: table.into(),
        span: prefix(start),
        options: with_checks(),
        ..Default::default()
    };
    let (mut pages, mut checks) = (stub.scan(scan).await.expect("a scan").into_inner(), Vec::new());
    while let Some(page) = pages.message().await.expect("a page") {
        checks.push(page.check);
    }
    checks
}

fn write(table: &str, key: &'static str, operation: Operation) -> gw::commit_request::Write {
    let mutation = gw::Mutation { key: key.into(), operation: Some(operation), ..Default::default() };
    gw::commit_request::Write { table: table.into(), mutation: Some(mutation) }
}

fn add(by: i64) -> Operation {
    Operation::Increment(gw::mutation::Increment { by, ..Default::default() })
}

fn commit(checks: Vec<Bytes>, writes: Vec<gw::commit_request::Write>) -> gw::CommitRequest {
    gw::CommitRequest { checks, writes, ..Default::default() }
}

async fn outcome(stub: &mut Stub, request: gw::CommitRequest) -> Outcome {
    stub.commit(request).await.expect("an outcome").into_inner().outcome()
}

/// Commits a transfer over two shards of `bank` and the table `default`, and returns its request.
async fn transfer(cluster: &Cluster, stub: &mut Stub) -> gw::CommitRequest {
    cluster.apply("Table", "bank", "{partitioning: {type: range, splitKeys: [m]}, replication: {factor: 1}}");
    let checks = vec![checked_get(stub, "bank", "ada").await.1, checked_get(stub, "bank", "zoe").await.1];
    let writes = vec![
        write("bank", "zoe", add(3)),
        write("default", "transfers", add(1)),
        write("bank", "ada", add(-3)),
    ];
    let key = gw::IdempotencyKey {
        id: "transfer".into(),
        created_ms: Clock::real().now_ms(),
        ..Default::default()
    };
    let request =
        gw::CommitRequest { idempotency_key: Some(key), return_results: true, ..commit(checks, writes) };
    assert_transferred_once(stub, &request).await;
    request
}

async fn assert_transferred_once(stub: &mut Stub, request: &gw::CommitRequest) {
    let response = stub.commit(request.clone()).await.expect("an outcome").into_inner();
    let numbers: Vec<i64> = response.results.iter().map(|result| result.number).collect();
    assert_eq!((response.outcome(), numbers), (Outcome::Committed, vec![3, 1, -3]));
    let without_key = gw::CommitRequest { idempotency_key: None, ..request.clone() };
    assert_eq!(outcome(stub, without_key).await, Outcome::Conflict);
    for (table, key, value) in [("bank", "ada", "-3"), ("bank", "zoe", "3"), ("default", "transfers", "1")] {
        assert_eq!(checked_get(stub, table, key).await.0, Some(Bytes::from(value)), "{key}");
    }
}

async fn assert_phantoms_conflict(stub: &mut Stub) {
    for (start, pages, inserted) in [("seat/", 1, "seat/1"), ("", 2, "b"), ("", 2, "y")] {
        let checks = scan_checks(stub, "bank", start).await;
        assert_eq!(checks.len(), pages);
        assert_eq!(outcome(stub, commit(checks.clone(), Vec::new())).await, Outcome::Committed);
        let insert = commit(checks.clone(), vec![write("bank", inserted, add(1))]);
        assert_eq!(outcome(stub, insert).await, Outcome::Committed);
        let late = commit(checks.clone(), vec![write("default", "late", add(1))]);
        assert_eq!(outcome(stub, late).await, Outcome::Conflict, "{inserted}");
        assert_eq!(outcome(stub, commit(checks, Vec::new())).await, Outcome::Conflict);
    }
    assert_eq!(checked_get(stub, "default", "late").await.0, None);
}

async fn assert_bad_commits_change_nothing(stub: &mut Stub) {
    let (value, check) = checked_get(stub, "default", "k").await;
    let delete = || write("default", "k", Operation::Delete(Default::default()));
    let large = Operation::Put(gw::mutation::Put { value: vec![0; 11 << 20].into(), ..Default::default() });
    let too_large = ["k", "l", "m"].map(|key| write("default", key, large.clone())).into();
    for (request, code, expected) in [
        (
            commit(vec![check.clone(), check.slice(..check.len() - 1)], vec![delete()]),
            "INVALID_ARGUMENT",
            "checks[1]: the check is truncated",
        ),
        (commit(vec![Bytes::new(); 250_000], vec![delete()]), "TOO_LARGE", "250000"),
        (commit(Vec::new(), too_large), "TOO_LARGE", "33554432"),
        (commit(Vec::new(), vec![delete(), Default::default()]), "INVALID_ARGUMENT", "writes[1]"),
        (commit(Vec::new(), vec![delete(), write("missing", "k", add(1))]), "TABLE_NOT_FOUND", "missing"),
    ] {
        let (_, found, message) = refusal(stub.commit(request).await);
        assert!(found == code && message.contains(expected), "{found}: {message}");
    }
    assert_eq!(checked_get(stub, "default", "k").await.0, value);
}

/// The checks of `all` are what a user could forge.
async fn assert_a_commit_needs_every_right(ann: &mut Stub, all: &mut Stub) {
    let own = || write(CARTS, "ann/total", add(1));
    let mut previous = write(CARTS, "bob/n", Operation::Check(Default::default()));
    previous.mutation.as_mut().expect("a mutation").return_previous = true;
    for request in [
        commit(vec![checked_get(all, CARTS, "bob/n").await.1], vec![own()]),
        commit(vec![checked_get(all, CARTS, "bob/n").await.1], Vec::new()),
        commit(vec![checked_get(all, "default", "ann/n").await.1], vec![own()]),
        commit(scan_checks(all, CARTS, "an").await, vec![own()]),
        commit(Vec::new(), vec![own(), write(CARTS, "bob/n", add(1))]),
        commit(Vec::new(), vec![own(), write("default", "ann/n", add(1))]),
        commit(Vec::new(), vec![own(), previous]),
    ] {
        assert_eq!(refusal(ann.commit(request.clone()).await).0, Code::PermissionDenied, "{request:?}");
    }
    let (total, check) = checked_get(ann, CARTS, "ann/total").await;
    let checks = [vec![check], scan_checks(ann, CARTS, "ann/").await].concat();
    assert_eq!((total, outcome(ann, commit(checks, vec![own()])).await), (None, Outcome::Committed));
}

async fn assert_redis_values_are_whole(cluster: &Cluster, stub: &mut Stub) {
    let resp = |words: &[&str]| {
        let flags = ["resp", "--proxy", &cluster.dev.resp, "--token-file", &cluster.token_file];
        until("the proxy answers", || undb(&[&flags[..], words].concat()).code == 0);
    };
    resp(&["setrange", "paged", "40000", "z"]);
    let get = gw::GetRequest { table: "default".into(), key: "paged".into(), ..Default::default() };
    let record = stub.get(get).await.expect("read").into_inner().record.expect("a record");
    assert_eq!((record.kind, record.value.len(), record.value.last()), (0, 40_001, Some(&b'z')));

    resp(&["hset", "hash", "field", "secret"]);
    let key =
        gw::IdempotencyKey { id: "put".into(), created_ms: Clock::real().now_ms(), ..Default::default() };
    let put = gw::PutRequest {
        table: "default".into(),
        key: "hash".into(),
        idempotency_key: Some(key),
        ..Default::default()
    };
    let first = stub.put(put.clone()).await.expect("written").into_inner();
    assert_eq!(stub.put(put).await.expect("repeated").into_inner(), first);
    assert_eq!(cluster.run(&["kv", "scan", "--json", "--key", "hash"], "").lines().count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_repeated_write_is_applied_once_even_after_a_crash() {
    let dir = tempfile::tempdir().expect("temp dir");
    let mut cluster = Cluster::start(dir.path());
    let (mut stub, now_ms) = (cluster.stub(Some(TOKEN)), Clock::real().now_ms());
    let request = increment("default", "n", "order-1", now_ms);
    assert_eq!([sum(&mut stub, request.clone()).await, sum(&mut stub, request.clone()).await], [1, 1]);
    assert_eq!(
        sum(&mut stub, increment("default", "n", "order-1", now_ms + 5)).await,
        1,
        "the time is not part of the key"
    );
    assert_eq!(
        sum(&mut stub, gw::IncrementRequest { by: 10, ..request.clone() }).await,
        11,
        "another write is not dropped"
    );
    let transferred = transfer(&cluster, &mut stub).await;
    assert_transferred_once(&mut stub, &transferred).await;

    drop(cluster);
    cluster = Cluster::start(dir.path());
    stub = cluster.stub(Some(TOKEN));
    assert_eq!(sum(&mut stub, request.clone()).await, 1);
    assert_transferred_once(&mut stub, &transferred).await;
    assert_phantoms_conflict(&mut stub).await;

    let mut of_another_term = request.clone();
    of_another_term.idempotency_key.as_mut().expect("a key").link_term = Some(9);
    let (in_seconds, far_ahead) =
        (increment("default", "n", "a", now_ms / 1000), increment("default", "n", "b", now_ms + 3_600_000));
    for unusable in [of_another_term, in_seconds, far_ahead] {
        let status = stub.increment(unusable).await.expect_err("refused");
        let error = error_in(&status).expect("an error");
        let next = error.next_key.expect("values for a new key");
        assert_eq!((status.code(), error.code.as_str(), next.link_term), (Code::Aborted, "TOO_OLD", 0));
        assert!(next.created_ms.abs_diff(Clock::real().now_ms()) < 60_000, "{next:?}");
    }
    assert_eq!(sum(&mut stub, increment("default", "n", "order-2", Clock::real().now_ms())).await, 12);
    assert_redis_values_are_whole(&cluster, &mut stub).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_incomplete_request_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    let (mut stub, table) = (cluster.stub(Some(TOKEN)), || "default".to_owned());
    let put = gw::PutRequest { table: table(), key: "k".into(), value: "kept".into(), ..Default::default() };
    assert!(stub.put(put.clone()).await.expect("written").into_inner().applied);
    let put = gw::PutRequest { value: "lost".into(), ..put };
    let zero_ttl = gw::Expiry { expiry: Some(gw::expiry::Expiry::TtlMs(0)) };
    let batch =
        gw::BatchRequest { table: table(), mutations: vec![Default::default(); 2], ..Default::default() };
    let scan =
        gw::ScanRequest { table: table(), span: prefix("a"), cursor: "k".into(), ..Default::default() };
    let deletion = |span| gw::DeleteRangeRequest { table: table(), span, ..Default::default() };
    let unbounded = gw::Span { span: Some(span::Span::Between(Default::default())), all: false };
    for ((status, _, message), expected) in [
        (
            refusal(stub.put(gw::PutRequest { table: String::new(), ..put.clone() }).await),
            "table: the name is missing",
        ),
        (
            refusal(stub.put(gw::PutRequest { condition: Some(Default::default()), ..put.clone() }).await),
            "condition: give one of",
        ),
        (refusal(stub.put(gw::PutRequest { expiry: Some(zero_ttl), ..put.clone() }).await), "above 0"),
        (
            refusal(stub.put(gw::PutRequest { value: vec![0; (16 << 20) + 1].into(), ..put.clone() }).await),
            "the limit is 16777216",
        ),
        (refusal(stub.increment(increment("default", "n", "", 1)).await), "1 to 128 bytes"),
        (refusal(stub.increment(increment("default", "n", "id", 0)).await), "first attempt"),
        (
            refusal(
                stub.set_expiry(gw::SetExpiryRequest {
                    table: table(),
                    key: "k".into(),
                    ..Default::default()
                })
                .await,
            ),
            "expiry: give",
        ),
        (refusal(stub.batch(batch).await), "mutations[0]: a mutation needs"),
        (refusal(stub.delete_range(deletion(None)).await), "would delete every record"),
        (refusal(stub.delete_range(deletion(Some(gw::Span::default()))).await), "would delete every record"),
        (refusal(stub.delete_range(deletion(prefix(""))).await), "set `all` if you mean that"),
        (refusal(stub.delete_range(deletion(Some(unbounded))).await), "would delete every record"),
        (
            refusal(
                stub.delete_range(deletion(prefix("k").map(|span| gw::Span { all: true, ..span }))).await,
            ),
            "`all` selects the whole table",
        ),
        (
            refusal(
                stub.multi_get(gw::MultiGetRequest {
                    table: table(),
                    keys: vec![Default::default(); 10_001],
                    options: None,
                })
                .await,
            ),
            "10000",
        ),
        (refusal(stub.scan(scan).await), "cursor: it belongs to a scan of other keys"),
    ] {
        assert!(status == Code::InvalidArgument && message.contains(expected), "{status:?}: {message}");
    }
    assert_eq!(refusal(cluster.stub(None).put(put).await).0, Code::Unauthenticated);
    assert_bad_commits_change_nothing(&mut stub).await;

    let gateway = Client::connect(Options::gateway([&cluster.gateway]).token(Some(TOKEN.into())))
        .await
        .expect("connected");
    let opened = gateway.table("default").await.expect("a table");
    assert_eq!(opened.get("k").await.expect("read").expect("a record").value, "kept");
    assert_eq!(
        opened.loader(b"k").await.map(drop).expect_err("it needs the stores").code(),
        ErrorCode::NotSupported
    );
    let at_the_api = Client::connect(Options::gateway([&cluster.dev.api]).token(Some(TOKEN.into()))).await;
    assert!(at_the_api.expect_err("refused").to_string().contains("is not a gateway"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn streams_end_at_their_limit_and_leave_large_values_to_get() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    let mut stub = cluster.stub(Some(TOKEN));
    for (key, len) in [("a", 1), ("b", 1), ("c", (64 << 10) + 1), ("d", 1)] {
        stub.put(gw::PutRequest {
            table: "default".into(),
            key: key.into(),
            value: vec![7; len].into(),
            ..Default::default()
        })
        .await
        .expect("written");
    }
    let scan = gw::ScanRequest { table: "default".into(), page_size: 2, limit: 3, ..Default::default() };
    let (mut pages, mut seen) = (stub.scan(scan).await.expect("a scan").into_inner(), Vec::new());
    while let Some(page) = pages.message().await.expect("a page") {
        seen.push((page.entries.len(), page.cursor.is_empty()));
    }
    assert_eq!(seen, [(2, false), (1, false)]);

    let request = |table: &str, id, key: &'static str| gw::StreamGetsRequest {
        table: table.into(),
        options: None,
        gets: vec![gw::stream_gets_request::Get { id, key: key.into(), sort_key: Bytes::new() }],
    };
    let requests = [
        request("missing", 0, "a"),
        request("default", 1, "a"),
        request("default", 2, "c"),
        request("default", 3, "x"),
    ];
    let (mut responses, mut results) =
        (stub.stream_gets(futures::stream::iter(requests)).await.expect("a stream").into_inner(), Vec::new());
    while let Some(response) = responses.message().await.expect("a response") {
        results.extend(
            response
                .results
                .into_iter()
                .map(|one| (one.id, one.record.is_some(), one.too_large, one.error.map(|error| error.code))),
        );
    }
    results.sort();
    assert_eq!(
        results,
        [
            (0, false, false, Some("TABLE_NOT_FOUND".into())),
            (1, true, false, None),
            (2, false, true, None),
            (3, false, false, None)
        ]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_user_has_its_own_keys_limits_and_loses_its_streams_with_its_rights() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    cluster.apply("Table", CARTS, "{partitioning: {type: range}, changes: {}, replication: {factor: 1}}");
    cluster.apply("Tenant", "shop", "{tables: [shop-*]}");
    cluster.apply("AccessPolicy", "ann", "{tenant: shop, subjects: [{user: ann}], rules: [{tables: [shop-carts], prefixes: [ann/], role: write}]}");
    cluster.run(&["access", "add-user", "ann", "--tenant", "shop"], "");
    let token = cluster.run(&["access", "token", "ann"], "");
    let (mut ann, mut all, now_ms) =
        (cluster.stub(Some(token.trim())), cluster.stub(Some(TOKEN)), Clock::real().now_ms());
    assert_eq!(sum(&mut all, increment(CARTS, "ann/n", "same", now_ms)).await, 1);
    assert_eq!(
        sum(&mut ann, increment(CARTS, "ann/n", "same", now_ms)).await,
        2,
        "nobody gets another user's result"
    );
    assert_a_commit_needs_every_right(&mut ann, &mut all).await;

    let watch = gw::WatchRequest { table: CARTS.into(), span: prefix("ann/"), start: None };
    let mut events = ann.watch(watch).await.expect("a watch").into_inner();
    cluster.apply("RouterGroup", "default", "{limits: {streams: 1}}");
    let get = gw::GetRequest { table: CARTS.into(), key: "ann/n".into(), ..Default::default() };
    let limited = async {
        loop {
            if let refused @ Err(_) = ann.get(get.clone()).await {
                return refusal(refused);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let (status, code, message) = tokio::time::timeout(Duration::from_secs(60), limited)
        .await
        .expect("the watch takes the only stream");
    assert!(
        status == Code::Unavailable && code == "SERVER_BUSY" && message.contains("spec.limits.streams"),
        "{message}"
    );
    all.get(get).await.expect("the cluster's token has no tenant");

    cluster.run(&["delete", "accesspolicy", "ann"], "");
    let ended = async {
        loop {
            if let Err(status) =
                events.message().await.map(|response| response.expect("a watch ends only with an error"))
            {
                return status.code();
            }
        }
    };
    assert_eq!(
        tokio::time::timeout(Duration::from_secs(60), ended).await.expect("the watch ends"),
        Code::PermissionDenied
    );
}

#[tokio::test]
async fn the_client_token_deletes_no_table() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    let options = Options::gateway([&cluster.gateway]).token(Some(TOKEN.into())).timeouts(patient_timeouts());
    let client = must(Client::connect(options).await);
    cluster.run(&["kv", "put", "k", "kept"], "");

    for refused in [client.delete_table_now("default").await, client.delete_table("default").await] {
        assert_eq!(refused.expect_err("the client token").code(), ErrorCode::PermissionDenied);
    }
    let purge =
        cluster.dev.run(&["delete", "table", "default", "--now", "--token-file", &cluster.token_file]);
    assert!(purge.code == 4 && purge.stderr.contains("admin-token"), "{}", purge.stderr);
    assert_eq!(cluster.run(&["kv", "get", "k"], ""), "kept");
    assert!(cluster.dev.ready.contains("data/admin-token"), "{}", cluster.dev.ready);
}
