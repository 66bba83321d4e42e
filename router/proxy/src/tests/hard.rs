//! What commands must withstand: other clocks, other clients, and requests that ask for too much.

use super::Client;
use crate::command::top;
use crate::resp::Args;
use bytes::Bytes;
use std::sync::atomic::Ordering;
use undb_sdk::{Batch, Mutation, PutOptions};

fn words(line: &str) -> Args {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

impl Client {
    async fn ask_long(&mut self, line: &str) -> String {
        self.ask_args(words(line)).await
    }

    fn pass_ms(&self, ms: u64) {
        self.memory.now_ms.fetch_add(ms, Ordering::Relaxed);
    }

    fn others_write(&self, batches: impl IntoIterator<Item = Batch>) {
        self.memory.others.lock().extend(batches);
    }

    /// The keys of a hash's fields, as they lie in the table now.
    async fn fields(&self, key: &'static str) -> Vec<undb_sdk::Key> {
        let asked =
            crate::keyspace::Fields { hash: key.into(), prefix: "\u{1}".into(), from: None, values: true };
        let table: &dyn crate::keyspace::Keyspace = &*self.memory;
        table.fields(asked, 10_000).await.expect("fields").0.into_iter().map(|found| found.key).collect()
    }
}

fn named(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(|n| format!(" {}", word(n))).collect()
}

#[tokio::test]
async fn a_relative_expiry_counts_by_the_stores_clock() {
    let mut client = Client::new(None);
    // The proxy's clock is 40 s behind.
    client.pass_ms(40_000);
    client
        .expect(&[
            ("SET lock a NX PX 30000", "+OK"),
            ("SET lock b NX PX 30000", "$-1"),
            ("SETEX one 30 v", "+OK"),
            ("PSETEX two 30000 v", "+OK"),
            ("MSET three v four v", "+OK"),
            ("EXPIRE three 30", ":1"),
            ("GETEX four EX 30", "$1 v"),
            ("EXISTS one two three four", ":4"),
            ("MULTI", "+OK"),
            ("SET five v EX 30", "+QUEUED"),
            ("EXEC", "*1 +OK"),
            ("GET five", "$1 v"),
        ])
        .await;
    client.pass_ms(30_000);
    assert_eq!(client.memory.live_len(), 0);
}

#[tokio::test]
async fn lifetimes_are_told_by_the_stores_time_whatever_the_proxys_clock_says() {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    let mut client = Client::new(None);
    let proxy_ms = client.shared.clock.now_ms();
    for now_ms in [proxy_ms - YEAR_MS, proxy_ms + YEAR_MS] {
        client.memory.now_ms.store(now_ms, Ordering::Relaxed);
        let at = format!("PEXPIREAT k {}", now_ms + 400_000);
        client
            .expect(&[
                ("SET k v EX 100", "+OK"),
                ("PTTL k", ":100000"),
                ("EXPIRE k 50 GT", ":0"),
                ("EXPIRE k 200 GT", ":1"),
                ("EXPIRE k 300 LT", ":0"),
                ("TTL k", ":200"),
                // What a transaction takes for expired is removed.
                ("MULTI", "+OK"),
                ("APPEND k w", "+QUEUED"),
                ("TTL k", "+QUEUED"),
                (at.as_str(), "+QUEUED"),
                ("PTTL k", "+QUEUED"),
                ("EXEC", "*4 :2 :200 :1 :400000"),
                ("GET k", "$2 vw"),
                ("PTTL k", ":400000"),
            ])
            .await;
    }
    // Older stores do not say what time it is.
    client.memory.now_ms.store(0, Ordering::Relaxed);
    client.expect(&[("MULTI", "+OK"), ("SET k v EX 100", "+QUEUED"), ("TTL k", "+QUEUED")]).await;
    client.expect(&[("EXEC", "*2 +OK :100")]).await;
}

#[tokio::test]
async fn a_field_is_found_while_its_hash_is_replaced() {
    let mut client = Client::at_level_5();
    for (line, want) in
        [("HGET h f", "$1 2"), ("HMGET h f f", "*2 $1 2 $1 2"), ("HEXISTS h f", ":1"), ("HSTRLEN h f", ":1")]
    {
        client.ask("DEL h").await;
        client.ask("HSET h f 1").await;
        let old = client.fields("h").await.remove(0);
        // A hash of generation 7 with one field takes its place, and the old field is removed.
        let meta = [&[1][..], &7u64.to_be_bytes(), &1u64.to_be_bytes()].concat();
        let field = undb_sdk::Key::new("h", [&[1][..], &7u64.to_be_bytes(), b"f"].concat());
        let replaced = Batch::new()
            .and(Mutation::put_with(top(&"h".into()), meta, PutOptions::new().kind(1)))
            .and(Mutation::put_with(field, "2", PutOptions::new().kind(2)))
            .and(Mutation::delete(old));
        client.others_write([replaced]);
        assert_eq!(client.ask(line).await, want, "{line}");
    }
}

#[tokio::test]
async fn what_is_written_together_is_read_together() {
    let mut client = Client::at_level_5();
    for part in 0..2 {
        client.ask_long(&format!("HSET h{}", named(700, |n| format!("f{:04} old", part * 700 + n)))).await;
    }
    client.ask_long(&format!("MSET{}", named(300, |n| format!("{{t}}{n:03} old")))).await;
    let fields = client.fields("h").await;
    let first_and_last = || {
        let put = |key: &undb_sdk::Key| Mutation::put_with(key, "new", PutOptions::new().kind(2));
        Batch::new().and(put(&fields[0])).and(put(&fields[1399]))
    };
    // After the hash's own record and the first part.
    client.others_write([Batch::new(), first_and_last()]);
    let answer = client.ask_long(&format!("HMGET h{}", named(1400, |n| format!("f{n:04}")))).await;
    assert_eq!(answer.matches("new").count(), 2);

    client.ask("HSET h f0000 old f1399 old").await;
    client.others_write([Batch::new(), first_and_last()]);
    assert_eq!(client.ask("HVALS h").await.matches("new").count(), 2);

    let put = |name: &str| top(&Bytes::copy_from_slice(name.as_bytes()));
    client.others_write([Batch::new()
        .and(Mutation::put(put("{t}000"), "new"))
        .and(Mutation::put(put("{t}299"), "new"))]);
    let answer = client.ask_long(&format!("MGET{}", named(1100, |n| format!("{{t}}{n:03}")))).await;
    assert_eq!(answer.matches("new").count(), 2);
}

#[tokio::test]
async fn what_one_request_finds_is_not_read_again() {
    let mut client = Client::new(None);
    client.ask("MSET {t}a old {t}b old").await;
    client.ask("HSET h f old g old").await;
    // Others write after each read, so what is left of them tells how often there was one.
    for (line, reads) in [("MGET {t}a {t}b", 1), ("HMGET h f g", 1), ("HGETALL h", 1)] {
        client.others_write((0..10).map(|_| Batch::new()));
        assert_eq!(client.ask(line).await.matches("old").count(), 2, "{line}");
        let left = std::mem::take(&mut *client.memory.others.lock()).len();
        assert_eq!(10 - left, reads, "{line}");
    }
}

#[tokio::test]
async fn a_large_mget_of_one_shard_is_one_request() {
    let mut client = Client::new(None);
    for tag in ["", "{t}"] {
        client.ask(&format!("SET {tag}299 found")).await;
        client.memory.gets.store(0, Ordering::Relaxed);
        let answer = client.ask_long(&format!("MGET{}", named(300, |n| format!("{tag}{n}")))).await;
        assert!(answer.starts_with("*300 $-1") && answer.ends_with("$5 found"), "{answer}");
        assert_eq!(client.memory.gets.load(Ordering::Relaxed), 1, "{tag}");
    }
}

#[tokio::test]
async fn what_is_read_for_an_answer_counts_before_it_is_written() {
    let mut client = Client::new(None);
    let large = "x".repeat(2 << 20);
    client.ask_long(&format!("MSET {{t}}a {large} {{t}}b y")).await;
    client.ask_long(&format!("HSET h f {large} g y")).await;
    let kept = client.shared.room.reserve_kept(255 << 20);
    for line in ["MGET {t}a {t}b", "MGET {t}a other", "HMGET h f g", "HGETALL h"] {
        let refused = client.ask(line).await;
        assert!(refused.starts_with("-OOM this proxy keeps at most 256 MiB"), "{line}: {refused:.100}");
    }
    client.expect(&[("HMGET h g g", "*2 $1 y $1 y")]).await;
    assert_eq!(client.shared.room.bytes(), kept.bytes(), "what was refused is not held");
}

#[tokio::test]
async fn what_is_persisted_or_prolonged_outlives_the_tables_default_expiry() {
    let mut client = Client::new(None);
    client.memory.default_ttl_ms.store(10_000, Ordering::Relaxed);
    client
        .expect(&[
            ("HSET {a}kept f 1", ":1"),
            ("PERSIST {a}kept", ":1"),
            ("HSET {a}kept g 2", ":1"),
            ("HSET longer f 1", ":1"),
            ("EXPIRE longer 100", ":1"),
            ("HSET longer g 2", ":1"),
            ("SET {a}text v", "+OK"),
            ("PERSIST {a}text", ":1"),
            ("RENAME {a}text {a}renamed", "+OK"),
            ("COPY {a}kept {a}copy", ":1"),
            ("MULTI", "+OK"),
            ("SET both v", "+QUEUED"),
            ("EXPIRE both 5", "+QUEUED"),
            ("PERSIST both", "+QUEUED"),
            ("APPEND both w", "+QUEUED"),
            ("EXEC", "*4 +OK :1 :1 :2"),
            ("HSET short f 1", ":1"),
        ])
        .await;
    client.pass_ms(20_000);
    client
        .expect(&[
            ("HGETALL {a}kept", "*4 $1 f $1 1 $1 g $1 2"),
            ("HGETALL {a}copy", "*4 $1 f $1 1 $1 g $1 2"),
            ("HGETALL longer", "*4 $1 f $1 1 $1 g $1 2"),
            ("GET {a}renamed", "$1 v"),
            ("GET both", "$2 vw"),
            ("EXISTS short", ":0"),
        ])
        .await;
}

#[tokio::test]
async fn an_old_hash_that_expires_leaves_no_fields() {
    let mut client = Client::at_level_5();
    client.expect(&[("HSET h f 1 g 2", ":2"), ("EXPIRE h 100", ":1"), ("HSET h i 3", ":1")]).await;
    client.expect(&[("HSET gone f 1", ":1"), ("EXPIRE gone -1", ":1")]).await;
    assert_eq!(client.memory.live_len(), 4);
    for part in 0..3 {
        client.ask_long(&format!("HSET large{}", named(800, |n| format!("{part}:{n} v")))).await;
    }
    client.expect(&[("EXPIRE large 50", ":1"), ("EXPIRE large 100", ":1")]).await;
    client.pass_ms(60_000);
    assert_eq!(client.ask("HVALS large").await.matches('v').count(), 2400, "prolonged with all its fields");
    client.pass_ms(41_000);
    crate::collection::collect(&*client.memory, None).await.expect("a table in memory");
    assert_eq!(client.memory.live_len(), 0);
}

#[tokio::test]
async fn a_string_over_a_hash_leaves_no_fields() {
    let mut client = Client::new(None);
    for line in ["SET {h} v", "SETEX {h} 100 v", "MSET {h} v", "MSET {h} v other v"] {
        client.ask("FLUSHDB").await;
        client.ask("HSET {h} f 1 g 2").await;
        assert_eq!(client.ask(line).await, "+OK");
        assert_eq!(client.memory.len() as i64, line.matches('v').count() as i64, "{line}");
    }
    client
        .expect(&[("DEL {h}", ":1"), ("HSET {h} f 1", ":1"), ("SET {h} v NX", "$-1"), ("HGET {h} f", "$1 1")])
        .await;
}

#[tokio::test]
async fn an_answer_is_bounded_while_it_is_built() {
    let mut client = Client::new(None);
    let large = "x".repeat(1 << 20);
    client.ask_long(&format!("HSET h f {large}")).await;
    client.ask_long(&format!("SET k {large}")).await;
    let refused = client.ask("HRANDFIELD h -1000 WITHVALUES").await;
    assert!(refused.starts_with("-ERR HRANDFIELD reads at most 64 MiB"), "{refused:.100}");
    for line in
        [format!("MGET{}", named(1000, |_| "k".into())), format!("HMGET h{}", named(1000, |_| "f".into()))]
    {
        let refused = client.ask_long(&line).await;
        assert!(refused.starts_with("-ERR one command reads at most 64 MiB"), "{refused:.100}");
    }
}

#[tokio::test]
async fn a_command_on_many_fields_counts_each_once() {
    let mut client = Client::new(None);
    let pairs = named(2000, |n| format!("f{n} v"));
    assert_eq!(client.ask_long(&format!("HSET h{pairs} f0 last")).await, ":2000");
    client.expect(&[("HLEN h", ":2000"), ("HGET h f0", "$4 last")]).await;
    let names = named(2000, |n| format!("f{}", n + 1));
    assert_eq!(client.ask_long(&format!("HDEL h{names} f1")).await, ":1999");
    client.expect(&[("HGETALL h", "*2 $2 f0 $4 last")]).await;
    // More than one write takes, though they are few.
    let large = "x".repeat(1 << 20);
    let pairs = named(20, |n| format!("f{n} {large}"));
    assert_eq!(client.ask_long(&format!("HSET h{pairs}")).await, ":19");
    client.expect(&[("HLEN h", ":20"), ("HSTRLEN h f19", ":1048576")]).await;
}

#[tokio::test]
async fn time_is_that_of_the_stores() {
    let mut client = Client::new(None);
    client.memory.now_ms.store(1_234_567, Ordering::Relaxed);
    let stores = "*2 $4 1234 $6 567000";
    client.expect(&[("TIME", stores), ("MULTI", "+OK"), ("TIME", "+QUEUED")]).await;
    client.expect(&[("EXEC", format!("*1 {stores}").as_str())]).await;
}
