//! The command line selects keys by their visible names, changes Redis values as a whole, and stores no mistyped flag.

use crate::harness::{Dev, undb};
use serde_json::Value;
use std::io::{Read, Write};
use std::path::Path;

#[test]
fn commands_change_exactly_what_the_user_names() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let tracked =
        "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: default}, spec: {changes: {}}}";
    assert_eq!(dev.run_fed(&["apply", "-f", "-"], tracked.as_bytes()).code, 0);
    filters_compare_names(&dev);
    a_prefix_watch_resumes(&dev, dir.path());
    a_hash_changes_as_a_whole(&dev);
    a_paged_string_is_read_as_a_whole(&dev);
    a_flag_is_no_value(&dev);
    an_import_replaces_whole_values(&dev, dir.path());
}

fn kv(dev: &Dev, command: &str) -> String {
    dev.good(&["kv"].into_iter().chain(command.split(' ')).collect::<Vec<_>>())
}

fn redis(dev: &Dev, command: &str) -> String {
    let words = ["resp", "--proxy", &dev.resp, "--timeout", "90"].into_iter().chain(command.split(' '));
    let ran = undb(&words.collect::<Vec<_>>());
    assert_eq!(ran.code, 0, "{command}: {}", ran.stderr);
    ran.text().trim().to_owned()
}

