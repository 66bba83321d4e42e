//! Hashes in the form of level 5: how they are written until an upgrade is finalized, and their conversion.

use super::{KEY, call, collect_everything, context, cost};
use crate::Failure;
use crate::collection::{Header, HeaderState};
use crate::command::top;
use crate::keyspace::Keyspace;
use crate::resp::Reply;
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;
use undb_redis::conversion::{convert_hash, free_orphaned_fields};
use undb_sdk::{Batch, Expiry, Key, Mutation, PutOptions};

fn hset(count: usize, value: &str) -> String {
    (0..count).fold("HSET k".to_owned(), |line, n| line + &format!(" f{n:04} {value}"))
}

async fn header(client: &Client) -> Option<Header> {
    Header::decode(&client.memory.get(vec![top(&KEY)], true).await.expect("a read").pop()??.value)
}

async fn all(client: &Client) -> Vec<(Reply, Reply)> {
    let Ok(Reply::Map(fields)) = call(context(client), "HGETALL k").await else { panic!("no fields") };
    assert_eq!(call(context(client), "HLEN k").await, Ok(Reply::Int(fields.len() as i64)));
    fields
}

/// Does what the sweep does with the key.
async fn convert(client: &Client) -> Result<(), Failure> {
    client.memory.is_at_level_5.store(false, Relaxed);
    if let Some(header) = header(client).await {
        convert_hash(&context(client), &KEY, header).await?;
    }
    free_orphaned_fields(&context(client), &KEY).await
}

#[tokio::test]
async fn no_field_expires_before_its_hash_and_only_a_large_hash_is_registered() {
    for (len, written, registered) in [(64, 65, 0), (65, 1, 1), (2000, 1, 1)] {
        let client = Client::at_level_5();
        client.memory.default_ttl_ms.store(10_000, Relaxed);
        // The hash grows while its fields have the table's default expiry.
        for count in [10, len] {
            call(context(&client), &hset(count, "v")).await.expect("a write");
        }
        assert_eq!(client.memory.len(), len + 1 + registered);
        for line in ["EXPIRE k 5", "PERSIST k", "EXPIRE k 100"] {
            assert_eq!(cost(&client, line).await.0, written, "{line}");
        }
        client.memory.now_ms.fetch_add(99_000, Relaxed);
        assert_eq!(all(&client).await.len(), len);
        collect_everything(&client).await;
        assert_eq!(client.memory.live_len(), 0);
    }
}

#[tokio::test]
async fn a_replaced_hash_leaves_no_field() {
    for lines in [
        &["SET k v"][..],
        &["HSET k h 1", "SET k v"],
        &["DEL k", "HSET k a 1", "DEL k", "RPUSH k v"],
        &["SET a v", "RENAME a k"],
    ] {
        let mut client = Client::at_level_5();
        client.ask("HSET k f secret g secret").await;
        client.pipeline(lines).await;
        assert_eq!(client.memory.len(), 1, "{lines:?}");
    }
}

