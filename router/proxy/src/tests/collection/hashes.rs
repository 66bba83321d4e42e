//! The expiry of large hashes, their conversion, and the removal of their fields.

use super::{KEY, call, collect_everything, context, context_without_registry, cost};
use crate::command::{Existing, Hash, HashFormat, command, restore_value};
use crate::keyspace::Keyspace;
use crate::resp::Reply;
use crate::tests::Client;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use undb_rdb::Value;
use undb_sdk::{Batch, Expiry, Key, Mutation, PutOptions};

fn hset(key: &str, count: usize) -> String {
    (0..count).fold(format!("HSET {key}"), |line, n| line + &format!(" f{n:04} v"))
}

async fn format_of(client: &Client) -> HashFormat {
    context(client).hash_at(&KEY).await.expect("a read").expect("a hash").format
}

async fn assert_whole(client: &Client, key: &str, len: usize) {
    let Ok(Reply::Array(names)) = call(context(client), &format!("HKEYS {key}")).await else {
        panic!("no names")
    };
    assert_eq!(call(context(client), &format!("HLEN {key}")).await, Ok(Reply::Int(len as i64)));
    assert_eq!(names.len(), len);
}

#[tokio::test]
async fn the_expiry_of_a_large_hash_is_one_record_and_only_a_large_hash_is_registered() {
    for (len, written, registered) in [(64, 65, 0), (65, 1, 1), (2000, 1, 1)] {
        let client = Client::new(None);
        client.memory.default_ttl_ms.store(10_000, Relaxed);
        // The hash grows while its fields have the table's default expiry.
        for count in [10, len] {
            call(context(&client), &hset("k", count)).await.expect("a write");
        }
        assert_eq!(client.memory.len(), len + 1 + registered);
        for line in ["EXPIRE k 5", "PERSIST k", "EXPIRE k 100"] {
            let writes = client.memory.writes();
            assert_eq!(
                (cost(&client, line).await.0, client.memory.writes()),
                (written, writes + 1),
                "{line}"
            );
        }
        client.memory.now_ms.fetch_add(99_000, Relaxed);
        assert_whole(&client, "k", len).await;
        collect_everything(&client).await;
        assert_eq!(client.memory.live_len(), 0);
    }
}

