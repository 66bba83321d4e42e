//! Reads keys of any shards at one moment, for the commands that need no transaction: MGET and EXISTS.

use super::Context;
use super::model::{KEYS_MAX, top, value_bytes};
use crate::Failure;
use bytes::Bytes;
use undb_sdk::{ErrorCode, Key, Record, VIEW_KEYS_MAX};
use undb_types::{
    BATCH_LEN_MAX, Feature, LARGE_BATCH_LEN_MAX, TRANSACTION_PARTS_MAX, TRANSACTION_RECORDS_MAX,
};

/// A read opens at most this many snapshots, if they expire while it runs.
const PINS_MAX: u32 = 3;

impl Context {
    /// Returns the top records of keys as they were at one moment, or `None` if the caller should read them in parts. Parts are
    /// enough for one key, inside a transaction and for stale reads. Past the limits of a transaction, see `read_pinned`.
    pub async fn snapshot(
        &self,
        keys: &[Bytes],
        values: bool,
    ) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if self.wants_whole && keys.len() > 1 {
            return Box::pin(self.whole_read(keys, values)).await.map(Some);
        }
        let is_needed = keys.len() > 1 && !self.is_staged() && !self.is_stale;
        if !is_needed {
            return Ok(None);
        }
        if !self.spans_shards().await {
            return Box::pin(self.read_without_transactions(keys, values)).await;
        }
        let tops: Vec<Key> = keys.iter().map(top).collect();
        if tops.len() > TRANSACTION_RECORDS_MAX
            || (tops.len() > TRANSACTION_PARTS_MAX
                && self.keys.shards(&tops).contains(&TRANSACTION_PARTS_MAX))
        {
            return Box::pin(self.read_pinned(keys, values)).await;
        }
        if values && tops.len() > KEYS_MAX {
            self.count_ahead(&tops).await?;
        }
        let found = self.keys.get_atomic(tops.clone(), values).await;
        match self.collections.level.unless_refused(Feature::Transactions, found) {
            Some(Ok(found)) => self.count(value_bytes(&found)).map(|()| Some(found)),
            Some(Err(Failure(_, ErrorCode::TooLarge, _))) if values => {
                Box::pin(self.view(&tops)).await.map(Some)
            }
            Some(Err(Failure(_, ErrorCode::TooLarge, _))) => Box::pin(self.read_pinned(keys, values)).await,
            Some(Err(failure)) => Err(failure),
            None => Box::pin(self.read_without_transactions(keys, values)).await,
        }
    }

    /// Reads keys from a pinned snapshot, with paged strings as if each were one record. Returns `None` if the caller should read
    /// them in parts, because the client allows stale reads, or because there is no snapshot and the proxy allows parts.
    pub async fn read_pinned(
        &self,
        keys: &[Bytes],
        values: bool,
    ) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if self.is_stale || self.is_at_snapshot() {
            return Ok(None);
        }
        let mut pins = 0;
        let cause = loop {
            let pinned = match self.keys.pin(keys.iter().map(top).collect()).await {
                Ok(keys) => Context { keys, ..self.clone() },
                Err(cause) => break cause,
            };
            pins += 1;
            let read = async {
                let found = pinned.records(keys, top, values).await?;
                if values { pinned.with_whole_strings(keys, found).await } else { Ok(found) }
            };
            match read.await {
                Err(Failure(_, ErrorCode::SnapshotExpired, _)) if pins < PINS_MAX => {}
                Err(cause @ Failure(_, ErrorCode::SnapshotExpired | ErrorCode::NotPrimary, _)) => {
                    break cause;
                }
                found => return found.map(Some),
            }
        };
        if self.refuses_parts(keys) {
            return Err(Failure::not_atomic(&cause));
        }
        tracing::debug!(reason = %cause.0, "a read continues in parts without a snapshot");
        Ok(None)
    }

    /// Below cluster level 4 and at a secondary site, a read runs in parts unless the proxy forbids that.
    async fn read_without_transactions(
        &self,
        keys: &[Bytes],
        values: bool,
    ) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if !self.refuses_parts(keys) {
            return Ok(None);
        }
        let tops: Vec<Key> = keys.iter().map(top).collect();
        if self.keys.shards(&tops).contains(&1) || (!values && keys.len() > VIEW_KEYS_MAX) {
            return self.read_pinned(keys, values).await;
        }
        if values { self.view(&tops).await } else { self.keys.get(tops, false).await }.map(Some)
    }

    /// Reads a large number of keys in one request if they are in one shard and fit. A quota admits such a request at once, but
    /// the first part of a read in parts would delay the others. Returns `None` if the caller must read them in another way.
    pub async fn read_in_one_request(&self, keys: &[Bytes]) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if !(VIEW_KEYS_MAX + 1..=BATCH_LEN_MAX).contains(&keys.len()) || self.is_staged() || self.wants_whole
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

    /// Reads keys after `READONLY WHOLE`, and never in parts. Paged strings need a transaction, so its limit applies.
    async fn whole_read(&self, keys: &[Bytes], values: bool) -> Result<Vec<Option<Record>>, Failure> {
        if keys.len() > LARGE_BATCH_LEN_MAX {
            return Err(Failure::new(format!("ERR a whole read takes at most {LARGE_BATCH_LEN_MAX} keys")));
        }
        let tops: Vec<Key> = keys.iter().map(top).collect();
        if values && tops.len() > KEYS_MAX {
            self.count_ahead(&tops).await?;
        }
        let found = self.keys.get_whole(tops, values).await?;
        self.count(value_bytes(&found)).map(|()| found)
    }

    /// All values arrive at once, so their size must be known first.
    async fn count_ahead(&self, tops: &[Key]) -> Result<(), Failure> {
        let heads = self.records(tops, Key::clone, false).await?;
        self.count(heads.iter().flatten().map(|head| head.value_len as usize).sum())
    }
}
