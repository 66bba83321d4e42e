//! Small commands that would take much memory or time without a limit.

use super::{call, context};
use crate::command::{Existing, restore_value};
use crate::resp::Reply;
use crate::tests::Client;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use undb_rdb::{self as rdb, Value};
use undb_sdk::Expiry;

const MIB: usize = 1 << 20;

async fn assert_refused(client: &Client, line: &str, reason: &str) {
    let refusal = call(context(client), line).await.err().map(|failure| failure.0);
    assert!(refusal.as_ref().is_some_and(|text| text.contains(reason)), "{}: {refusal:?}", &line[..20]);
}

#[tokio::test]
async fn one_large_entry_cannot_be_returned_any_number_of_times() {
    let mut client = Client::new(None);
    call(context(&client), &format!("XADD s 1-1 f {}", "x".repeat(MIB))).await.expect("an id");
    client.ask("XGROUP CREATE s g 0").await;
    let claim = format!("XCLAIM s g c 0 {}FORCE", "1-1 ".repeat(100));
    let read = format!("XREAD STREAMS {}{}", "s ".repeat(100), "0 ".repeat(100));
    for line in [claim, read] {
        assert_refused(&client, &line, "at most 64 MiB").await;
    }
    assert_eq!(client.ask(&format!("XDEL s {}", "1-1 ".repeat(100))).await, ":1");
}

#[tokio::test]
async fn long_names_are_not_repeated_for_any_number_of_pending_entries() {
    let (mut client, name) = (Client::new(None), "n".repeat(MIB));
    for _ in 0..200 {
        client.ask("XADD s * f v").await;
    }
    client.ask("XGROUP CREATE s g 0").await;
    call(context(&client), &format!("XGROUP CREATE s {name} 0")).await.expect("a group");
    let read = format!("XREADGROUP GROUP g {name} STREAMS s >");
    for line in [read, format!("XACK s {name} {}", "1-1 ".repeat(200))] {
        assert_refused(&client, &line, "shorter names").await;
    }
    assert_eq!(client.ask("XPENDING s g").await, "*4 :0 $-1 $-1 *-1");
}

async fn restore(client: &Client, stream: rdb::Stream) -> Result<(), crate::Failure> {
    let (cx, value) = (context(client), Arc::new(Value::Stream(stream)));
    restore_value(&cx, &"s".into(), value, Expiry::Never, Existing::Replace).await
}

#[tokio::test]
async fn a_restored_stream_cannot_expand_through_a_shared_field_name() {
    let (client, name) = (Client::new(None), Bytes::from(vec![b'n'; MIB]));
    let entry =
        |ms| rdb::StreamEntry { id: rdb::StreamId { ms, seq: 0 }, fields: vec![(name.clone(), "v".into())] };
    let stream = rdb::Stream { entries: (1..200).map(entry).collect(), ..Default::default() };
    let refusal = restore(&client, stream).await.expect_err("too large").0;
    assert!(refusal.contains("128 MiB of a stream"), "{refusal}");
}

#[tokio::test]
async fn a_restored_group_keeps_its_many_consumers_and_their_entries() {
    let mut client = Client::new(None);
    let consumer = |ms: u64| rdb::Consumer {
        name: format!("c{ms}").into(),
        seen_ms: 1,
        pending: vec![rdb::Pending { id: rdb::StreamId { ms, seq: 0 }, delivered_ms: 1, deliveries: 3 }],
    };
    let (last_id, consumers) = (rdb::StreamId { ms: 9000, seq: 0 }, (1..=2000).map(consumer).collect());
    let groups = vec![rdb::Group { name: "g".into(), last_id, entries_read: None, consumers }];
    restore(&client, rdb::Stream { last_id, groups, ..Default::default() }).await.expect("a commit");
    let groups = client.ask("XINFO GROUPS s").await;
    assert!(groups.contains("consumers :2000 $7 pending :2000 $17 last-delivered-id $6 9000-0"), "{groups}");
    let owned = client.ask("XPENDING s g - + 9 c77").await;
    assert!(owned.starts_with("*1 *4 $4 77-0 $3 c77 ") && owned.ends_with(" :3"), "{owned}");
}

#[tokio::test]
async fn commands_on_many_collections_refuse_more_keys_than_a_commit_can_check() {
    let (client, keys) = (Client::new(None), "k ".repeat(1001));
    for line in [
        format!("SUNION {keys}"),
        format!("ZINTER 1001 {keys}"),
        format!("LMPOP 1001 {keys}LEFT"),
        format!("ZMPOP 1001 {keys}MIN"),
        format!("BLPOP {keys}0"),
        format!("XREAD STREAMS {keys}{}", "0 ".repeat(1001)),
    ] {
        assert_refused(&client, &line, "at most 1000 keys").await;
    }
    assert_eq!(call(context(&client), &format!("SUNION {}", &keys[2..])).await, Ok(Reply::Set(Vec::new())));
}

#[tokio::test]
async fn a_transaction_takes_thousands_of_records_and_refuses_more_than_a_commit_holds() {
    let mut client = Client::new(None);
    let fields: String = (0..3000).map(|n| format!(" f{n} v")).collect();
    assert_eq!(call(context(&client), &format!("HSET h{fields}")).await, Ok(Reply::Int(3000)));
    for line in ["WATCH h", "MULTI", "EXPIRE h 100", "RENAME h g", "HLEN g"] {
        client.ask(line).await;
    }
    assert_eq!(client.ask("EXEC").await, "*3 :1 +OK :3000");

    let elements: String = (0..51_000).map(|n| format!(" {n}")).collect();
    call(context(&client), &format!("RPUSH l{elements}")).await.expect("a list");
    assert_refused(&client, "SORT l BY weight-* STORE g", "at most 50000").await;
    assert_eq!(client.ask("HLEN g").await, ":3000");
}

#[tokio::test]
async fn counting_an_intersection_stops_reading_at_the_limit() {
    let client = Client::new(None);
    let members = |step| (0..6000).step_by(step).map(|n| format!(" {n:0>200}")).collect::<String>();
    for line in [format!("SADD a{}", members(2)), format!("SADD b{}", members(3))] {
        call(context(&client), &line).await.expect("a set");
    }
    for name in ["SINTERCARD", "ZINTERCARD"] {
        for (limit, count) in [(0, 1000), (1, 1), (999, 999), (1001, 1000)] {
            client.memory.keys_max.store(0, Relaxed);
            let counted = call(context(&client), &format!("{name} 2 a b LIMIT {limit}")).await;
            assert_eq!(counted, Ok(Reply::Int(count)), "{name} with the limit {limit}");
            assert_eq!(
                client.memory.keys_max.load(Relaxed) < 10,
                limit == 1,
                "{name} with the limit {limit}"
            );
        }
    }
}
