//! Collections over a table in memory: against models, with concurrent clients, and with a crash at every write.

mod busy;
mod commits;
mod copies;
mod errors;
mod full;
mod hashes;
mod large;
mod limits;
mod old_hashes;
mod parts;
mod races;
mod runs;
mod shards;
mod sort;
mod strings;
mod turns;

use crate::Failure;
use crate::collection::{End, List, SortedSet, collect};
use crate::command::{Context, Job, command};
use crate::keyspace::{Keyspace, Walk};
use crate::resp::Reply;
use crate::tests::Client;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use undb_sdk::{Batch, Key, Mutation, PutOptions};

const KEY: Bytes = Bytes::from_static(b"k");

/// Returns the context of a proxy with an empty cache.
fn context(client: &Client) -> Context {
    Context { collections: Default::default(), ..Context::new(&client.shared, client.memory.clone()) }
}

/// Runs a command, and returns how many of the table's records it has written, and the bytes of their values.
async fn cost(client: &Client, line: &str) -> (usize, usize) {
    let before = client.memory.writes();
    call(context(client), line).await.expect("a write");
    let (mut records, _) = client.memory.walk(Walk::keys(None), usize::MAX).await.expect("a table in memory");
    records.retain(|found| found.record.version > before);
    (records.len(), records.iter().map(|found| found.record.value.len()).sum())
}

/// Runs a command line of any length.
async fn call(cx: Context, line: &str) -> Result<Reply, Failure> {
    let args: Vec<Bytes> =
        line.trim_end().split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    command(&args[0]).expect("a known command").call(cx, args).await
}

/// Runs one transaction on a proxy with an empty cache.
async fn transact(
    client: &Client,
    work: impl Fn(Context) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync + 'static,
) -> Result<Reply, Failure> {
    let work = move |cx| {
        let done = work(cx);
        Box::pin(async move { done.await.map(|()| Reply::OK) }) as _
    };
    Job::new(context(client), vec![(KEY, true)], Box::new(work)).run().await
}

/// Long values with a long common prefix make a tree of a few hundred entries three levels tall.
fn value(rng: &mut StdRng) -> Bytes {
    let len = [1, 700, 1500, 5000][rng.random_range(0..4)];
    format!("{:0>len$}", rng.random_range(0..400)).into()
}

async fn collect_everything(client: &Client) {
    client.memory.now_ms.fetch_add(3_600_000, Relaxed);
    collect(&*client.memory, None).await.expect("a table in memory");
}

#[tokio::test]
async fn a_list_behaves_like_a_vector_and_leaves_no_page_behind() {
    let (client, mut rng, mut model) = (Client::new(None), StdRng::seed_from_u64(1), Vec::<Bytes>::new());
    for step in 0..=120 {
        let at = rng.random_range(0..=model.len());
        let end = if step == 120 {
            model.len()
        } else {
            model.len().min(at + [0, 1, 3, 60][rng.random_range(0..4)])
        };
        let at = if step == 120 { 0 } else { at };
        let added: Vec<Bytes> =
            (0..if step < 100 { rng.random_range(0..50) } else { 0 }).map(|_| value(&mut rng)).collect();
        let removed: Vec<Bytes> = model.splice(at..end, added.clone()).collect();
        let (range, whole) = (at as u64..end as u64, (step % 20 == 0).then(|| model.clone()));
        let done = transact(&client, move |cx| {
            let (range, added, removed, whole) =
                (range.clone(), added.clone(), removed.clone(), whole.clone());
            Box::pin(async move {
                let mut list = List::open_or_new(&cx, &KEY).await?;
                assert_eq!(list.range(range.clone()).await?, removed);
                list.remove(range.clone()).await?;
                list.insert(range.start, &added).await?;
                list.save(&cx).await?;
                if let Some(whole) = whole {
                    assert!(List::open_or_new(&cx, &KEY).await?.range(0..u64::MAX).await? == whole);
                }
                Ok(())
            })
        });
        done.await.expect("a commit");
    }
    assert_eq!(client.memory.len(), 1, "only the registry's entry");
}

