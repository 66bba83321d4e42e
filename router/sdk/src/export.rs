//! The records of one shard as of one moment, from a view that its leader keeps while they are read.
//!
//! An export is one attempt. After an error of [`Kind::Retry`](crate::Kind) the caller forgets what it has got and begins another,
//! which has a later moment, and after a split a smaller range.

use bytes::Bytes;
use std::time::Duration;
use tonic::Streaming;
use undb_proto::v1::export_client::ExportClient;
use undb_proto::v1::export_response::Step;
use undb_proto::v1::{self, ErrorCode, kv_request};
use undb_runtime::rpc;
use undb_types::{KeyRange, Partitioning, decode_key};

use crate::invoke::{Anchor, Unanswered};
use crate::login::showing;
use crate::route::ShardRoute;
use crate::{BulkRecord, Consistency, Error, Result, Scan, ScanOptions, Table};

/// For each message. Longer than a store waits for memory.
const ANSWERS_WITHIN: Duration = Duration::from_secs(150);

/// A view of a shard. Its store deletes no garbage meanwhile: read it without long pauses, or drop it.
pub struct Export {
    /// The encoded keys that it has: those asked for, up to the end of the shard.
    pub range: KeyRange,
    /// Whose they were.
    pub shard_id: u64,
    /// Its moment, in ms since 1970 by the clocks of the stores.
    pub moment_ms: u64,
    /// The store encrypts its files. The records are plain all the same.
    pub is_encrypted: bool,
    /// The records include every change up to this position of the change stream. It is 0 if the shard records no changes.
    pub position: u64,
    /// The shard records its changes only for a backup.
    #[doc(hidden)]
    pub is_leased: bool,
    /// Transactions were unfinished, so the records may lack writes that had committed.
    #[doc(hidden)]
    pub has_locks: bool,
    partitioning: Partitioning,
    store: u64,
    /// None: it has ended well.
    steps: Option<Streaming<v1::ExportResponse>>,
    records: u64,
    last_key: Bytes,
}

impl Table {
    /// Its id: a later table of the same name has another.
    pub fn id(&self) -> u64 {
        self.route.current().table_id
    }

    /// The encoded keys of each of its shards, as far as they are known; in order, without a hole.
    pub fn shard_ranges(&self) -> Vec<KeyRange> {
        self.route.current().shards().iter().map(|shard| shard.range.clone()).collect()
    }

    /// The records in a range of encoded keys, read linearizably.
    pub fn scan_encoded(&self, range: KeyRange) -> Scan {
        Scan::within(self.reading(Consistency::Linearizable), ScanOptions::all(), range)
    }

    /// Freezes what the shard of `wanted.start` has of these encoded keys, with every write that was acknowledged before.
    pub async fn export(&self, wanted: &KeyRange) -> Result<Export> {
        self.export_queued(wanted, 0).await
    }

    /// Returns this site's id in the table's link, or 0, and whether only this site writes, according to the known route.
    #[doc(hidden)]
    pub fn link_site(&self) -> (u8, bool) {
        let link = self.route.current().link;
        (link.site, link.access == undb_types::SiteAccess::Primary)
    }

    /// Finds the leader of the shard of `wanted.start` with a small read, by the rules that all calls follow.
    #[doc(hidden)]
    pub async fn probe_export(&self, wanted: &KeyRange) -> Result<()> {
        let probe = |shard: &ShardRoute| {
            let range = Some(wanted.intersect(&shard.range).into());
            Some(kv_request::Op::Scan(v1::ScanRequest {
                range,
                limit: 1,
                keys_only: true,
                ..Default::default()
            }))
        };
        let (table, anchor) =
            (self.at_this_site().reading(Consistency::Linearizable), Anchor::At(wanted.start.clone()));
        table.read("scan").run(&anchor, &probe).await.map(drop).map_err(Unanswered::into_error)
    }

