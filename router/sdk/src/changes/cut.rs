//! The calls with which a backup reaches a consistent cut (docs/internals/consistent-cuts.md).

use super::locate::{LOCATING_MAX, Located};
use super::reader::Reader;
use super::{ChangeCursor, ChangeStream, Source};
use crate::table::unfit;
use crate::{Error, ErrorCode, Result, Table};
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use undb_proto::v1::ChangeBoundsRequest;
use undb_types::{KeyRange, Positions};

/// A shard raises its clock at once, but answers only when its older transactions have finished.
const RAISE_CLOCKS_WITHIN: Duration = Duration::from_secs(10);

impl Table {
    /// Starts or renews a lease, under which every shard records its changes. Returns false if a shard records none,
    /// because its store is short of disk space.
    #[doc(hidden)]
    pub async fn renew_backup_lease(&self, backup_lease: u64) -> Result<bool> {
        let shards = self.ask_every_shard(ChangeBoundsRequest { backup_lease, ..Default::default() }).await?;
        // A merge keeps the higher floor, so a position from now on must be above the floors of all shards.
        let bounds = || {
            shards.iter().map(|shard| &shard.bounds).filter(|bounds| bounds.is_tracked || bounds.is_leased)
        };
        let floor = bounds().map(|bounds| bounds.floor).max().unwrap_or(0);
        if bounds().any(|bounds| bounds.clock < floor) {
            let close_cut = if bounds().all(|bounds| bounds.is_leased) { floor } else { 0 };
            let raise = self.ask_every_shard(ChangeBoundsRequest {
                close_cut,
                is_opening: true,
                ..Default::default()
            });
            let _matters_only_in_a_merge = tokio::time::timeout(RAISE_CLOCKS_WITHIN, raise).await;
        }
        Ok(bounds().count() == shards.len())
    }

    /// Ends a lease before it expires.
    #[doc(hidden)]
    pub async fn end_backup_lease(&self, backup_lease: u64) -> Result<()> {
        let request = ChangeBoundsRequest { backup_lease, ends_backup_lease: true, ..Default::default() };
        self.ask_every_shard(request).await.map(drop)
    }

    /// Reads the changes after some positions, which may have been recorded under a lease. The stream reports any failure.
    #[doc(hidden)]
    pub fn changes_after(&self, table_id: u64, positions: Positions) -> ChangeStream {
        let cluster_id = self.core.discovery.load().cluster_id.clone();
        let reader = Reader::new(self.reading_raw(), ChangeCursor { cluster_id, table_id, positions }, true);
        ChangeStream { source: Source::Stores(Box::new(reader), None), renamer: None }
    }

    /// Makes every shard give later writes a higher stamp, and waits for the transactions that may have a lower one.
    ///
    /// A stream that has reached the returned positions has returned every change with a lower commit stamp, or a later
    /// change of the same key.
    #[doc(hidden)]
    pub async fn close_cut(&self, stamp: u64) -> Result<Positions> {
        self.await_locks(stamp, false).await
    }

    /// Works like [`Table::close_cut`], but writes nothing, and therefore covers only the transactions that are already committed.
    #[doc(hidden)]
    pub async fn await_transactions(&self, stamp: u64) -> Result<Positions> {
        self.await_locks(stamp, true).await
    }

    async fn await_locks(&self, stamp: u64, keeps_clock: bool) -> Result<Positions> {
        let mut positions = Positions::new(KeyRange::all(), 0);
        let request = ChangeBoundsRequest { close_cut: stamp, keeps_clock, ..Default::default() };
        for Located { range, header, bounds, .. } in self.ask_every_shard(request).await? {
            if bounds.closed_cut != stamp {
                return Err(unfit());
            }
            if !bounds.is_tracked && !bounds.is_leased {
                let message = format!("shard {} no longer records its changes", header.shard_id);
                return Err(Error::Rejected { code: ErrorCode::CursorExpired, message });
            }
            positions.set(&range, bounds.changed);
        }
        Ok(positions)
    }

    pub(super) async fn ask_every_shard(&self, request: ChangeBoundsRequest) -> Result<Vec<Located>> {
        self.ask_parts(self.known_parts(&KeyRange::all()), request).await
    }

    pub(super) async fn ask_parts(
        &self,
        parts: Vec<KeyRange>,
        request: ChangeBoundsRequest,
    ) -> Result<Vec<Located>> {
        let asked: Vec<_> = parts.into_iter().map(|part| self.ask_shards_of(part, request.clone())).collect();
        stream::iter(asked).buffer_unordered(LOCATING_MAX).try_concat().await
    }

    /// Asks one shard, or several if it has been split.
    async fn ask_shards_of(&self, part: KeyRange, request: ChangeBoundsRequest) -> Result<Vec<Located>> {
        let (mut rest, mut shards) = (Some(part), Vec::new());
        while let Some(wanted) = rest {
            let shard = self.ask_for_bounds(&wanted, request.clone()).await?;
            rest = shard.rest_of(&wanted);
            shards.push(shard);
        }
        Ok(shards)
    }
}
