//! Scripts through a session on a table in memory. The interpreter's own behaviour is tested in `undb-script`.

use crate::session::Session;
use crate::tests::Client;
use std::time::Duration;
use undb_script::Script;

const NO_SCRIPT: &str = "-NOSCRIPT No matching script. Please use EVAL.";

/// Each reply must start with the expected text, which leaves out the script's name and line in errors.
async fn expect(client: &mut Client, steps: &[(&str, &str)]) {
    for (line, expected) in steps {
        let reply = client.ask(line).await;
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

fn another(client: &Client, id: u64) -> Client {
    let session = Session::new(client.shared.clone(), id);
    Client { session, shared: client.shared.clone(), memory: client.memory.clone() }
}

#[tokio::test]
async fn a_script_reads_its_own_writes_and_gets_the_types_of_its_protocol() {
    let steps = [
        (r#"EVAL "redis.call('set', KEYS[1], ARGV[1]) return redis.call('incr', KEYS[1])" 1 n 41"#, ":42"),
        (r#"EVAL_RO "return redis.call('get', KEYS[1])" 1 n"#, "$2 42"),
        ("HSET h f v", ":1"),
        ("ZADD z 1.5 m", ":1"),
        (r#"EVAL "return redis.call('hgetall', 'h')[2]" 0"#, "$1 v"),
        (r#"EVAL "redis.setresp(3) return redis.call('hgetall', 'h').map.f" 0"#, "$1 v"),
        (r#"EVAL "return type(redis.call('zscore', 'z', 'm'))" 0"#, "$6 string"),
        (r#"EVAL "redis.setresp(3) return redis.call('zscore', 'z', 'm').double * 2" 0"#, ":3"),
        (
            r#"EVAL "return {redis.call('ping'), redis.call('echo', 'a'), #redis.call('time')}" 0"#,
            "*3 +PONG $1 a :2",
        ),
        ("HELLO 3", "%"),
        (r#"EVAL "return redis.call('zrange', 'z', 0, -1, 'withscores')" 0"#, "*2 $1 m $3 1.5"),
    ];
    expect(&mut Client::new(None), &steps).await;
}

#[tokio::test]
async fn a_transaction_that_lists_keys_can_change_and_delete_them() {
    let steps = [
        ("MSET a:1 v a:2 v b:1 v", "+OK"),
        ("HSET a:3 f v", ":1"),
        (r#"EVAL "redis.call('del', 'a:1') return redis.call('keys', 'a:*')" 0"#, "*2 $3 a:2 $3 a:3"),
        (r#"EVAL "return redis.call('del', unpack(redis.call('keys', ARGV[1])))" 0 a:*"#, ":2"),
        ("MULTI", "+OK"),
        ("APPEND b:1 w", "+QUEUED"),
        ("SCAN 0", "+QUEUED"),
        ("EXEC", "*2 :2 *2 $1 0 *1 $3 b:1"),
    ];
    let mut client = Client::new(None);
    expect(&mut client, &steps).await;
}

#[tokio::test]
async fn an_error_keeps_earlier_writes_and_an_exceeded_limit_undoes_them() {
    let steps = [
        (
            r#"EVAL "redis.call('set', 'a', 'kept') redis.call('incr', 'a')" 0"#,
            "-ERR value is not an integer",
        ),
        ("GET a", "$4 kept"),
        (
            r#"EVAL "redis.call('set', 'a', 'lost') pcall(function() local s = 'a' while true do s = s..s..s..s..s..s..s..s end end)" 0"#,
            "-ERR the script needed more than 64 MiB",
        ),
        ("GET a", "$4 kept"),
    ];
    expect(&mut Client::new(None), &steps).await;
}

#[tokio::test]
async fn commands_that_a_script_cannot_run_are_refused() {
    let steps = [
        (r#"EVAL "redis.call('nope')" 0"#, "-ERR Unknown Redis command called from script"),
        (r#"EVAL "redis.call('get')" 0"#, "-ERR Wrong number of args calling Redis command from script"),
        (r#"EVAL "redis.call('select', 2)" 0"#, "-ERR This Redis command is not allowed from script"),
        (
            r#"EVAL "redis.call('eval', 'return 1', 0)" 0"#,
            "-ERR This Redis command is not allowed from script",
        ),
        (r#"EVAL "redis.call('blpop', 'l', 0)" 0"#, "-ERR This Redis command is not allowed from script"),
        (
            r#"EVAL "redis.call('xread', 'block', 0, 'streams', 's', '$')" 0"#,
            "-ERR xread command is not allowed with BLOCK",
        ),
        (r#"EVAL "return redis.call('xread', 'streams', 'block', '$')" 0"#, "$-1"),
        (r#"EVAL "redis.call('flushdb')" 0"#, "-ERR 'flushdb' affects the whole table"),
        (
            r#"EVAL_RO "redis.call('set', 'a', 1)" 0"#,
            "-ERR Write commands are not allowed from read-only scripts.",
        ),
        (
            r##"EVAL "#!lua flags=no-writes\nredis.call('set', 'a', 1)" 0"##,
            "-ERR Write commands are not allowed",
        ),
        (r##"EVAL_RO "#!lua\nreturn 1" 0"##, "-ERR Can not execute a script with write flag"),
        ("EXISTS a", ":0"),
        (r#"EVAL "return 1" -1"#, "-ERR Number of keys can't be negative"),
        (r#"EVAL "return 1" 2 a"#, "-ERR Number of keys can't be greater than number of args"),
        (r#"EVAL "return 1" x"#, "-ERR value is not an integer"),
        ("FCALL f 0", "-ERR Redis functions (FUNCTION, FCALL) are not supported"),
    ];
    expect(&mut Client::new(None), &steps).await;
}

#[tokio::test]
async fn each_table_has_its_own_scripts_also_inside_multi() {
    let sha1 = Script::sha1_of(b"return 7");
    let (evalsha, exists) =
        (format!("EVALSHA {} 0", sha1.to_uppercase()), format!("SCRIPT EXISTS {sha1} other"));
    let loaded = format!("*3 $40 {sha1} :7 *2 :1 :0");
    let steps = [
        (&evalsha[..], NO_SCRIPT),
        (r#"SCRIPT LOAD "return +""#, "-ERR Error compiling script"),
        ("MULTI", "+OK"),
        (r#"SCRIPT LOAD "return 7""#, "+QUEUED"),
        (&evalsha, "+QUEUED"),
        (&exists, "+QUEUED"),
        ("EXEC", &loaded),
        ("SELECT 2", "+OK"),
        (&evalsha, NO_SCRIPT),
        ("SCRIPT FLUSH", "+OK"),
        ("SELECT 0", "+OK"),
        (&evalsha, ":7"),
        ("SCRIPT FLUSH ASYNC", "+OK"),
        (&evalsha, NO_SCRIPT),
    ];
    expect(&mut Client::new(None), &steps).await;
}

#[tokio::test]
async fn concurrent_scripts_lose_no_update() {
    let mut client = Client::new(None);
    let add = r#"EVAL "return redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)" 1 n"#;
    let workers = (2..6).map(|id| {
        let mut client = another(&client, id);
        async move { expect(&mut client, &[(add, "+OK"); 25]).await }
    });
    futures::future::join_all(workers).await;
    assert_eq!(client.ask("GET n").await, "$3 100");
}

#[tokio::test]
async fn scripts_in_one_millisecond_get_different_times() {
    // The clock of the table in memory stands still.
    let mut client = Client::new(None);
    let admit = r#"EVAL "local t = redis.call('time') return redis.call('zadd', KEYS[1], t[1], t[1] .. '.' .. t[2])" 1 window"#;
    expect(&mut client, &[(admit, ":1"); 20]).await;
}

#[tokio::test]
async fn a_reply_for_which_the_proxy_has_no_room_undoes_its_script() {
    let mut client = Client::new(None);
    let large = r#"EVAL "redis.call('set', 'a', 1) return ('a'):rep(2e6)" 0"#;
    let others = client.shared.room.unwritten(256 << 20);
    expect(&mut client, &[(large, "-OOM"), ("EXISTS a", ":0")]).await;
    drop(others);
    expect(&mut client, &[(large, "$2000000 "), ("EXISTS a", ":1")]).await;
    assert_eq!(client.shared.room.bytes(), 0);
}

#[tokio::test]
async fn script_kill_undoes_a_slow_script() {
    let mut client = Client::new(None);
    expect(&mut client, &[("SCRIPT KILL", "-NOTBUSY")]).await;
    let mut slow = another(&client, 2);
    let killing = async {
        while client.ask("SCRIPT KILL").await != "+OK" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let running = slow.ask(r#"EVAL "redis.call('set', 'a', 1) while true do redis.call('ping') end" 0"#);
    let both = tokio::time::timeout(Duration::from_secs(60), async { tokio::join!(running, killing) });
    assert_eq!(both.await.expect("the script is killed").0, "-ERR Script killed by user with SCRIPT KILL...");
    expect(&mut client, &[("EXISTS a", ":0")]).await;
}
