//! Runs scripts through the pool: against replies recorded from Redis, against Lua's own matcher, and past each limit.

mod limits;

use crate::{Error, Limits, Pool, Quota, Reply, Run, Script, Step};
use bytes::Bytes;
use proptest::prelude::*;
use std::sync::Arc;
use std::time::Duration;

const LONG: Duration = Duration::from_secs(600);

/// The default limits, except that a slow machine cannot reach the time limits.
fn untimed() -> Limits {
    Limits { compute_time: LONG, total_time: LONG, ..Limits::default() }
}

fn script(source: &str) -> Arc<Script> {
    Arc::new(Script::new(source.as_bytes()).expect("a valid shebang"))
}

async fn start(pool: &Pool, source: &str) -> Run {
    pool.start(&Quota::new(1), script(source), vec![], vec![]).await.expect("starts")
}

/// Runs a script against a server on which GET finds nothing and INCR finds text.
async fn eval_with(pool: &Pool, script: Arc<Script>, args: Vec<Bytes>) -> Result<Reply, Error> {
    let mut run = pool.start(&Quota::new(1), script, vec!["key".into()], args).await?;
    loop {
        let args = match run.step().await? {
            Step::Done(reply) => return Ok(reply),
            Step::Call { args, .. } => args,
        };
        run.answer(match &args[0][..] {
            b"ping" => Reply::Status("PONG".into()),
            b"echo" => Reply::Bulk(args[1].clone()),
            b"get" => Reply::Null,
            b"incr" => Reply::Error("ERR value is not an integer or out of range".into()),
            _ => Reply::Integer(args.len() as i64),
        });
    }
}

async fn eval(pool: &Pool, source: &str) -> Result<Reply, Error> {
    eval_with(pool, Arc::new(Script::new(source.as_bytes())?), vec!["arg".into()]).await
}

