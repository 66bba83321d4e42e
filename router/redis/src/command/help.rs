//! What each command takes and how it differs from redis-server's. docs/reference/redis-commands.md is made
//! from this; a test keeps the two alike: `UPDATE=1 cargo test -p undb-redis docs` writes its tables anew.

use super::text::{READ_BYTES_MAX, STRING_BYTES_MAX};
use super::{ANSWER_BYTES_MAX, commands};
use crate::staged::PAGES_BYTES_MAX;
use undb_types::{LARGE_BATCH_LEN_MAX, VALUE_BYTES_MAX};
use undb_types::{TRANSACTION_BYTES_MAX, TRANSACTION_PARTS_MAX, TRANSACTION_RECORDS_MAX};

/// A group of commands: name, words, and what differs; empty: nothing.
type Group = (&'static str, &'static [(&'static str, &'static str, &'static str)]);

const WALKS: &str = "The stores read every key in the table, and return those that match.";
const COPIES: &str = "It copies the value.";
const SCANS: &str = "The cursor never expires.";
const CHOOSES: &str = "A negative count is at most 1,000,000.";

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
            ("mget", "key ...", "Past the limits below, it reads a snapshot, and fails if it gets none."),
            ("mset", "key value ...", "Past the limits below, it fails without effect."),
            ("msetnx", "key value ...", ""),
            ("append", "key value", "See `SETRANGE`."),
            ("strlen", "key", ""),
            ("getrange", "key start end", ""),
            ("substr", "key start end", ""),
            (
                "setrange",
                "key offset value",
                "A string above 32 KiB is then stored in pages, and a direct SDK get of it fails.",
            ),
            ("getbit", "key offset", ""),
            ("setbit", "key offset 0|1", "See `SETRANGE`."),
            ("incr", "key", ""),
            ("decr", "key", ""),
            ("incrby", "key amount", ""),
            ("decrby", "key amount", ""),
            ("incrbyfloat", "key amount", ""),
        ],
    ),
    (
        "Bit operations",
        &[
            ("bitcount", "key [start end [BYTE|BIT]]", ""),
            ("bitpos", "key 0|1 [start [end [BYTE|BIT]]]", ""),
            ("bitop", "AND|OR|XOR|NOT destination key ...", ""),
            (
                "bitfield",
                "key [GET type offset|SET type offset value|INCRBY type offset amount|OVERFLOW WRAP|SAT|FAIL] ...",
                "",
            ),
            ("bitfield_ro", "key [GET type offset] ...", ""),
        ],
    ),
    (
        "HyperLogLog",
        &[
            ("pfadd", "key [element ...]", ""),
            ("pfcount", "key ...", "The estimate is not cached in the string."),
            ("pfmerge", "destination [key ...]", ""),
        ],
    ),
    (
        "Serialization",
        &[
            (
                "dump",
                "key",
                "The payload is not compressed. The key must fit into one reply. Expiring fields need Redis 7.4.",
            ),
            (
                "restore",
                "key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds|FREQ frequency]",
                "IDLETIME and FREQ have no effect. The decoded value can take at most 128 MiB. Module values \
                 are rejected.",
            ),
            (
                "restore-asking",
                "key ttl payload ...",
                "The same as `RESTORE`. A node of Redis Cluster sends it for `MIGRATE`.",
            ),
        ],
    ),
    (
        "Scripts",
        &[
            (
                "eval",
                "script numkeys [key ...] [arg ...]",
                "See [Redis scripts](../develop/redis-scripts.md).",
            ),
            ("evalsha", "sha1 numkeys [key ...] [arg ...]", ""),
            ("eval_ro", "script numkeys [key ...] [arg ...]", ""),
            ("evalsha_ro", "sha1 numkeys [key ...] [arg ...]", ""),
            (
                "script",
                "LOAD|EXISTS|FLUSH|KILL|HELP ...",
                "`FLUSH` affects one table on all proxies, and `KILL` one table on one proxy.",
            ),
            ("function", "...", "Not supported."),
            ("fcall", "function numkeys ...", "Not supported."),
            ("fcall_ro", "function numkeys ...", "Not supported."),
        ],
    ),
    (
        "Hashes",
        &[
            ("hset", "key field value ...", ""),
            ("hmset", "key field value ...", ""),
            ("hsetnx", "key field value", ""),
            ("hget", "key field", ""),
            ("hmget", "key field ...", ""),
            ("hgetall", "key", "Fields are sorted by name."),
            ("hkeys", "key", "See `HGETALL`."),
            ("hvals", "key", "See `HGETALL`."),
            ("hdel", "key field ...", ""),
            ("hexists", "key field", ""),
            ("hlen", "key", ""),
            ("hstrlen", "key field", ""),
            ("hincrby", "key field amount", ""),
            ("hincrbyfloat", "key field amount", ""),
            ("hrandfield", "key [count [WITHVALUES]]", CHOOSES),
            ("hscan", "key cursor [MATCH pattern] [COUNT n]", "Cursors are limited as for `SCAN`."),
            ("hexpire", "key seconds [NX|XX|GT|LT] FIELDS count field ...", "As in Redis 7.4."),
            ("hpexpire", "key ms [NX|XX|GT|LT] FIELDS count field ...", ""),
            ("hexpireat", "key seconds [NX|XX|GT|LT] FIELDS count field ...", ""),
            ("hpexpireat", "key ms [NX|XX|GT|LT] FIELDS count field ...", ""),
            ("httl", "key FIELDS count field ...", ""),
            ("hpttl", "key FIELDS count field ...", ""),
            ("hexpiretime", "key FIELDS count field ...", ""),
            ("hpexpiretime", "key FIELDS count field ...", ""),
            ("hpersist", "key FIELDS count field ...", ""),
        ],
    ),
    (
        "Lists",
        &[
            ("lpush", "key element ...", ""),
            ("rpush", "key element ...", ""),
            ("lpushx", "key element ...", ""),
            ("rpushx", "key element ...", ""),
            ("lpop", "key [count]", ""),
            ("rpop", "key [count]", ""),
            ("lmpop", "numkeys key ... LEFT|RIGHT [COUNT n]", ""),
            ("llen", "key", ""),
            ("lrange", "key start stop", ""),
            ("lindex", "key index", ""),
            ("lpos", "key element [RANK n] [COUNT n] [MAXLEN n]", ""),
            ("lset", "key index element", ""),
            ("linsert", "key BEFORE|AFTER pivot element", ""),
            ("lrem", "key count element", ""),
            ("ltrim", "key start stop", ""),
            ("lmove", "source destination LEFT|RIGHT LEFT|RIGHT", ""),
            ("rpoplpush", "source destination", ""),
            ("blpop", "key ... timeout", ""),
            ("brpop", "key ... timeout", ""),
            ("blmpop", "timeout numkeys key ... LEFT|RIGHT [COUNT n]", ""),
            ("blmove", "source destination LEFT|RIGHT LEFT|RIGHT timeout", ""),
            ("brpoplpush", "source destination timeout", ""),
        ],
    ),
    (
        "Sets",
        &[
            ("sadd", "key member ...", ""),
            ("srem", "key member ...", ""),
            ("spop", "key [count]", ""),
            ("smove", "source destination member", ""),
            ("scard", "key", ""),
            ("smembers", "key", ""),
            ("sismember", "key member", ""),
            ("smismember", "key member ...", ""),
            ("srandmember", "key [count]", CHOOSES),
            ("sscan", "key cursor [MATCH pattern] [COUNT n]", SCANS),
            ("sinter", "key ...", ""),
            ("sunion", "key ...", ""),
            ("sdiff", "key ...", ""),
            ("sintercard", "numkeys key ... [LIMIT n]", ""),
            ("sinterstore", "destination key ...", ""),
            ("sunionstore", "destination key ...", ""),
            ("sdiffstore", "destination key ...", ""),
        ],
    ),
    (
        "Sorted sets",
        &[
            ("zadd", "key [NX|XX] [GT|LT] [CH] [INCR] score member ...", "The score -0 is stored as 0."),
            ("zincrby", "key increment member", ""),
            ("zrem", "key member ...", ""),
            ("zcard", "key", ""),
            ("zscore", "key member", ""),
            ("zmscore", "key member ...", ""),
            ("zrank", "key member", ""),
            ("zrevrank", "key member", ""),
            ("zrandmember", "key [count [WITHSCORES]]", CHOOSES),
            ("zscan", "key cursor [MATCH pattern] [COUNT n]", SCANS),
            ("zpopmin", "key [count]", ""),
            ("zpopmax", "key [count]", ""),
            ("zmpop", "numkeys key ... MIN|MAX [COUNT n]", ""),
            ("bzpopmin", "key ... timeout", ""),
            ("bzpopmax", "key ... timeout", ""),
            ("bzmpop", "timeout numkeys key ... MIN|MAX [COUNT n]", ""),
            ("zrange", "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset n] [WITHSCORES]", ""),
            ("zrevrange", "key start stop [WITHSCORES]", ""),
            ("zrangebyscore", "key min max [WITHSCORES] [LIMIT offset n]", ""),
            ("zrevrangebyscore", "key max min [WITHSCORES] [LIMIT offset n]", ""),
            ("zrangebylex", "key min max [LIMIT offset n]", ""),
            ("zrevrangebylex", "key max min [LIMIT offset n]", ""),
            ("zrangestore", "destination source start stop [BYSCORE|BYLEX] [REV] [LIMIT offset n]", ""),
            ("zcount", "key min max", ""),
            ("zlexcount", "key min max", ""),
            ("zremrangebyrank", "key start stop", ""),
            ("zremrangebyscore", "key min max", ""),
            ("zremrangebylex", "key min max", ""),
            ("zunion", "numkeys key ... [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", ""),
            ("zinter", "numkeys key ... [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", ""),
            ("zdiff", "numkeys key ... [WITHSCORES]", ""),
            ("zintercard", "numkeys key ... [LIMIT n]", ""),
            ("zunionstore", "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", ""),
            ("zinterstore", "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", ""),
            ("zdiffstore", "destination numkeys key ...", ""),
        ],
    ),
    (
        "Streams",
        &[
            (
                "xadd",
                "key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT n]] *|id field value ...",
                "With `~`, it removes entries in multiples of 100.",
            ),
            ("xdel", "key id ...", ""),
            ("xtrim", "key MAXLEN|MINID [=|~] threshold [LIMIT n]", "See `XADD`."),
            ("xsetid", "key id [ENTRIESADDED n] [MAXDELETEDID id]", ""),
            ("xlen", "key", ""),
            ("xrange", "key start end [COUNT n]", ""),
            ("xrevrange", "key end start [COUNT n]", ""),
            ("xread", "[COUNT n] [BLOCK ms] STREAMS key ... id ...", ""),
            (
                "xreadgroup",
                "GROUP group consumer [COUNT n] [BLOCK ms] [NOACK] STREAMS key ... id ...",
                "A consumer's idle time can be up to a second too high.",
            ),
            ("xgroup", "CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER|HELP ...", ""),
            ("xack", "key group id ...", ""),
            ("xpending", "key group [[IDLE ms] start end count [consumer]]", ""),
            ("xclaim", "key group consumer min-idle-time id ... [options]", ""),
            ("xautoclaim", "key group consumer min-idle-time start [COUNT n] [JUSTID]", ""),
            (
                "xinfo",
                "STREAM|GROUPS|CONSUMERS|HELP ...",
                "The fields `radix-tree-keys` and `radix-tree-nodes` are 0. `entries-read` and `lag` are those of Redis 8.8.",
            ),
        ],
    ),
    (
        "Keys",
        &[
            ("del", "key ...", "See `MSET`."),
            ("unlink", "key ...", "See `DEL`."),
            ("exists", "key ...", "See `MGET`."),
            ("touch", "key ...", "See `EXISTS`."),
            ("type", "key", ""),
            ("expire", "key seconds [NX|XX|GT|LT]", ""),
            ("pexpire", "key ms [NX|XX|GT|LT]", ""),
            ("expireat", "key seconds [NX|XX|GT|LT]", ""),
            ("pexpireat", "key ms [NX|XX|GT|LT]", ""),
            ("ttl", "key", ""),
            ("pttl", "key", ""),
            ("expiretime", "key", ""),
            ("pexpiretime", "key", ""),
            ("persist", "key", ""),
            ("rename", "key newkey", COPIES),
            ("renamenx", "key newkey", COPIES),
            (
                "sort",
                "key [BY pattern] [LIMIT offset n] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]",
                "`ALPHA` compares bytes.",
            ),
            (
                "sort_ro",
                "key [BY pattern] [LIMIT offset n] [GET pattern ...] [ASC|DESC] [ALPHA]",
                "See `SORT`.",
            ),
            ("copy", "key newkey [REPLACE]", "No `DB` option."),
            (
                "object",
                "ENCODING key",
                "No other subcommands. It returns one name for each type, or `int` or `raw` for a string.",
            ),
            ("memory", "USAGE key [SAMPLES n]", "No other subcommands. Estimates the size of one replica."),
        ],
    ),
    (
        "Whole tables",
        &[
            (
                "scan",
                "cursor [MATCH pattern] [COUNT n] [TYPE name]",
                "Returns keys in table order. A cursor is below 2^53 and works on every proxy, until about 10,000 \
                 newer cursors have displaced it.",
            ),
            ("keys", "pattern", WALKS),
            (
                "dbsize",
                "",
                "Reads counters. In a large shard they include keys that have just expired, as in Redis.",
            ),
            ("randomkey", "", "Picks one of the first 1,000 keys."),
            ("flushdb", "[ASYNC|SYNC]", "Not atomic. Also deletes records written through other APIs."),
            ("flushall", "[ASYNC|SYNC]", "Runs `FLUSHDB` on every numbered table of this proxy."),
        ],
    ),
    (
        "Transactions",
        &[
            ("multi", "", ""),
            ("exec", "", ""),
            ("discard", "", ""),
            ("watch", "key ...", "The keys must be in the transaction's table."),
            ("unwatch", "", ""),
        ],
    ),
    (
        "Publish and subscribe",
        &[
            (
                "publish",
                "channel message",
                "Channels belong to the selected table. Counts the subscribers of all proxies.",
            ),
            ("spublish", "channel message", "See `PUBLISH`."),
            ("subscribe", "channel ...", "Not possible inside `MULTI`."),
            ("psubscribe", "pattern ...", "See `SUBSCRIBE`."),
            ("ssubscribe", "channel ...", "See `SUBSCRIBE`."),
            ("unsubscribe", "[channel ...]", ""),
            ("punsubscribe", "[pattern ...]", ""),
            ("sunsubscribe", "[channel ...]", ""),
            ("pubsub", "CHANNELS|NUMSUB|NUMPAT|SHARDCHANNELS|SHARDNUMSUB|HELP", "Covers all proxies."),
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
                "[milliseconds|any|whole]",
                "Allows stale reads from any replica, up to the given age (default 1000 ms). Applies to \
                 `GET`, `MGET`, `EXISTS`, `STRLEN`, `GETRANGE`, `TTL`, `PTTL`, `TYPE` and `HLEN` outside \
                 `MULTI`. Writes still work. With `whole`, an `MGET` or `EXISTS` also has all or nothing of each \
                 transaction, or fails.",
            ),
            ("readwrite", "", "Turns stale reads off."),
            ("ping", "[text]", ""),
            ("echo", "text", ""),
            ("quit", "", ""),
            ("reset", "", ""),
            (
                "time",
                "",
                "Returns the stores' time, by which keys expire, with millisecond precision. Scripts get microseconds.",
            ),
            (
                "client",
                "SETNAME|GETNAME|ID|INFO|LIST|KILL|UNBLOCK|SETINFO|NO-EVICT|NO-TOUCH|REPLY|HELP",
                "Covers the connections of this proxy, and for a user only its own. No `TRACKING` or `PAUSE`.",
            ),
            ("command", "[COUNT|LIST|INFO|GETKEYS|DOCS|HELP]", "`DOCS` returns an empty reply."),
            (
                "config",
                "GET pattern ...",
                "Returns a few fixed settings, such as `maxmemory-policy`. No `SET`.",
            ),
            (
                "info",
                "[section ...]",
                "Counters and memory are those of this proxy. Hits and misses count `GET` and `MGET`. The number of \
                 keys is an estimate for a table with more than about 2,000 records or 16 shards.",
            ),
            (
                "cluster",
                "SLOTS|SHARDS|NODES|INFO|KEYSLOT|MYID|HELP",
                "Describes one node with all slots, at the proxy's address on this connection. Behind NAT or a \
                 port-forward, use a standalone client. StackExchange.Redis, rueidis and valkey-go, which would switch to \
                 their cluster mode, are told that there is no cluster.",
            ),
            ("role", "", "Always a master without replicas."),
            (
                "wait",
                "replicas timeout",
                "Returns 0 at once. A write is on a quorum of stores before its reply.",
            ),
            ("lastsave", "", "Returns the current time, because every acknowledged write is on disk."),
            ("slowlog", "GET|LEN|RESET|HELP", "The log is always empty. Use the proxy's metrics and traces."),
            ("latency", "LATEST|HISTORY|HISTOGRAM|RESET|HELP", "See `SLOWLOG`."),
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
        ("Key (zero bytes count twice)", "65,500 bytes".to_owned()),
        ("Value", mib(VALUE_BYTES_MAX)),
        ("String that `APPEND`, `SETBIT`, `BITFIELD`, `SETRANGE` or `RESTORE` makes", mib(STRING_BYTES_MAX)),
        (
            "Part of a string that one command reads, not counting runs of zeros for `BITCOUNT` and `BITPOS`",
            mib(READ_BYTES_MAX),
        ),
        ("Value in a hash", mib(VALUE_BYTES_MAX)),
        ("One reply (request more data in parts)", mib(ANSWER_BYTES_MAX)),
        ("Records that a transaction or script watches, reads and writes", LARGE_BATCH_LEN_MAX.to_string()),
        ("Strings and fields written by a transaction or script", mib(VALUE_BYTES_MAX)),
        (
            "Keys of `MSETNX`, `MSET` and `DEL`, and of `MGET` or `EXISTS` without a snapshot",
            format!(
                "{TRANSACTION_RECORDS_MAX} in {TRANSACTION_PARTS_MAX} shards, with {} written. If `MSET` or `DEL` meets a \
                 hash, the limits of a script apply",
                mib(TRANSACTION_BYTES_MAX)
            ),
        ),
        ("Shards of a transaction or script", TRANSACTION_PARTS_MAX.to_string()),
        (
            "Lists, sets, sorted sets and streams read by one command or transaction, or written by it",
            mib(PAGES_BYTES_MAX),
        ),
        (
            "Keys of `WATCH`, `XREAD`, a multi-key pop, or a union, intersection or difference",
            "1000".to_owned(),
        ),
        ("Result of a union", mib(ANSWER_BYTES_MAX)),
        (
            "Time from connecting to the first command, if the proxy requires a token",
            "60 s, then the connection is closed".to_owned(),
        ),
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

    // What takes most: a page, in a table with hash partitioning.
    let encoded = |key: String| {
        placed(crate::collection::PageId { generation: 1, number: 1 }.key(&key.into())).encode(Hash)
    };
    let tagged = |len: usize| format!("{{{}}}", "t".repeat(len));
    for key in ["k".repeat(65_499), "\0".repeat(32_749), tagged(32_748)] {
        assert!(encoded(key).is_ok());
    }
    for key in ["k".repeat(65_536), "\0".repeat(40_000), tagged(40_000)] {
        let refused = encoded(key).expect_err("too long").to_string();
        assert!(refused.contains("a key (zero bytes count twice)"), "{refused}");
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
    let mark = "<!-- made from router/redis/src/command/help.rs -->\n";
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
