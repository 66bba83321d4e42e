//! Scripts that exceed a limit end with an error that they cannot catch, and give their thread back.

use super::{eval, eval_with, script, shown, start, untimed};
use crate::{Error, Limits, Pool, Quota, Reply, SOURCE_BYTES_MAX, Script, Step};
use std::time::Duration;

const SHORT: Duration = Duration::from_millis(20);

/// With one thread, a script that does not stop fails every later one.
fn pool(limits: Limits) -> Pool {
    Pool::new(Limits { threads: 1, ..limits })
}

async fn assert_all_fail(pool: &Pool, sources: &[&str], error: Error) {
    for source in sources {
        assert_eq!(eval(pool, source).await, Err(error.clone()), "{source}");
    }
}

#[tokio::test]
async fn long_computations_stop() {
    let sources = [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function spin() while true do end end while true do xpcall(spin, spin) end",
        "xpcall(error, function() while true do end end) return 1",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "local function f(n) if n > 0 then for _ = 1, 9 do coroutine.wrap(f)(n - 1) end end end f(30)",
        "return string.find(('a'):rep(60), ('a*'):rep(30) .. 'b')",
        "return pcall(string.gsub, ('a'):rep(1e6), '.-b', '')",
        "for _ in ('('):rep(1e6):gmatch('%b()') do end",
        "string.gsub('a', 'a', function() while true do end end)",
        "table.sort({1, 2, 3}, function() while true do end end)",
        "while true do string.rep('', 2^31 - 1) end",
        "local t = {} for _ = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for _ = 1, 15 do t = {t, t, t, t, t, t} end return cmsgpack.pack(t)",
    ];
    let pool = pool(Limits { compute_time: SHORT, ..untimed() });
    assert_all_fail(&pool, &sources, Error::ComputeTime(SHORT)).await;
}

async fn survives_a_wait_of(compute_time: Duration) -> bool {
    let pool = pool(Limits { compute_time, ..untimed() });
    let mut run = start(&pool, "redis.call('ping') for _ = 1, 2000 do end").await;
    if run.step().await.is_err() {
        return false;
    }
    tokio::time::sleep(compute_time).await;
    run.answer(Reply::Null);
    run.step().await == Ok(Step::Done(Reply::Null))
}

#[tokio::test]
async fn converting_many_arguments_checks_the_time() {
    // Neither the sandbox nor this script runs enough instructions to reach the hook.
    let pool = pool(Limits { compute_time: Duration::ZERO, ..untimed() });
    let outcome = eval_with(&pool, script("return 1"), vec!["arg".into(); 5000]).await;
    assert_eq!(outcome, Err(Error::ComputeTime(Duration::ZERO)));
}

#[tokio::test]
async fn waiting_for_commands_counts_only_towards_the_total_time() {
    // If the wait counted, every attempt would fail. A slow machine only needs more attempts.
    let mut compute_time = SHORT;
    while !survives_a_wait_of(compute_time).await {
        compute_time *= 4;
        assert!(compute_time < Duration::from_secs(60), "the wait counts as computation");
    }

    let hasty = pool(Limits { total_time: SHORT, ..untimed() });
    assert_all_fail(&hasty, &["while true do redis.pcall('ping') end"], Error::TotalTime(SHORT)).await;
}

#[tokio::test]
async fn dropping_a_run_stops_its_script() {
    let pool = pool(untimed());
    for (source, answered) in [
        ("redis.call('ping') while true do end", true),
        ("while true do pcall(redis.call, 'ping') end", false),
    ] {
        let mut run = start(&pool, source).await;
        assert!(matches!(run.step().await, Ok(Step::Call { .. })));
        if answered {
            run.answer(Reply::Null);
        }
        drop(run);
        assert_eq!(eval(&pool, "return 1").await, Ok(Reply::Integer(1)), "after {source}");
    }
}

#[tokio::test]
async fn a_script_waits_for_a_thread_only_until_its_deadline() {
    let pool = pool(Limits { total_time: SHORT, ..untimed() });
    let _waiting = start(&pool, "redis.call('ping')").await;
    assert_eq!(eval(&pool, "return 1").await, Err(Error::Busy));
}

