//! What each command takes and how it differs from redis-server's. docs/reference/redis-commands.md is made
//! from this; a test keeps the two alike: `UPDATE=1 cargo test -p undb-proxy docs` writes its tables anew.

use super::hash::PART_BYTES_MAX;
use super::{ANSWER_BYTES_MAX, FIELDS_MAX, commands};
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX, VALUE_BYTES_MAX};

/// A group of commands: name, words, and what differs; empty: nothing.
type Group = (&'static str, &'static [(&'static str, &'static str, &'static str)]);

const WALKS: &str = "Reads every key in the table.";
const ONE_TAG: &str = "Both keys need the same hash tag. A hash can have at most 490 fields.";

const GROUPS: &[Group] = &[
    (
        "Strings",
        &[
            ("get", "key", ""),
            ("set", "key value [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]", ""),
            ("setnx", "key value", ""),
            ("setex", "key seconds value", ""),
            ("psetex", "key ms value", ""),
            ("getset", "key value", ""),
            ("getdel", "key", ""),
            ("getex", "key [EX s|PX ms|EXAT s|PXAT ms|PERSIST]", ""),
            ("mget", "key ...", "A snapshot only if all keys have the same hash tag."),
            ("mset", "key value ...", "Atomic only if all keys have the same hash tag."),
            ("msetnx", "key value ...", "All keys must be in one shard. Use a hash tag."),
            ("append", "key value", ""),
            ("strlen", "key", ""),
            ("getrange", "key start end", ""),
            ("substr", "key start end", ""),
            ("setrange", "key offset value", ""),
            ("getbit", "key offset", ""),
            ("setbit", "key offset 0|1", ""),
            ("incr", "key", ""),
            ("decr", "key", ""),
            ("incrby", "key amount", ""),
            ("decrby", "key amount", ""),
            ("incrbyfloat", "key amount", "Uses 64-bit floats, so the last digits can differ."),
        ],
    ),
    (
        "Hashes",
        &[
            ("hset", "key field value ...", "Not atomic above 900 fields or 4 MiB."),
            ("hmset", "key field value ...", "See `HSET`."),
            ("hsetnx", "key field value", ""),
            ("hget", "key field", ""),
            ("hmget", "key field ...", ""),
            ("hgetall", "key", "Fields are sorted by name."),
            ("hkeys", "key", "See `HGETALL`."),
            ("hvals", "key", "See `HGETALL`."),
            ("hdel", "key field ...", "See `HSET`."),
            ("hexists", "key field", ""),
            ("hlen", "key", ""),
            ("hstrlen", "key field", ""),
            ("hincrby", "key field amount", ""),
            ("hincrbyfloat", "key field amount", "Uses 64-bit floats, so the last digits can differ."),
            ("hrandfield", "key [count [WITHVALUES]]", "Reads the whole hash."),
            ("hscan", "key cursor [MATCH pattern] [COUNT n]", "Cursors are limited as for `SCAN`."),
        ],
    ),
    (
        "Keys",
        &[
            ("del", "key ...", "Not atomic across keys."),
            ("unlink", "key ...", "See `DEL`."),
            ("exists", "key ...", "Not atomic across keys."),
            ("touch", "key ...", "See `EXISTS`."),
            ("type", "key", ""),
            ("expire", "key seconds [NX|XX|GT|LT]", "On a hash, the time grows with the number of fields."),
            ("pexpire", "key ms [NX|XX|GT|LT]", "See `EXPIRE`."),
            ("expireat", "key seconds [NX|XX|GT|LT]", "See `EXPIRE`."),
            ("pexpireat", "key ms [NX|XX|GT|LT]", "See `EXPIRE`."),
            ("ttl", "key", ""),
            ("pttl", "key", ""),
            ("expiretime", "key", ""),
            ("pexpiretime", "key", ""),
            ("persist", "key", "See `EXPIRE`."),
            ("rename", "key newkey", ONE_TAG),
            ("renamenx", "key newkey", ONE_TAG),
            ("copy", "key newkey [REPLACE]", "No `DB` option. The limits of `RENAME` apply."),
            ("object", "ENCODING key", "No other subcommands. Returns `int`, `raw` or `hashtable`."),
            (
                "memory",
                "USAGE key [SAMPLES n]",
                "No other subcommands. Returns the key and value size of one replica.",
            ),
        ],
    ),
    (
        "Whole tables",
        &[
            (
                "scan",
                "cursor [MATCH pattern] [COUNT n] [TYPE name]",
                "Returns keys in table order. A cursor works only at the proxy that issued it. \
                 A proxy keeps 10,000 cursors, then drops the oldest of the connection that has the most.",
            ),
            ("keys", "pattern", WALKS),
            ("dbsize", "", "Reads every key. Expired keys are not counted."),
            ("randomkey", "", "Picks one of the first 1,000 keys."),
            ("flushdb", "[ASYNC|SYNC]", "Not atomic. Also deletes records written through other APIs."),
            ("flushall", "[ASYNC|SYNC]", "Runs `FLUSHDB` on every numbered table of this proxy."),
        ],
    ),
    (
        "Transactions",
        &[
            ("multi", "", "All keys in the transaction need the same hash tag."),
            ("exec", "", ""),
            ("discard", "", ""),
            (
                "watch",
                "key ...",
                "Keys need the transaction's hash tag and table. \
                 A key that was created and deleted again counts as unchanged.",
            ),
            ("unwatch", "", ""),
        ],
    ),
    (
        "Connection and server",
        &[
            (
                "auth",
                "[user] token",
                "Takes the token of the proxy, a user or a ServiceAccount. \
                 A wrong token delays the reply, and ten close the connection.",
            ),
            ("acl", "WHOAMI", "No other subcommands. Manage permissions with `undb access`."),
            ("hello", "[2|3 [AUTH user token] [SETNAME name]]", ""),
            (
                "select",
                "number|table",
                "Selects a table from the proxy's `tables` setting, by position or name.",
            ),
            (
                "readonly",
                "[milliseconds|any]",
                "Allows stale reads from any replica, up to the given age (default 1000 ms). Applies to \
                 `GET`, `MGET`, `EXISTS`, `STRLEN`, `GETRANGE`, `TTL`, `PTTL`, `TYPE` and `HLEN` outside \
                 `MULTI`. Writes still work.",
            ),
            ("readwrite", "", "Turns stale reads off."),
            ("ping", "[text]", ""),
            ("echo", "text", ""),
            ("quit", "", ""),
            ("reset", "", ""),
            ("time", "", "Returns the stores' time, by which keys expire, with millisecond precision."),
            (
                "client",
                "SETNAME|GETNAME|ID|INFO|LIST|SETINFO|NO-EVICT|NO-TOUCH",
                "`LIST` shows only the current connection.",
            ),
            ("command", "[COUNT|LIST|INFO|DOCS]", "`DOCS` returns an empty reply."),
            ("config", "GET name", "Supports `save`, `appendonly`, `appendfsync` and `databases`."),
            ("info", "[section]", "Always returns the same sections."),
        ],
    ),
];

/// The tables of docs/reference/redis-commands.md.
fn tables() -> String {
    let mut text = String::new();
    for (group, entries) in GROUPS {
        text += &format!("## {group}\n\n| Command | Difference from Redis |\n|---|---|\n");
        for (name, words, differs) in *entries {
            let name = name.to_uppercase();
            let shown = format!("{name} {}", words.replace('|', "\\|"));
            text += &format!("| `{}` | {differs} |\n", shown.trim_end());
        }
        text.push('\n');
    }
    text += "## Limits\n\n| Item | Maximum |\n|---|---|\n";
    let kib = |bytes: usize| format!("{} KiB", bytes >> 10);
    let mib = |bytes: usize| format!("{} MiB", bytes >> 20);
    for (what, max) in [
        (
            "Key, plus the field name in a hash (zero bytes and the hash tag count twice)",
            "65,500 bytes".to_owned(),
        ),
        ("Value", mib(VALUE_BYTES_MAX)),
        ("Value in a hash, including its key and field name", mib(BATCH_BYTES_MAX)),
        (
            "Fields changed atomically by one command (more are changed in parts)",
            format!("{FIELDS_MAX}, with {} in total", mib(PART_BYTES_MAX)),
        ),
        ("One reply (request more data in parts)", mib(ANSWER_BYTES_MAX)),
        (
            "Records that a transaction watches, reads and writes, counting each hash and each field",
            BATCH_LEN_MAX.to_string(),
        ),
        ("Data written by a transaction or `MSETNX` with several values", mib(BATCH_BYTES_MAX)),
        ("Time from connecting to the first command", "60 s, then the connection is closed".to_owned()),
        ("Pattern in `KEYS`, `SCAN` or `HSCAN`", kib(super::glob::PATTERN_BYTES_MAX)),
        (
            "One command",
            "64 MiB, 1,048,576 arguments and 32 MiB per argument; before `AUTH`, 64 KiB and 10 arguments"
                .to_owned(),
        ),
        (
            "Time to send a command above 1 MiB while the proxy is short of memory",
            format!("The time needed at {}; then the connection is closed", undb_runtime::listen::Pace::RULE),
        ),
        ("Unread replies of one client", "64 MiB; the connection is closed after 60 s".to_owned()),
        (
            "Unread replies and open transactions of all clients",
            "256 MiB, or an eighth of the proxy's memory; then replies above 1 MiB fail with `OOM`"
                .to_owned(),
        ),
    ] {
        text += &format!("| {what} | {max} |\n");
    }
    text
}

#[test]
fn a_key_may_be_as_long_as_the_docs_say() {
    use crate::layout::placed;
    use undb_types::Partitioning::Hash;

    // What takes most: a field of a hash, in a table with hash partitioning.
    let encoded = |key: String| placed(super::model::Hash::fresh().field(&key.into(), b"f")).encode(Hash);
    let tagged = |len: usize| format!("{{{}}}", "t".repeat(len));
    for key in ["k".repeat(65_499), "\0".repeat(32_749), tagged(32_748)] {
        assert!(encoded(key).is_ok());
    }
    for key in ["k".repeat(65_536), "\0".repeat(40_000), tagged(40_000)] {
        let refused = encoded(key).expect_err("too long").to_string();
        assert!(refused.contains("a key (zero bytes and a hash tag count twice)"), "{refused}");
    }
}

#[test]
fn docs_name_every_command() {
    let mut documented: Vec<&str> =
        GROUPS.iter().flat_map(|(_, entries)| *entries).map(|(name, ..)| *name).collect();
    let mut known: Vec<&str> = commands().iter().map(|command| command.name).collect();
    documented.sort_unstable();
    known.sort_unstable();
    assert_eq!(documented, known);

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/redis-commands.md");
    let text = std::fs::read_to_string(path).expect("docs/reference/redis-commands.md");
    let mark = "<!-- made from router/proxy/src/command/help.rs -->\n";
    let (head, _) = text.split_once(mark).expect("the mark");
    let want = format!("{head}{mark}\n{}", tables());
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, want).expect("written");
    } else {
        assert!(
            text == want,
            "docs/reference/redis-commands.md is not what help.rs says; run this test with UPDATE=1"
        );
    }
}
