//! The key browser reads with the viewer's token, and turns bytes into text and back without loss.

use super::browser::{Console, encoded};
use super::cluster::{Cluster, table, user_token};

#[tokio::test(start_paused = true)]
async fn a_user_reads_only_with_its_own_token_and_nothing_is_cached() {
    let console =
        Console::new(Cluster::new(vec![table(1, "shop-a", 1), table(2, "bank-b", 1)], 3), true).await;
    let cookie = console.log_in(&user_token("shop")).await;
    let own = console.get("/keys?table=shop-a", &cookie).await;
    own.assert_has(200, &[r"<code>text\\\xff</code>"]);
    assert!(!own.body.contains("bank-b"), "the suggestions name another tenant's table");
    console.get("/keys?table=bank-b&format=json", &cookie).await.assert_has(403, &["may not read"]);
    console.cluster.lock().revoked.push(user_token("shop"));
    console.get("/keys?table=shop-a&format=json", &cookie).await.assert_has(401, &[]);
}

#[tokio::test(start_paused = true)]
async fn a_key_as_it_is_shown_selects_the_same_bytes() {
    let mut cluster = Cluster::new(vec![table(1, "t", 1)], 3);
    cluster.text = "é\n\u{202e}".into();
    let console = Console::new(cluster, false).await;
    let shown = console.json("/keys?table=t", "").await["keys"]["rows"][0]["key"].take();
    assert_eq!(shown, r"é\x0a\xe2\x80\xae\\\xff");
    console.json(&format!("/keys?table=t&key={}", encoded(shown.as_str().expect("text"))), "").await;
    let asked = console.cluster.lock().calls.pop().expect("a call");
    assert_eq!(asked, r#"records Within(b"\xc3\xa9\n\xe2\x80\xae\\\xff", b"") None"#);
    console.get("/keys?table=t&prefix=a%5Cq", "").await.assert_has(400, &["invalid escape"]);
}
