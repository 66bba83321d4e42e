//! Clients of different proxies that share a table and a relay.

use super::Client;
use crate::bus::Connector;
use crate::memory::Memory;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

fn proxies() -> [Client; 3] {
    let (memory, relays) = (Arc::<Memory>::default(), Connector::in_process());
    [(); 3].map(|()| Client::of_new_proxy(None, memory.clone(), relays.clone()))
}

async fn block(proxy: &Client, line: &'static str) -> JoinHandle<String> {
    let mut client = proxy.another();
    let reply = tokio::spawn(async move { client.ask(line).await });
    sleep(Duration::from_millis(10)).await;
    reply
}

#[tokio::test(start_paused = true)]
async fn a_blocked_client_is_served_before_the_writers_next_command() {
    let (push, zadd, xadd) = ("RPUSH k job", "ZADD k 1 job", "XADD k * job 1");
    for (blocking, write) in [
        ("BLPOP other k 5", push),
        ("BRPOP k 5", push),
        ("BLMPOP 5 1 k LEFT", push),
        ("BLMOVE k k LEFT RIGHT 5", push),
        ("BRPOPLPUSH k far:k 5", push),
        ("BZPOPMIN k 5", zadd),
        ("BZPOPMAX k 5", zadd),
        ("BZMPOP 5 1 k MIN", zadd),
        ("XREAD BLOCK 5000 STREAMS k $", xadd),
        ("XREADGROUP GROUP g c BLOCK 5000 STREAMS k >", xadd),
    ] {
        for is_local in [false, true] {
            let [mut writer, other, _] = proxies();
            if write == xadd {
                writer.ask("XGROUP CREATE k g $ MKSTREAM").await;
            }
            let reply = block(if is_local { &writer } else { &other }, blocking).await;
            let began = Instant::now();
            writer.ask(write).await;
            writer.ask("DEL k").await;
            assert!(reply.await.expect("no panic").contains("job"), "{blocking}");
            assert_eq!(began.elapsed(), Duration::ZERO, "{blocking}: nobody waits for a timeout");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_serves_whole_queues_and_the_clients_to_which_they_move_elements() {
    let [mut writer, first, second] = proxies();
    for proxy in [&first, &first, &first, &second] {
        block(proxy, "BLPOP k 5").await;
    }
    block(&first, "BRPOPLPUSH a b 5").await;
    block(&second, "BRPOPLPUSH b a 5").await;
    block(&first, "BRPOPLPUSH a c 5").await;
    let began = Instant::now();
    writer
        .expect(&[("RPUSH k 1 2 3 4 5", ":5"), ("LLEN k", ":1"), ("RPUSH a x", ":1"), ("LLEN c", ":1")])
        .await;
    assert!(began.elapsed() < Duration::from_secs(1), "nobody waits for a timeout");
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_does_not_remove_what_a_blocked_client_waits_for() {
    let [mut writer, other, _] = proxies();
    let reply = block(&other, "BLPOP k 5").await;
    assert_eq!(writer.pipeline(&["RPUSH k job", "DEL k"]).await, [":1", ":0"]);
    assert_eq!(reply.await.expect("no panic"), "*2 $1 k $3 job");
}

#[tokio::test]
async fn script_flush_reaches_every_proxy() {
    let mut proxies = proxies();
    for _ in 0..2 {
        let run = format!("EVALSHA {} 0", &proxies[0].ask("SCRIPT LOAD return(1)").await[4..]);
        proxies[1].expect(&[(&run, ":1")]).await;
        proxies[2].expect(&[("SCRIPT FLUSH", "+OK")]).await;
        for proxy in &mut proxies {
            assert!(proxy.ask(&run).await.starts_with("-NOSCRIPT"));
        }
    }
}
