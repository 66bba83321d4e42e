//! Text from users stays text, and bad input gets a clear error.

use super::browser::{Console, HOST, ORIGIN, encoded, pages};
use super::cluster::{ADMIN, Cluster, heat, table};
use std::collections::BTreeSet;

const HOSTILE: &str = "\"'><x y=z>&lt;`$(id)`/?#%|\r\n\u{202e}";

async fn hostile_console() -> Console {
    let mut cluster = Cluster::new(vec![table(1, HOSTILE, 2)], 3);
    (cluster.text, cluster.problems) = (HOSTILE.into(), vec![format!("store 1 {HOSTILE}")]);
    let table = &mut cluster.tables[0];
    (table.store_cluster, table.engine, table.hot_keys) =
        (HOSTILE.into(), HOSTILE.into(), vec![HOSTILE.into()]);
    table.heat = heat(&[("", Some(1)), (HOSTILE, Some(9))]);
    for store in cluster.stores.iter_mut().filter_map(|status| status.store.as_mut()) {
        [store.address, store.zone, store.store_cluster] = [HOSTILE; 3].map(str::to_owned);
    }
    Console::new(cluster, false).await
}

#[tokio::test(start_paused = true)]
async fn hostile_text_stays_text_on_every_page() {
    let console = hostile_console().await;
    let mut paths = pages(HOSTILE, HOSTILE);
    for path in &paths {
        console.json(path, "").await;
    }
    paths.extend(
        ["/tables?q=", "/tables?sort=", "/tables?page=", "/stores/"]
            .map(|start| format!("{start}{}", encoded(HOSTILE))),
    );
    paths.push(format!("/tables?{}=1", encoded(HOSTILE)));
    for path in paths {
        let page = console.get(&path, "").await;
        assert!(page.body.contains("&lt;x"), "{path} does not show the text: {}", page.body);
        // The policy forbids inline styles and scripts, so they would not work either.
        for markup in ["<x", "\"'", "y=z>", " style=", "<script>"] {
            assert!(!page.body.contains(markup), "{path} contains {markup}");
        }
        assert!(page.header("content-security-policy").starts_with("default-src 'self';"), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_link_stays_on_this_host_and_leads_to_a_page() {
    let console = hostile_console().await;
    let mut links = BTreeSet::new();
    for path in pages(HOSTILE, HOSTILE) {
        let body = console.get(&path, "").await.body;
        for rest in body.split(" href=\"").skip(1).chain(body.split(" src=\"").skip(1)) {
            let link = rest.split('"').next().expect("a value").replace("&amp;", "&");
            match link.chars().next() {
                Some('#') => {}
                Some('?') => links.extend([format!("{}{link}", path.split('?').next().expect("a path"))]),
                _ => links.extend([link]),
            }
        }
    }
    assert!(links.len() > 100, "only {} links", links.len());
    for link in links {
        assert!(link.starts_with('/') && !link.starts_with("//"), "{link}");
        assert_eq!(console.get(&link, "").await.status, 200, "{link}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_quotes_the_name_for_the_shell() {
    let console = Console::new(Cluster::new(vec![table(1, "a;b'c", 1)], 3), false).await;
    console.get("/tables/a;b'c", "").await.assert_has(200, &[r"undb describe table 'a;b'\''c'"]);
}

#[tokio::test(start_paused = true)]
async fn bad_parameters_are_named_with_what_is_allowed() {
    let console = Console::new(Cluster::new(vec![table(1, "orders", 1)], 3), false).await;
    let long = format!("/tables?q={}", "x".repeat(101));
    for (path, status, text) in [
        ("/tables?sort=colour", 400, "must be one of name, state"),
        ("/tables?order=up", 400, "must be one of asc, desc"),
        ("/tables?page=0", 400, "1 or greater"),
        ("/tables?page=99999999999999999999", 400, "a whole number"),
        ("/tables?q=a&q=b", 400, "is given twice"),
        ("/tables?range=1h", 400, "this page accepts q, sort, order, page, format"),
        ("/tables?format=xml", 400, "must be one of html, json"),
        (long.as_str(), 400, "the limit is 100"),
        ("/?range=-1h", 400, "must be one of 15m, 1h"),
        ("/heatmap?range=400d", 400, "24h, 7d."),
        ("/heatmap?metric=cpu", 400, "requests, reads"),
        ("/shards?store=one", 400, "a whole number"),
        ("/stores/-1", 400, "is not an id"),
        ("/tables/%ff", 400, "not valid UTF-8"),
        ("/stores/9", 404, "There is no store 9"),
        ("/shards/9", 404, "There is no shard 9"),
        ("/tables/other", 404, "No table"),
        ("/storeclusters/other", 404, "StoreCluster of this name"),
        ("/absent", 404, "There is no page"),
    ] {
        console.get(path, "").await.assert_has(status, &[text]);
    }
    console
        .get("/tables?page=x&format=json", "")
        .await
        .assert_has(400, &["{\"error\":\"The parameter `page`"]);
}

#[tokio::test(start_paused = true)]
async fn a_login_returns_only_to_this_host() {
    let console = Console::new(Cluster::new(Vec::new(), 3), true).await;
    for (next, expected) in [
        ("/tables?q=a", "/tables?q=a"),
        ("//other.example", "/"),
        ("/\\other.example", "/"),
        ("/\t/other.example", "/"),
        ("https://other.example", "/"),
        ("/a\r\nset-cookie: b", "/"),
    ] {
        let form = format!("token={ADMIN}&next={}", encoded(next));
        assert_eq!(console.send("/login", &[HOST, ORIGIN], Some(&form)).await.header("location"), expected);
    }
}
