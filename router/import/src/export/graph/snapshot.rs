//! Pins a graph at a moment at which it has all of each commit or nothing.

use crate::export::Error;
use crate::export::snapshot::PinnedTable;
use std::time::{Duration, Instant};
use undb_runtime::Backoff;
use undb_sdk::{ErrorCode, Key, Table};
use undb_types::graph_catalog::{HASH, LOCK_SORT, MAGIC, SORT, STAGED_KIND, uses_transactions};

/// A graph proxy finishes the staged commit of a dead process well within this time.
const STAGED_WAIT_MAX: Duration = Duration::from_secs(60);

/// A commit that exceeds a transaction is staged, and then applied in parts. A snapshot that falls between them is replaced.
pub(super) async fn pin_graph(table: &Table) -> Result<PinnedTable, Error> {
    let (began, mut pauses) =
        (Instant::now(), Backoff::new(Duration::from_millis(50), Duration::from_secs(1)));
    loop {
        let pinned = PinnedTable::open(table).await.map_err(Error::Snapshot)?;
        let is_staged = has_staged_commit(&pinned.table).await;
        if matches!(is_staged, Ok(false)) {
            return Ok(pinned);
        }
        pinned.close().await;
        is_staged.map_err(Error::Snapshot)?;
        if began.elapsed() > STAGED_WAIT_MAX {
            let message = "a large commit is still being applied, and needs a running graph proxy".into();
            return Err(Error::Snapshot(undb_sdk::Error::Unavailable {
                code: ErrorCode::Unavailable,
                message,
            }));
        }
        tokio::time::sleep(pauses.next_delay()).await;
    }
}

/// Fails for a graph whose commits are never atomic for readers.
async fn has_staged_commit(table: &Table) -> undb_sdk::Result<bool> {
    let catalog = table.get(Key::new(HASH, SORT)).await?;
    if catalog.is_some_and(|catalog| catalog.value.starts_with(MAGIC) && !uses_transactions(&catalog.value)) {
        let message = "the graph has the format of an earlier release, which its first query converts".into();
        return Err(undb_sdk::Error::Rejected { code: ErrorCode::NotSupported, message });
    }
    Ok(table.meta(Key::new(HASH, LOCK_SORT)).await?.is_some_and(|lock| lock.kind == STAGED_KIND))
}
