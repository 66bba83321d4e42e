//! Busy keys that are written through several proxies.

use super::busy::{drain, keep_writing};
use super::{KEY, call, context};
use crate::command::{Contender, Context, Job, top};
use crate::resp::Reply;
use crate::tests::Client;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use undb_sdk::{Batch, Mutation};

#[tokio::test]
async fn steady_writers_of_another_proxy_do_not_starve_a_transaction() {
    for line in ["INCR k", "SET k v", "HSET k f v", "RPUSH k v"] {
        for keys in [&["k"][..], &["k", "second"]] {
            let (client, attempts) = (Client::new(None), Arc::default());
            call(context(&client), line).await.expect("a write");
            let _writers = keep_writing(&context(&client), line);
            assert_eq!(drain(&context(&client), keys, &attempts).run().await, Ok(Reply::Int(1)), "{line}");
            assert!(attempts.load(Relaxed) <= 2, "{line}: {attempts:?} attempts");
        }
    }
}

#[tokio::test]
async fn two_proxies_alternate_on_a_busy_key_with_whole_groups_and_stop_taking_turns_afterwards() {
    const ROUNDS: usize = 60;
    let client = Client::new(None);
    let proxies = [context(&client), context(&client)];
    // Every request counts, also one whose condition fails.
    *client.memory.writes_left.lock() = Some(4 * ROUNDS);
    let repeat = async |number: usize| {
        for _ in 0..ROUNDS {
            call(proxies[number % 2].clone(), "HINCRBY k f 1").await.expect("a commit");
        }
    };
    join_all((0..64).map(&repeat)).await;
    let requests = 4 * ROUNDS - client.memory.writes_left.lock().take().expect("it was set");
    assert!(requests <= 2 * ROUNDS * 5 / 4, "{requests} write requests");
    assert!(requests as u64 - client.memory.writes() <= 12, "lost commits among {requests}");
    assert_eq!(call(context(&client), "HINCRBY k f 0").await, Ok(Reply::Int(64 * ROUNDS as i64)));

    for _ in 0..2 {
        client.memory.granted_turns.store(0, Relaxed);
        repeat(0).await;
    }
    assert_eq!(client.memory.granted_turns.load(Relaxed), 0);
}

#[tokio::test]
async fn commands_that_meet_only_clients_of_their_own_lane_take_no_turn() {
    let client = Client::new(None);
    let cx = context(&client);
    for line in ["HINCRBY h f 1", "RPUSH l v", "INCR n", "SET s v"] {
        assert!(join_all([line; 16].map(|line| call(cx.clone(), line))).await.iter().all(Result::is_ok));
    }
    assert_eq!(client.memory.granted_turns.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_waits_for_a_turn_does_not_stall_later_ones_on_other_keys() {
    let client = Client::new(None);
    let cx = context(&client);
    call(cx.clone(), "SET k v").await.expect("a write");
    let turn =
        cx.keys.clone().take_turn(vec!["k".into()], undb_sdk::TurnMode::Exclusive, Default::default()).await;
    tokio::select! {
        biased;
        outcome = drain(&cx, &["k", "other"], &Arc::default()).run() => panic!("it has not waited: {outcome:?}"),
        outcome = drain(&cx, &["a", "b"], &Arc::default()).run() => assert_eq!(outcome, Ok(Reply::Int(0))),
    }
    drop(turn);
}

#[tokio::test(start_paused = true)]
async fn a_write_over_a_hash_does_not_wait_for_its_own_turn() {
    let (mut client, mut contender) = (Client::new(None), Contender::writer());
    client.ask("HSET k f v").await;
    let (cx, began) = (context(&client), tokio::time::Instant::now());
    contender.take_turn(&cx, &[KEY]).await;
    let written = contender.context(&cx).overwrite(vec![Mutation::put(top(&KEY), "v")]).await;
    assert!(written.expect("a write").is_applied());
    assert_eq!((client.memory.granted_turns.load(Relaxed), began.elapsed().as_millis()), (1, 0));
}

#[tokio::test]
async fn a_group_reads_the_pages_that_another_proxy_has_changed_in_few_requests() {
    let client = Client::new(None);
    let proxies = [context(&client), context(&client)];
    let zadd = (0..5000).fold("ZADD k".to_owned(), |line, n| line + &format!(" {n} m{n}"));
    call(proxies[0].clone(), &zadd).await.expect("a write");
    let lines: Vec<String> = (0..32).map(|n| format!("ZINCRBY k 100 m{}", n * 150)).collect();
    for round in 1..=4 {
        client.memory.gets.store(0, Relaxed);
        let outcomes = join_all(lines.iter().map(|line| call(proxies[round % 2].clone(), line))).await;
        assert!(outcomes.iter().all(Result::is_ok));
        let gets = client.memory.gets.load(Relaxed);
        assert!(gets <= 12, "{gets} reads in round {round}");
    }
    assert_eq!(call(context(&client), "ZRANK k m0").await, Ok(Reply::Int(397)));
}

#[tokio::test(start_paused = true)]
async fn only_a_writer_that_has_lost_a_slow_attempt_asks_for_a_long_turn() {
    let (client, mut contender) = (Client::new(None), Contender::writer());
    for (seconds, long_turns) in [(3, 0), (3, 0), (5, 1)] {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        contender.lost(&context(&client), &[KEY]).await.expect("another attempt");
        assert_eq!(client.memory.long_turns.load(Relaxed), long_turns);
    }
}

/// Returns a transaction that takes `seconds`, and whose key another client overwrites during every attempt.
fn slow_loser(client: &Client, seconds: u64) -> Job {
    let memory = client.memory.clone();
    context(client).job(&KEY, move |cx: Context| {
        memory.others.lock().push_back(Batch::new().and(Mutation::put(top(&KEY), "other")));
        async move {
            let appended = call(cx, "APPEND k mine").await;
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            appended
        }
    })
}

#[tokio::test(start_paused = true)]
async fn a_command_that_no_turn_can_protect_fails_promptly_and_names_the_limit() {
    // The first attempt has no turn.
    for (seconds, omits_keys, is_read, turns, long_turns, cause) in [
        (61, false, false, 2, 2, "longer than the 60 seconds"),
        (61, true, false, 2, 2, "longer than the 60 seconds"),
        (9, true, false, 3, 1, "longer than the 8 seconds"),
        (9, false, true, 2, 0, "longer than the 8 seconds"),
    ] {
        let mut client = Client::new(None);
        client.memory.long_turns_omit_keys.store(omits_keys, Relaxed);
        let job = slow_loser(&client, seconds);
        let text = if is_read { job.read().await } else { job.run().await }.expect_err("it always loses").0;
        assert!(
            text.starts_with("BUSY ") && text.contains(cause) && text.contains("nothing was changed"),
            "{text}"
        );
        let taken = (client.memory.granted_turns.load(Relaxed), client.memory.long_turns.load(Relaxed));
        assert_eq!(taken, (turns, long_turns), "{text}");
        assert_eq!(client.ask("GET k").await, "$5 other");
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_outlasts_its_last_ordinary_turn_still_gets_a_long_one() {
    let (client, mut contender) = (Client::new(None), Contender::writer());
    for seconds in [1, 1, 1, 1, 1, 1, 1, 1, 9] {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        contender.lost(&context(&client), &[KEY]).await.expect("another attempt");
    }
    assert_eq!(client.memory.long_turns.load(Relaxed), 1);
}
