//! Hashes as trees: against a model, with fields that expire, and what their commands cost.

use super::{KEY, call, collect_everything, context, cost};
use crate::resp::Reply;
use crate::tests::Client;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

fn hset(count: usize, value: &str) -> String {
    (0..count).fold("HSET k".to_owned(), |line, n| line + &format!(" f{n:04} {value}"))
}

#[tokio::test]
async fn a_hash_behaves_like_a_map_whose_entries_expire_and_leaves_no_page_behind() {
    for seed in 0..3 {
        let (mut client, random) = (Client::new(None), &mut StdRng::seed_from_u64(seed));
        let mut model = BTreeMap::<String, (String, u64)>::new();
        for step in 0..150 {
            let now_ms = client.memory.now_ms.fetch_add(10, Relaxed) + 10;
            model.retain(|_, (_, at_ms)| *at_ms == 0 || *at_ms > now_ms);
            let count = [1, 2, 20, 100][random.random_range(0..4)];
            let names: Vec<String> = (0..count)
                .map(|_| format!("f{}", random.random_range(0..[8, 400, 3000][seed as usize])))
                .collect();
            let (line, before) = (names.join(" "), model.len());
            let (line, changed) = match random.random_range(0..6) {
                0 => {
                    names.iter().for_each(|name| drop(model.remove(name)));
                    (format!("HDEL k {line}"), Some(before - model.len()))
                }
                1 => {
                    let at_ms = now_ms + random.random_range(1..300);
                    names
                        .iter()
                        .for_each(|name| drop(model.entry(name.clone()).and_modify(|field| field.1 = at_ms)));
                    (format!("HPEXPIREAT k {at_ms} FIELDS {count} {line}"), None)
                }
                _ => {
                    let mut pair = |name: &String| {
                        let value = format!(
                            "{step:0>len$}",
                            len = [1, 40, 40, 40, 40, 40, 900, 3000][random.random_range(0..8)]
                        );
                        model.insert(name.clone(), (value.clone(), 0));
                        format!(" {name} {value}")
                    };
                    (
                        format!("HSET k{}", names.iter().map(&mut pair).collect::<String>()),
                        Some(model.len() - before),
                    )
                }
            };
            let reply = call(context(&client), &line).await.expect("a write");
            assert!(
                changed.is_none_or(|changed| reply == Reply::Int(changed as i64)),
                "seed {seed}, step {step}"
            );
            assert_eq!(client.ask("HLEN k").await, format!(":{}", model.len()));
            if step % 10 == 0 {
                let fields =
                    model.iter().map(|(name, (value, _))| (Reply::text(name), Reply::text(value))).collect();
                assert!(
                    call(context(&client), "HGETALL k").await == Ok(Reply::Map(fields)),
                    "seed {seed}, step {step}"
                );
                client
                    .expect(
                        &[("RENAME k other", "+OK"), ("RENAME other k", "+OK")]
                            [..2 * usize::from(step == 100)],
                    )
                    .await;
            }
        }
        client.memory.now_ms.fetch_add(1000, Relaxed);
        for _ in 0..20 {
            // Each write removes some of the expired fields.
            client.ask("HSET k kept v").await;
        }
        let names: Vec<&str> = model.keys().map(String::as_str).collect();
        call(context(&client), &format!("HDEL k none {}", names.join(" "))).await.expect("a write");
        collect_everything(&client).await;
        assert_eq!(
            (client.ask("HKEYS k").await, client.memory.in_prefix(&KEY, &[]).len()),
            ("*1 $4 kept".into(), 1)
        );
    }
}

