//! Commands on more keys than one transaction takes.

use super::{call, context};
use crate::resp::Reply;
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;
use undb_sdk::{Batch, Mutation};
use undb_types::{LARGE_BATCH_LEN_MAX, TRANSACTION_RECORDS_MAX};

async fn assert_refused(client: &Client, line: &str) {
    let writes = client.memory.writes();
    let text = call(context(client), line).await.expect_err("it exceeds a transaction").0;
    assert!(text.starts_with("ERR ") && text.contains("split it into commands"), "{text}");
    assert_eq!(client.memory.writes(), writes);
}

#[tokio::test]
async fn mget_and_exists_read_one_moment_past_the_limits_of_a_transaction() {
    let keys = format!("a{} far:a", " x".repeat(TRANSACTION_RECORDS_MAX));
    for name in ["EXISTS", "MGET"] {
        let mut client = Client::new(None);
        client.memory.keeps_snapshots.store(true, Relaxed);
        client.ask("MSET a old far:a old").await;
        client.memory.others.lock().push_back(["a", "far:a"].into_iter().map(Mutation::delete).collect());
        match call(context(&client), &format!("{name} {keys}")).await.expect("a read") {
            Reply::Array(found) => {
                let old = Reply::Bulk("old".into());
                assert_eq!(
                    (found.len(), found.first(), found.last()),
                    (TRANSACTION_RECORDS_MAX + 2, Some(&old), Some(&old))
                );
            }
            count => assert_eq!(count, Reply::Int(2)),
        }
        assert_eq!(client.memory.len(), 0, "the keys were deleted during the read");
    }
}

#[tokio::test]
async fn a_large_mget_reads_a_paged_string_at_the_moment_of_its_other_keys() {
    let mut client = Client::new(None);
    client.memory.keeps_snapshots.store(true, Relaxed);
    client.expect(&[("SETRANGE paged 40000 end", ":40003"), ("SET far:a old", "+OK")]).await;
    let line = format!("MGET paged{} far:a", " x".repeat(LARGE_BATCH_LEN_MAX));
    // The write follows the reads of the sizes and of the top records.
    let reads = (LARGE_BATCH_LEN_MAX + 2).div_ceil(256);
    let pages =
        client.memory.in_prefix(&"paged".into(), b"").into_iter().filter(|found| !found.key.sort.is_empty());
    let puts = ["paged", "far:a"].map(|key| Mutation::put(key, "new"));
    let write = pages.map(|page| Mutation::delete(page.key)).chain(puts).collect();
    *client.memory.others.lock() = (0..reads).map(|_| Batch::new()).chain([write]).collect();
    let Ok(Reply::Array(found)) = call(context(&client), &line).await else { panic!("MGET has failed") };
    let new = Reply::Bulk("new".into());
    assert_eq!((found.first(), found.last()), (Some(&new), Some(&new)));
}

#[tokio::test]
async fn a_command_past_the_limits_is_refused_without_effect() {
    let mut client = Client::new(None);
    assert_eq!(call(context(&client), "MSET 0 old far:0 old").await, Ok(Reply::OK));
    let keys: String = (0..=TRANSACTION_RECORDS_MAX).map(|n| format!(" {n}")).collect();
    let pairs: String = (0..3).map(|n| format!(" {n} {}", "x".repeat(11 << 20))).collect();
    for line in [format!("MSET{pairs}"), format!("DEL{keys}"), format!("EXISTS{keys}")] {
        assert_refused(&client, &line).await;
    }
    assert_eq!(client.ask("MGET 0 far:0").await, "*2 $3 old $3 old");
}

#[tokio::test]
async fn keys_and_dbsize_read_one_moment_of_a_table_with_several_pages() {
    for line in ["KEYS *moved", "DBSIZE"] {
        let client = Client::new(None);
        client.memory.keeps_snapshots.store(true, Relaxed);
        let pairs: String = (0..10_000).map(|n| format!(" k{n} v")).collect();
        call(context(&client), &format!("MSET z-moved v{pairs}")).await.expect("a write");
        // Once the snapshot is open, a key moves from the last page to the first.
        let rename = Batch::new().and(Mutation::delete("z-moved")).and(Mutation::put("a-moved", "v"));
        client.memory.others.lock().push_back(rename.and(Mutation::put("new", "v")));
        let expected =
            if line == "DBSIZE" { Reply::Int(10_001) } else { Reply::Array(vec![Reply::text("z-moved")]) };
        assert_eq!(call(context(&client), line).await, Ok(expected));
        assert_eq!(client.memory.len(), 10_002, "the table was changed during the read");
        client.memory.keeps_snapshots.store(false, Relaxed);
        assert!(call(context(&client), line).await.is_err_and(|failure| failure.0.contains("use SCAN")));
    }
}
