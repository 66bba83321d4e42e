//! The leases under which the tables of a running backup record their changes.
//!
//! No failure here ends the backup. A table whose lease fails cannot be brought to the cut, and the backup says so.

use crate::catalog::READS_MAX;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use undb_sdk::{Kind, Table};

/// Stores keep a lease for ten minutes.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
const START_ATTEMPTS_MAX: usize = 3;
/// A lease that is not ended within this time expires by itself.
const END_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Leases {
    /// It is the same when the backup is resumed, and never 0.
    holder: u64,
    /// By table id. Leaf lock.
    tables: Mutex<BTreeMap<u64, Table>>,
}

impl Leases {
    pub fn new(backup_id: &str) -> Self {
        Self { holder: xxhash_rust::xxh3::xxh3_64(backup_id.as_bytes()) | 1, tables: Mutex::default() }
    }

    /// Returns true if [`Leases::start`] has been called for a table.
    pub fn has(&self, table: &Table) -> bool {
        self.tables.lock().contains_key(&table.id())
    }

    pub async fn start(&self, table: &Table) {
        self.tables.lock().insert(table.id(), table.clone());
        for _ in 0..START_ATTEMPTS_MAX {
            match table.renew_backup_lease(self.holder).await {
                Err(error) if !matches!(error.kind(), Kind::Reject | Kind::Fatal) => {}
                _ => return,
            }
        }
    }

    pub async fn keep_renewing(&self) -> Infallible {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let renew = |table: Table| async move { drop(table.renew_backup_lease(self.holder).await) };
            stream::iter(self.all()).for_each_concurrent(READS_MAX, renew).await;
        }
    }

    pub async fn end(&self) {
        let end = |table: Table| async move { drop(table.end_backup_lease(self.holder).await) };
        let _expire =
            timeout(END_TIMEOUT, stream::iter(self.all()).for_each_concurrent(READS_MAX, end)).await;
    }

    fn all(&self) -> Vec<Table> {
        self.tables.lock().values().cloned().collect()
    }
}
