//! Everything that the SDK knows about the tagged keys of earlier releases (docs/internals/conversions.md).
//!
//! Below format level 6, Redis and HTTP store a key with a hash tag under that tag, which is the text between the first `{` and the
//! next `}`. S is the sort key.
//!
//! ```text
//! literal form    (name, S)
//! tagged form     (tag, 02 escaped(name) 00 01 S)
//! ```
//! | The table | Its tagged records |
//! |---|---|
//! | [uses hash tags](Table::hash_tags) | Proxies address them with [`placed`], and find them by name with a [`Selection`]. |
//! | [is being converted](Table::key_conversion) | They are frozen. Reads look at both forms (`reads`), writes first move them (`moves`), and scans wait until all have moved (`search`). |
//! | has been converted, or is new | There are none, and no call enters this module. |

mod deletion;
mod events;
mod moves;
mod reads;
mod search;
mod selection;

pub(crate) use events::EventRenamer;
pub use moves::TaggedRecords;
pub(crate) use search::Search;
pub use selection::{Selection, SelectionScan, SelectionWatch, WatchStart};
pub use undb_types::hash_tag::slot;

use crate::{Error, ErrorCode, Key, Table};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use undb_proto::v1::KeyAccess;
use undb_types::hash_tag::{self, MARK as TAGGED};
use undb_types::{Partitioning, encode_key};

/// The most names that a message lists.
const NAMED_MAX: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The shards of a table get their fence at about the time at which its route changes.
const ROUTE_WITHIN: Duration = Duration::from_secs(5);

/// Returns true if a name has a tagged form.
pub fn has_tag(name: &[u8]) -> bool {
    slot(name).len() < name.len()
}

/// Returns the tagged form of a key, if it has one. A tag has no tag itself, so this does not change its own result.
pub fn placed(name: Key) -> Key {
    if !has_tag(&name.hash) {
        return name;
    }
    let sort = [&[TAGGED], &encode_key(Partitioning::Range, &name.hash, &name.sort)[..]].concat();
    Key::new(name.hash.slice_ref(slot(&name.hash)), sort)
}

fn name_of(stored: &Key) -> Option<Key> {
    hash_tag::name_of(&stored.hash, &stored.sort).map(|(hash, sort)| Key { hash, sort })
}

/// Returns the name of a stored key. A key that [`placed`] cannot have produced is returned unchanged.
pub fn named(stored: Key) -> Key {
    name_of(&stored).unwrap_or(stored)
}

/// Describes the names of a table that have two different values, and how to resolve them.
pub fn describe_conflicts(table: &str, count: u64, first: &[Bytes]) -> String {
    let shown =
        first.iter().take(NAMED_MAX).map(|name| format!("`{:.200}`", name.escape_ascii().to_string()));
    let (names, such_as) = match count {
        1 => ("1 name".to_owned(), ":"),
        _ if count as usize <= first.len().min(NAMED_MAX) => (format!("{count} names"), ":"),
        _ => (format!("{count} names"), ", such as"),
    };
    format!(
        "{names} with two different values{such_as} {}; choose the value to keep with `undb resolve-key --table {table} KEY`",
        shown.collect::<Vec<_>>().join(", ")
    )
}

impl Table {
    /// Returns true while Redis and HTTP store a key with a hash tag under that tag.
    #[doc(hidden)] // For proxies and tools.
    pub fn hash_tags(&self) -> bool {
        self.serving_routes().hash_tags
    }

    /// Returns the number of the conversion that is moving the table's tagged records to their names, if there is one.
    #[doc(hidden)] // For proxies and tools.
    pub fn key_conversion(&self) -> Option<u64> {
        let conversion = match self.core.sites.is_empty() {
            true => self.route.key_conversion(),
            false => self.serving_routes().key_conversion,
        };
        Some(conversion).filter(|number| *number != 0)
    }

    /// Returns when the table stopped storing keys under their hash tags, unless it still does or never has.
    #[doc(hidden)] // For proxies.
    pub fn key_fence_ms(&self) -> Option<u64> {
        Some(self.serving_routes().key_fence_ms).filter(|time_ms| *time_ms != 0)
    }

    /// Returns the same table without the rules of this module: each call addresses exactly the key that it is given.
    #[doc(hidden)] // For tools that copy records.
    pub fn with_stored_keys(&self) -> Self {
        Self { key_access: KeyAccess::Stored, ..self.clone() }
    }

    /// Like [`Table::with_stored_keys`], but a shard answers only once its tagged records are frozen.
    #[doc(hidden)] // For proxies.
    pub fn for_converter(&self) -> Self {
        Self { key_access: KeyAccess::Converter, ..self.reading_raw() }
    }

    /// Returns true if a shard's refusal of a tagged key was caused by the beginning of the conversion. It waits for the new route.
    #[doc(hidden)] // For proxies.
    pub async fn has_left_hash_tags(&self, refusal: ErrorCode) -> bool {
        let new_route = async {
            while self.hash_tags() {
                let serving = self.at_serving_site();
                let _retried = serving.route.refresh(&serving.core, Instant::now()).await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        refusal == ErrorCode::NotSupported && timeout(ROUTE_WITHIN, new_route).await.is_ok()
    }

    /// Returns true if the calls of this handle must consider the tagged form of a name.
    pub(crate) fn is_converting(&self) -> bool {
        self.key_access == KeyAccess::Ordinary && self.restore_fence == 0 && self.key_conversion().is_some()
    }

    fn conflict(&self, name: &Bytes) -> Error {
        let conflicts = describe_conflicts(self.name(), 1, std::slice::from_ref(name));
        Error::Rejected {
            code: ErrorCode::Conflict,
            message: format!("table {} has {conflicts}", self.name()),
        }
    }

    /// Returns the retryable refusal of a call that could miss a record which is being moved.
    #[doc(hidden)] // For proxies.
    pub fn still_converting(&self) -> Error {
        let message = format!(
            "table {} is moving its keys with hash tags to their names; try again, or see `undb status`",
            self.name()
        );
        Error::Unavailable { code: ErrorCode::Unavailable, message }
    }

    fn conversion_deadline(&self) -> Instant {
        self.limit_deadline(Instant::now() + self.core.options.timeouts.read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tagged_key_has_exactly_one_name() {
        assert_eq!(slot(b"cart:{user:1}:{2}"), b"user:1");
        for name in ["plain", "{", "a{}b", "a{}{b}", "}a{"] {
            assert_eq!(placed(name.into()), name.into());
        }
        for name in ["{a}", "x{a}\0y", "{{a}}"] {
            for sort in ["", "\0", "\u{1}field"] {
                let stored = placed(Key::new(name, sort));
                assert_eq!(stored.hash, slot(name.as_bytes()));
                assert_eq!((placed(stored.clone()), named(stored.clone())), (stored, Key::new(name, sort)));
            }
        }
        for key in [Key::new("a", "\u{2}b"), Key::new("a", placed("{b}".into()).sort), Key::new("a", "\u{2}")]
        {
            assert_eq!(named(key.clone()), key);
        }
    }
}
