//! Files of other servers. Each file in `golden/` was written by the server in its name, after
//! `redis-cli < golden/commands.txt`. A server ignores the commands that it does not know.

use crate::{LIMIT, items, keys, pairs, sealed_as, words};
use undb_rdb::{Item, Problem, StreamId, Unsupported, Value, decode_payload, has_signature};

pub const FILES: [(&str, &[u8]); 3] = [
    ("redis-6.2", include_bytes!("golden/redis-6.2.rdb")),
    ("redis-8.8", include_bytes!("golden/redis-8.8.rdb")),
    ("valkey-9.1", include_bytes!("golden/valkey-9.1.rdb")),
];

#[test]
fn older_and_newer_servers_give_the_same_values() {
    for (server, file) in FILES {
        assert!(has_signature(file));
        let keys = keys(file);
        let scores = words("b a").into_iter().zip([f64::NEG_INFINITY, 1.5]).collect();
        for (key, value) in [
            ("string", Value::String("hello".into())),
            ("list", Value::List(words("a 1 -300 70000 5000000000 b"))),
            ("set", Value::Set(words("a b"))),
            ("integers", Value::Set(words("1 70000"))),
            ("zset", Value::SortedSet(scores)),
            ("hash", Value::Hash(pairs("f v"))),
            ("persisted", Value::Hash(pairs("f v"))),
        ] {
            assert_eq!(keys[key].value, Ok(value), "{server}");
            assert_eq!(keys[key].expire_at_ms, (key == "string").then_some(4_102_444_800_000), "{server}");
        }
        let expiring = if server == "redis-6.2" {
            Ok(Value::Hash(pairs("f v g w")))
        } else {
            Ok(Value::ExpiringHash(vec![
                ("f".into(), "v".into(), 4_102_444_800_000),
                ("g".into(), "w".into(), 0),
            ]))
        };
        assert_eq!([&keys["expiring"].value, &keys["expiring-table"].value], [&expiring; 2], "{server}");

        let Ok(Value::Stream(stream)) = &keys["stream"].value else { panic!("{server}: no stream") };
        let (first, last) = (StreamId { ms: 1, seq: 1 }, StreamId { ms: 3, seq: 0 });
        let entries: Vec<_> = stream.entries.iter().map(|entry| (entry.id, entry.fields.clone())).collect();
        assert_eq!(entries, [(first, pairs("f v")), (last, pairs("g x"))], "{server}");
        if server == "redis-6.2" {
            assert_eq!(stream.groups[0].entries_read, Some(2));
        }
        let consumers = stream.groups[0].consumers.iter();
        let mut owners: Vec<_> =
            consumers.flat_map(|c| c.pending.iter().map(|one| (one.id, c.name.clone()))).collect();
        owners.sort();
        let last_owner = if server == "redis-8.8" { "" } else { "ada" };
        assert_eq!(owners, [(first, "ada".into()), (last, last_owner.into())], "{server}");
    }
}

#[test]
fn a_module_value_is_named_and_skipped() {
    let id = 0x45e2_5238_df91_2c03u64.to_be_bytes();
    let module = [&b"\x81"[..], &id, b"\x02\x07\x05\x02{}\x04\0\0\0\0\0\0\0\0\0"].concat();
    let file =
        [&b"REDIS0004\xf7"[..], &module, b"\x07\x01j", &module, b"\xfd\x02\0\0\0\0\x01k\x01v\xff"].concat();
    let content = Unsupported::Module("ReJSON-RL".into());
    assert_eq!(items(&file).expect("valid")[0], Item::Skipped { offset: 9, content: content.clone() });
    let keys = keys(&file);
    assert_eq!(keys["j"].value, Err(content));
    assert_eq!((&keys["k"].value, keys["k"].expire_at_ms), (&Ok(Value::String("v".into())), Some(2000)));
}

#[test]
fn version_15_is_read_and_a_newer_payload_is_judged_by_its_type() {
    let value = Value::String("v".into());
    assert_eq!(keys(b"REDIS0015\0\x01k\x01v\xff\0\0\0\0\0\0\0\0")["k"].value, Ok(value.clone()));
    for version in [15, 16, 79, 81] {
        assert_eq!(decode_payload(&sealed_as(b"\0\x01v", version), LIMIT).expect("a string"), value);
        let unknown = decode_payload(&sealed_as(b"\x1d\x01v", version), LIMIT).expect_err("refused");
        assert!(matches!(unknown.problem, Problem::UnknownType(29)), "{unknown}");
    }
    let impossible = decode_payload(&sealed_as(b"\0\x01v", 0), LIMIT).expect_err("refused");
    assert!(matches!(impossible.problem, Problem::Version(0)), "{impossible}");
}

#[test]
fn only_the_end_mark_of_a_diskless_synchronization_may_follow_a_snapshot() {
    let (file, mark) = (FILES[1].1, "0123456789abcdef".repeat(3));
    let followed_by = |rest: &str| items(&[file, rest.as_bytes()].concat()).ok();
    assert_eq!(followed_by(&mark[..40]), Some(items(file).expect("valid")));
    for rest in [&mark[..39], &mark[..41], &"*1\r\n".repeat(10)] {
        assert_eq!(followed_by(rest), None, "{rest}");
    }
}

#[test]
fn unknown_formats_are_refused() {
    let problem = |file: &[u8]| items(file).expect_err("refused").problem;
    assert!(matches!(problem(b"REDIS0016\xff"), Problem::Version(16)));
    assert!(matches!(problem(b"name,city\n"), Problem::NotRdb));
    assert!(matches!(problem(b"REDIS0014\x1c\x01k"), Problem::UnknownType(28)));
    assert!(matches!(problem(b"REDIS0004\xff*1\r\n"), Problem::Corrupt(_)));
    assert!(matches!(problem(b"REDIS0004\xfa\x08aof-base\xc0\x01\xff"), Problem::AppendOnly));
    assert!(!has_signature(b"REDIS0011,name\n"));
}