#[tokio::test]
async fn a_conversion_that_stops_at_any_write_loses_no_field_and_is_continued() {
    for len in [100, 1900] {
        for writes in 0.. {
            let mut client = Client::new(None);
            for line in [hset("k", len), "EXPIRE k 40".to_owned()] {
                call(context_without_registry(&client), &line).await.expect("a write");
            }
            assert_eq!(
                (format_of(&client).await, client.memory.len()),
                (HashFormat::ExpiringFields, len + 1)
            );
            *client.memory.writes_left.lock() = Some(writes);
            let is_acknowledged = call(context(&client), "EXPIRE k 100").await.is_ok();
            *client.memory.writes_left.lock() = None;
            assert_eq!(client.ask("TTL k").await, if is_acknowledged { ":100" } else { ":40" });
            // A full table accepts the conversion too.
            client.ask("HSET k a new f0000 changed").await;
            client.memory.is_full.store(true, Relaxed);
            assert_eq!(client.ask("EXPIRE k 100").await, ":1");
            client.memory.now_ms.fetch_add(99_000, Relaxed);
            assert_whole(&client, "k", len + 1).await;
            assert_eq!(format_of(&client).await, HashFormat::Registered);
            collect_everything(&client).await;
            assert_eq!(client.memory.live_len(), 0);
            if is_acknowledged {
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_conversion_keeps_the_fields_that_other_proxies_write_between_its_steps() {
    let client = Client::new(None);
    for line in [hset("k", 2800), "EXPIRE k 40".to_owned()] {
        call(context_without_registry(&client), &line).await.expect("a write");
    }
    // Writes come between all steps only if there are no turns.
    client.memory.lacks_turns.store(true, Relaxed);
    let converter = context(&client);
    let (mut expire, mut added) = (Box::pin(call(converter, "EXPIRE k 100")), 0);
    for step in 0.. {
        if let std::task::Poll::Ready(reply) = futures::poll!(&mut expire) {
            assert_eq!(reply, Ok(Reply::Int(1)));
            break;
        }
        // A new field conflicts with a waiting commit, so only some steps add one.
        added += usize::from(step % 4 == 0);
        let line = format!("HSET k f0000 w f1000 w f2799 w a{added} w");
        call(context_without_registry(&client), &line).await.expect("a write");
    }
    client.memory.now_ms.fetch_add(99_000, Relaxed);
    assert!(added > 1);
    assert_whole(&client, "k", 2800 + added).await;
}

#[tokio::test]
async fn copies_of_a_large_hash_outlive_its_first_expiry() {
    let mut client = Client::new(None);
    for line in [hset("a", 100).as_str(), "EXPIRE a 10", "COPY a b", "RENAME a c"] {
        call(context(&client), line).await.expect("a write");
    }
    for (key, count, bytes) in [("d", 100, 1), ("e", 9, 1 << 20)] {
        let fields = (0..count).map(|n| (Bytes::from(format!("f{n}")), Bytes::from(vec![b'x'; bytes])));
        let (value, ttl) = (Arc::new(Value::Hash(fields.collect())), std::time::Duration::from_secs(10));
        let restored =
            restore_value(&context(&client), &key.into(), value, Expiry::After(ttl), Existing::Refuse).await;
        assert_eq!((restored, client.ask(&format!("TTL {key}")).await), (Ok(()), ":10".to_owned()));
    }
    let copies = [("b", 100), ("c", 100), ("d", 100), ("e", 9)];
    for (key, _) in copies {
        assert_eq!(cost(&client, &format!("EXPIRE {key} 5000")).await.0, 1, "{key}");
    }
    collect_everything(&client).await;
    for (key, len) in copies {
        assert_whole(&client, key, len).await;
    }
    collect_everything(&client).await;
    assert_eq!(client.memory.live_len(), 0);
}

#[tokio::test]
async fn a_proxy_that_has_never_seen_a_hash_removes_the_fields_that_it_overwrites() {
    let pipeline = ["SET a v", "SET k v", "SET b v"];
    for (lines, left) in
        [(&["SET k v"][..], 1), (&["SET k v XX"], 1), (&["MSET a v k v far:b v"], 3), (&pipeline, 3)]
    {
        let mut client = Client::new(None);
        client.ask("HSET k f secret g secret").await;
        assert_eq!(client.pipeline(lines).await, vec!["+OK"; lines.len()]);
        assert_eq!((client.memory.len(), client.ask("GET k").await), (left, "$1 v".to_owned()), "{lines:?}");
    }
}

#[tokio::test]
async fn a_hash_that_appears_while_its_key_is_deleted_leaves_no_field() {
    let mut client = Client::new(None);
    let hash = Hash { len: 1, ..Hash::empty(7) };
    let create = [hash.put(&KEY, Expiry::Never), hash.put_field(&KEY, b"f", "v".into(), Expiry::Never)];
    client.memory.others.lock().push_back(create.into_iter().collect());
    assert_eq!((client.ask("DEL k").await, client.memory.len()), (":1".to_owned(), 0));
}

#[tokio::test]
async fn a_write_over_a_hash_reports_the_version_that_was_stored() {
    let mut client = Client::new(None);
    client.ask("HSET k f v").await;
    let cx = context(&client);
    let change = cx.overwrite(vec![Mutation::put(Key::new("k", ""), "v")]).await.expect("a write").change();
    let stored = cx.text(&KEY).await.expect("a read").expect("a string");
    assert_eq!(change.map(|change| (change.version, change.existed)), Some((stored.version, true)));
}

#[tokio::test]
async fn a_write_that_exceeds_a_commit_is_not_disturbed_by_other_clients() {
    let huge = (0..9).fold("HSET k".to_owned(), |line, n| line + &format!(" f{n} {}", "x".repeat(1 << 20)));
    // The second case creates and deletes a hash, which sweeps the fields that it takes for garbage.
    for (prepare, others, kept) in [
        ("HSET k other old", &["HSET k other new"][..], "$3 new"),
        ("DEL k", &["HSET k other new", "DEL k"], "$-1"),
    ] {
        let mut client = Client::new(None);
        client.ask(prepare).await;
        let mut write = Box::pin(call(context(&client), &huge));
        while client.memory.len() < 6 {
            assert!(futures::poll!(&mut write).is_pending());
        }
        assert_eq!(client.ask("HEXISTS k f0").await, ":0");
        for line in others {
            client.ask(line).await;
        }
        assert_eq!(write.await, Ok(Reply::Int(9)));
        assert_eq!(client.ask("HGET k other").await, kept);
        assert_whole(&client, "k", if others.len() == 1 { 10 } else { 9 }).await;
    }
}

/// These are the bytes of format level 4, which every later version must read.
#[tokio::test]
async fn hashes_of_level_4_can_be_read() {
    for (last, format) in [(0, HashFormat::Registered), (1, HashFormat::Converting), (2, HashFormat::Copying)]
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
        assert_eq!(Hash { generation: 9, len: 1, format }.encode(), header);
    }
}

#[tokio::test]
async fn a_hash_that_has_shrunk_is_scanned_only_when_its_names_have_changed() {
    let mut client = Client::new(None);
    let (pairs, names): (String, String) = (0..100).map(|n| (format!(" {n} v"), format!(" {n}"))).unzip();
    for line in [format!("HSET k y 1 z 1{pairs}"), format!("HDEL k{names}")] {
        client.ask(&line).await;
    }
    for (changes, fields, scans) in [
        (&[][..], "*4 $1 y $1 1 $1 z $1 1", 1),
        (&["HSET k z 2"], "*4 $1 y $1 1 $1 z $1 2", 0),
        (&["HDEL k y", "HSET k x 3"], "*4 $1 x $1 3 $1 z $1 2", 1),
        (&["HSET k y 4", "HDEL k y"], "*4 $1 x $1 3 $1 z $1 2", 0),
        (&["HSET k y 4"], "*6 $1 x $1 3 $1 y $1 4 $1 z $1 2", 1),
    ] {
        for line in changes {
            client.ask(line).await;
        }
        client.memory.scans.store(0, Relaxed);
        assert_eq!(client.ask("HGETALL k").await, fields);
        assert_eq!(client.memory.scans.load(Relaxed), scans, "{changes:?}");
    }
}

#[tokio::test]
async fn fields_whose_header_an_sdk_has_replaced_are_collected_after_a_walk() {
    let mut client = Client::new(None);
    for key in ["a", "b", "c", "d"] {
        client.ask(&format!("HSET {key} f 1 g 2")).await;
    }
    let batch = [Mutation::delete("a"), Mutation::put("b", "v"), Mutation::delete("d")];
    client.memory.write(batch.into_iter().collect()).await.expect("a table in memory");
    assert_eq!(client.ask("KEYS *").await, "*2 $1 b $1 c");
    tokio::task::yield_now().await;
    assert_eq!(client.memory.len(), 10 + 3, "the walk only registers the fields");
    collect_everything(&client).await;
    assert_eq!((client.memory.len(), client.ask("HLEN c").await), (4, ":2".to_owned()));
}
