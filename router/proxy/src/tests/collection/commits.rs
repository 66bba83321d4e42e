//! Commits that fail, or that must not happen.

use super::{KEY, call, context, push, transact};
use crate::Failure;
use crate::collection::{End, KIND_PAGE, List};
use crate::command::Context;
use crate::keyspace::{Keyspace, Walk};
use crate::memory::Memory;
use crate::resp::Reply;
use crate::room::Room;
use crate::tests::Client;
use bytes::Bytes;
use std::sync::Arc;
use undb_sdk::{Batch, Key, Mutation, PutOptions};

#[tokio::test]
async fn a_group_read_that_fails_at_its_second_stream_delivers_nothing_from_the_first() {
    let mut client = Client::new(None);
    for line in ["XADD a 1-1 f v", "XGROUP CREATE a g 0", "XGROUP CREATE b g 0 MKSTREAM"] {
        client.ask(line).await;
    }
    call(context(&client), &format!("XADD b 1-1 f {}", "x".repeat(5000))).await.expect("an id");
    client.memory.drop_fields("b".into(), Bytes::from_static(&[3])).await.expect("a table in memory");
    let read = call(context(&client), "XREADGROUP GROUP g c NOACK STREAMS a b > >").await;
    assert_eq!(read, Err(Failure::CORRUPT_COLLECTION));
    assert!(client.ask("XREADGROUP GROUP g c STREAMS a >").await.contains("1-1"));
}

#[tokio::test]
async fn a_list_whose_new_pages_are_flushed_before_its_commit_is_written_again() {
    let client = Client::new(None);
    let flush = async {
        while client.memory.len() < 100 {
            tokio::task::yield_now().await;
        }
        client.memory.clear().await.expect("a table in memory");
    };
    tokio::join!(push(&client, 1100), flush).0.expect("a commit");
    assert_eq!(call(context(&client), "LLEN k").await, Ok(Reply::Int(1100)));
    assert_eq!(call(context(&client), "LPOS k missing").await, Ok(Reply::Null));
}

#[tokio::test]
async fn a_refused_commit_leaves_no_pages_in_a_live_collection() {
    let client = Client::new(None);
    push(&client, 10).await.expect("a commit");
    let before = client.memory.len();
    let refused = transact(&client, move |cx| {
        Box::pin(async move {
            let put = |number| Mutation::put(Key::new(format!("s{number}"), ""), "v");
            cx.keys.write((0..undb_types::LARGE_BATCH_LEN_MAX).map(put).collect()).await?;
            let mut list = List::open_or_new(&cx, &KEY).await?;
            list.push(End::Left, &[Bytes::from_static(b"x")]).await?;
            list.save(&cx).await
        })
    });
    refused.await.expect_err("too much for one batch");
    assert_eq!(client.memory.len(), before);
}

#[tokio::test]
async fn a_user_who_cannot_write_adds_nothing_to_the_registry() {
    let (client, read_only) = (Client::new(None), Arc::new(Memory::default()));
    *read_only.writes_left.lock() = Some(0);
    let cx = Context { keys: read_only, ..context(&client) };
    call(cx, &format!("RPUSH k {}", "x".repeat(5000))).await.expect_err("no write succeeds");
    assert_eq!(client.memory.len(), 0);
}

#[tokio::test]
async fn a_page_with_the_same_id_under_another_key_is_another_page() {
    let client = Client::new(None);
    push(&client, 2).await.expect("a commit");
    let (records, _) = client.memory.walk(Walk::keys(None), 100).await.expect("a table in memory");
    let copies = records.into_iter().filter(|found| found.key.hash == KEY).map(|found| {
        let value =
            if found.record.kind == KIND_PAGE { b"\0\0\x05other"[..].into() } else { found.record.value };
        Mutation::put_with(Key::new("copy", found.key.sort), value, PutOptions::new().kind(found.record.kind))
    });
    client.memory.write(copies.collect::<Batch>()).await.expect("a table in memory");
    let cx = context(&client);
    assert_eq!(call(cx.clone(), "LINDEX copy 0").await, Ok(Reply::text("other")));
    assert_eq!(call(cx, "LINDEX k 0").await, Ok(Reply::text(&"x".repeat(3000))));
}

#[tokio::test]
async fn the_pages_that_a_command_reads_count_against_the_memory_of_all_clients() {
    let (client, room) = (Client::new(None), Arc::new(Room::new(0)));
    push(&client, 500).await.expect("a commit");
    let _others = room.unwritten(32 << 20);
    let cx = || Context { unwritten: Arc::new(room.unwritten(0)), ..context(&client) };
    assert!(call(cx(), "LRANGE k 0 -1").await.is_err_and(|failure| failure.0.starts_with("OOM")));
    assert!(call(cx(), "LRANGE k 0 9").await.is_ok());
}
