//! Earlier releases stored a key with a hash tag under that tag, so such records are compared by their names.

use super::hashes::key_of;
use super::{fixtures_with, read, records};
use crate::harness::{Dev, until};
use serde_json::Value;
use undb_sdk::hash_tags::{has_tag, named};
use undb_terminal::bytes_text::put_bytes;

/// Returns the records under their names, and in that order. A record that can have moved loses its version.
pub fn by_name(mut records: Vec<Value>) -> Vec<Value> {
    for record in &mut records {
        let (name, fields) = (named(key_of(record)), record.as_object_mut().expect("an object"));
        if has_tag(&name.hash) {
            fields.retain(|field, _| {
                !field.starts_with("key") && !field.starts_with("sort_key") && field != "version"
            });
            put_bytes(fields, "key", &name.hash);
            put_bytes(fields, "sort_key", &name.sort);
        }
    }
    records.sort_by_cached_key(key_of);
    records
}

#[test]
fn a_name_with_two_values_keeps_both_and_holds_the_level() {
    for (release, fixture) in fixtures_with("names") {
        let dir = fixture.path().join("names");
        let dev = Dev::start_at(&dir.join("dev"), ["127.0.0.1:0"; 3], &["--stores", "1"]);
        until("the name in the status", || dev.run(&["status"]).text().contains("`different:{1}`"));
        let found = dev.good(&["kv", "scan", "--json", "--table", "names"]);
        assert_eq!(records(&found, None), records(&read(dir.join("records.jsonl")), None), "{release}");

        let saved = dir.join("saved.jsonl").display().to_string();
        dev.good(&["resolve-key", "--table", "names", "--keep", "tagged", "--save", &saved]);
        assert_eq!(records(&read(&saved), None)[0]["value"], "sdk");
        until("one record for each name", || {
            dev.run(&["kv", "scan", "--table", "names"]).text()
                == "different:{1}\tredis\nequal:{1}\tvalue\nliteral:{1}\tsdk\n"
        });
    }
}
