//! Logins, and what each viewer may see.

use super::browser::{Console, HOST, ORIGIN, as_json, pages};
use super::cluster::{ADMIN, CLIENT, Cluster, Control, heat, table, user_token};
use std::time::Duration;
use tokio::time::advance;

async fn two_tenants() -> Console {
    let mut cluster = Cluster::new(vec![table(1, "bank-secret", 2), table(2, "shop-orders", 2)], 3);
    cluster.problems = vec!["table bank-secret is being created".into()];
    cluster.tables[0].heat = heat(&[("", Some(1)), ("secret-key", Some(9))]);
    Console::new(cluster, true).await
}

#[tokio::test(start_paused = true)]
async fn no_path_gives_away_a_table_name_without_a_token() {
    let console = two_tenants().await;
    console.get("/tables", &console.log_in(ADMIN).await).await.assert_has(200, &["bank-secret"]);
    for path in
        pages("bank-secret", "default").into_iter().chain(["/tables/missing".into(), "/missing".into()])
    {
        for header in
            [("cookie", ""), ("cookie", "undb_session_7383=guess"), ("authorization", "Bearer guess")]
        {
            let page = console.send(&path, &[HOST, header], None).await;
            assert_eq!((page.status, page.body.as_str()), (303, ""), "{path}");
            assert!(page.header("location").starts_with("/login?next="), "{path}");
            let json = console.send(&as_json(&path), &[HOST, header], None).await;
            assert!(json.status == 401 && !json.body.contains("secret"), "{path}: {}", json.body);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_path_gives_away_a_table_name_to_another_tenant() {
    let console = two_tenants().await;
    let (admin, shop) = (console.log_in(ADMIN).await, console.log_in(&user_token("shop")).await);
    for control in [Control::Answers, Control::Fails] {
        console.cluster.lock().control = control;
        console.usage.record_error("cannot read bank-secret".into());
        advance(Duration::from_secs(5)).await;
        let own = ["/shards/1000?table=shop-orders", "/shards?table=shop-orders&id=1000", "/tables?q=bank"];
        for path in pages("bank-secret", "default").into_iter().chain(own.map(str::to_owned)) {
            for path in [as_json(&path), path] {
                // The administrator's answers are cached first.
                console.get(&path, &admin).await;
                let page = console.get(&path, &shop).await;
                let other = console.get(&path.replace("bank-secret", "bank-absent"), &shop).await;
                // Only the viewer's own query may be repeated, and an existing table looks like a missing one.
                let unechoed = page.body.replace("?table=bank-secret", "?table=bank-absent");
                let unechoed = unechoed
                    .replace(r#"name="table" value="bank-secret""#, r#"name="table" value="bank-absent""#);
                assert!(
                    !unechoed.contains("secret") && !unechoed.contains("store-1.undb"),
                    "{path}: {unechoed}"
                );
                assert_eq!((page.status, unechoed), (other.status, other.body), "{path}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_user_sees_its_own_tables_and_makes_no_call_that_is_refused() {
    let console = two_tenants().await;
    let shop = console.log_in(&user_token("shop")).await;
    for path in [
        "/",
        "/tables",
        "/tables/shop-orders",
        "/heatmap",
        "/shards",
        "/shards/2000?table=shop-orders",
        "/forecasts",
    ] {
        console.get(path, &shop).await.assert_has(200, &["shop-orders"]);
    }
    for path in [
        "/stores",
        "/stores/1",
        "/storeclusters",
        "/storeclusters/default",
        "/activity",
        "/links",
        "/tenants",
        "/plans",
        "/plans/plan-1",
    ] {
        console.get(path, &shop).await.assert_has(403, &["Only cluster administrators"]);
    }
    assert_eq!(console.json("/", &shop).await["tables"]["liveBytes"], 2 << 20);
    assert_eq!(console.cluster.lock().calls, ["get tables /", "get shards /shop-orders"]);
}

#[tokio::test(start_paused = true)]
async fn lost_rights_and_revoked_tokens_take_effect() {
    let (console, token) = (two_tenants().await, user_token("shop"));
    let shop = console.log_in(&token).await;
    console.get("/shards?table=shop-orders", &shop).await.assert_has(200, &[]);
    console.cluster.lock().tables.pop();
    advance(Duration::from_secs(5)).await;
    for path in ["/tables/shop-orders", "/heatmap?table=shop-orders", "/shards?table=shop-orders"] {
        console.get(path, &shop).await.assert_has(404, &[]);
    }
    console.cluster.lock().revoked.push(token);
    advance(Duration::from_secs(5)).await;
    console.get("/", &shop).await.assert_has(303, &[]);
    console.cluster.lock().control = Control::Fails;
    console.get("/", &shop).await.assert_has(303, &[]);
}

#[tokio::test(start_paused = true)]
async fn only_a_token_that_may_list_tables_logs_in() {
    let console = two_tenants().await;
    for (token, text) in
        [("", "not a token"), ("a%0Ab", "not a token"), ("guess", "unknown"), (CLIENT, "client token")]
    {
        let page = console.send("/login", &[HOST, ORIGIN], Some(&format!("token={token}"))).await;
        page.assert_has(401, &[text]);
        assert_eq!(page.header("set-cookie"), "");
    }
    let bearer = format!("Bearer {ADMIN}");
    console
        .send("/tables?format=json", &[HOST, ("authorization", &bearer)], None)
        .await
        .assert_has(200, &["bank-secret"]);
}

#[tokio::test(start_paused = true)]
async fn a_session_is_protected_and_ends() {
    let (console, form) = (two_tenants().await, format!("token={ADMIN}"));
    for headers in [
        &[HOST][..],
        &[HOST, ("origin", "http://localhost:8080")],
        &[HOST, ORIGIN, ("sec-fetch-site", "same-site")],
    ] {
        console
            .send("/login", headers, Some(&form))
            .await
            .assert_has(403, &["not sent from a page of this console"]);
    }
    let secure = console.send("/login", &[HOST, ("origin", "https://localhost:7383")], Some(&form)).await;
    assert!(secure.header("set-cookie").ends_with("; HttpOnly; SameSite=Strict; Secure"));

    let (first, second) = (console.log_in(ADMIN).await, console.log_in(ADMIN).await);
    let page = console.get("/", &first).await.body;
    assert!(!page.contains(ADMIN) && !first.contains(ADMIN));
    let form_token = &page.split_once("name=\"form_token\" value=\"").expect("a logout form").1[..64];
    let headers = [HOST, ORIGIN, ("cookie", first.as_str())];
    console.send("/logout", &headers, Some("form_token=guess")).await.assert_has(403, &[]);
    console.send("/logout", &headers, Some(&format!("form_token={form_token}"))).await.assert_has(303, &[]);
    assert_eq!((console.get("/", &first).await.status, console.get("/", &second).await.status), (303, 200));
    advance(Duration::from_secs(12 * 3600)).await;
    console.get("/", &second).await.assert_has(303, &[]);
}

#[tokio::test(start_paused = true)]
async fn without_tokens_only_requests_for_this_machine_are_served() {
    let console = Console::new(Cluster::new(vec![table(1, "orders", 1)], 3), false).await;
    console.get("/tables", "").await.assert_has(200, &["orders"]);
    for headers in [&[("host", "rebound.example:7383")][..], &[HOST, ("sec-fetch-site", "cross-site")]] {
        console.send("/tables", headers, None).await.assert_has(421, &["configure a token"]);
    }
}