#[tokio::test]
async fn a_conversion_that_stops_at_any_write_keeps_every_field_and_the_ttl() {
    for (len, value) in
        [(3, "v".to_owned()), (60, "v".repeat(2000)), (1900, "v".to_owned()), (1100, "v".repeat(8000))]
    {
        for writes in 0.. {
            let mut client = Client::at_level_5();
            for line in [hset(len, &value), "EXPIRE k 4000".to_owned()] {
                call(context(&client), &line).await.expect("a write");
            }
            let before = all(&client).await;
            client.memory.is_full.store(true, Relaxed);
            *client.memory.writes_left.lock() = Some(writes);
            let is_done = convert(&client).await.is_ok();
            *client.memory.writes_left.lock() = None;
            assert!(all(&client).await == before);
            convert(&client).await.expect("a full table is converted too");
            assert_eq!((header(&client).await, client.ask("TTL k").await), (None, ":4000".into()));
            collect_everything(&client).await;
            assert!(all(&client).await == before);
            assert!(client.memory.in_prefix(&KEY, &[1]).is_empty());
            collect_everything(&client).await;
            assert_eq!(client.memory.live_len(), 0);
            if is_done {
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_conversion_keeps_what_is_written_at_any_of_its_steps() {
    for (len, line) in
        [10, 1200].into_iter().flat_map(|len| ["HSET k f0001 new", "HDEL k f0001"].map(|line| (len, line)))
    {
        for step in 0.. {
            let mut client = Client::at_level_5();
            call(context(&client), &hset(len, "old")).await.expect("a write");
            client.memory.lacks_turns.store(true, Relaxed);
            let mut conversion = Box::pin(convert(&client));
            let mut is_done = false;
            for _ in 0..step {
                is_done = is_done || futures::poll!(&mut conversion).is_ready();
            }
            if is_done {
                break;
            }
            call(context(&client), line).await.expect("a write");
            conversion.await.expect("a conversion");
            assert_eq!(
                client.ask("HGET k f0001").await,
                if line.contains("new") { "$3 new" } else { "$-1" },
                "step {step}"
            );
            assert_eq!(header(&client).await, None);
        }
    }
}

#[tokio::test]
async fn a_read_starts_again_if_the_hash_is_replaced_after_its_header_was_read() {
    for (line, reply) in [
        ("HGETALL k", "*2 $1 f $3 new"),
        ("HVALS k", "*1 $3 new"),
        ("HSCAN k 0", "*2 $1 0 *2 $1 f $3 new"),
        ("HRANDFIELD k", "$1 f"),
        ("HGET k f", "$3 new"),
    ] {
        let mut client = Client::at_level_5();
        client.ask("HSET k f old").await;
        let old = header(&client).await.expect("a header");
        let new = Header { generation: old.generation + 1, ..old };
        let replacement = Batch::new()
            .and(new.put(&KEY, Expiry::Forever))
            .and(Mutation::delete(old.field(&KEY, b"f")))
            .and(Mutation::put_with(new.field(&KEY, b"f"), "new", PutOptions::new().kind(2)));
        client.memory.others.lock().push_back(replacement);
        assert_eq!(client.ask(line).await, reply, "{line}");
    }
}

#[tokio::test]
async fn fields_without_a_header_are_freed() {
    let mut client = Client::at_level_5();
    client.ask("HSET k f v").await;
    let field = |generation| {
        let key = Header { generation, len: 1, state: HeaderState::ExpiringFields }.field(&KEY, b"f");
        Mutation::put_with(key, "old", PutOptions::new().kind(2).expiry(Expiry::Forever))
    };
    client.memory.write([0, 7].map(field).into_iter().collect()).await.expect("a table in memory");
    free_orphaned_fields(&context(&client), &KEY).await.expect("a table in memory");
    assert_eq!((client.memory.len(), client.ask("HGET k f").await), (2, "$1 v".into()));
}

#[tokio::test]
async fn a_field_can_expire_only_at_level_6_which_converts_its_hash() {
    let mut client = Client::at_level_5();
    client.expect(&[("HSET k f 1 g 2", ":2"), ("EXPIRE k 900", ":1"), ("HTTL k FIELDS 1 f", "*1 :-1")]).await;
    assert!(client.ask("HEXPIRE k 5 FIELDS 1 f").await.contains("finalized"));
    client.memory.is_at_level_5.store(false, Relaxed);
    client
        .expect(&[
            ("HEXPIRE k 5 FIELDS 1 f", "*1 :1"),
            ("TTL k", ":900"),
            ("HGETALL k", "*4 $1 f $1 1 $1 g $1 2"),
        ])
        .await;
    assert_eq!(client.memory.len(), 1);
}

/// These are the bytes of format level 4, which every later version must read.
#[tokio::test]
async fn hashes_of_level_4_can_be_read() {
    for (last, state) in
        [(0, HeaderState::Registered), (1, HeaderState::Converting), (2, HeaderState::Copying)]
    {
        let mut client = Client::new(None);
        let header = [&b"\x02\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01"[..], &[last]].concat();
        let prefix = undb_types::redis_kind::parts_prefix(1, &header).expect("a prefix");
        assert_eq!(prefix, b"\x01\0\0\0\0\0\0\0\x09");
        let records = Batch::new()
            .and(Mutation::put_with(Key::new("k", ""), header.clone(), PutOptions::new().kind(1)))
            .and(Mutation::put_with(
                Key::new("k", [&prefix[..], b"f"].concat()),
                "v",
                PutOptions::new().kind(2),
            ));
        client.memory.write(records).await.expect("a table in memory");
        assert_eq!(client.ask("HGETALL k").await, "*2 $1 f $1 v");
        assert_eq!(Header { generation: 9, len: 1, state }.encode(), header);
    }
}
