//! RENAME and COPY of hashes whose pages are written before the commit.

use super::{call, collect_everything, context};
use crate::resp::Reply;
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;

const LEN: usize = 1000;
/// The commit holds all pages with the shorter names, but not with the longer ones.
const NAME_LENS: [usize; 2] = [40, 4500];

/// Returns a client whose hash `k` has `LEN` fields, of which `#` is the first. The hash `far:k` has one field.
async fn two_hashes(name_len: usize) -> Client {
    let mut client = Client::new(None);
    let padding = "n".repeat(name_len);
    let fields: String = (1..LEN).map(|n| format!(" {n}{padding} v")).collect();
    call(context(&client), &format!("HSET k # 0{fields}")).await.expect("a write");
    client.expect(&[("EXPIRE k 100000", ":1"), ("HSET far:k old 1", ":1")]).await;
    client
}

/// Returns the number of stored fields, which must be what the header says.
async fn len(client: &Client, key: &str) -> usize {
    let Ok(Reply::Array(values)) = call(context(client), &format!("HVALS {key}")).await else {
        panic!("no hash")
    };
    assert_eq!(call(context(client), &format!("HLEN {key}")).await, Ok(Reply::Int(values.len() as i64)));
    values.len()
}

#[tokio::test]
async fn a_rename_that_stops_at_any_write_has_happened_entirely_or_not_at_all() {
    for name_len in NAME_LENS {
        for writes in 0.. {
            let client = two_hashes(name_len).await;
            *client.memory.writes_left.lock() = Some(writes);
            let is_renamed = call(context(&client), "RENAME k far:k").await.is_ok();
            let has_finished = client.memory.writes_left.lock().take() > Some(0);
            collect_everything(&client).await;
            let found = [len(&client, "k").await, len(&client, "far:k").await];
            assert_eq!(found, if is_renamed { [0, LEN] } else { [LEN, 1] }, "{writes} writes");
            let loser = if is_renamed { "k" } else { "far:k" };
            assert!(client.memory.in_prefix(&loser.into(), &[3]).is_empty(), "{writes} writes");
            if has_finished {
                assert!(is_renamed);
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_rename_loses_no_write_to_its_source() {
    for name_len in NAME_LENS {
        'steps: for step in 0.. {
            let mut client = two_hashes(name_len).await;
            client.memory.lacks_turns.store(true, Relaxed);
            let mut rename = Box::pin(call(context(&client), "RENAME k far:k"));
            for _ in 0..step {
                if futures::poll!(&mut rename).is_ready() {
                    assert!(step > 1);
                    break 'steps;
                }
            }
            let is_before = client.ask("HSET k # 1").await == ":0";
            assert_eq!(rename.await, Ok(Reply::OK));
            assert_eq!(
                client.ask("HGET far:k #").await,
                if is_before { "$1 1" } else { "$1 0" },
                "step {step}"
            );
            assert_eq!(len(&client, "far:k").await, LEN);
        }
    }
}

#[tokio::test]
async fn a_copy_is_ordered_with_the_other_commands_of_its_transaction() {
    for name_len in NAME_LENS {
        let mut client = two_hashes(name_len).await;
        client.expect(&[("COPY k far:k", ":0"), ("COPY k c", ":1"), ("TTL c", ":100000")]).await;
        for line in
            ["MULTI", "HSET k a 1", "HDEL k #", "RENAME k t", "HINCRBY t a 1", "RENAME t c", "HMGET c a #"]
        {
            client.ask(line).await;
        }
        client.expect(&[("EXEC", "*6 :1 :1 +OK :2 +OK *2 $1 2 $-1"), ("EXISTS k t", ":0")]).await;
        collect_everything(&client).await;
        assert_eq!([len(&client, "c").await, client.memory.in_prefix(&"k".into(), &[]).len()], [LEN, 0]);
    }
}