fn show(reply: &Reply) -> String {
    let list = |items: &[Reply]| items.iter().map(show).collect::<Vec<_>>().join(", ");
    match reply {
        Reply::Status(text) => format!("+{text}"),
        Reply::Error(text) => format!("-{}", text.trim_end()),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Null => "_".into(),
        Reply::Array(items) => format!("[{}]", list(items)),
        Reply::Set(items) => format!("~[{}]", list(items)),
        Reply::Map(pairs) => {
            let pairs: Vec<_> =
                pairs.iter().map(|(key, value)| format!("{}: {}", show(key), show(value))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
        Reply::Double(number) => format!(",{number}"),
        Reply::Bool(value) => if *value { "#t" } else { "#f" }.into(),
        Reply::BigNumber(digits) => format!("({digits}"),
        Reply::Verbatim(text) => format!("=\"{}\"", text.escape_ascii()),
    }
}

async fn shown(pool: &Pool, source: &str) -> String {
    let reply = eval(pool, source).await.unwrap_or_else(|error| Reply::Error(format!("ERR {error}")));
    show(&reply).replace(&Script::sha1_of(source.as_bytes()), "SHA")
}

#[tokio::test]
async fn replies_are_those_of_redis() {
    let pool = Pool::new(untimed());
    let mut differences = Vec::new();
    for case in include_str!("replies.txt").trim_end().split("\n\n").skip(1) {
        let (source, expected) = case.split_once('\n').expect("a script and a reply");
        let reply = shown(&pool, &source.replace('¶', "\n")).await;
        if reply != expected {
            differences.push(format!("{source}\n  Redis: {expected}\n  UNDB:  {reply}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test]
async fn a_script_leaves_nothing_for_the_next() {
    let pool = Pool::new(Limits { threads: 1, ..untimed() });
    let observe = "return {KEYS[2] or 0, cjson.encode(math.pi), ('a'):upper(), redis.call('get', 'a') == false,
        next(redis) == nil, next(_G) == nil, next(string) == nil, type(string.leak), type(getmetatable('').leak)}";
    let before = shown(&pool, observe).await;
    assert!(before.starts_with("[:0, "), "{before}");
    for change in [
        "KEYS[2] = 1 redis.setresp(3) cjson.encode_number_precision(2)",
        "getmetatable('').__index.upper = string.lower",
        "getmetatable('').leak = 1",
        "rawset(getmetatable('').__index, 'leak', 1)",
        "rawget(_G, 'string').leak = 1",
        "local _, contents = pairs(string) contents.leak = 1",
        "table.insert(redis, 1)",
        "table.insert(_G, 1, 1)",
        "setmetatable(string, {__index = {leak = 1}})",
        "loadstring('string.leak = 1')()",
        "coroutine.wrap(function() loadstring('string.leak = 1')() end)()",
    ] {
        eval(&pool, change).await.expect("no limit is exceeded");
        assert_eq!(shown(&pool, observe).await, before, "after {change}");
    }
    let seeded = eval(&pool, "math.randomseed(1) math.random() return tostring(math.random())").await;
    eval(&pool, "math.randomseed(1) math.random()").await.expect("runs");
    assert_ne!(eval(&pool, "return tostring(math.random())").await, seeded);
}

#[tokio::test]
async fn unsafe_functions_and_bytecode_are_unavailable() {
    let pool = Pool::new(untimed());
    for name in [
        "os", "io", "debug", "package", "require", "dofile", "loadfile", "print", "getfenv", "setfenv",
        "newproxy",
    ] {
        for source in [format!("return {name}"), format!("return loadstring('return {name}')()")] {
            assert!(shown(&pool, &source).await.contains("nonexistent global variable"), "{source}");
        }
    }
    assert!(matches!(eval(&pool, "\x1bLuaQ").await, Err(Error::Invalid(_))));
    let source = "local code = string.dump(function() end) return load(function() local c = code code = nil return c end)";
    assert_eq!(eval(&pool, source).await, Ok(Reply::Null));
}

#[tokio::test]
async fn compiling_checks_the_syntax_and_runs_nothing() {
    let pool = Pool::new(untimed());
    assert_eq!(pool.compile(&Quota::new(1), script("while true do end")).await, Ok(()));
    assert!(matches!(pool.compile(&Quota::new(1), script("while")).await, Err(Error::Invalid(_))));
}

#[test]
fn patterns_match_as_in_lua() {
    const COMPARE: &str = r#"
        local text, pattern = ARGV[1], ARGV[2]
        local out = {}
        local function note(...)
            for i = 1, select('#', ...) do out[#out + 1] = tostring((select(i, ...))):gsub('^.*:%d+: ', '') end
            out[#out + 1] = ';'
        end
        note(pcall(string.find, text, pattern, #text % 5 - 2))
        note(pcall(string.match, text, pattern))
        note(pcall(string.gsub, text, pattern, '<%1%%%0>'))
        note(pcall(string.gsub, text, pattern, function(a, b) return b end, 2))
        note(pcall(function() for a, b in text:gmatch(pattern) do note(a, b) end end))
        return table.concat(out, ' ')"#;
    const PARTS: [&str; 30] = [
        "a", "b", "1", ".", "%a", "%D", "%s", "%z", "%p", "*", "+", "-", "?", "(", ")", "()", "(a*)", "(.-)",
        "^", "$", "[", "]", "[^a]", "[a-b%d]", "%b()", "%f[%a]", "%1", "%", "%f", "\0",
    ];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let (pool, compare, lua) = (Pool::new(untimed()), script(COMPARE), mlua::Lua::new());
    let original = lua.load(COMPARE).into_function().expect("compiles");
    let part = proptest::sample::select(&PARTS[..]);
    let inputs = (
        proptest::collection::vec(proptest::sample::select(&b"aab1() -]\0"[..]), 0..10),
        proptest::collection::vec(part, 0..6),
    );
    proptest!(ProptestConfig::with_cases(1000), |((text, parts) in inputs)| {
        let args = [String::from_utf8_lossy(&text).into_owned(), parts.concat()];
        lua.globals().set("ARGV", args.clone()).expect("sets");
        let expected: String = original.call(()).expect("runs");
        let reply = runtime.block_on(eval_with(&pool, compare.clone(), args.map(Bytes::from).into()));
        prop_assert_eq!(reply, Ok(Reply::Bulk(expected.into())));
    });
}