#[tokio::test]
async fn a_hash_ends_with_its_last_field_and_keeps_its_own_ttl() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("HSET k a 1 b 2", ":2"),
            ("HEXPIRE k 10 FIELDS 3 a b c", "*3 :1 :1 :-2"),
            ("TTL k", ":-1"),
            ("PERSIST k", ":0"),
            ("EXPIRE k 500 NX", ":1"),
            ("TTL k", ":500"),
            ("HEXPIRE k 20 GT FIELDS 1 a", "*1 :1"),
            ("HEXPIRE k 30 NX FIELDS 1 a", "*1 :0"),
            ("HINCRBY k a 1", ":2"),
            ("HTTL k FIELDS 3 a b c", "*3 :20 :10 :-2"),
            ("COPY k kept", ":1"),
            ("HPERSIST kept FIELDS 2 b b", "*2 :1 :-1"),
            ("HEXPIRE k 1 FIELDS 2 a", "-ERR The `numfields` parameter must match the number of arguments"),
        ])
        .await;
    let Ok(Reply::Bulk(payload)) = call(context(&client), "DUMP k").await else { panic!("no payload") };
    client.ask_args(vec!["RESTORE".into(), "restored".into(), "0".into(), payload]).await;
    client.memory.now_ms.fetch_add(10_000, Relaxed);
    client
        .expect(&[
            ("HGETALL k", "*2 $1 a $1 2"),
            ("HRANDFIELD k -2", "*2 $1 a $1 a"),
            ("HTTL restored FIELDS 2 a b", "*2 :10 :-2"),
        ])
        .await;
    client.memory.now_ms.fetch_add(10_000, Relaxed);
    client.expect(&[("EXISTS k restored", ":0"), ("HKEYS kept", "*1 $1 b"), ("TTL kept", ":480")]).await;
    client.expect(&[("HEXPIRE kept 0 FIELDS 1 b", "*1 :2"), ("EXISTS kept", ":0")]).await;
}

#[tokio::test]
async fn deleting_or_expiring_a_hash_of_any_size_is_one_write() {
    for len in [3, 5000] {
        let client = Client::new(None);
        call(context(&client), &hset(len, "value")).await.expect("a write");
        let writes = client.memory.writes();
        assert_eq!((cost(&client, "EXPIRE k 100").await.0, cost(&client, "UNLINK k").await.0), (1, 0));
        assert_eq!(client.memory.writes(), writes + 2);
        collect_everything(&client).await;
        assert_eq!(client.memory.len(), 0);
    }
}

#[tokio::test]
async fn a_large_value_is_neither_read_nor_rewritten_for_its_neighbours() {
    let mut client = Client::new(None);
    for n in 0..70 {
        client
            .ask_args(vec!["HSET".into(), KEY, format!("f{n}").into(), Bytes::from(vec![b'x'; 1 << 20])])
            .await;
    }
    assert!(cost(&client, "HSET k f1a small").await.1 < 4096);
    client.ask("HDEL k f1a").await;
    let Ok(Reply::Pairs(drawn)) = call(context(&client), "HRANDFIELD k 1 WITHVALUES").await else {
        panic!("no field")
    };
    assert!(matches!(&drawn[..], [(_, Reply::Bulk(value))] if value.len() == 1 << 20));
    client.expect(&[("HSTRLEN k f3", ":1048576"), ("RENAME k other", "+OK"), ("HLEN other", ":70")]).await;
    collect_everything(&client).await;
    assert_eq!(client.memory.len(), 1 + 70 + 1, "the top record, the values, and the registry's entry");
}

#[tokio::test]
async fn a_scan_returns_each_field_once() {
    for mut client in [Client::new(None), Client::at_level_5()] {
        call(context(&client), &hset(500, "v")).await.expect("a write");
        let (mut cursor, mut names) = ("0".to_owned(), Vec::new());
        while names.is_empty() || cursor != "0" {
            let reply = client.ask(&format!("HSCAN k {cursor} COUNT 70")).await;
            cursor = reply.split(' ').nth(2).expect("a cursor").to_owned();
            names.extend(reply.split(' ').filter(|word| word.starts_with('f')).map(str::to_owned));
        }
        assert_eq!(names, (0..500).map(|n| format!("f{n:04}")).collect::<Vec<_>>());
    }
}
