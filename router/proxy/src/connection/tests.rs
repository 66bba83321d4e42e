//! Clients that talk to a proxy over a table in memory, byte by byte.

use super::*;
use crate::tests::Client;
use std::sync::atomic::Ordering;
use tokio::io::DuplexStream;
use undb_types::BATCH_LEN_MAX;

/// A client of a proxy over a table in memory.
fn connect(token: Option<&str>) -> DuplexStream {
    come(&Client::new(token).shared)
}

/// One more client of the same; the network holds 64 KiB each way.
fn come(shared: &Arc<Shared>) -> DuplexStream {
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let connection = Connection::new(theirs, None, Session::new(shared.clone(), 1), shared.clone());
    tokio::spawn(connection.run(Shutdown::new(Duration::from_secs(1))));
    ours
}

fn set(key: &str, value: &str) -> String {
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n", key.len(), value.len())
}

fn set_and_get(i: usize, value: &str) -> String {
    set(&format!("k{i:04}"), value) + &format!("GET k{i:04}\r\n")
}

#[tokio::test]
async fn a_client_may_send_its_whole_pipeline_before_it_reads() {
    let mut client = connect(None);
    let value = "x".repeat(10_000);
    for i in 0..2000 {
        client.write_all(set_and_get(i, &value).as_bytes()).await.expect("taken");
    }
    client.shutdown().await.expect("sent");
    let mut answers = Vec::new();
    client.read_to_end(&mut answers).await.expect("answered");
    let want = format!("+OK\r\n$10000\r\n{value}\r\n").repeat(2000);
    assert!(answers == want.as_bytes(), "{} of {} bytes", answers.len(), want.len());
}

#[tokio::test]
async fn gets_that_go_together_keep_their_order_their_own_errors_and_their_protocol() {
    let mut client = connect(None);
    // Enough replies for the connection to learn that they are small.
    let mut pipeline = "SET a 1\r\nHSET h f v\r\n".to_owned() + &"GET a\r\n".repeat(100);
    pipeline += "GET h\r\nGET\r\nGET b\r\nSET b 2\r\nGET b\r\nGET c\r\nHELLO 3\r\nGET c\r\n";
    client.write_all(pipeline.as_bytes()).await.expect("taken");
    client.shutdown().await.expect("sent");
    let mut answers = String::new();
    client.read_to_string(&mut answers).await.expect("answered");
    let expected = "+OK\r\n:1\r\n".to_owned()
        + &"$1\r\n1\r\n".repeat(100)
        + "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n\
           -ERR wrong number of arguments for 'get' command\r\n$-1\r\n+OK\r\n$1\r\n2\r\n$-1\r\n%";
    assert!(answers.starts_with(&expected) && answers.ends_with("\r\n_\r\n"), "{answers}");
}

/// A connection that has come in with `input`, and what it talks to. Nobody reads its answers.
fn sent(input: &str) -> (Connection<DuplexStream>, Client) {
    let client = Client::new(None);
    let (mut ours, theirs) = tokio::io::duplex(input.len().max(1));
    let written = ours.write_all(input.as_bytes()).now_or_never();
    written.expect("there is room").expect("open");
    let shared = client.shared.clone();
    (Connection::new(theirs, None, Session::new(shared.clone(), 1), shared), client)
}

