//! Collections that are being filled: what that writes, and their order while they have runs.

use super::{KEY, call, context};
use crate::command::top;
use crate::keyspace::Keyspace;
use crate::resp::Reply;
use crate::tests::Client;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use undb_types::redis_kind::RUNS_VERSION;

async fn has_runs(client: &Client) -> bool {
    client.memory.get(vec![top(&KEY)], true).await.expect("a read")[0]
        .as_ref()
        .is_some_and(|top| top.value[0] == RUNS_VERSION)
}

/// Returns the bytes that are written by adding this many scattered elements, in commands or pipelines of 100.
async fn written_by(form: &str, len: u64, is_pipelined: bool) -> usize {
    let (mut client, (command, element)) = (Client::new(None), form.split_once(':').expect("two parts"));
    for batch in 0..len / 100 {
        let number = |n: u64| (batch * 100 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        let elements: Vec<String> = (0..100).map(|n| element.replace('#', &number(n).to_string())).collect();
        let lines: Vec<String> = match is_pipelined {
            true => elements.iter().map(|element| format!("{command}{element}")).collect(),
            false => vec![format!("{command}{}", elements.concat())],
        };
        client.pipeline(&lines.iter().map(String::as_str).collect::<Vec<_>>()).await;
    }
    client.memory.written_bytes.load(Relaxed)
}

#[tokio::test]
async fn filling_writes_little_more_than_in_proportion() {
    for (form, is_pipelined) in
        [("SADD k: m#", false), ("ZADD k: # m#", false), ("HSET k: f# v", true), ("APPEND k :##", false)]
    {
        let [few, many] =
            [written_by(form, 2000, is_pipelined).await, written_by(form, 12_000, is_pipelined).await];
        assert!(many < 12 * few && many < 12_000 * 700, "{form}: {few} and {many} bytes");
    }
}

#[tokio::test]
async fn a_table_below_level_6_gets_no_runs() {
    let client = Client::at_level_5();
    for batch in 0..40 {
        let members: String = (0..100).map(|n| format!(" member:{batch}:{n}")).collect();
        call(context(&client), &format!("SADD k{members}")).await.expect("a write");
        assert!(!has_runs(&client).await);
    }
}

#[tokio::test]
async fn a_sorted_set_with_runs_has_the_ranks_of_its_model() {
    // With the long names, runs become too large to be merged at once.
    for (seed, padding, batch_max, steps) in [(1, 1, 120, 90), (2, 900, 40, 260)] {
        let (client, random) = (Client::new(None), &mut StdRng::seed_from_u64(seed));
        let (mut scores, mut order) = (BTreeMap::<String, u32>::new(), BTreeSet::<(u32, String)>::new());
        let (cx, mut steps_with_runs) = (context(&client), 0);
        for step in 0..steps {
            let mut line = "ZADD k".to_owned();
            for _ in 0..random.random_range(1..batch_max) {
                let (member, score) =
                    (format!("{:x<padding$}", random.random_range(0..30_000)), random.random_range(0..5000));
                line += &format!(" {score} {member}");
                scores.insert(member.clone(), score).map(|old| order.remove(&(old, member.clone())));
                order.insert((score, member));
            }
            call(cx.clone(), &line).await.expect("a write");
            let start = random.random_range(0..order.len());
            let expected: Vec<(u32, String)> = order.iter().skip(start).take(9).cloned().collect();
            let names = Reply::Array(expected.iter().map(|(_, member)| Reply::text(member)).collect());
            assert!(
                call(cx.clone(), &format!("ZRANGE k {start} {}", start + 8)).await == Ok(names),
                "seed {seed}, step {step}"
            );
            assert_eq!(
                call(cx.clone(), &format!("ZRANK k {}", expected[0].1)).await,
                Ok(Reply::Int(start as i64))
            );
            if step % 7 == 0 {
                call(cx.clone(), &format!("ZREMRANGEBYRANK k {start} {}", start + 8)).await.expect("a write");
                for entry in &expected {
                    order.remove(entry);
                    scores.remove(&entry.1);
                }
            }
            steps_with_runs += usize::from(has_runs(&client).await);
        }
        assert!(steps_with_runs > steps / 3, "{steps_with_runs}");
        assert_eq!(call(cx, "ZREMRANGEBYRANK k 1 -1").await, Ok(Reply::Int(order.len() as i64 - 1)));
        assert_eq!(client.memory.len(), 2, "only the top record and the registry's entry");
    }
}