    /// Like [`Table::export`], but waits up to `wait_ms` in the store's queue if all of its views are in use.
    #[doc(hidden)]
    pub async fn export_queued(&self, wanted: &KeyRange, wait_ms: u32) -> Result<Export> {
        crate::snapshot::refuse_in_snapshot(self)?;
        self.probe_export(wanted).await?;
        let (routes, discovery) = (self.route.current(), self.core.discovery.load_full());
        let shard = routes.locate(&wanted.start);
        let store = shard.leader_store().ok_or_else(|| again(format!("shard {} has no leader", shard.id)))?;
        let header = v1::Header {
            deadline_ms: wait_ms,
            tenant: self.core.options.tenant.clone(),
            ..discovery.header(routes.table_id, shard.id, shard.epoch.into(), store)
        };
        let range = wanted.intersect(&shard.range);
        let request = v1::ExportRequest { header: Some(header), range: Some(range.clone().into()) };
        // A connection of its own: pages that wait for their reader must not use up the window of other calls.
        let channel = self.core.store_channel(store, routes.address(store).unwrap_or_default());
        let (channel, origin) = channel.map_err(|error| broke(store, &error.to_string()))?;
        let mut client =
            ExportClient::with_origin(channel, origin).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let issued = self.core.ticket(self.name()).await?;
        let mut steps = match answer(store, client.read(showing(issued.as_deref(), request))).await {
            Ok(steps) => steps.into_inner(),
            Err(error) => return Err(self.core.after_refusal(issued, error).await),
        };
        let Step::Begun(begun) = next_step(store, &mut steps).await? else {
            return Err(broke(store, "it did not report its snapshot point"));
        };
        Ok(Export {
            range,
            shard_id: shard.id,
            moment_ms: begun.moment_ms,
            is_encrypted: begun.is_encrypted,
            position: begun.position,
            is_leased: begun.is_leased,
            has_locks: begun.has_locks,
            partitioning: routes.partitioning,
            store,
            steps: Some(steps),
            records: 0,
            last_key: Bytes::new(),
        })
    }
}

impl Export {
    /// The next records in key order, perhaps none. `None`: the store has said that these were all.
    pub async fn next_page(&mut self) -> Result<Option<Vec<BulkRecord>>> {
        let Some(steps) = &mut self.steps else { return Ok(None) };
        match next_step(self.store, steps).await? {
            Step::Page(page) => self.take(page).map(Some),
            Step::Ended(ended) if ended.records == self.records => {
                self.steps = None;
                Ok(None)
            }
            _ => Err(broke(self.store, "records are missing")),
        }
    }

    fn take(&mut self, page: v1::ExportPage) -> Result<Vec<BulkRecord>> {
        self.records += page.records.len() as u64;
        let mut records = Vec::with_capacity(page.records.len());
        for v1::Record { key, value, kind, expire_at_ms, .. } in page.records {
            if key <= self.last_key || !self.range.contains(&key) {
                return Err(broke(self.store, "a key is out of order"));
            }
            self.last_key = key.clone();
            // As in a scan: older stores took any bytes as a key, and no client can name such a record.
            if decode_key(self.partitioning, &key).is_ok() {
                records.push(BulkRecord { key, value, kind, expire_at_ms });
            }
        }
        Ok(records)
    }
}

async fn next_step(store: u64, steps: &mut Streaming<v1::ExportResponse>) -> Result<Step> {
    match answer(store, steps.message()).await?.and_then(|message| message.step) {
        Some(Step::Error(error)) => Err(Error::from_wire(&error)),
        Some(step) => Ok(step),
        None => Err(broke(store, "it ended too early")),
    }
}

async fn answer<T>(store: u64, call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T> {
    let answer = tokio::time::timeout(ANSWERS_WITHIN, call).await;
    answer.map_err(|_| broke(store, "no answer in time"))?.map_err(|status| {
        match Error::from_status(&status) {
            Error::Unavailable { .. } => broke(store, status.message()),
            other => other,
        }
    })
}

fn broke(store: u64, why: &str) -> Error {
    again(format!("the export from store {store} was interrupted: {why}"))
}

fn again(message: String) -> Error {
    Error::Unavailable { code: ErrorCode::Unavailable, message }
}
