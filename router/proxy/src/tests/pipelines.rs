//! Pipelines: their order, their shared requests, and the errors of single commands.

use super::{Client, WRONG};
use crate::bus::Connector;
use crate::memory::Memory;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Keys of three shards.
const KEYS: [&str; 6] = ["a", "far:a", "remote:a", "b", "far:b", "remote:b"];

fn lines(lines: &[String]) -> Vec<&str> {
    lines.iter().map(String::as_str).collect()
}

#[tokio::test]
async fn a_pipeline_answers_as_its_commands_would_one_after_the_other() {
    let forms = [
        "SET _ 1",
        "SET _ 2",
        "SET _ x NX",
        "MSET _ 3 far:b 4",
        "GET _",
        "GET _",
        "INCR _",
        "DEL _",
        "RPUSH _ a b",
        "LPOP _",
        "HSET _ f 1",
        "HGETALL _",
        "SETBIT _ 6 1",
        "EXISTS _ b",
        "EXPIRE _ 0",
        "PUBLISH _ m",
        "RENAME _ a",
        "TYPE _",
        "EVAL return(redis.call('incr',KEYS[1])) 1 _",
    ];
    for seed in 0..40 {
        let random = &mut StdRng::seed_from_u64(seed);
        let (mut together, mut alone, mut commands) = (Client::new(None), Client::new(None), Vec::new());
        while commands.len() < 60 {
            let form = forms.choose(random).expect("a form");
            for _ in 0..random.random_range(1..=1 + seed % 8) {
                commands.push(form.replacen('_', KEYS.choose(random).expect("a key"), 1));
            }
        }
        let mut expected = Vec::new();
        for command in &commands {
            expected.extend(alone.pipeline(&[command]).await);
        }
        assert_eq!(together.pipeline(&lines(&commands)).await, expected, "seed {seed}: {commands:?}");
    }
}

/// A writer gives the keys each round's number in their order, so a later key is never ahead of an earlier one.
#[tokio::test]
async fn a_reader_on_another_proxy_never_sees_a_later_write_without_an_earlier_one() {
    let forms =
        [("SET _ #", "GET _"), ("INCR _", "GET _"), ("HSET _ f #", "HGET _ f"), ("RPUSH _ #", "LINDEX _ -1")];
    for ((write, read), len) in forms.into_iter().flat_map(|form| [2, 3, 6].map(|len| (form, len))) {
        let (memory, keys) = (Arc::<Memory>::default(), &KEYS[..len]);
        let [mut writer, mut reader] =
            [(); 2].map(|()| Client::of_new_proxy(None, memory.clone(), Connector::in_process()));
        let writing = async {
            for round in 1..=30 {
                let writes: Vec<_> =
                    keys.iter().map(|key| write.replace('_', key).replace('#', &round.to_string())).collect();
                writer.pipeline(&lines(&writes)).await;
            }
        };
        let reading = async {
            let reads: Vec<_> = keys.iter().rev().map(|key| read.replace('_', key)).collect();
            let mut first = 0;
            while first < 30 {
                let replies = reader.pipeline(&lines(&reads)).await;
                let number = |reply: &String| {
                    reply.split_once(' ').map_or(0, |(_, round)| round.parse().expect("a round"))
                };
                let rounds: Vec<u32> = replies.iter().map(number).collect();
                assert!(rounds.is_sorted(), "{write}: {rounds:?}");
                first = rounds[0];
                tokio::task::yield_now().await;
            }
        };
        tokio::join!(writing, reading);
    }
}

#[tokio::test]
async fn commands_of_any_kinds_share_one_read_and_one_commit() {
    for forms in [
        &["LPOP _"][..],
        &["SETBIT _s 7 1"],
        &["GET _s", "SET _s v"],
        &["DEL _", "RPUSH _ x"],
        &["HSET _h f v"],
    ] {
        let mut client = Client::new(None);
        let for_keys = |forms: &[&str]| -> Vec<String> {
            (0..50)
                .flat_map(|key| forms.iter().map(move |form| form.replace('_', &format!("k{key}"))))
                .collect()
        };
        client.pipeline(&lines(&for_keys(&["RPUSH _ a b"]))).await;
        let (writes, _) = (client.memory.writes(), client.memory.gets.swap(0, Ordering::Relaxed));
        let replies = client.pipeline(&lines(&for_keys(forms))).await;
        assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
        assert_eq!(
            (client.memory.writes() - writes, client.memory.gets.load(Ordering::Relaxed)),
            (1, 1),
            "{forms:?}"
        );
    }
}

#[tokio::test]
async fn a_command_that_fails_its_transaction_fails_alone() {
    let mut client = Client::new(None);
    let long = format!("RPUSH {} x", "k".repeat(70_000));
    let replies = client.pipeline(&["RPUSH a 1", "INCR a", &long, "RPUSH far:a 2", "LLEN a"]).await;
    assert!(replies[2].starts_with("-ERR"), "{:.100}", replies[2]);
    assert_eq!([&replies[..2], &replies[3..]].concat(), [":1", WRONG, ":1", ":1"]);
}

#[tokio::test]
async fn an_unavailable_shard_fails_only_its_own_commands() {
    for form in ["SET _ 1", "INCR _", "GET _", "LLEN _"] {
        let mut client = Client::new(None);
        *client.memory.unavailable.lock() = Some("far:a".into());
        let keys = ["a", "far:a", "remote:a", "far:a", "b", "remote:b"];
        let replies = client.pipeline(&lines(&keys.map(|key| form.replace('_', key)))).await;
        let failed: Vec<bool> = replies.iter().map(|reply| reply.starts_with('-')).collect();
        assert_eq!(failed, keys.map(|key| key == "far:a"), "{form}: {replies:?}");
        assert_eq!(client.memory.len(), if form.contains("GET") || form.contains("LEN") { 0 } else { 4 });
    }
}

#[tokio::test]
async fn client_and_select_inside_multi_take_effect_with_exec() {
    let mut client = Client::new(None);
    let queued = |line| (line, "+QUEUED");
    client.expect(&[("MULTI", "+OK"), queued("SET k lost")]).await;
    assert!(client.ask("CLIENT SETNAME").await.starts_with("-ERR wrong number"));
    assert!(client.ask("EXEC").await.starts_with("-EXECABORT"));
    client
        .expect(&[("MULTI", "+OK"), queued("CLIENT SETNAME lost"), queued("SELECT 2"), ("DISCARD", "+OK")])
        .await;
    client.expect(&[("CLIENT GETNAME", "$-1"), ("SET k first", "+OK"), ("MULTI", "+OK")]).await;
    client.expect(&["CLIENT SETNAME kept", "SELECT 2", "INCR k", "CLIENT GETNAME"].map(queued)).await;
    client
        .expect(&[
            ("EXEC", "*4 +OK +OK :1 $4 kept"),
            ("GET k", "$1 1"),
            ("SELECT 0", "+OK"),
            ("GET k", "$5 first"),
        ])
        .await;
}
