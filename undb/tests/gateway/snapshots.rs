//! Snapshots through the gateway and HTTP, with a second proxy that serves only one of the tables.

use super::{CARTS, Cluster, Stub, TOKEN, prefix, refusal};
use crate::harness::{eventually, http_response, must, patient_timeouts, store, undb, until};
use serde_json::{Value, json};
use tonic::Code;
use undb_gateway::v1 as gw;
use undb_runtime::{Bearer, rpc};
use undb_sdk::{ChangesFrom, Client, ErrorCode, Options, ScanOptions, Span, Table};

const ORDERS: &str = "orders";

/// Returns the status and the body. A body that is not JSON is returned as a string.
async fn ask(address: &str, login: &str, request: &str, body: &str) -> (u16, Value) {
    let response = must(http_response(address, request, body, Some(login)).await);
    (response.status, serde_json::from_str(&response.body).unwrap_or_else(|_| json!(response.body)))
}

async fn http_refusal(address: &str, login: &str, request: &str, body: &str) -> (u16, Value) {
    let (status, error) = ask(address, login, request, body).await;
    (status, error["code"].clone())
}

fn get(snapshot: &str, table: &str, key: &'static str) -> gw::SnapshotGetRequest {
    let get = gw::GetRequest { table: table.into(), key: key.into(), ..Default::default() };
    gw::SnapshotGetRequest { snapshot: snapshot.into(), get: Some(get) }
}

fn opening(tables: &[&str]) -> gw::OpenSnapshotRequest {
    gw::OpenSnapshotRequest { tables: tables.iter().map(|table| (*table).to_owned()).collect() }
}

async fn write_all(carts: &Table, orders: &Table, value: &'static str) {
    must(carts.put("ann/1", value).await);
    must(carts.put("bob/1", value).await);
    must(orders.put("1", value).await);
}

