//! KEYS and SCAN inside a transaction.
//!
//! No record changes when a key is created beside others, so two transactions could each list the keys, and create one that the
//! other relies on being absent. A transaction that does both therefore commits with checks of the ranges that it has listed.
//! Others do without, because any write to the table fails such a check.
//!
//! The ranges are read again for their checks just before the commit. The transaction's own pages and registry entries are written
//! by then, and only a key that has come or gone since the listing is a conflict.

use super::Staged;
use crate::Failure;
use crate::keyspace::{Found, Walk, Walked};
use bytes::Bytes;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use undb_sdk::{Check, Key};
use undb_types::KeyRange;

/// A range of the table that a transaction has listed.
#[derive(Clone)]
pub(super) struct Listing {
    from: Option<Bytes>,
    until: Option<Bytes>,
    /// The digest of the names that it had.
    digest: u64,
}

fn digest<'a>(keys: impl Iterator<Item = &'a Key>) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    keys.filter(|key| key.sort.is_empty()).fold(0, |digest, key| digest ^ HASHER.hash_one(&key.hash))
}

impl Staged {
    /// Returns true if the commit depends on the absence of keys that the transaction has not named.
    pub fn must_check_listings(&self) -> bool {
        let state = self.state.lock();
        state.has_created_key && !state.listings.is_empty()
    }

    /// Returns the ranges of encoded keys in which any write makes the commit fail.
    pub fn checked_ranges(&self) -> Vec<KeyRange> {
        let range = |Listing { from, until, .. }| KeyRange {
            start: from.unwrap_or_default(),
            end: until.unwrap_or_default(),
        };
        let state = self.state.lock();
        state.listings.iter().filter(|_| state.has_created_key).cloned().map(range).collect()
    }

    /// Returns a page of the table's records. The first page also has the keys that the transaction has created.
    pub(super) async fn list(&self, walk: Walk, limit: usize) -> Result<Walked, Failure> {
        let from = walk.from.clone();
        let (mut page, until) = self.noted(self.table.walk(walk, limit).await)?;
        let digest = digest(page.iter().map(|found| &found.key));
        let mut state = self.state.lock();
        if from.is_none() {
            let new =
                state.records.iter().filter(|(key, staging)| key.sort.is_empty() && staging.found.is_none());
            page.extend(new.filter_map(|(key, staging)| {
                Some(Found { key: key.clone(), record: staging.now()?.clone() })
            }));
        }
        match state.listings.last_mut().filter(|last| from.is_some() && last.until == from) {
            Some(last) => (last.until, last.digest) = (until.clone(), last.digest ^ digest),
            None => state.listings.push(Listing { from, until: until.clone(), digest }),
        }
        Ok((page, until))
    }

    /// Returns the checks that the commit needs, or `None` if a listed range has other keys by now.
    pub(super) async fn listing_checks(&self) -> Result<Option<Vec<Check>>, Failure> {
        let listings =
            if self.must_check_listings() { self.state.lock().listings.clone() } else { Vec::new() };
        let mut all = Vec::new();
        for listing in listings {
            let (keys, checks) = self.table.walk_checked(listing.from, listing.until, None).await?;
            if digest(keys.iter()) != listing.digest {
                return Ok(None);
            }
            all.extend(checks);
        }
        Ok(Some(all))
    }
}
