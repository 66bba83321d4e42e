//! Reads keys of any shards at one moment, for the commands that need no transaction: MGET and EXISTS.

use super::model::{KEYS_MAX, is_paged_string, top, value_bytes, versions};
use super::{Contender, Context};
use crate::Failure;
use bytes::Bytes;
use undb_sdk::{ErrorCode, Key, Record, VIEW_KEYS_MAX};
use undb_types::{BATCH_LEN_MAX, LARGE_BATCH_LEN_MAX, TRANSACTION_PARTS_MAX, TRANSACTION_RECORDS_MAX};

/// A read opens at most this many snapshots, if they expire while it runs.
const PINS_MAX: u32 = 3;
/// An attempt to open a snapshot ends after two seconds, so this many take about as long as a read's timeout.
const OPENINGS_MAX: u32 = 5;

impl Context {
    /// Returns the top records of keys as they were at one moment. Returns `None` if plain reads are enough, as they are for one
    /// key, inside a transaction and for stale reads. Past the limits of a transaction, see `read_pinned`.
    pub async fn snapshot(
        &self,
        keys: &[Bytes],
        values: bool,
    ) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if self.needs_whole_read(keys) {
            return Box::pin(self.whole_read(keys, values)).await.map(Some);
        }
        if keys.len() <= 1 || self.is_staged() || self.is_stale {
            return Ok(None);
        }
        let tops: Vec<Key> = keys.iter().map(top).collect();
        if tops.len() > TRANSACTION_RECORDS_MAX
            || (tops.len() > TRANSACTION_PARTS_MAX
                && self.keys.shards(&tops).contains(&TRANSACTION_PARTS_MAX))
        {
            return Box::pin(self.read_pinned(keys, values)).await;
        }
        if values && tops.len() > BATCH_LEN_MAX {
            self.count_ahead(&tops).await?;
        }
        match self.keys.get_atomic(tops.clone(), values).await {
            Ok(found) => self.count(value_bytes(&found)).map(|()| Some(found)),
            Err(Failure(_, ErrorCode::TooLarge, _)) if values => Box::pin(self.view(&tops)).await.map(Some),
            Err(Failure(_, ErrorCode::TooLarge, _)) => Box::pin(self.read_pinned(keys, values)).await,
            Err(failure) => Err(failure),
        }
    }

    /// Returns true if these keys must be read from this site's own copy, with all or nothing of each transaction. A secondary
    /// site always reads in this way, because a snapshot would make it depend on the primary site.
    pub fn needs_whole_read(&self, keys: &[Bytes]) -> bool {
        keys.len() > 1
            && !self.is_staged()
            && (self.wants_whole || (!self.is_stale && self.is_at_secondary_site()))
    }

    /// Returns a context that reads a snapshot of the shards of these keys, or of the whole table if there are none.
    pub async fn pinned(&self, keys: &[Bytes]) -> Result<Context, Failure> {
        let mut openings = 1;
        loop {
            match self.keys.pin(keys.iter().map(top).collect()).await {
                Err(Failure(_, ErrorCode::DeadlineExceeded | ErrorCode::Unavailable, _))
                    if openings < OPENINGS_MAX =>
                {
                    openings += 1;
                }
                pinned => return pinned.map(|keys| Context { keys, ..self.clone() }),
            }
        }
    }

    /// Reads keys from a pinned snapshot, with paged strings as if each were one record, and fails if there is no snapshot.
    /// Returns `None` if plain reads are enough, because the client allows stale reads or already reads a snapshot.
    pub async fn read_pinned(
        &self,
        keys: &[Bytes],
        values: bool,
    ) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if self.is_stale || self.is_at_snapshot() {
            return Ok(None);
        }
        let mut pins = 0;
        loop {
            let pinned = self.pinned(keys).await.map_err(|cause| Failure::not_atomic(&cause))?;
            pins += 1;
            let read = async {
                let found = pinned.records(keys, top, values).await?;
                if values { pinned.with_whole_strings(keys, found).await } else { Ok(found) }
            };
            match read.await {
                Err(Failure(_, ErrorCode::SnapshotExpired, _)) if pins < PINS_MAX => {}
                Err(cause @ Failure(_, ErrorCode::SnapshotExpired | ErrorCode::NotPrimary, _)) => {
                    return Err(Failure::not_atomic(&cause));
                }
                found => return found.map(Some),
            }
        }
    }

    /// Reads a large number of keys in one request if they are in one shard and fit. A quota admits such a request at once, but
    /// the first part of a read in parts would delay the others. Returns `None` if the caller must read them in another way.
    pub async fn read_in_one_request(&self, keys: &[Bytes]) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if !(VIEW_KEYS_MAX + 1..=BATCH_LEN_MAX).contains(&keys.len())
            || self.is_staged()
            || self.needs_whole_read(keys)
        {
            return Ok(None);
        }
        let tops: Vec<Key> = keys.iter().map(top).collect();
        if self.keys.shards(&tops).windows(2).any(|pair| pair[0] != pair[1]) {
            return Ok(None);
        }
        match self.keys.view(tops).await {
            Ok((found, true)) => self.count(value_bytes(&found)).map(|()| Some(found)),
            Ok((_, false)) | Err(Failure(_, ErrorCode::TooLarge, _)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Makes a whole read. A secondary site also reads the pages of strings, which belong to the same read if their top records
    /// are unchanged. Elsewhere the caller reads them in a transaction, so its limit applies.
    async fn whole_read(&self, keys: &[Bytes], values: bool) -> Result<Vec<Option<Record>>, Failure> {
        let is_secondary = self.is_at_secondary_site();
        let len_max = if is_secondary { TRANSACTION_RECORDS_MAX } else { LARGE_BATCH_LEN_MAX };
        if keys.len() > len_max {
            let cause = format!("ERR a whole read takes at most {len_max} keys");
            return Err(Failure::not_atomic(&Failure::new(cause)));
        }
        let tops: Vec<Key> = keys.iter().map(top).collect();
        if values && tops.len() > KEYS_MAX {
            self.count_ahead(&tops).await?;
        }
        let mut contender = Contender::without_turn();
        loop {
            let found = self.keys.get_whole(tops.clone(), values).await?;
            self.count(value_bytes(&found))?;
            if !(is_secondary && values && found.iter().flatten().any(is_paged_string)) {
                return Ok(found);
            }
            let before = versions(&found);
            let found = self.with_whole_strings(keys, found).await?;
            if versions(&found) == before {
                return Ok(found);
            }
            contender.lost(self, keys).await?;
        }
    }

    /// All values arrive at once, so their size must be known first.
    async fn count_ahead(&self, tops: &[Key]) -> Result<(), Failure> {
        let heads = self.records(tops, Key::clone, false).await?;
        self.count(heads.iter().flatten().map(|head| head.value_len as usize).sum())
    }
}