#[tokio::test]
async fn a_sorted_set_behaves_like_a_map() {
    let (client, mut rng, mut model) =
        (Client::new(None), StdRng::seed_from_u64(2), BTreeMap::<Bytes, f64>::new());
    for step in 0..60 {
        let scores = [f64::NEG_INFINITY, -1.5, 0.0, 2.0, f64::INFINITY];
        let is_growing = step < 40;
        let change = |_| {
            (value(&mut rng), (is_growing && rng.random_bool(0.8)).then(|| scores[rng.random_range(0..5)]))
        };
        let changes: Vec<(Bytes, Option<f64>)> = (0..40).map(change).collect();
        for (member, score) in &changes {
            model.remove(member);
            model.extend(score.map(|score| (member.clone(), score)));
        }
        let mut sorted: Vec<(Bytes, f64)> = model.clone().into_iter().collect();
        sorted.sort_by(|a, b| a.1.total_cmp(&b.1));
        let start = rng.random_range(0..sorted.len().max(1));
        let cut = start..sorted.len().min(start + if is_growing { 2 } else { 30 });
        sorted.drain(cut.clone()).for_each(|(member, _)| assert!(model.remove(&member).is_some()));
        let done = transact(&client, move |cx| {
            let (changes, sorted, cut) = (changes.clone(), sorted.clone(), cut.clone());
            Box::pin(async move {
                let mut set = SortedSet::open_or_new(&cx, &KEY).await?;
                set.change(changes).await?;
                set.remove(cut.start as u64..cut.end as u64).await?;
                set.save(&cx).await?;
                let mut set = SortedSet::open_or_new(&cx, &KEY).await?;
                assert!(set.range(0..set.len()).await? == sorted);
                assert_eq!(
                    set.count_below(0.0, true).await?,
                    sorted.iter().filter(|(_, score)| *score <= 0.0).count() as u64
                );
                let (mut cursor, mut scanned) = (None, 0);
                while cursor != Some(0) {
                    let (members, next) = set.scan(cursor.unwrap_or(0), 97).await?;
                    assert!(next < 1 << 53 && members.first().is_none_or(|member| sorted.contains(member)));
                    (cursor, scanned) = (Some(next), scanned + members.len());
                }
                assert_eq!(scanned, sorted.len());
                Ok(())
            })
        });
        done.await.expect("a commit");
    }
}

async fn push(client: &Client, count: usize) -> Result<Reply, Failure> {
    transact(client, move |cx| {
        Box::pin(async move {
            let mut list = List::open_or_new(&cx, &KEY).await?;
            list.pop(End::Left, count as u64 / 2).await?;
            list.push(End::Right, &vec![Bytes::from(vec![b'x'; 3000]); count]).await?;
            list.save(&cx).await
        })
    })
    .await
}

#[tokio::test]
async fn a_crash_at_any_write_of_a_large_commit_leaves_the_old_or_the_new_list() {
    for (before, after) in [(0, 1500), (1000, 1750)] {
        for writes in 0.. {
            let mut client = Client::new(None);
            push(&client, before).await.expect("a commit");
            *client.memory.writes_left.lock() = Some(writes);
            let is_acknowledged = push(&client, 1500).await.is_ok();
            let has_finished = client.memory.writes_left.lock().take() > Some(0);
            collect_everything(&client).await;
            let len = if is_acknowledged { after } else { before };
            assert_eq!(client.ask("LLEN k").await, format!(":{len}"));
            assert_eq!(client.ask("LPOS k missing").await, "$-1", "every page can be read");
            client.ask("DEL k").await;
            collect_everything(&client).await;
            assert_eq!(client.memory.len(), 0);
            if has_finished {
                assert!(writes > 3 && is_acknowledged);
                break;
            }
        }
    }
}

#[tokio::test]
async fn deleting_or_expiring_a_large_collection_is_one_write_and_its_pages_go_at_the_next_visit() {
    for command in ["DEL k", "PEXPIRE k 1000", "SET k v PX 1000"] {
        let mut client = Client::new(None);
        push(&client, 300).await.expect("a commit");
        let writes = client.memory.writes();
        client.ask(command).await;
        assert_eq!(client.memory.writes(), writes + 1, "{command}");
        assert!(client.memory.live_len() > 300);
        client.memory.now_ms.fetch_add(1000, Relaxed);
        collect(&*client.memory, None).await.expect("a table in memory");
        assert_eq!(client.memory.live_len(), 0, "{command}");
    }
}

#[tokio::test]
async fn a_renamed_collection_keeps_its_contents_and_expiry() {
    let mut client = Client::new(None);
    push(&client, 300).await.expect("a commit");
    for (command, reply) in [("RPUSH k last", ":301"), ("EXPIRE k 9000", ":1"), ("RENAME k other", "+OK")] {
        assert_eq!(client.ask(command).await, reply);
    }
    collect_everything(&client).await;
    for (command, reply) in [("EXISTS k", ":0"), ("TTL other", ":5400"), ("LPOS other last", ":300")] {
        assert_eq!(client.ask(command).await, reply);
    }
}

#[tokio::test]
async fn a_missing_page_is_an_error_and_not_a_shorter_list() {
    let client = Client::new(None);
    push(&client, 10).await.expect("a commit");
    client.memory.drop_fields(KEY, Bytes::from_static(&[3])).await.expect("a table in memory");
    assert_eq!(push(&client, 2).await, Err(Failure::CORRUPT_COLLECTION));
}

