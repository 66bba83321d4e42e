//! What the consumers of queues rely on: the priority among the keys of a blocked pop, and the lag of a consumer group.

use super::Client;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Blocks one client for each of `pops`, in that order, and then runs `writes` in a transaction. Returns the replies of the pops.
async fn served(pops: &[&'static str], writes: &[&str]) -> Vec<String> {
    let mut producer = Client::new(None);
    let mut consumers = Vec::new();
    for &pop in pops {
        let mut consumer = producer.another();
        consumers.push(tokio::spawn(async move { consumer.ask(pop).await }));
        sleep(Duration::from_millis(1)).await;
    }
    for line in [&["MULTI"][..], writes, &["EXEC"]].concat() {
        producer.ask(line).await;
    }
    let replies = futures::future::join_all(consumers).await;
    replies.into_iter().map(|reply| reply.expect("no panic")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_blocked_pop_takes_from_its_first_key_that_has_an_element_left() {
    let (high, both) = ("BLPOP high 5", "BLPOP high low 5");
    // The order in which the clients wake up is random.
    for _ in 0..20 {
        let began = Instant::now();
        assert_eq!(
            served(&[high, high, both], &["RPUSH low l1", "RPUSH high h1 h2 h3"]).await,
            ["*2 $4 high $2 h1", "*2 $4 high $2 h2", "*2 $4 high $2 h3"]
        );
        assert_eq!(
            served(&[high, both], &["RPUSH high h1", "RPUSH low l1"]).await,
            ["*2 $4 high $2 h1", "*2 $3 low $2 l1"]
        );
        assert_eq!(
            served(&["BZPOPMIN high 5", "BZPOPMIN high low 5"], &["ZADD low 1 l", "ZADD high 1 a 2 b"]).await,
            ["*3 $4 high $1 a $1 1", "*3 $4 high $1 b $1 2"]
        );
        assert!(began.elapsed() < Duration::from_millis(400), "nobody waits for a periodic check");
    }
    // A client that is still waiting for `high` does not keep others from `low`.
    assert_eq!(
        served(&[high, high, both], &["RPUSH high h1", "RPUSH low l1"]).await,
        ["*2 $4 high $2 h1", "*-1", "*2 $3 low $2 l1"]
    );
    assert_eq!(served(&[high, both], &["SET high text", "RPUSH low l1"]).await, ["*-1", "*2 $3 low $2 l1"]);
}

/// The expected values are those of Redis 8.8.
#[tokio::test]
async fn the_lag_of_a_group_survives_trims_and_wrong_counts() {
    let mut client = Client::new(None);
    client.ask("XGROUP CREATE s g 0 MKSTREAM").await;
    for id in 1..=5 {
        client.ask(&format!("XADD s {id} f v")).await;
    }
    for (line, read, lag) in [
        ("XREADGROUP GROUP g c COUNT 2 STREAMS s >", ":2", ":3"),
        ("XTRIM s MAXLEN 1", ":2", ":1"),
        ("XREADGROUP GROUP g c STREAMS s >", ":5", ":0"),
        ("XADD s 6 f v", ":5", ":1"),
        ("XGROUP SETID s g 0 ENTRIESREAD 1000", ":6", ":2"),
        ("XADD s 7 f v", ":6", ":3"),
        ("XDEL s 6", ":6", "$-1"),
        ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", "$-1", "$-1"),
        ("XTRIM s MAXLEN 0", "$-1", ":0"),
    ] {
        client.ask(line).await;
        let groups = client.ask("XINFO GROUPS s").await;
        assert!(groups.ends_with(&format!("entries-read {read} $3 lag {lag}")), "after {line}: {groups}");
    }
}
