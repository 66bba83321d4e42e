//! Strings that are stored in pages. `tests::reference` compares their commands with Redis.

use super::{KEY, call, collect_everything, context, cost};
use crate::Failure;
use crate::keyspace::Keyspace;
use crate::resp::Reply;
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;
use undb_sdk::{Batch, Key, Mutation, PutOptions};

#[tokio::test]
async fn a_small_change_of_a_long_string_writes_and_reads_few_pages() {
    let mut client = Client::new(None);
    call(context(&client), &format!("SET k {} EX 9000", "x".repeat(2 << 20))).await.expect("a write");
    assert_eq!(client.memory.len(), 1);
    assert_eq!(client.ask("SETBIT k 0 1").await, ":0");
    for line in ["SETBIT k 9000000 1", "BITFIELD k SET u16 7995 7", "SETRANGE k 70000 y", "APPEND k y"] {
        let (records, bytes) = cost(&client, line).await;
        assert!((2..=4).contains(&records) && bytes < 16 << 10, "{line}: {records} records, {bytes} bytes");
    }
    for line in ["GETBIT k 9000000", "GETRANGE k 69000 71000", "STRLEN k", "BITFIELD_RO k GET u8 800000"] {
        *client.memory.others.lock() = (0..10).map(|_| Batch::new()).collect();
        client.memory.keys_max.store(0, Relaxed);
        call(context(&client), line).await.expect("a read");
        let reads = 10 - std::mem::take(&mut *client.memory.others.lock()).len();
        assert!(reads <= 4 && client.memory.keys_max.load(Relaxed) <= 2, "{line}: {reads} reads");
    }
    assert_eq!([client.ask("TYPE k").await, client.ask("TTL k").await], ["+string", ":9000"]);
    client.ask("SET k short").await;
    collect_everything(&client).await;
    assert_eq!(client.memory.len(), 1);
}

#[tokio::test]
async fn a_sparse_string_can_be_as_long_as_in_redis() {
    let mut client = Client::new(None);
    let (records, bytes) = cost(&client, "SETBIT k 4294967295 1").await;
    assert!(records == 1 && bytes < 1100, "{records} records, {bytes} bytes");
    for (line, reply) in [
        ("STRLEN k", ":536870912"),
        ("BITCOUNT k", ":1"),
        ("BITPOS k 1", ":4294967295"),
        ("GETRANGE k -2 -1", "$2 \0\u{1}"),
        (
            "GET k",
            "-ERR one command reads at most 60 MiB of a string; read a longer one in parts with GETRANGE",
        ),
        ("APPEND k x", "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        ("SETBIT k 4294967296 1", "-ERR bit offset is not an integer or out of range"),
    ] {
        assert_eq!(client.ask(line).await, reply, "{line}");
    }
}

#[tokio::test]
async fn a_string_that_exceeds_a_record_can_be_dumped_restored_and_combined() {
    let mut client = Client::new(None);
    client.ask("SETBIT k 140000000 1").await;
    let value = std::sync::Arc::new(undb_rdb::Value::String(
        context(&client).text(&KEY).await.expect("a read").expect("a string").value,
    ));
    let (cx, key) = (context(&client), "copy".into());
    let (expiry, existing) = (undb_sdk::Expiry::AtMs(4_102_444_800_000), crate::command::Existing::Refuse);
    crate::command::restore_value(&cx, &key, value, expiry, existing).await.expect("a write");
    assert_eq!(client.ask("BITOP OR both copy").await, ":17500001");
    assert_eq!(client.ask("BITPOS both 1").await, ":140000000");
    assert_eq!(client.ask("EXPIRETIME copy").await, ":4102444800");
}

#[tokio::test]
async fn a_reader_that_is_overtaken_by_a_write_starts_again_and_a_lost_page_is_an_error() {
    let mut client = Client::new(None);
    call(context(&client), &format!("SETRANGE k 0 {}", "x".repeat(40_000))).await.expect("a write");
    client.memory.drop_fields(KEY, "\u{3}".into()).await.expect("a table in memory");
    assert_eq!(call(context(&client), "GETRANGE k 0 0").await, Err(Failure::CORRUPT_COLLECTION));
    *client.memory.others.lock() =
        [Batch::new(), Batch::new().and(Mutation::put(Key::new("k", ""), "new"))].into();
    assert_eq!(call(context(&client), "GET k").await, Ok(Reply::text("new")));
    assert_eq!(client.ask("STRLEN k").await, ":3");
}

/// These are the bytes of format level 4, which every later version must read.
#[tokio::test]
async fn a_paged_string_of_level_4_can_be_read_and_keeps_its_content_type() {
    let mut client = Client::new(None);
    let top = b"\x01\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01\x01\
                \x0c\0\0\0\0\0\0\x9c\x40\0\0\0\x11\x0b\x01\0\x01\0\0\0\0\0\0\0\x07";
    let page = Key::new("k", &b"\x03\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07"[..]);
    let records = Batch::new()
        .and(Mutation::put_with(Key::new("k", ""), &top[..], PutOptions::new().kind(9)))
        .and(Mutation::put_with(page, &b"\0\x04\0\0\0\x02\x02ab"[..], PutOptions::new().kind(7)));
    client.memory.write(records).await.expect("a table in memory");
    assert_eq!(client.ask("GETRANGE k 1999 2002").await, "$4 \0ab\0");
    client.ask("SETBIT k 0 1").await;
    let text = context(&client).text(&KEY).await.expect("a read").expect("a string");
    assert_eq!((text.kind, text.value.len()), (17, 40_000));
}

#[tokio::test]
async fn a_read_of_a_paged_string_fetches_its_top_record_once() {
    let mut client = Client::new(None);
    client.ask("SETBIT k 9000000 1").await;
    client.memory.gets.store(0, std::sync::atomic::Ordering::Relaxed);
    assert_eq!(client.ask("GETBIT k 9000000").await, ":1");
    assert_eq!(client.memory.gets.load(std::sync::atomic::Ordering::Relaxed), 1);
}