async fn assert_http_reads_old_values(http: &str, token: &str) {
    let (carts, orders) =
        (format!("/v1/snapshots/{token}/tables/{CARTS}"), format!("/v1/snapshots/{token}/tables/{ORDERS}"));
    assert_eq!(ask(http, TOKEN, &format!("GET {carts}/kv/ann/1"), "").await, (200, json!("old")));
    assert_eq!(ask(http, TOKEN, &format!("GET {orders}/kv/1"), "").await, (200, json!("old")));
    assert_eq!(
        http_refusal(http, TOKEN, &format!("GET {carts}/kv/ann/2"), "").await,
        (404, json!("NOT_FOUND"))
    );

    let (_, found) =
        ask(http, TOKEN, &format!("POST {carts}/get?encoding=text"), r#"{"keys": ["ann/2", "bob/1"]}"#).await;
    assert!(found["records"][0].is_null() && found["records"][1]["value"] == "old", "{found}");
    let (mut request, mut values) = (format!("GET {carts}/scan?encoding=text"), Vec::new());
    loop {
        let (_, page) = ask(http, TOKEN, &request, "").await;
        values.extend(page["records"].as_array().expect("records").iter().map(|one| one["value"].clone()));
        let Some(cursor) = page["cursor"].as_str() else { break };
        request = format!("GET {carts}/scan?encoding=text&cursor={cursor}");
    }
    assert_eq!(json!(values), json!(["old", "old"]));

    let (_, paged) =
        ask(http, TOKEN, &format!("GET /v1/snapshots/{token}/tables/default/kv/paged"), "").await;
    assert!(paged.as_str().is_some_and(|text| text.len() == 40_003 && text.ends_with("old")));
    assert_eq!(ask(http, TOKEN, &format!("PUT /v1/snapshots/{token}"), "").await.0, 204);
}

async fn assert_gateway_reads_old_values(stub: &mut Stub, token: &str) {
    let paged =
        must(stub.snapshot_get(get(token, "default", "paged")).await).into_inner().record.expect("a record");
    assert!(paged.value.len() == 40_003 && paged.value.ends_with(b"old"));

    let scan = gw::ScanRequest { table: CARTS.into(), page_size: 1, ..Default::default() };
    let scan = gw::SnapshotScanRequest { snapshot: token.into(), scan: Some(scan) };
    let (mut pages, mut values) = (must(stub.snapshot_scan(scan).await).into_inner(), Vec::new());
    while let Some(page) = must(pages.message().await) {
        values.extend(page.entries.into_iter().map(|entry| entry.record.expect("a record").value));
    }
    assert_eq!(values, ["old", "old"]);

    let options = Some(gw::ReadOptions { with_checks: true, ..Default::default() });
    let checked = gw::GetRequest { table: CARTS.into(), options, ..Default::default() };
    let checked = gw::SnapshotGetRequest { snapshot: token.into(), get: Some(checked) };
    assert_eq!(refusal(stub.snapshot_get(checked).await).1, "INVALID_ARGUMENT");
}

async fn assert_a_token_grants_no_rights(cluster: &Cluster, login: &str, token: &str) {
    let mut ann = cluster.stub(Some(login));
    let own = must(ann.snapshot_get(get(token, CARTS, "ann/1")).await).into_inner();
    assert_eq!(own.record.expect("a record").value, "old");
    assert_eq!(refusal(ann.snapshot_get(get(token, CARTS, "bob/1")).await).0, Code::PermissionDenied);
    assert_eq!(refusal(ann.snapshot_get(get(token, ORDERS, "1")).await).0, Code::PermissionDenied);
    assert_eq!(refusal(ann.open_snapshot(opening(&[CARTS, ORDERS])).await).0, Code::PermissionDenied);
    let scan = gw::ScanRequest { table: CARTS.into(), span: prefix("bob/"), ..Default::default() };
    let scan = gw::SnapshotScanRequest { snapshot: token.into(), scan: Some(scan) };
    assert_eq!(refusal(ann.snapshot_scan(scan).await).0, Code::PermissionDenied);

    let (http, tables) = (&cluster.dev.http, format!("/v1/snapshots/{token}/tables"));
    assert_eq!(ask(http, login, &format!("GET {tables}/{CARTS}/kv/ann/1"), "").await, (200, json!("old")));
    for (request, body) in [
        (format!("GET {tables}/{CARTS}/kv/bob/1"), ""),
        (format!("GET {tables}/{ORDERS}/kv/1"), ""),
        (format!("GET {tables}/{CARTS}/scan"), ""),
        (format!("POST {tables}/{CARTS}/get"), r#"{"keys": ["ann/1", "bob/1"]}"#),
    ] {
        assert_eq!(
            http_refusal(http, login, &request, body).await,
            (403, json!("PERMISSION_DENIED")),
            "{request}"
        );
    }
}

async fn assert_a_second_proxy_serves_its_own_tables(cluster: &Cluster, token: &str) {
    let any_port = || "127.0.0.1:0".to_owned();
    let config = undb_proxy::Config {
        resp: any_port(),
        http: any_port(),
        grpc: Some(any_port()),
        endpoints: vec![cluster.dev.api.clone()],
        token_file: Some(cluster.token_file.clone().into()),
        tables: vec![ORDERS.into()],
        ..Default::default()
    };
    let proxy = must(undb_proxy::start(config, Default::default(), store::shutdown()).await);
    let read = format!("GET /v1/snapshots/{token}/tables/{ORDERS}/kv/1");
    assert_eq!(ask(&proxy.http, TOKEN, &read, "").await, (200, json!("old")));
    let bearer = Bearer::new(Some(TOKEN)).expect("a token");
    let mut stub =
        Stub::new(rpc::auth_channel(proxy.grpc.as_deref().expect("a gateway"), bearer).expect("an address"));
    assert_eq!(refusal(stub.snapshot_get(get(token, CARTS, "ann/1")).await).0, Code::PermissionDenied);
    assert_eq!(refusal(stub.open_snapshot(opening(&[ORDERS, CARTS])).await).0, Code::PermissionDenied);
}

async fn assert_closed_and_malformed_tokens_are_refused(cluster: &Cluster, token: &str) {
    let (http, mut stub) = (&cluster.dev.http, cluster.stub(Some(TOKEN)));
    assert_eq!(ask(http, TOKEN, &format!("DELETE /v1/snapshots/{token}"), "").await.0, 204);
    must(stub.close_snapshot(gw::CloseSnapshotRequest { snapshot: token.into() }).await);
    for (token, http_status, grpc_status, code) in [
        (token, 410, Code::FailedPrecondition, "SNAPSHOT_EXPIRED"),
        ("nonsense", 400, Code::InvalidArgument, "INVALID_ARGUMENT"),
    ] {
        for request in [
            format!("GET /v1/snapshots/{token}/tables/{CARTS}/kv/ann/1"),
            format!("PUT /v1/snapshots/{token}"),
        ] {
            assert_eq!(
                http_refusal(http, TOKEN, &request, "").await,
                (http_status, json!(code)),
                "{request}"
            );
        }
        let (status, found, _) = refusal(stub.snapshot_get(get(token, CARTS, "ann/1")).await);
        assert_eq!((status, found.as_str()), (grpc_status, code));
    }
    assert_eq!(refusal(stub.snapshot_get(get("", CARTS, "ann/1")).await).1, "INVALID_ARGUMENT");
}

async fn assert_the_sdk_only_reads_a_snapshot(client: &Client, orders: &Table) {
    let snapshot = must(client.snapshot(&[orders]).await);
    must(orders.put("1", "newest").await);
    let at = must(orders.at(&snapshot));
    assert_eq!(must(at.get("1").await).expect("a record").value, "new");
    let mut scan = must(at.scan(ScanOptions::all()));
    for refused in [
        at.put("1", "lost").await.map(drop),
        at.delete_range(Span::All).await.map(drop),
        at.get_checked(["1"]).await.map(drop),
        scan.next_page_checked().await.map(drop),
        at.changes(Span::All, ChangesFrom::Now).await.map(drop),
    ] {
        let error = refused.expect_err("not a plain read");
        // Without a gateway, the store is the one that refuses checks.
        let is_clear =
            ["read-only", "can return checks"].iter().any(|words| error.to_string().contains(words));
        assert!(error.code() == ErrorCode::InvalidArgument && is_clear, "{error}");
    }
    assert_eq!(must(orders.get("1").await).expect("a record").value, "newest");
    must(snapshot.close().await);
    assert_eq!(at.get("1").await.expect_err("closed").code(), ErrorCode::SnapshotExpired);
}

/// The replaced table is not the first of the snapshots, whose name their tokens have.
async fn assert_the_snapshot_of_a_replaced_table_expires(cluster: &Cluster, clients: [&Client; 2]) {
    let mut snapshots = Vec::new();
    for client in clients {
        let (carts, orders) = (must(client.table(CARTS).await), must(client.table(ORDERS).await));
        snapshots.push(must(client.snapshot(&[&carts, &orders]).await));
    }
    cluster.run(&["delete", "table", ORDERS], "");
    cluster.apply("Table", ORDERS, "{replication: {factor: 1}}");
    for (client, snapshot) in clients.into_iter().zip(snapshots) {
        let read_later = async || {
            let orders = client.table(ORDERS).await.map_err(|error| error.to_string())?;
            // Only the new table lacks this record.
            match orders.get("1").await {
                Ok(None) => Ok(orders),
                found => Err(format!("{found:?}")),
            }
        };
        let orders = eventually("the client reads the new table", read_later).await;
        let error = snapshot.get(&orders, "1").await.expect_err("the table was replaced");
        assert_eq!(error.code(), ErrorCode::SnapshotExpired, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_token_reads_one_moment_through_any_proxy_and_grants_no_rights() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    cluster.apply("Table", CARTS, "{partitioning: {type: range, splitKeys: [b]}, replication: {factor: 1}}");
    cluster.apply("Table", ORDERS, "{replication: {factor: 1}}");
    cluster.apply("Tenant", "shop", "{tables: [shop-*]}");
    cluster.apply("AccessPolicy", "ann", "{tenant: shop, subjects: [{user: ann}], rules: [{tables: [shop-carts], prefixes: [ann/], role: read}]}");
    cluster.run(&["access", "add-user", "ann", "--tenant", "shop"], "");
    let ann = cluster.run(&["access", "token", "ann"], "");
    let options = Options::gateway([&cluster.gateway]).token(Some(TOKEN.into())).timeouts(patient_timeouts());
    let client = must(Client::connect(options).await);
    let open = async |name: &str| {
        eventually("the table opens", async || client.table(name).await.map_err(|error| error.to_string()))
            .await
    };
    let (orders, carts) = (open(ORDERS).await, open(CARTS).await);
    let set_paged = |end: &str| {
        let flags = ["resp", "--proxy", &cluster.dev.resp, "--token-file", &cluster.token_file];
        let command = [&flags[..], &["setrange", "paged", "40000", end]].concat();
        until("the proxy answers", || undb(&command).code == 0);
    };

    write_all(&carts, &orders, "old").await;
    set_paged("old");
    let tables = json!({"tables": [CARTS, ORDERS, "default"]}).to_string();
    let open = async || match ask(&cluster.dev.http, TOKEN, "POST /v1/snapshots", &tables).await {
        (201, opened) => Ok(opened),
        (status, error) => Err(format!("{status}: {error}")),
    };
    let opened = eventually("a snapshot opens", open).await;
    let token = opened["snapshot"].as_str().expect("a token");
    write_all(&carts, &orders, "new").await;
    must(carts.put("ann/2", "new").await);
    set_paged("new");

    assert_http_reads_old_values(&cluster.dev.http, token).await;
    assert_gateway_reads_old_values(&mut cluster.stub(Some(TOKEN)), token).await;
    assert_a_token_grants_no_rights(&cluster, ann.trim(), token).await;
    assert_a_second_proxy_serves_its_own_tables(&cluster, token).await;
    assert_closed_and_malformed_tokens_are_refused(&cluster, token).await;
    assert_the_sdk_only_reads_a_snapshot(&client, &orders).await;

    let options = Options::new([&cluster.dev.api]).token(Some(TOKEN.into())).timeouts(patient_timeouts());
    let direct = must(Client::connect(options).await);
    let orders = must(direct.table(ORDERS).await);
    must(orders.put("1", "new").await);
    assert_the_sdk_only_reads_a_snapshot(&direct, &orders).await;
    assert_the_snapshot_of_a_replaced_table_expires(&cluster, [&client, &direct]).await;
}
