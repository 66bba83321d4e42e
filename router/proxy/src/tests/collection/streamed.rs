//! Commands that exceed a commit, and therefore copy their hash.

use super::busy::keep_writing;
use super::{KEY, call, collect_everything, context};
use crate::Failure;
use crate::command::{Hash, HashFormat, command};
use crate::keyspace::Keyspace;
use crate::resp::Reply;
use crate::tests::Client;
use bytes::Bytes;
use std::sync::atomic::Ordering::Relaxed;
use undb_sdk::{Batch, Expiry};

const MIB: usize = 1 << 20;

/// Returns a client whose hash has the fields `f0` to `f33` of 1 MiB each, and the counter `a`.
async fn large_hash() -> Client {
    let (client, hash) = (Client::new(None), Hash { len: 35, ..Hash::empty(7) });
    let value = Bytes::from(vec![b'x'; MIB]);
    let fields =
        (0..34).map(|n| hash.put_field(&KEY, format!("f{n}").as_bytes(), value.clone(), Expiry::Never));
    for put in
        fields.chain([hash.put_field(&KEY, b"a", "0".into(), Expiry::Never), hash.put(&KEY, Expiry::Never)])
    {
        client.memory.write(Batch::new().and(put)).await.expect("a table in memory");
    }
    client
}

/// Overwrites four fields with a shorter value, and adds five.
fn hset(client: &Client) -> impl Future<Output = Result<Reply, Failure>> + use<> {
    let value = Bytes::from(vec![b'y'; MIB - 1]);
    let fields = (30..39).flat_map(|n| [Bytes::from(format!("f{n}")), value.clone()]);
    let args = ["HSET".into(), KEY].into_iter().chain(fields).collect();
    command(b"HSET").expect("a command").call(context(client), args)
}

async fn assert_fields(client: &mut Client, is_changed: bool) {
    let len = if is_changed { 40 } else { 35 };
    assert_eq!(client.ask("HLEN k").await, format!(":{len}"));
    for n in 0..39 {
        let bytes = if is_changed && n >= 30 { MIB - 1 } else { usize::from(n < 34) * MIB };
        assert_eq!(client.ask(&format!("HSTRLEN k f{n}")).await, format!(":{bytes}"), "f{n}");
    }
    collect_everything(client).await;
    let is_registered = format_of(client).await != HashFormat::ExpiringFields;
    // An entry that was written just before a crash stays for as long as its generation does.
    assert!((len + 1 + usize::from(is_registered)..=len + 2).contains(&client.memory.len()));
}

async fn format_of(client: &Client) -> HashFormat {
    context(client).hash_at(&KEY).await.expect("a read").expect("a hash").format
}

#[tokio::test]
async fn a_copy_that_stops_at_any_write_leaves_the_old_or_the_new_hash_and_no_garbage() {
    for writes in 0.. {
        let mut client = large_hash().await;
        *client.memory.writes_left.lock() = Some(writes);
        let reply = hset(&client).await;
        let has_finished = client.memory.writes_left.lock().take() > Some(0);
        assert_fields(&mut client, reply.is_ok()).await;
        assert_eq!(hset(&client).await, Ok(Reply::Int(if reply.is_ok() { 0 } else { 5 })));
        assert_fields(&mut client, true).await;
        assert_eq!(format_of(&client).await, HashFormat::Registered);
        if has_finished {
            assert_eq!(reply, Ok(Reply::Int(5)));
            break;
        }
    }
}

#[tokio::test]
async fn a_copy_keeps_a_field_that_is_overwritten_at_any_step() {
    for step in 0.. {
        let mut client = large_hash().await;
        client.memory.lacks_turns.store(true, Relaxed);
        let mut write = Box::pin(hset(&client));
        for _ in 0..step {
            if futures::poll!(&mut write).is_ready() {
                assert!(step > 8);
                return;
            }
        }
        assert_eq!(call(context(&client), "HSET k a 1").await, Ok(Reply::Int(0)));
        assert_eq!(write.await, Ok(Reply::Int(5)));
        assert_eq!(client.ask("HGET k a").await, "$1 1", "step {step}");
        assert_fields(&mut client, true).await;
    }
}

#[tokio::test]
async fn a_copy_finishes_while_other_clients_keep_writing() {
    let mut client = large_hash().await;
    let mut writers = keep_writing(&context(&client), "HINCRBY k a 1");
    assert_eq!(hset(&client).await, Ok(Reply::Int(5)));
    writers.shutdown().await;
    assert_ne!(client.ask("HGET k a").await, "$1 0");
    assert_fields(&mut client, true).await;
}

