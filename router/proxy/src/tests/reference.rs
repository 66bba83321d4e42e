//! Bit operations, HyperLogLogs, float increments, DUMP and RESTORE, compared with a real redis-server.

#[path = "../../../rdb/tests/redis_server.rs"]
mod redis_server;

use super::Client;
use crate::command::{Context, command};
use crate::resp::{Protocol, Reply};
use bytes::{Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redis::Value;
use redis_server::{RedisServer, content, keys_of_every_type};

/// The commands over a table in memory, and the server that they must agree with.
struct Pair {
    client: Client,
    server: RedisServer,
    runtime: tokio::runtime::Runtime,
}

impl Pair {
    fn start() -> Option<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = runtime.block_on(async { Client::new(None) });
        Some(Self { client, server: RedisServer::start(&["--sanitize-dump-payload", "yes"])?, runtime })
    }

    fn call(&self, words: &[impl AsRef<[u8]>]) -> Value {
        let args: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
        let cx = Context::new(&self.client.shared, self.client.memory.clone());
        let outcome =
            self.runtime.block_on(async { command(&args[0]).expect("a command").call(cx, args).await });
        let mut out = BytesMut::new();
        outcome.unwrap_or_else(|failure| Reply::Error(failure.0)).write(Protocol::Resp2, &mut out);
        redis::parse_redis_value(&out).expect("a valid reply")
    }

    fn same(&mut self, words: &[impl AsRef<[u8]>]) -> Value {
        let (ours, theirs) = (self.call(words), self.server.call(words));
        let shown = || {
            words.iter().map(|word| word.as_ref().escape_ascii().to_string()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(ours, theirs, "{:.300}", shown());
        ours
    }

    fn same_lines(&mut self, lines: &str) {
        for line in lines.lines() {
            self.same(&line.split_whitespace().collect::<Vec<_>>());
        }
    }
}

fn bulk(value: Value) -> Vec<u8> {
    redis::from_redis_value(value).expect("a bulk string")
}

/// Replaces each word that has alternatives, separated by `|`, by one of them.
fn choose(template: &str, random: &mut StdRng) -> String {
    let word =
        |word: &str| (*word.split('|').collect::<Vec<_>>().choose(random).expect("not empty")).to_owned();
    template.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

#[test]
fn bit_operations_agree_with_redis() {
    let Some(mut pair) = Pair::start() else { return };
    let mut random = StdRng::seed_from_u64(1);
    let key = "{t}a|{t}b|{t}c|{t}a|{t}b|{t}c|{t}hash";
    let index = "0|1|2|3|7|8|9|17|40|1000|-1|-2|-3|-9|-20|-1000|-2000|x";
    let field = "i1|u1|i5|u7|i8|u8|u31|i33|u63|i63|i64|u64 0|1|7|13|64|#0|#1|#2|3|5|-1";
    let number =
        "0|1|-1|100|-100|255|4294967296|4611686018427387904|9223372036854775807|-4611686018427387904";
    let templates = [
        format!("BITCOUNT {key}"),
        format!("BITCOUNT {key} {index} {index}| |BIT|BIT|byte|x"),
        format!("BITPOS {key} 0|1|0|1|2 {index}|"),
        format!("BITPOS {key} 0|1 {index} {index} |BIT|BIT|byte|x"),
        format!("BITOP AND|or|XOR|NOT|x {{t}}a|{{t}}b|{{t}}c {key} {key}|||"),
        format!("BITFIELD {key} OVERFLOW WRAP|SAT|fail SET|INCRBY {field} {number} GET {field}"),
        format!("BITFIELD {key} SET|INCRBY {field} {number}| |||OVERFLOW"),
        format!("BITFIELD_RO {key} GET|GET|SET {field} |||1"),
        "DEL|GET|GET {t}a|{t}b|{t}c".to_owned(),
    ];
    pair.same_lines(
        "HSET {t}hash f v\nGETBIT {t}a 4294967295\nBITFIELD {t}a GET u8 4000000000\nBITFIELD {t}a",
    );
    for round in 0..3000 {
        if round % 20 == 0 {
            let values = [&b""[..], b"\xff\xff\xff", b"\0\0", b"\x00\xf0\x0f\xff"];
            pair.same(&[&b"SET"[..], b"{t}a", values[round / 20 % values.len()]]);
        }
        let template = templates.choose(&mut random).expect("not empty");
        pair.same_lines(&choose(template, &mut random));
    }
}

#[test]
fn paged_strings_agree_with_redis() {
    let Some(mut pair) = Pair::start() else { return };
    let mut random = StdRng::seed_from_u64(3);
    let key = "{t}a|{t}b";
    let byte = "0|1|998|999|1000|4001|32767|32768|39999|40000|52000";
    let index = format!("{byte}|-1|-2|-1001|-45000|-90000");
    let bit = "0|7990|7999|8000|262143|262144|319995|320000|416001|500000";
    let templates = [
        format!("SETBIT {key} {bit} 0|1|1"),
        format!("SETRANGE {key} {byte} x|xyz|\0\0\0|{}|{}", "\u{7f}".repeat(7000), "\0".repeat(2500)),
        format!("BITFIELD {key} SET|INCRBY i64|u8|u13 {bit} -1|0|77 GET u63 {bit}"),
        format!("BITFIELD_RO {key} GET i64|u5 {bit}"),
        format!("GETBIT {key} {bit}"),
        format!("GETRANGE {key} {index} {index}"),
        format!("BITCOUNT {key} {index} {index} BIT|BYTE"),
        format!("BITPOS {key} 0|1 {index} {index}|"),
        format!("BITOP AND|OR|XOR {key} {key} {key}"),
        format!("BITOP NOT {key} {key}"),
        format!("APPEND|GETSET|SETNX {key} tail"),
        format!("GET|GETEX|STRLEN|TYPE|BITCOUNT|INCR|PFCOUNT|LLEN|HLEN|SORT|PEXPIRETIME|GETDEL {key}"),
        format!("PEXPIREAT {key} 4102444800000"),
        format!("MGET {key} {{t}}none|other {key}"),
        "RENAME|RENAMENX|COPY {t}a {t}b".to_owned(),
    ];
    for round in 0..600 {
        let template = if round % 3 == 0 {
            &templates[round % 2]
        } else {
            templates.choose(&mut random).expect("not empty")
        };
        pair.same_lines(&choose(template, &mut random));
    }
    pair.same_lines("SETBIT {t}a 500000 1\nGET {t}a\nGET {t}b");
    let payload = bulk(pair.call(&["DUMP", "{t}a"]));
    pair.same(&[&b"RESTORE"[..], b"back", b"0", &payload]);
    assert_eq!(pair.same(&["GET", "back"]), pair.same(&["GET", "{t}a"]));
}

#[test]
fn hyperloglogs_have_the_bytes_and_the_estimates_of_redis() {
    let Some(mut pair) = Pair::start() else { return };
    pair.same_lines(
        "PFADD {t}empty\nPFADD {t}empty\nGET {t}empty\nPFCOUNT {t}empty {t}absent\nPFADD {t}few a b c",
    );
    let mut added = 0;
    for total in [1, 10, 100, 1000, 1600, 1800, 5000, 40_000] {
        let elements = (added..total).map(|n| format!("{}{n}", "x".repeat(n % 19)));
        pair.same(&["PFADD".to_owned(), "{t}h".to_owned()].into_iter().chain(elements).collect::<Vec<_>>());
        pair.same_lines(
            "PFADD {t}h 0\nPFCOUNT {t}h\nPFCOUNT {t}h {t}few\nPFMERGE {t}m {t}h {t}few\nPFCOUNT {t}m",
        );
        // The cached estimate in bytes 8 to 15 is all that differs.
        pair.same_lines("GETRANGE {t}h 0 7\nGETRANGE {t}h 16 -1\nGETRANGE {t}m 16 -1");
        added = total;
    }
    pair.same_lines(
        "SET {t}text hello\nHSET {t}hash f v\nPFADD {t}text a\nPFCOUNT {t}hash\nPFMERGE {t}text {t}h\n\
         APPEND {t}few tail\nPFCOUNT {t}few\nPFMERGE {t}m {t}few\nAPPEND {t}h tail\nPFCOUNT {t}h\n\
         PEXPIREAT {t}m 4102444800000\nPFMERGE {t}m\nPFADD {t}m new\nPEXPIRETIME {t}m",
    );
}

#[tokio::test]
async fn tenths_add_up_as_in_redis() {
    let mut client = Client::new(None);
    for command in ["INCRBYFLOAT k 0.1", "HINCRBYFLOAT h f 0.1"] {
        let mut sums = Vec::new();
        for _ in 0..10 {
            sums.push(client.ask(command).await);
        }
        assert_eq!([&sums[2], &sums[9]], ["$3 0.3", "$1 1"]);
    }
}

/// On other processors, Redis itself has a different `long double`.
#[cfg(target_arch = "x86_64")]
#[test]
fn float_increments_agree_with_redis() {
    let Some(mut pair) = Pair::start() else { return };
    let special = "0 -0 +.5 5. . e5 1e 1e+ 1E+2 --1 1.2.3 0x1.8p1 0X10 0x 0x1p inf -Infinity nan 1e4932 1.2e4932 1e-4950 \
                   1e-4951 1e-4952 0e99999999999 1e99999999999 1e-99999999999 18446744073709551617 18446744073709551619 \
                   36893488147419103231 -0.000000000000000005 0x1p-18 0x3p-18 0x1p-16445 0x1p-16446";
    let long = ["0".repeat(5119), "0".repeat(5120), format!("18446744073709551617.{}1", "0".repeat(200))];
    for number in special.split(' ').chain(["", " 1", "1 "]).chain(long.iter().map(String::as_str)) {
        pair.same_lines("DEL k\nHSET h f 1");
        for _ in 0..2 {
            pair.same(&["INCRBYFLOAT", "k", number]);
            pair.same(&["HINCRBYFLOAT", "h", "f", number]);
        }
        pair.same(&["SET", "k", number]);
        pair.same(&["HSET", "h", "f", number]);
        pair.same_lines("INCRBYFLOAT k 1\nHINCRBYFLOAT h f 1");
    }
    let mut random = StdRng::seed_from_u64(2);
    for round in 0..3000 {
        if round % 5 == 0 {
            pair.same_lines("DEL k");
        }
        let digits = random.random::<i128>() >> random.random_range(0..127);
        pair.same_lines(&format!("INCRBYFLOAT k {digits}e{}", random.random_range(-45..5)));
    }
}

#[test]
fn every_type_moves_from_redis_and_back() {
    let Some(mut pair) = Pair::start() else { return };
    pair.server.run(&[keys_of_every_type(4), keys_of_every_type(1500)].join("\n"));
    pair.server.run("XGROUP CREATE empty group $ MKSTREAM");
    let keys: Vec<String> = redis::from_redis_value(pair.server.run("KEYS *")).expect("names");
    for key in keys {
        let original = content(&key, |words| pair.server.call(words));
        // The same key takes every type in turn.
        let payload = bulk(pair.server.call(&["DUMP", &key]));
        let restore = [&b"RESTORE"[..], b"copy", b"4102444800000", &payload, b"REPLACE", b"ABSTTL"];
        assert_eq!(pair.call(&restore), Value::Okay, "{key}");
        assert_eq!(content("copy", |words| pair.call(words)), original, "{key}");
        assert_eq!(pair.call(&["PEXPIRETIME", "copy"]), Value::Int(4_102_444_800_000));
        let payload = bulk(pair.call(&["DUMP", "copy"]));
        assert_eq!(pair.server.call(&[&b"RESTORE"[..], b"back", b"0", &payload, b"REPLACE"]), Value::Okay);
        assert_eq!(content("back", |words| pair.server.call(words)), original, "{key}");
    }
}

#[test]
fn restore_has_the_options_and_the_errors_of_redis() {
    let Some(mut pair) = Pair::start() else { return };
    pair.same_lines("SET k 10\nDUMP absent\nRESTORE new 0 garbage\nRESTORE k 0 garbage");
    let payload = bulk(pair.server.run("DUMP k"));
    for case in [
        "k 0",
        "a 0 IDLETIME 5",
        "b 0 FREQ 5",
        "c -1",
        "c x",
        "c 0 FREQ 256",
        "c 0 IDLETIME -1",
        "c 0 FREQ",
        "c 0 FREQ 1 IDLETIME 1",
        "c 0 IDLETIME 1 FREQ 1",
        "c 0 x",
        "c 1 ABSTTL",
        "a 1 absttl replace",
        "b 900000 REPLACE",
    ] {
        let mut words: Vec<&[u8]> =
            ["RESTORE"].into_iter().chain(case.split(' ')).map(str::as_bytes).collect();
        words.insert(3, &payload);
        pair.same(&words);
        pair.same_lines("GET a\nGET b\nGET c\nTTL a");
    }
    assert!(matches!(pair.call(&["TTL", "b"]), Value::Int(800..=900)));
    let empty = undb_rdb::encode_payload(&undb_rdb::Value::List(Vec::new()));
    pair.same(&[&b"RESTORE"[..], b"k", b"0", &empty, b"REPLACE"]);
    pair.same_lines("GET k");
    pair.same(&[&b"RESTORE-ASKING"[..], b"migrated", b"0", &payload]);
    pair.same_lines("GET migrated");
}