#[tokio::test]
async fn a_pipeline_that_is_cut_short_has_done_only_its_beginning() {
    let (connection, client) =
        sent("SET live:1 v\r\nGET x\r\nSET archive:1 v\r\nGET x\r\nDEL live:1\r\nINCR next\r\n");
    *client.memory.stuck.lock() = Some("archive:1".into());
    // It waits for the store, whatever else there is to do; then it ends, as when we are killed.
    let mut run = Box::pin(connection.run(Shutdown::new(Duration::from_secs(1))));
    for _ in 0..100 {
        assert!((&mut run).now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    drop(run);
    assert_eq!(client.memory.writes(), 0, "the commands share one commit");
}

#[tokio::test]
async fn plain_writes_of_a_pipeline_travel_together() {
    let mut input: String = (0..1000).map(|i| format!("SET k{} {i}\r\n", i % 900)).collect();
    input += "SET far:a 1\r\nSET near 1\r\nSET far:b 1\r\nSET far:c 1\r\nGET k1\r\n";
    let (connection, mut client) = sent(&input);
    connection.run(Shutdown::new(Duration::from_secs(1))).await.expect_err("nobody reads");
    assert_eq!((client.memory.len(), client.ask("GET k1").await), (904, "$3 901".into()));
    assert!(client.memory.writes() < 6, "{} writes", client.memory.writes());
}

#[tokio::test]
async fn a_pipeline_that_needs_several_reads_is_one_write() {
    let input: String = (0..100).map(|n| set(&format!("k{n}"), &"x".repeat(READ_BYTES / 20))).collect();
    let (connection, client) = sent(&input);
    connection.run(Shutdown::new(Duration::from_secs(1))).await.expect_err("nobody reads");
    assert_eq!((client.memory.len(), client.memory.writes()), (100, 1));
}

#[tokio::test]
async fn a_command_that_changes_the_session_waits_for_those_before_it() {
    let mut client = connect(None);
    let pipeline =
        "SET a 1\r\nSELECT 2\r\nGET a\r\nCLIENT REPLY SKIP\r\nSET a 2\r\nGET a\r\nSELECT 0\r\nGET a\r\n";
    client.write_all(pipeline.as_bytes()).await.expect("taken");
    client.shutdown().await.expect("sent");
    let mut answers = String::new();
    client.read_to_string(&mut answers).await.expect("answered");
    assert_eq!(answers.replace("\r\n", " "), "+OK +OK $-1 $1 2 +OK $1 1 ");
}

#[tokio::test]
async fn neighbours_with_many_keys_do_not_look_for_all_at_once() {
    let delete = |n| format!("DEL{}\r\n", (0..900).map(|key| format!(" {n}:{key}")).collect::<String>());
    let (connection, client) = sent(&(0..8).map(delete).collect::<String>());
    connection.run(Shutdown::new(Duration::from_secs(1))).await.expect_err("nobody reads");
    let keys_max = client.memory.keys_max.load(Ordering::Relaxed);
    assert!((1..=BATCH_LEN_MAX).contains(&keys_max), "{keys_max}");
}

#[tokio::test]
async fn writes_that_go_together_answer_as_each_by_itself() {
    let lines = [
        "SET a 5 EX 100",
        "INCR a",
        "HSET h f 1 g 2",
        "INCR h",
        "SETNX a 1",
        "DEL a far:x h nope",
        "INCR a",
        "SET far:x 1",
        "SET far:x 2 XX",
        "EXPIRE a 100",
        "HINCRBY h n 3",
        "SET a",
        "HDEL h n",
        "SET a x EX y",
    ];
    let mut alone = Client::new(None);
    let mut want = Vec::new();
    for line in lines {
        want.push(alone.ask(line).await);
    }
    let mut client = connect(None);
    client.write_all((lines.join("\r\n") + "\r\n").as_bytes()).await.expect("taken");
    client.shutdown().await.expect("sent");
    let mut answers = String::new();
    client.read_to_string(&mut answers).await.expect("answered");
    assert_eq!(answers.lines().collect::<Vec<_>>(), want);
}

#[tokio::test]
async fn a_write_that_a_full_table_refuses_does_not_fail_its_neighbours() {
    const FULL: &str = "-TABLE_FULL the table is full";
    let mut first = Client::new(None);
    first.ask("MSET a old b old").await;
    first.memory.is_full.store(true, Ordering::Relaxed);
    let script = [
        ("SET a 1", FULL),
        ("EXPIRE a 999", ":1"),
        ("SET c 1", FULL),
        ("SET d 1", FULL),
        ("EXPIRE b 999", ":1"),
        ("INCR e", FULL),
        ("PERSIST b", ":1"),
        ("EXPIRE c 999", ":0"),
    ];
    let pipeline: String = script.iter().map(|(line, _)| line.to_string() + "\r\n").collect();
    let mut client = come(&first.shared);
    client.write_all(pipeline.as_bytes()).await.expect("taken");
    client.shutdown().await.expect("sent");
    let mut answers = String::new();
    client.read_to_string(&mut answers).await.expect("answered");
    assert_eq!(answers.lines().collect::<Vec<_>>(), script.map(|(_, answer)| answer));
    assert_eq!(first.ask("GET a").await, "$3 old");
}

#[tokio::test]
async fn what_a_client_has_sent_is_done_though_it_is_gone() {
    let input: String = (0..4000).map(|i| format!("INCR key:{i}\r\n")).collect();
    let (connection, client) = sent(&input);
    connection.run(Shutdown::new(Duration::from_secs(1))).await.expect_err("nobody reads");
    assert_eq!(client.memory.len(), 4000);
    assert!(client.memory.writes() < 100, "{} writes", client.memory.writes());
}

#[tokio::test]
async fn a_million_short_words_count_as_much_as_a_long_one() {
    let (mut connection, _client) = sent("");
    let words = "$1\r\nk\r\n".repeat(1_048_000);
    let command = format!("*1048001\r\n$6\r\nEXISTS\r\n{words}");
    connection.input.extend_from_slice(command.repeat(3).as_bytes());
    connection.has_more = true;
    connection.take_commands();
    assert_eq!((connection.backlog.len(), connection.may_take()), (1, false));
}

#[tokio::test]
async fn only_who_has_given_the_token_is_counted_as_a_client() {
    let shared = Client::new(Some("correct-horse")).shared;
    let mut strangers: Vec<_> = (0..3 * shared.connections_max).map(|_| come(&shared)).collect();
    for stranger in &mut strangers {
        stranger.write_all(b"PING\r\n").await.expect("taken");
        stranger.read_exact(&mut [0; 34]).await.expect("refused");
    }
    assert_eq!(shared.connections(), 0);
    let mut clients = Vec::new();
    for i in 0..=shared.connections_max {
        let (mut client, mut answer) = (come(&shared), [0; 4]);
        client.write_all(b"AUTH correct-horse\r\n").await.expect("taken");
        client.read_exact(&mut answer).await.expect("answered");
        assert_eq!(&answer, if i < shared.connections_max { b"+OK\r" } else { b"-ERR" });
        clients.push(client);
    }
}

#[tokio::test]
async fn without_a_token_an_unused_connection_is_a_client() {
    let shared = Client::new(None).shared;
    let mut pool: Vec<_> = (0..=shared.connections_max).map(|_| come(&shared)).collect();
    let mut refusal = String::new();
    pool.pop().expect("one too many").read_to_string(&mut refusal).await.expect("closed");
    assert_eq!(refusal, "-ERR max number of clients reached\r\n");
    tokio::task::yield_now().await;
    assert_eq!(shared.connections(), pool.len());
}

#[tokio::test]
async fn large_answers_are_refused_while_clients_leave_much_unread() {
    let (mut connection, mut client) = sent("");
    client.ask_args(vec!["SET".into(), "k".into(), vec![b'x'; 2_000_001].into()]).await;
    let _others = client.shared.room.reserve_kept(255 << 20);
    connection.input.extend_from_slice(b"GET k\r\nSTRLEN k\r\nGETDEL k\r\n");
    connection.has_more = true;
    connection.take_commands();
    let mut received = Vec::new();
    while let Some(done) = OptionFuture::from(connection.running.as_mut()).await {
        connection.finish(done);
        received.extend_from_slice(&connection.output.split());
        connection.take_commands();
    }
    let output = String::from_utf8_lossy(&received);
    assert!(output.starts_with("-OOM this proxy keeps at most 256 MiB"), "{output:.100}");
    assert!(output.contains("\r\n:2000001\r\n$2000001\r\n"), "what has happened is answered");
}

#[tokio::test]
async fn the_largest_values_may_be_asked_for_in_one_pipeline() {
    const GETS: usize = 20;
    let mut first = Client::new(None);
    first.ask(&format!("SETRANGE k {} x", VALUE_BYTES_MAX - 1)).await;
    let mut client = come(&first.shared);
    client.write_all(&b"GET k\r\n".repeat(GETS)).await.expect("taken");
    client.shutdown().await.expect("sent");
    let read = tokio::io::copy(&mut client, &mut tokio::io::sink()).await.expect("answered");
    let answer = format!("${VALUE_BYTES_MAX}\r\n").len() + VALUE_BYTES_MAX + 2;
    assert_eq!(read as usize, GETS * answer, "none is refused");
}

#[tokio::test]
async fn large_replies_behind_small_ones_are_bounded_and_none_is_refused() {
    const READS: usize = 60;
    let value = "x".repeat(512 << 10);
    for read in ["GET large\r\n", "GETRANGE large 0 -1\r\n"] {
        let (mut connection, mut client) = sent("");
        client.ask_args(vec!["SET".into(), "large".into(), value.clone().into()]).await;
        // This is the state after many small replies, with a lower limit than usual.
        connection.answer_bytes = 8;
        connection.replies_max = 2 << 20;
        let pipeline = (read.to_owned() + "GET none\r\n").repeat(READS) + "DEL large\r\n";
        connection.input.extend_from_slice(pipeline.as_bytes());
        connection.has_more = true;
        let mut received = Vec::new();
        loop {
            connection.take_commands();
            connection.count_held();
            // The client reads only when nothing else can happen.
            if let Some(done) = OptionFuture::from(connection.running.as_mut()).await {
                connection.finish(done);
                assert!(connection.output.len() < 3 << 20, "{} bytes", connection.output.len());
            } else if connection.output.is_empty() {
                break;
            } else {
                received.extend_from_slice(&connection.output.split());
            }
        }
        let expected = format!("${}\r\n{value}\r\n$-1\r\n", value.len()).repeat(READS) + ":1\r\n";
        assert!(received == expected.as_bytes(), "{read}: {} of {} bytes", received.len(), expected.len());
        assert_eq!((connection.backlog.len(), connection.backlog.bytes()), (0, 0));
    }
}

#[tokio::test]
async fn what_waits_for_a_client_that_does_not_read_is_bounded() {
    let shared = Client::new(None).shared;
    let mut client = come(&shared);
    let value = "x".repeat(1 << 20);
    client.write_all(set_and_get(1, &value).as_bytes()).await.expect("taken");
    // A few bytes each ask for a megabyte; the network takes them until nobody reads them any more.
    let ask = b"GET k0001\r\n".repeat(1000);
    let mut sent = 0;
    while sent < 10_000 {
        match tokio::time::timeout(Duration::from_secs(1), client.write_all(&ask)).await {
            Ok(written) => written.expect("taken"),
            Err(_) => break,
        }
        sent += 1000;
    }
    assert!(shared.room.bytes() < 3 * WAITING_BYTES_MAX, "{} bytes", shared.room.bytes());
}

#[tokio::test(start_paused = true)]
async fn who_does_not_give_the_token_is_given_little_and_not_waited_for() {
    let mut client = connect(Some("correct-horse"));
    let mut answer = String::new();
    client.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$16385\r\n").await.expect("taken");
    client.read_to_string(&mut answer).await.expect("closed");
    assert_eq!(answer, "-ERR Protocol error: unauthenticated bulk length\r\n");

    // A value that never ends is not waited for.
    let (mut client, began) = (connect(None), Instant::now());
    client.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9999999\r\n").await.expect("taken");
    client.write_all(&vec![b'x'; 2 << 20]).await.expect("taken");
    assert_eq!(client.read(&mut [0]).await.expect("closed"), 0);
    assert!(began.elapsed() < 2 * PATIENCE);
}

#[tokio::test(start_paused = true)]
async fn large_writes_of_many_clients_all_come_in_though_room_is_short() {
    let shared = Client::new(None).shared;
    let _others = shared.room.reserve_commands(3 << 30);
    // It sends half of its value, and nothing more.
    let mut silent = come(&shared);
    let half = set("half", &"x".repeat(4 << 20));
    silent.write_all(&half.as_bytes()[..2 << 20]).await.expect("taken");

    let began = Instant::now();
    let write = |i: usize| {
        let mut client = come(&shared);
        async move {
            // One behind the other: between them the next client has its turn.
            let value = "x".repeat(2 << 20);
            let pipeline = set(&format!("a{i}"), &value) + &set(&format!("b{i}"), &value);
            client.write_all(pipeline.as_bytes()).await.expect("taken");
            let mut answers = [0; 10];
            client.read_exact(&mut answers).await.expect("answered");
            assert_eq!(&answers, b"+OK\r\n+OK\r\n");
        }
    };
    futures::future::join_all((0..8).map(write)).await;
    assert!(began.elapsed() < 2 * PATIENCE, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn who_gives_no_token_is_answered_slowly() {
    for line in ["PING\r\n", "RESET\r\n"] {
        let (mut client, began) = (connect(Some("correct-horse")), Instant::now());
        client.write_all(line.repeat(110).as_bytes()).await.expect("taken");
        client.write_all(b"AUTH correct-horse\r\nPING\r\n").await.expect("taken");
        client.shutdown().await.expect("sent");
        let mut answers = String::new();
        client.read_to_string(&mut answers).await.expect("answered");
        assert!(answers.ends_with("+OK\r\n+PONG\r\n") && answers.lines().count() == 112, "{answers:.200}");
        assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn guessing_the_token_becomes_slower_and_ends() {
    let (mut client, began) = (connect(Some("correct-horse")), Instant::now());
    client.write_all(&b"AUTH wrong\r\n".repeat(100)).await.expect("taken");
    let mut answers = String::new();
    client.read_to_string(&mut answers).await.expect("closed");
    assert_eq!(answers.lines().count(), 10);
    assert!(began.elapsed() > Duration::from_secs(20));
}

/// A proxy whose room is short, and stays so.
fn short_of_room() -> Arc<Shared> {
    let shared = Client::new(None).shared;
    std::mem::forget(shared.room.reserve_commands(3 << 30));
    shared
}

/// Sends the first MiB of a command at once, and then `step` bytes a second. Returns what it is told.
async fn send_slowly(shared: &Arc<Shared>, command: &str, step: usize) -> String {
    let (mut reading, mut writing) = tokio::io::split(come(shared));
    let (first, rest) = command.as_bytes().split_at(SMALL_BYTES_MAX);
    let sending = async {
        writing.write_all(first).await?;
        for part in rest.chunks(step) {
            writing.write_all(part).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        writing.shutdown().await
    };
    let mut reply = String::new();
    let both = futures::future::join(sending, reading.read_to_string(&mut reply));
    let _cut_or_not = tokio::time::timeout(Duration::from_secs(600), both).await.expect("it ends");
    reply
}

#[tokio::test(start_paused = true)]
async fn clients_that_trickle_do_not_stop_the_large_writes_of_others() {
    let (shared, command) = (short_of_room(), set("k", &"x".repeat(2 << 20)));
    let trickling = futures::future::join_all((0..8).map(|_| send_slowly(&shared, &command, 1)));
    let other = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        send_slowly(&shared, &command, usize::MAX).await
    };
    let began = Instant::now();
    let (reply, other) = tokio::join!(trickling, other);
    assert!(reply.iter().all(|reply| reply.contains(Pace::RULE)), "{reply:?}");
    assert_eq!(other, "+OK\r\n");
    assert!(began.elapsed() < 3 * CHECK_EVERY, "not one after the other: {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_client_may_be_slow_while_there_is_room() {
    let command = set("k", &"x".repeat(2 << 20));
    assert_eq!(send_slowly(&Client::new(None).shared, &command, 10_000).await, "+OK\r\n");
}

#[tokio::test(start_paused = true)]
async fn waiting_for_room_costs_a_client_neither_its_time_nor_its_place() {
    let (shared, command) = (short_of_room(), set("k", &"x".repeat(6 << 20)));
    let before = shared.room.enter().await;
    let behind = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let ends = tokio::time::sleep(2 * PATIENCE).map(|()| drop(before));
        // It keeps its turn, so a client that has fallen behind it never has one.
        tokio::join!(shared.room.enter(), ends)
    };
    let (reply, _turn) = tokio::join!(send_slowly(&shared, &command, 1 << 20), behind);
    assert_eq!(reply, "+OK\r\n");
}

#[tokio::test]
async fn a_large_command_has_no_precedence_while_it_waits_for_its_client_to_read() {
    let (mut connection, client) = sent("");
    let _others = client.shared.room.reserve_commands(3 << 30);
    connection.precedence = client.shared.room.enter().await;
    connection.output = BytesMut::zeroed(WAITING_BYTES_MAX);
    connection.input.extend_from_slice(set("k", &"x".repeat(2 << 20)).as_bytes());
    connection.has_more = true;
    connection.take_commands();
    connection.follow_large_command();
    assert!(client.shared.room.enter().now_or_never().is_some());
}
