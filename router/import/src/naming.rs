//! Translates exported keys between a table with hash tags and a table with literal keys.
//!
//! Two records can then get the same key: one was stored under its hash tag, and the other literally. The form that comes first
//! in the input wins. The decision depends only on the earlier rows, so a resumed import and a bulk load make the same one.

use super::redis_values::top_key;
use super::row::Row;
use super::tally::SeenKeys;
use undb_redis::{client_key, stored_key};
use undb_terminal::bytes_text::shown_key;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The names with a hash tag that the input has had so far, by the form in which they were stored.
#[derive(Debug, Default)]
pub struct SeenForms {
    tagged: SeenKeys,
    literal: SeenKeys,
}

impl SeenForms {
    /// Refuses a row, whose key is not translated yet, if an earlier row has its name in the other form. All records of a Redis
    /// value get the same verdict.
    pub fn admit(&mut self, row: &Row) -> Result<(), String> {
        let stored = top_key(row).unwrap_or_else(|| row.key.clone());
        let name = client_key(stored.clone());
        if stored_key(name.clone()) == name {
            return Ok(());
        }
        let (own, other) = if name == stored {
            (&mut self.literal, &self.tagged)
        } else {
            (&mut self.tagged, &self.literal)
        };
        let hash = xxh3_64_with_seed(&name.sort, xxh3_64(&name.hash));
        if other.lacks(hash) {
            own.insert(hash);
            return Ok(());
        }
        let name = shown_key(&name.hash, &name.sort);
        Err(if other.contains(hash) {
            format!(
                "key `{name}` was stored both under its hash tag and literally, and this table can hold only one of the two \
                 values; the earlier one in the input was kept"
            )
        } else {
            format!(
                "the input has too many keys with a hash tag to check whether `{name}` was stored in both forms; export and \
                 import the table in parts, with --prefix"
            )
        })
    }
}