#[tokio::test]
async fn a_quota_leaves_the_other_threads_to_other_scripts() {
    let (pool, quota) = (Pool::new(Limits { total_time: SHORT, ..untimed() }), Quota::new(1));
    let _waiting = pool.start(&quota, script("redis.call('ping')"), vec![], vec![]).await.expect("starts");
    assert_eq!(pool.compile(&quota, script("return 1")).await, Err(Error::Busy));
    assert!(pool.start(&Quota::new(1), script("return 1"), vec![], vec![]).await.is_ok());
}

#[tokio::test]
async fn large_allocations_stop() {
    let sources = [
        "local s = 'a' while true do s = s .. s end",
        "local t = {} while true do t = {t} end",
        "pcall(string.rep, 'abcdefgh', 2^30) return 1",
        "xpcall(function() return ('abcdefgh'):rep(2^30) end, function() end) return 1",
        "coroutine.resume(coroutine.create(function() return ('abcdefgh'):rep(2^30) end)) return 1",
        "pcall(function() coroutine.wrap(function() return ('abcdefgh'):rep(2^30) end)() end) return 1",
        "pcall(string.gsub, ('a'):rep(1000), '.', ('b'):rep(1e4)) return 1",
        "local s, t = ('a'):rep(1e5), {} for i = 1, 100 do t[i] = s end pcall(cmsgpack.pack, t) return 1",
        // Each level keeps a partial result of 300 KB outside Lua while the next level runs.
        "local s = ('a'):rep(1e5) local function f(depth) local n = 0 string.gsub('aaaa', '.', function()
            n = n + 1 if n < 4 then return s end if depth > 0 then f(depth - 1) end error('unwind') end) end f(10)",
        "pcall(cjson.decode, '[' .. ('[],'):rep(1e5) .. '1]') return 1",
    ];
    let pool = pool(Limits { memory_bytes: 1 << 20, ..untimed() });
    assert_all_fail(&pool, &sources, Error::Memory(1 << 20)).await;
    assert_eq!(eval(&pool, "return #('a'):rep(1e5)").await, Ok(Reply::Integer(100_000)));
}

#[tokio::test]
async fn garbage_does_not_count_towards_the_memory_limit() {
    let pool = pool(Limits { memory_bytes: 8 << 20, ..untimed() });
    let temporaries = "local s = ('x'):rep(1000):rep(100) for i = 1, 150 do local temporary = s .. i end";
    for source in [
        "local s = ('x'):rep(1000):rep(500) for _ = 1, 50 do s = s .. 'x' end".to_owned(),
        format!("local t = {{}} for i = 1, 1e4 do t[i] = {{}} end {temporaries}"),
        // Three quarters of the limit are in use.
        format!("local t = {{}} for i = 1, 60 do t[i] = ('y'):rep(1000):rep(100) .. i end {temporaries}"),
    ] {
        assert_eq!(eval(&pool, &source).await, Ok(Reply::Null), "{source}");
    }
}