#[tokio::test]
async fn a_full_table_accepts_a_removal_that_copies_the_hash() {
    let absent: String = (0..49_001).map(|n| format!(" {n}")).collect();
    let mut client = large_hash().await;
    client.ask("EXPIRE k 100000").await;
    client.memory.is_full.store(true, Relaxed);
    for (names, removed, len, format) in
        [("b", 0, ":35", HashFormat::ExpiringFields), ("a f0 f0", 2, ":33", HashFormat::Registered)]
    {
        assert_eq!(call(context(&client), &format!("HDEL k {names}{absent}")).await, Ok(Reply::Int(removed)));
        assert_eq!([client.ask("HLEN k").await, client.ask("TTL k").await], [len, ":100000"]);
        assert_eq!(format_of(&client).await, format);
    }
}

/// Returns a client whose hash has the field `a`, and 120 others whose names are more than one commit can check.
async fn hash_with_long_names() -> (Client, Vec<String>) {
    let client = Client::new(None);
    let names: Vec<String> = (0..120).map(|n| format!("{n}{}", "n".repeat(63_000))).collect();
    for part in names.chunks(40) {
        call(context(&client), &format!("HSET k a 0 {} v", part.join(" v "))).await.expect("a write");
    }
    (client, names)
}

#[tokio::test]
async fn a_marked_copy_catches_up_with_fields_that_come_change_and_go_at_any_step() {
    for step in 0.. {
        let (mut client, names) = hash_with_long_names().await;
        client.memory.lacks_turns.store(true, Relaxed);
        let mut write = Box::pin(hset(&client));
        for _ in 0..step {
            if futures::poll!(&mut write).is_ready() {
                return assert!(step > 5);
            }
        }
        for line in ["HSET k a 1 b 2".to_owned(), format!("HDEL k {}", names[0])] {
            call(context(&client), &line).await.expect("a write");
        }
        assert_eq!(write.await, Ok(Reply::Int(9)));
        client.expect(&[("HMGET k a b", "*2 $1 1 $1 2"), ("HLEN k", ":130")]).await;
        assert_eq!(format_of(&client).await, HashFormat::Registered);
        collect_everything(&client).await;
        assert_eq!(client.memory.len(), 132, "step {step}: the fields, the header and its entry");
    }
}

#[tokio::test]
async fn a_marked_copy_that_stops_at_any_write_leaves_the_old_or_the_new_hash_and_no_garbage() {
    for writes in 0.. {
        let (mut client, _) = hash_with_long_names().await;
        *client.memory.writes_left.lock() = Some(writes);
        let len = if hset(&client).await.is_ok() { 130 } else { 121 };
        let has_finished = client.memory.writes_left.lock().take() > Some(0);
        assert_eq!(client.ask("HLEN k").await, format!(":{len}"));
        collect_everything(&client).await;
        assert_eq!(client.memory.len(), len + 2, "after {writes} writes");
        if has_finished {
            return assert_eq!(len, 130);
        }
    }
}

#[tokio::test]
async fn a_copy_that_has_lost_writes_only_what_has_changed_during_its_turn() {
    let mut client = large_hash().await;
    let mut write = Box::pin(hset(&client));
    while client.memory.len() < 2 * 36 {
        assert!(futures::poll!(&mut write).is_pending());
    }
    client.ask("HSET k a 1").await;
    while client.memory.granted_turns.load(Relaxed) == 0 {
        assert!(futures::poll!(&mut write).is_pending());
    }
    let before = client.memory.writes();
    assert_eq!(write.await, Ok(Reply::Int(5)));
    assert_eq!(client.memory.writes() - before, 3, "the changed field, the switch, and the registry entry");
    assert_eq!(client.ask("HGET k a").await, "$1 1");
}

#[tokio::test]
async fn a_copy_writes_its_values_again_after_the_table_was_flushed() {
    let mut client = large_hash().await;
    let mut write = Box::pin(hset(&client));
    while client.memory.len() < 55 {
        assert!(futures::poll!(&mut write).is_pending());
    }
    client.ask("FLUSHDB").await;
    assert_eq!(write.await, Ok(Reply::Int(9)));
    let Ok(Reply::Array(names)) = call(context(&client), "HKEYS k").await else { panic!("no names") };
    assert_eq!(names.len(), 9);
}
