//! What each command takes and how it differs from redis-server's. docs/redis.md is made from this; a
//! test keeps the two alike: `UPDATE=1 cargo test -p undb-proxy docs` writes the file's tables anew.

use super::hash::PART_BYTES_MAX;
use super::{ANSWER_BYTES_MAX, FIELDS_MAX, commands};
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX, VALUE_BYTES_MAX};

/// A group of commands: name, words, and what differs; empty: nothing.
type Group = (&'static str, &'static [(&'static str, &'static str, &'static str)]);

const WALKS: &str = "reads all keys, so it takes as long as there are many";
const ONE_TAG: &str = "both keys need one hash tag; a hash of more than 490 fields is refused";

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
            ("mget", "key ...", "one moment's view with one hash tag, else each key by itself"),
            ("mset", "key value ...", "at one moment with one hash tag, else each key by itself"),
            ("msetnx", "key value ...", "all keys must lie in one shard; those with one hash tag do"),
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
            ("incrbyfloat", "key amount", "64-bit floats: the last digits may differ"),
        ],
    ),
    (
        "Hashes",
        &[
            ("hset", "key field value ...", "more than 900 fields, or 4 MiB: in parts, one after the other"),
            ("hmset", "key field value ...", "as HSET"),
            ("hsetnx", "key field value", ""),
            ("hget", "key field", ""),
            ("hmget", "key field ...", ""),
            ("hgetall", "key", "in the order of names"),
            ("hkeys", "key", "as HGETALL"),
            ("hvals", "key", "as HGETALL"),
            ("hdel", "key field ...", "as HSET"),
            ("hexists", "key field", ""),
            ("hlen", "key", ""),
            ("hstrlen", "key field", ""),
            ("hincrby", "key field amount", ""),
            ("hincrbyfloat", "key field amount", "64-bit floats: the last digits may differ"),
            ("hrandfield", "key [count [WITHVALUES]]", "reads the whole hash"),
            ("hscan", "key cursor [MATCH pattern] [COUNT n]", "a cursor is valid as one of SCAN"),
        ],
    ),
    (
        "Keys",
        &[
            ("del", "key ...", "each key by itself"),
            ("unlink", "key ...", "as DEL"),
            ("exists", "key ...", "each key by itself"),
            ("touch", "key ...", "as EXISTS"),
            ("type", "key", ""),
            ("expire", "key seconds [NX|XX|GT|LT]", "the more fields a hash has, the longer it takes"),
            ("pexpire", "key ms [NX|XX|GT|LT]", "as EXPIRE"),
            ("expireat", "key seconds [NX|XX|GT|LT]", "as EXPIRE"),
            ("pexpireat", "key ms [NX|XX|GT|LT]", "as EXPIRE"),
            ("ttl", "key", ""),
            ("pttl", "key", ""),
            ("expiretime", "key", ""),
            ("pexpiretime", "key", ""),
            ("persist", "key", "as EXPIRE"),
            ("rename", "key newkey", ONE_TAG),
            ("renamenx", "key newkey", ONE_TAG),
            ("copy", "key newkey [REPLACE]", "within one table (no DB); otherwise as RENAME"),
            ("object", "ENCODING key", "no other subcommand; int, raw or hashtable"),
            ("memory", "USAGE key [SAMPLES n]", "no other subcommand; bytes of key and value, of one copy"),
        ],
    ),
    (
        "Whole tables",
        &[
            (
                "scan",
                "cursor [MATCH pattern] [COUNT n] [TYPE name]",
                "in the table's order; a cursor is valid in the proxy that gave it; it keeps 10,000, and the connection with most loses its oldest",
            ),
            ("keys", "pattern", WALKS),
            ("dbsize", "", "reads all keys; expired ones are not counted"),
            ("randomkey", "", "one of the first 1,000"),
            (
                "flushdb",
                "[ASYNC|SYNC]",
                "shard by shard, not at one moment; removes what came over other ways too",
            ),
            ("flushall", "[ASYNC|SYNC]", "FLUSHDB of every table that has a number in this proxy"),
        ],
    ),
    (
        "Transactions",
        &[
            ("multi", "", "the commands up to EXEC need keys with one hash tag, see above"),
            ("exec", "", ""),
            ("discard", "", ""),
            (
                "watch",
                "key ...",
                "as MULTI, and in one table; a key that came and went in between counts as unchanged",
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
                "the proxy's token, or that of a user or a ServiceAccount; a wrong one is answered late, and ten end the connection",
            ),
            ("acl", "WHOAMI", "rights are given with `undb access`"),
            ("hello", "[2|3 [AUTH user token] [SETNAME name]]", ""),
            ("select", "number|table", "a table of the proxy's setting `tables`, by its place or its name"),
            (
                "readonly",
                "[milliseconds|any]",
                "any replica may answer GET, MGET, EXISTS, STRLEN, GETRANGE, TTL, PTTL, TYPE and HLEN outside MULTI, with what is at most so old (1000); writes go on as before",
            ),
            ("readwrite", "", "ends that"),
            ("ping", "[text]", ""),
            ("echo", "text", ""),
            ("quit", "", ""),
            ("reset", "", ""),
            ("time", "", "the stores' time, by which keys expire; in milliseconds"),
            (
                "client",
                "SETNAME|GETNAME|ID|INFO|LIST|SETINFO|NO-EVICT|NO-TOUCH",
                "LIST shows the own connection only",
            ),
            ("command", "[COUNT|LIST|INFO|DOCS]", "DOCS is empty"),
            ("config", "GET name", "save, appendonly, appendfsync and databases"),
            ("info", "[section]", "always the same sections"),
        ],
    ),
];