#[tokio::test(start_paused = true)]
async fn blocked_clients_are_served_in_the_order_in_which_they_came() {
    let mut client = Client::new(None);
    let mut blocked = Vec::new();
    for _ in 0..3 {
        let mut other = client.another();
        blocked.push(tokio::spawn(async move { other.ask("BLPOP a q 0").await }));
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    assert_eq!(client.ask("RPUSH q 0 1 2 3").await, ":4");
    for (number, reply) in join_all(blocked).await.into_iter().enumerate() {
        assert_eq!(reply.expect("no panic"), format!("*2 $1 q $1 {number}"));
    }
    assert_eq!(client.ask("LRANGE q 0 -1").await, "*1 $1 3");
    assert_eq!(client.ask("BLPOP a 0.01").await, "*-1");
}

#[tokio::test]
async fn a_range_by_member_allows_scores_in_the_order_of_the_members() {
    let mut client = Client::new(None);
    for members in ["0 a 0 b 0 c 0 d", "1 a 2 b 3 c 4 d"] {
        client.ask(&format!("ZADD z {members}")).await;
        assert_eq!(client.ask("ZRANGE z [b (d BYLEX").await, "*2 $1 b $1 c");
    }
    assert_eq!(client.ask("ZLEXCOUNT missing [a [z").await, ":0");
}

#[tokio::test]
async fn a_watched_key_that_came_and_went_aborts_the_transaction() {
    for (changes, reply) in
        [(["SET k v", "DEL k"], "*-1"), (["RPUSH k v", "LPOP k"], "*-1"), (["DEL k", "LPOP k"], "*1 +OK")]
    {
        let mut client = Client::new(None);
        let mut other = client.another();
        client.ask("WATCH k").await;
        for change in changes {
            other.ask(change).await;
        }
        client.ask("MULTI").await;
        client.ask("SET k mine").await;
        assert_eq!(client.ask("EXEC").await, reply, "{changes:?}");
    }
}

/// These are the bytes of format level 3, which every later version must read.
#[tokio::test]
async fn collections_of_level_3_can_be_read() {
    let (mut client, generation) = (Client::new(None), *b"\0\0\0\0\0\0\0\x09");
    let top = |len: u8, parts: &[&[u8]]| {
        let sized = parts.iter().flat_map(|part| [&[part.len() as u8], *part].concat());
        [&[1][..], &generation, &[0, 0, 0, 0, 0, 0, 0, len, 1], &sized.collect::<Vec<u8>>()].concat()
    };
    let (hash, score) = (&xxhash_rust::xxh3::xxh3_64(b"m").to_be_bytes()[..6], b"\xbf\xf8\0\0\0\0\0\0");
    let id = b"\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01";
    let groups = [b"\0\x02Gg\x18", &id[..], &[0xff; 8]].concat();
    let records: [(&str, &[u8], u32, Vec<u8>); 5] = [
        ("list", b"", 3, top(2, &[b"", b"\x01\0\x02\0\0\0\0\0\0\0\x07"])),
        ("list", b"\x03\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07", 7, b"\0\0\x01a\0\x02bc".to_vec()),
        ("set", b"", 4, top(1, &[b"", &[b"\0\x07", hash, b"m\0"].concat()])),
        (
            "zset",
            b"",
            5,
            top(
                1,
                &[
                    b"",
                    &[b"\0\x09", &score[..], b"m\0"].concat(),
                    &[b"\0\x07", hash, b"m\x08", score].concat(),
                ],
            ),
        ),
        (
            "stream",
            b"",
            6,
            top(
                1,
                &[
                    &[&id[..], &[0; 23], &[1]].concat(),
                    &[b"\0\x10", &id[..], b"\x04\x01f\x01v"].concat(),
                    &groups,
                ],
            ),
        ),
    ];
    for (key, sort, kind, value) in records {
        let put = Mutation::put_with(
            Key::new(key, Bytes::copy_from_slice(sort)),
            value,
            PutOptions::new().kind(kind),
        );
        client.memory.write(Batch::new().and(put)).await.expect("a table in memory");
    }
    for (command, reply) in [
        ("LRANGE list 0 -1", "*2 $1 a $2 bc"),
        ("SISMEMBER set m", ":1"),
        ("ZSCORE zset m", "$3 1.5"),
        ("ZRANGEBYSCORE zset 1.5 2", "*1 $1 m"),
        ("XRANGE stream - +", "*1 *2 $3 5-1 *2 $1 f $1 v"),
        ("XREADGROUP GROUP g c STREAMS stream >", "*-1"),
    ] {
        assert_eq!(client.ask(command).await, reply, "{command}");
    }
}
