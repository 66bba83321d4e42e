//! Files and payloads that a real redis-server writes, and payloads that it must accept.

use crate::redis_server::{RedisServer, content, keys_of_every_type};
use crate::{LIMIT, items, keys, pairs, sealed, words};
use undb_rdb::{Item, Unsupported, Value, decode_payload, encode_payload};

fn dump(server: &mut RedisServer, key: &str) -> Vec<u8> {
    redis::from_redis_value(server.call(&["DUMP", key])).expect("a payload")
}

fn restore(server: &mut RedisServer, payload: &[u8]) {
    assert_eq!(server.call(&[&b"RESTORE"[..], b"copy", b"0", payload, b"REPLACE"]), redis::Value::Okay);
}

#[test]
fn every_encoding_is_read_from_a_file_and_from_dump_and_is_restored_unchanged() {
    // Sanitizing makes the server check the structure of our listpacks.
    let options =
        ["--sanitize-dump-payload", "yes", "--list-compress-depth", "1", "--enable-debug-command", "yes"];
    let Some(mut server) = RedisServer::start(&options) else { return };
    for len in [4, 60, 1500] {
        server.run(&keys_of_every_type(len));
    }
    // The lengths are those at which the encoding of a length changes.
    for len in [63, 64, 125, 126, 4095, 4096, 16_377, 16_378, 16_379, 16_384, 70_000] {
        server.run(&format!("RPUSH long {0}\nXADD long-stream * f {0}", "x".repeat(len)));
    }
    server.run("DEBUG QUICKLIST-PACKED-THRESHOLD 10\nRPUSH plain a longer-than-the-threshold b");
    server.run("MSET i8 -128 i16 -32768 i32 2147483647 i64 2147483648 padded 007 zero -0");
    server.run("XADD far 1-18446744073709551615 f v\nXADD far 18446744073709551615-0 f v");
    server.run("XGROUP CREATE empty group $ MKSTREAM");
    let file = keys(&std::fs::read(server.save()).expect("the snapshot"));
    assert_eq!(server.run("DBSIZE"), redis::Value::Int(file.len() as i64));
    for (key, entry) in file {
        let value = entry.value.expect("a supported value");
        assert_eq!(decode_payload(&dump(&mut server, &key), LIMIT).expect("valid"), value, "{key}");
        let payload = encode_payload(&value);
        assert_eq!(decode_payload(&payload, LIMIT).expect("valid"), value, "{key}");
        restore(&mut server, &payload);
        let [copy, original] = ["copy", &key].map(|key| content(key, |words| server.call(words)));
        assert_eq!(copy, original, "{key}");
    }
}

#[test]
fn databases_expiry_times_and_functions_are_reported() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let Some(mut server) = RedisServer::start(&["--maxmemory-policy", policy]) else { return };
        server.run("SET a 1 PXAT 4102444800123\nSET b 2\nSELECT 9\nSET c 3");
        server.call(&[
            "FUNCTION",
            "LOAD",
            "#!lua name=library\nredis.register_function('f', function() end)",
        ]);
        let file = std::fs::read(server.save()).expect("the snapshot");
        let found: Vec<_> =
            keys(&file).into_values().map(|entry| (entry.database, entry.expire_at_ms)).collect();
        assert_eq!(found, [(0, Some(4_102_444_800_123)), (0, None), (9, None)]);
        assert!(matches!(
            items(&file).expect("valid")[0],
            Item::Skipped { content: Unsupported::Function, .. }
        ));
    }
}

#[test]
fn the_encodings_of_redis_2_are_read_as_the_server_reads_them() {
    let Some(mut server) = RedisServer::start(&["--sanitize-dump-payload", "yes"]) else { return };
    let long = "x".repeat(300);
    let zipmap =
        [&b"\x09\x41\x3d\x02\x01a\x01\x02b??\x01c\xfe\x2c\x01\0\0\0"[..], long.as_bytes(), b"\xff"].concat();
    let ziplist = b"\x0a\x16\x16\0\0\0\x12\0\0\0\x04\0\0\x01a\x03\xf3\x02\xfe\x80\x03\x01b\xff";
    let scores = words("low a high").into_iter().zip([f64::NEG_INFINITY, 1.5, f64::INFINITY]).collect();
    for (body, value) in [
        (&zipmap[..], Value::Hash(pairs(&format!("a b c {long}")))),
        (ziplist, Value::List(words("a 2 -128 b"))),
        (b"\x03\x03\x01a\x031.5\x04high\xfe\x03low\xff", Value::SortedSet(scores)),
    ] {
        assert_eq!(decode_payload(&sealed(body), LIMIT).expect("valid"), value);
        restore(&mut server, &sealed(body));
        assert_eq!(decode_payload(&dump(&mut server, "copy"), LIMIT).expect("valid"), value);
    }
}