/// The tables of docs/redis.md.
fn tables() -> String {
    let mut text = String::new();
    for (group, entries) in GROUPS {
        text += &format!("### {group}\n\n| command | differs from Redis |\n|---|---|\n");
        for (name, words, differs) in *entries {
            let name = name.to_uppercase();
            let shown = format!("{name} {}", words.replace('|', "\\|"));
            text += &format!("| `{}` | {differs} |\n", shown.trim_end());
        }
        text.push('\n');
    }
    text += "### Limits\n\n| what | at most |\n|---|---|\n";
    let kib = |bytes: usize| format!("{} KiB", bytes >> 10);
    let mib = |bytes: usize| format!("{} MiB", bytes >> 20);
    for (what, max) in [
        (
            "a key, with a field's name where there is one; zero bytes and the hash tag count twice",
            "65,500 bytes".to_owned(),
        ),
        ("a value", mib(VALUE_BYTES_MAX)),
        ("a value in a hash, with its key and its field's name", mib(BATCH_BYTES_MAX)),
        (
            "fields that one command changes at one moment; more are changed in parts",
            format!("{FIELDS_MAX}, of {} together", mib(PART_BYTES_MAX)),
        ),
        ("what one answer holds; more is asked for in parts", mib(ANSWER_BYTES_MAX)),
        (
            "records that a transaction watches, reads and writes, those of its hashes and fields counted",
            BATCH_LEN_MAX.to_string(),
        ),
        ("what a transaction or MSETNX writes, if it is more than one value", mib(BATCH_BYTES_MAX)),
        (
            "from connecting to the first command; a pool that connects ahead sends PING",
            "60 s; then the connection ends".to_owned(),
        ),
        ("a pattern of KEYS, SCAN and HSCAN", kib(super::glob::PATTERN_BYTES_MAX)),
        (
            "a command",
            "64 MiB, 32 MiB a word, and 1,048,576 words; before AUTH 64 KiB and 10 words".to_owned(),
        ),
        (
            "the time for a command of over 1 MiB, while the proxy is short of memory",
            format!("what it takes at {}; then the connection ends", undb_runtime::listen::Pace::RULE),
        ),
        (
            "answers that wait for a client that does not read",
            "64 MiB; after 60 s the connection ends".to_owned(),
        ),
        (
            "such answers and open transactions, of all clients together",
            "256 MiB, or an eighth of the proxy's memory; then answers of over 1 MiB are refused with `OOM`"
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

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/redis.md");
    let text = std::fs::read_to_string(path).expect("docs/redis.md");
    let mark = "<!-- made from router/proxy/src/command/help.rs -->\n";
    let (head, _) = text.split_once(mark).expect("the mark");
    let want = format!("{head}{mark}\n{}", tables());
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, want).expect("written");
    } else {
        assert!(text == want, "docs/redis.md is not what help.rs says; run this test with UPDATE=1");
    }
}