#[tokio::test]
async fn the_text_of_an_error_never_stops_a_script() {
    let pool = pool(untimed());
    let raise = "local function raise() error('not enough memory', 0) end";
    for (source, expected) in [
        ("return {pcall(error, 'worker has not enough memory')}", r#"[_, "worker has not enough memory"]"#),
        ("return {pcall(raise)}", r#"[_, "not enough memory"]"#),
        ("return {xpcall(raise, function(e) return e end)}", r#"[_, "not enough memory"]"#),
        ("return {xpcall(raise, raise)}", r#"[_, "error in error handling"]"#),
        ("return {coroutine.resume(coroutine.create(raise))}", r#"[_, "not enough memory"]"#),
        (
            "return {pcall(function() coroutine.wrap(raise)() end)}",
            r#"[_, "user_script:1: not enough memory"]"#,
        ),
        ("raise()", "-ERR not enough memory script: SHA, on @user_script:1."),
        // Passing on the arguments of pcall leaves no trace.
        ("return {pcall(nil, 1)}", r#"[_, "attempt to call a nil value"]"#),
        ("return {pcall(function(e) error(e, 2) end, 'x')}", r#"[_, "x"]"#),
        ("return {pcall(select, '#', nil, nil)}", "[:1, :2]"),
    ] {
        assert_eq!(shown(&pool, &format!("{raise} {source}")).await, expected, "{source}");
    }
}

#[tokio::test]
async fn scripts_share_the_memory_of_the_pool() {
    let pool = Pool::new(Limits { pool_memory_bytes: 7 << 20, threads: 4, ..untimed() });
    let large = "local t = {} for i = 1, 2e5 do t[i] = i end redis.call('ping') return 1";
    let mut first = start(&pool, large).await;
    assert!(matches!(first.step().await, Ok(Step::Call { .. })));
    assert_eq!(eval(&pool, large).await, Err(Error::Busy));
    // These scripts are small in Lua, but what they build outside it is not.
    for large_use in ["return t", "redis.call('del', unpack(t))", "pcall(cmsgpack.pack, t)"] {
        let source = format!("local s, t = ('a'):rep(1e5), {{}} for i = 1, 50 do t[i] = s end {large_use}");
        assert_eq!(eval(&pool, &source).await.map(drop), Err(Error::Busy), "{large_use}");
    }
    assert_eq!(eval(&pool, "redis.call('ping') return 1").await, Ok(Reply::Integer(1)));
    first.answer(Reply::Null);
    assert_eq!(first.step().await, Ok(Step::Done(Reply::Integer(1))));
    assert_eq!(eval(&pool, large).await, Ok(Reply::Integer(1)));
}

#[tokio::test]
async fn large_replies_commands_and_sources_are_refused() {
    let sources = [
        "local t = {} t[1], t[2] = t, t return t",
        "local s = ('a'):rep(4e4) return {s, s}",
        "local s = ('a'):rep(4e4) pcall(redis.call, 'set', s, s)",
    ];
    let pool = pool(Limits { reply_bytes: 1 << 16, ..untimed() });
    assert_all_fail(&pool, &sources, Error::TooLarge(1 << 16)).await;
    assert!(matches!(Script::new(&vec![b' '; SOURCE_BYTES_MAX + 1]), Err(Error::Invalid(_))));
}

#[tokio::test]
async fn deep_recursion_and_huge_ranges_are_ordinary_errors() {
    let pool = pool(untimed());
    for (source, expected) in [
        ("local t = {} t[1] = t return t", "[-ERR reached lua stack limit]"),
        ("string.find(('a'):rep(1e5), ('a?'):rep(1e5))", "pattern too complex"),
        ("local function f() string.gsub('a', 'a', f) end f()", "stack overflow"),
        ("local function f() assert(pcall(f)) end f()", "stack overflow"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "nested more than 1000"),
        ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5))", "too many nested"),
        ("cjson.encode_max_depth(1e9) local t = {} t.a = t cjson.encode(t)", "excessive nesting"),
        ("loadstring('return ' .. ('('):rep(1e5))()", "attempt to call a nil value"),
        ("unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("table.insert({}, -2^31, 1)", "out of bounds"),
        ("cmsgpack.unpack(('\\160'):rep(1e5))", "too many arguments or results"),
        ("struct.unpack(('c1'):rep(1e4), ('a'):rep(1e4))", "too many arguments or results"),
    ] {
        let reply = shown(&pool, source).await;
        assert!(reply.contains(expected), "{source}: {reply:.300}");
    }
}

#[tokio::test]
async fn a_command_takes_thousands_of_arguments_and_refuses_more_clearly() {
    let pool = pool(untimed());
    let source = |count: usize| {
        format!(
            "local t = {{}} for i = 1, {count} do t[i] = 'a' .. i end return redis.call('del', unpack(t))"
        )
    };
    assert_eq!(shown(&pool, &source(7900)).await, ":7901");
    for count in [7970, 7990, 7999] {
        let reply = shown(&pool, &source(count)).await;
        assert!(
            reply == format!(":{}", count + 1) || reply.contains("too many arguments"),
            "{count}: {reply}"
        );
    }
}
