//! Reads keys of any shards at one moment, for the commands that need no transaction: MGET and EXISTS.

use super::Context;
use super::model::{KEYS_MAX, top, value_bytes};
use crate::Failure;
use bytes::Bytes;
use undb_sdk::{ErrorCode, Key, Record, VIEW_KEYS_MAX};
use undb_types::{
    BATCH_LEN_MAX, Feature, LARGE_BATCH_LEN_MAX, TRANSACTION_PARTS_MAX, TRANSACTION_RECORDS_MAX,
};

impl Context {
    /// Returns the top records of keys as they were at one moment, or `None` if the caller should read them in parts. Parts are
    /// enough for one key, inside a transaction and for stale reads. They are the only way past the limits of a transaction.
    pub async fn snapshot(
        &self,
        keys: &[Bytes],
        values: bool,
    ) -> Result<Option<Vec<Option<Record>>>, Failure> {
        if self.wants_whole && keys.len() > 1 {
            return Box::pin(self.whole_read(keys, values)).await.map(Some);
        }
        let is_needed = keys.len() > 1 && !self.is_staged() && !self.is_stale;
        if !is_needed || keys.len() > TRANSACTION_RECORDS_MAX || !self.spans_shards().await {
            return Ok(None);
        }
        let tops: Vec<Key> = keys.iter().map(top).collect();
        if tops.len() > TRANSACTION_PARTS_MAX && self.keys.shards(&tops).contains(&TRANSACTION_PARTS_MAX) {
            return Ok(None);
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
            None | Some(Err(Failure(_, ErrorCode::TooLarge, _))) => Ok(None),
            Some(Err(failure)) => Err(failure),
        }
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