/// Returns the lines of the response.
fn http(dev: &Dev, target: &str) -> Vec<Value> {
    let target = target.replace('{', "%7B").replace('}', "%7D");
    let mut stream = std::net::TcpStream::connect(&dev.http).expect("it listens");
    write!(stream, "GET /v1/tables/default/{target} HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("text");
    let body = response.split_once("\r\n\r\n").expect("a body").1;
    body.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut names: Vec<String> = names.map(Into::into).collect();
    names.sort();
    names
}

fn column(text: &str, index: usize) -> Vec<String> {
    sorted(text.lines().map(|line| line.split('\t').nth(index).expect("a column")))
}

fn keys(objects: &[Value]) -> Vec<String> {
    sorted(objects.iter().filter_map(|object| object["key"].as_str()))
}

fn filters_compare_names(dev: &Dev) {
    let mut names = vec![
        "invoice:{user:42}",
        "user:1",
        "user:{42}:cart",
        "user:{43}",
        "user:{user:9}",
        "user:{}",
        "{42}",
    ];
    names.iter().for_each(|name| drop(redis(dev, &format!("set {name} {name}"))));
    kv(dev, "put user:{42}:literal user:{42}:literal");
    names.push("user:{42}:literal");
    let those =
        |is_wanted: &dyn Fn(&str) -> bool| sorted(names.iter().copied().filter(|name| is_wanted(name)));
    let watch = |filter: &str| column(&kv(dev, &format!("watch --from start --no-follow {filter}")), 1);
    for prefix in ["user:", "user:{4", "user:{42}", "user:{}", "invoice", "4", "{"] {
        let expected = those(&|name| name.starts_with(prefix));
        let scanned = kv(dev, &format!("scan --prefix {prefix}"));
        let page = http(dev, &format!("scan?encoding=text&prefix={prefix}"));
        let found = [
            column(&scanned, 0),
            column(&scanned, 1),
            watch(&format!("--prefix {prefix}")),
            keys(page[0]["records"].as_array().expect("records")),
            keys(&http(dev, &format!("changes?from=start&follow=false&prefix={prefix}"))),
        ];
        assert!(found.iter().all(|found| *found == expected), "{prefix}: {found:?}");
    }
    assert_eq!(column(&kv(dev, "scan --from u --to v --reverse"), 0), those(&|name| name.starts_with('u')));
    assert_eq!(kv(dev, "scan --to j --keys-only"), "invoice:{user:42}\n");
    assert_eq!(kv(dev, "scan --key {42} --keys-only"), "{42}\n");
    assert_eq!(watch("--key {42}"), ["{42}"]);
    assert_eq!(kv(dev, "scan --key 42 --keys-only"), "");

    assert_eq!(kv(dev, "del --prefix 4"), "0 deleted\n");
    assert_eq!(kv(dev, "del --prefix user:"), "6 deleted\n");
    assert_eq!(column(&kv(dev, "scan"), 0), ["invoice:{user:42}", "{42}"]);
}

fn a_prefix_watch_resumes(dev: &Dev, dir: &Path) {
    let file = dir.join("cursor").to_string_lossy().into_owned();
    let watch = |prefix| dev.run(&["kv", "watch", "--no-follow", "--cursor", &file, "--prefix", prefix]);
    assert_eq!(watch("user:").text(), "");
    let cursor = std::fs::read_to_string(&file).expect("a cursor");
    redis(dev, "mset user:{7} yes other:{user:7} no");
    assert_ne!(watch("other:").code, 0);
    assert_eq!(watch("user:").text(), "put\tuser:{7}\tyes\n");
    assert_eq!(
        keys(&http(dev, &format!("changes?follow=false&prefix=user:&cursor={}", cursor.trim()))),
        ["user:{7}"]
    );
}

/// Returns the records of a key as they are stored.
fn records(dev: &Dev, key: &str) -> Vec<Value> {
    kv(dev, &format!("scan --json --key {key}"))
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

/// Returns `count` pairs of a number and a word, each after a space.
fn pairs(count: usize) -> String {
    (0..count).map(|n| format!(" {n} member-{n}")).collect()
}

fn a_hash_changes_as_a_whole(dev: &Dev) {
    for (key, count) in [("cart", 2), ("cart:{7}", 2200)] {
        let create = || redis(dev, &format!("hset {key}{}", pairs(count)));
        create();
        for (change, expires) in
            [("--set 1h", true), ("--set 2h", true), ("--persist", false), ("--persist", false)]
        {
            kv(dev, &format!("ttl {key} {change}"));
            let expiries: Vec<_> =
                records(dev, key).iter().map(|record| record["expire_at_ms"].as_u64()).collect();
            assert!(
                expiries[0].is_some() == expires && expiries[1..].iter().all(Option::is_none),
                "{key} {change}"
            );
        }

        assert_eq!(
            kv(dev, "scan --prefix cart --keys-only").lines().count(),
            1 + count,
            "a line for each field"
        );
        let stored = kv(dev, "scan --base64 --prefix Y2FydA==");
        if let Some(page) = stored.lines().nth(1) {
            let page: Vec<&str> = page.split('\t').collect();
            for (command, more) in
                [("del", &[][..]), ("put", &["MQ=="]), ("ttl", &["--set", "1s"]), ("incr", &[])]
            {
                let ran =
                    dev.run(&[&["kv", command, "--base64", page[0], "--sort-key", page[1]], more].concat());
                assert!(ran.code == 6 && ran.stderr.contains("WRONG_KIND"), "{command}: {}", ran.stderr);
            }
        }

        for (command, left) in
            [("del KEY", 0), ("del --prefix cart", 0), ("put KEY v", 1), ("cas KEY v --version N", 1)]
        {
            create();
            kv(dev, &command.replace("KEY", key).replace('N', &records(dev, key)[0]["version"].to_string()));
            assert_eq!(kv(dev, "scan --prefix cart --keys-only").lines().count(), left, "{key}: {command}");
            redis(dev, &format!("del {key}"));
        }
    }
}

fn a_paged_string_is_read_as_a_whole(dev: &Dev) {
    redis(dev, "setrange paged 40000 end");
    assert_eq!(records(dev, "paged")[0]["kind"], 9);
    assert_eq!(kv(dev, "get paged"), "\0".repeat(40_000) + "end");
    for condition in ["--expect=other", "--absent"] {
        let ran = dev.run(&["kv", "cas", "paged", "new", condition]);
        assert!(ran.code == 7 && ran.stderr.contains("40003 bytes"), "{}", ran.stderr);
    }
    let text = "x".repeat(40_000);
    redis(dev, &format!("setrange paged 0 {text}"));
    assert_eq!(records(dev, "paged")[0]["kind"], 9);
    kv(dev, &format!("cas paged new --expect {text}end"));
    assert_eq!(kv(dev, "get paged"), "new");
    redis(dev, "del paged");
}

fn a_flag_is_no_value(dev: &Dev) {
    kv(dev, "put config old");
    for command in [
        "kv put config --if-not-exists",
        "kv put config --tll=5",
        "kv put config -if-absent",
        "kv cas config --stdin --expect old",
    ] {
        let ran = dev.run(&command.split(' ').collect::<Vec<_>>());
        assert!(ran.code == 2 && ran.stderr.contains("unknown flag"), "{command}: {}", ran.stderr);
    }
    assert_eq!(undb(&["resp", "--proxy", &dev.resp, "del", "config", "--table", "other"]).code, 2);
    assert_eq!(undb(&["resp", "--proxy", &dev.resp, "del", "config", "--dry-run"]).code, 2);
    assert_eq!(undb(&["resp", "--proxy", &dev.resp, "set", "config", "--verbose"]).code, 2);
    assert_eq!(kv(dev, "get config"), "old");
    for value in ["-5", "-abc", "---", "-- comment", "-----BEGIN CERTIFICATE-----", "--a sentence"] {
        dev.good(&["kv", "put", "config", value]);
        assert_eq!(kv(dev, "get config"), value);
    }
    redis(dev, "hset basket apples 1");
    let ran = dev.run(&["kv", "put", "basket", "2", "--sort-key", "apples"]);
    assert!(ran.code == 6 && ran.stderr.contains("not one of its fields"), "{}", ran.stderr);
    redis(dev, "del basket");
    for (input, code) in [(&b"piped"[..], 0), (b"", 2)] {
        assert_eq!(dev.run_fed(&["kv", "put", "config", "-"], input).code, code);
        assert_eq!(kv(dev, "get config"), "piped");
    }
    assert_eq!(undb(&["kv", "put", "--endpoint", &dev.api, "config", "--", "-"]).code, 0);
    assert_eq!(kv(dev, "get config"), "-");
    assert_eq!(undb(&["kv", "put", "--endpoint", &dev.api, "config", "--", "--flag"]).code, 0);
    assert_eq!(redis(dev, "-- getset config --table"), "--flag");
    assert_eq!(kv(dev, "get config"), "--table");
}

fn an_import_replaces_whole_values(dev: &Dev, dir: &Path) {
    let import = |lines: &str| {
        let file = dir.join("records.jsonl");
        std::fs::write(&file, lines).expect("written");
        dev.run(&["import", &file.to_string_lossy()])
    };
    let types = [
        ("hset KEY", "hgetall KEY", "hlen KEY"),
        ("rpush KEY", "lrange KEY 0 -1", "llen KEY"),
        ("sadd KEY", "smembers KEY", "scard KEY"),
        ("zadd KEY", "zrange KEY 0 -1 withscores", "zcard KEY"),
        ("xadd KEY *", "xrange KEY - +", "xlen KEY"),
    ];
    let (mut names, mut writes, mut reads) =
        (vec!["v:string".to_owned()], Vec::new(), vec!["get v:string".to_owned()]);
    redis(dev, "set v:string text");
    for (index, (add, all, len)) in types.into_iter().enumerate() {
        // Each size occurs with and without a tag.
        let counts = if index % 2 == 0 { [1100, 2] } else { [2, 1100] };
        for (key, count) in [format!("v:{index}"), format!("v:{{v:{index}}}")].into_iter().zip(counts) {
            redis(dev, &(add.replace("KEY", &key) + &pairs(count)));
            writes.push(add.replace("KEY", &key) + " -1 extra");
            reads.extend([all, len, "expiretime KEY"].map(|read| read.replace("KEY", &key)));
            names.push(key);
        }
    }
    // A hash that was written at once gets pages when it is changed.
    redis(dev, "hset v:0 changed 1");
    redis(dev, "expire v:0 9000");
    redis(dev, "expire v:2 9000");
    let state = || reads.iter().map(|read| redis(dev, read)).collect::<Vec<_>>();
    let fields = || kv(dev, "scan --prefix v: --keys-only").lines().count();
    let (expected, expected_fields) = (state(), fields());
    let (forward, reverse) = (kv(dev, "scan --json"), kv(dev, "scan --json --prefix v: --reverse"));
    let assert_restores = |lines: &str, what: &str| {
        let ran = import(lines);
        assert_eq!(ran.code, 0, "{what}: {}", ran.stderr);
        assert!(state() == expected && fields() == expected_fields, "{what}");
    };

    writes.iter().for_each(|write| drop(redis(dev, write)));
    assert_restores(&forward, "over later writes");
    kv(dev, "del --prefix v:");
    assert_restores(&forward, "over deleted keys");
    kv(dev, "del --prefix v:");
    names.iter().for_each(|key| drop(redis(dev, &format!("hset {key} another type"))));
    assert_restores(&reverse, "over another type");

    let of_key = |key: &str| -> Vec<&str> {
        forward.lines().filter(|line| line.contains(&format!("\"key\":\"{key}\""))).collect()
    };
    // Only the last part has a line that is not rejected.
    let with_string = [&of_key("v:2")[..3], &of_key("v:string")].concat();
    for (part, code) in [(&of_key("v:0")[..1], 6), (&with_string, 10)] {
        let ran = import(&part.join("\n"));
        assert!(ran.code == code && ran.says("Redis"), "{ran}");
    }
    assert!(state() == expected && fields() == expected_fields, "an incomplete value has changed its key");
}
