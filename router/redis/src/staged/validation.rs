//! Finds out without a write whether a transaction's reads belong to one moment.
//!
//! It reads their versions again, all at one moment. If they are the same, the transaction has seen the state of that moment.

use super::{Committed, Staged, expect, version};
use crate::Failure;
use std::time::Duration;
use undb_sdk::{Expect, Key};

/// A running script is validated after this time, and then after twice as long each time.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(8);

impl Staged {
    /// Returns how a commit without writes would end.
    pub(super) async fn validate(&self) -> Result<Committed, Failure> {
        let (keys, expected): (Vec<Key>, Vec<Expect>) = {
            let state = self.state.lock();
            let read =
                state.records.iter().map(|(key, staging)| (key.clone(), self.expected(&state, key, staging)));
            let unread = self.watched.iter().filter(|(key, _)| !state.records.contains_key(key));
            read.chain(unread.map(|(key, version)| (key.clone(), expect(*version)))).unzip()
        };
        let found = self.table.get_atomic(keys.clone(), false).await?;
        let mut committed = Committed::Done;
        for ((key, expected), record) in keys.iter().zip(expected).zip(found) {
            if expected == expect(version(record.as_ref()))
                || (expected == Expect::Present && record.is_some())
            {
                continue;
            }
            if self.watched.contains_key(key) {
                return Ok(Committed::Lost);
            }
            committed = Committed::Again;
        }
        Ok(committed)
    }

    /// Returns true if the reads may belong to different moments, and one of them has changed. The transaction is then torn.
    pub async fn is_outdated(&self) -> bool {
        let moments = self.state.lock().moments;
        let is_outdated = moments > 1
            && !self.table.is_at_snapshot()
            && self.validate().await.is_ok_and(|committed| committed != Committed::Done);
        self.state.lock().is_torn |= is_outdated;
        is_outdated
    }

    /// Returns once the transaction is outdated.
    pub async fn until_outdated(&self) {
        let mut pause = FIRST_PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            if Box::pin(self.is_outdated()).await {
                return;
            }
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}
