//! Sorted records into an empty shard, past its log: every replica gets them from here, then the leader commits them.
//!
//! A loader is one attempt. It repeats what costs little; after an error of [`Kind::Retry`](crate::Kind) or an ambiguous one, the
//! caller begins another, which finds out by [`Loader::found`] what has become of the one before.

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use undb_proto::v1::bulk_client::BulkClient;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::rpc::AuthChannel;

use crate::login::showing;
use crate::route::ShardRoute;
use crate::{Error, Result, Scan, ScanOptions, Table};

/// A store's allocator reuses buffers of this size. It requests each buffer of 4 MiB or more from the kernel, and the page
/// faults then cost more than writing the data.
const PART_BYTES: usize = 1 << 20;
/// Leaves space for the record that completes a part.
const PART_CAPACITY: usize = PART_BYTES + PART_BYTES / 8;
const STAGE_WITHIN: Duration = Duration::from_secs(60);
/// The leader answers when it has written the whole shard; this is the slowest that is waited for.
const INSTALLED_BYTES_PER_S: u64 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(200);

/// A record of a bulk load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BulkRecord {
    /// As [`Key::encode`](crate::Key::encode) gives it for the table.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// As in [`crate::PutOptions`].
    pub kind: u32,
    /// In ms since 1970; 0: as [`Loader::commit`] says.
    pub expire_at_ms: u64,
}

/// The load of one shard. One that is dropped before its commit changes nothing.
pub struct Loader {
    table: Table,
    shard: Arc<ShardRoute>,
    replicas: Vec<(v1::Header, BulkClient<AuthChannel>)>,
    load_id: u64,
    parts: u32,
    sent_bytes: u64,
    part: Vec<u8>,
    /// Sends the previous part to each replica while `part` fills. Stores accept parts only in order.
    sending: JoinSet<Result<()>>,
}

impl Table {
    /// Returns the same table, with the fencing token of a restore in every request.
    #[doc(hidden)]
    pub fn with_restore_fence(&self, restore_fence: u64) -> Self {
        Self { restore_fence, ..self.clone() }
    }

    /// Begins to load the shard that has this encoded key now. It must be empty, and all its replicas must answer.
    pub async fn loader(&self, key: &[u8]) -> Result<Loader> {
        self.core.require_direct_routing()?;
        // The known route will do while no router answers: stores refuse one that is wrong.
        let refresh = self.route.refresh(&self.core, Instant::now());
        let _known = tokio::time::timeout(self.core.options.timeouts.attempt, refresh).await;
        let (routes, discovery) = (self.route.current(), self.core.discovery.load());
        self.confirm_id(routes.table_id)?;
        let shard = routes.locate(key).clone();
        let replica = |replica: &v1::Replica| {
            let address = routes.address(replica.store_id).unwrap_or_default();
            let channel = self.core.store_channel(replica.store_id, address);
            let (channel, origin) = channel.map_err(|e| again(replica.store_id, &e.to_string()))?;
            let header = discovery.header(routes.table_id, shard.id, shard.epoch.into(), replica.store_id);
            Ok((
                v1::Header { restore_fence: self.restore_fence, ..header },
                BulkClient::with_origin(channel, origin),
            ))
        };
        let mut replicas: Vec<_> = shard.replicas.iter().map(replica).collect::<Result<_>>()?;
        // The commit tries them in this order.
        let leader = shard.leader_store();
        replicas.sort_by_key(|(header, _)| Some(header.store_id) != leader);
        Ok(Loader {
            table: self.clone(),
            shard,
            replicas,
            load_id: rand::random(),
            parts: 0,
            sent_bytes: 0,
            part: Vec::new(),
            sending: JoinSet::new(),
        })
    }
}

impl Loader {
    /// Of its shard.
    pub fn shard_id(&self) -> u64 {
        self.shard.id
    }

    /// The encoded keys of its shard.
    pub fn range(&self) -> &undb_types::KeyRange {
        &self.shard.range
    }

    /// True when an encoded key lies in its shard.
    pub fn takes(&self, key: &[u8]) -> bool {
        self.shard.range.contains(key)
    }

    /// The records that its range has now.
    pub fn found(&self) -> Scan {
        Scan::within(self.table.reading(Default::default()), ScanOptions::all(), self.shard.range.clone())
    }

    /// Adds a record whose key is behind those before. Records are sent in the background, so an error can concern
    /// an earlier record, or be reported only by [`Loader::commit`].
    pub async fn add(&mut self, record: BulkRecord) -> Result<()> {
        let BulkRecord { key, value, kind, expire_at_ms } = record;
        let record = v1::Record { key, value, kind, expire_at_ms, ..Default::default() };
        record.encode_length_delimited(&mut self.part).map_err(|e| Error::invalid(e.to_string()))?;
        if self.part.len() >= PART_BYTES { self.send().await } else { Ok(()) }
    }

    /// Waits until the previous part has arrived, and begins to send the current one.
    fn send(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.await_sent().await?;
            let part = Bytes::from(std::mem::replace(&mut self.part, Vec::with_capacity(PART_CAPACITY)));
            for (header, client) in &self.replicas {
                let request = v1::StageRequest {
                    header: Some(header.clone()),
                    load_id: self.load_id,
                    number: self.parts,
                    part: part.clone(),
                };
                self.sending.spawn(stage(self.table.clone(), client.clone(), header.store_id, request));
            }
            self.parts += 1;
            self.sent_bytes += part.len() as u64;
            Ok(())
        })
    }

    async fn await_sent(&mut self) -> Result<()> {
        while let Some(sent) = self.sending.join_next().await {
            sent.map_err(|error| Error::Unavailable {
                code: ErrorCode::Unavailable,
                message: format!("a part of a bulk load was not sent: {error}"),
            })??;
        }
        Ok(())
    }

    /// Makes all records the shard's content, or none. Those without an expiry get `ttl`, or else the table's default; with
    /// `Duration::MAX` they get none. The code `AlreadyExists` says that the shard has records.
    pub async fn commit(mut self, ttl: Option<Duration>) -> Result<()> {
        if !self.part.is_empty() {
            self.send().await?;
        }
        self.await_sent().await?;
        if self.parts == 0 {
            return Ok(());
        }
        let ttl_ms = ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
        let patience = self.table.core.options.timeouts.write
            + Duration::from_secs(self.sent_bytes / INSTALLED_BYTES_PER_S);
        let (deadline, mut last) = (Instant::now() + patience, String::from("the shard has no replicas"));
        // The same parts again where that may help: a follower, or a leader that waits for something.
        for (header, client) in self.replicas.iter().cycle().take_while(|_| Instant::now() < deadline) {
            let request = v1::CommitLoadRequest {
                header: Some(header.clone()),
                load_id: self.load_id,
                parts: self.parts,
                ttl_ms,
            };
            let issued = self.table.core.ticket(self.table.name()).await?;
            let request = showing(issued.as_deref(), request);
            let error = match tokio::time::timeout_at(deadline, client.clone().commit(request)).await {
                Ok(Ok(answer)) => answer.into_inner().error,
                // It was not let in.
                Ok(Err(status)) if status.code() == tonic::Code::Unauthenticated => {
                    return Err(self.table.core.after_refusal(issued, Error::from_status(&status)).await);
                }
                Ok(Err(status)) => return Err(Error::Ambiguous { reason: status.message().into() }),
                Err(_) => return Err(Error::Ambiguous { reason: format!("no answer within {patience:?}") }),
            };
            let Some(error) = error else { return Ok(()) };
            match error.code() {
                ErrorCode::NotLeader if error.leader_store_id != 0 => tokio::time::sleep(PAUSE / 10).await,
                ErrorCode::NotLeader | ErrorCode::ServerBusy | ErrorCode::Unavailable => {
                    last = error.message;
                    tokio::time::sleep(PAUSE).await;
                }
                _ => return Err(refused(&error)),
            }
        }
        Err(Error::DeadlineExceeded { waited: patience, last })
    }
}

async fn stage(
    table: Table,
    mut client: BulkClient<AuthChannel>,
    store: u64,
    request: v1::StageRequest,
) -> Result<()> {
    let deadline = Instant::now() + STAGE_WITHIN;
    loop {
        let issued = table.core.ticket(table.name()).await?;
        let sent = client.stage(showing(issued.as_deref(), request.clone()));
        let answer = tokio::time::timeout_at(deadline, sent).await;
        let answer = match answer.map_err(|_| again(store, "no answer in time"))? {
            Ok(answer) => answer.into_inner(),
            Err(status) => return Err(table.core.after_refusal(issued, of_status(store, &status)).await),
        };
        match answer.error {
            None => return Ok(()),
            Some(error) if error.code() == ErrorCode::ServerBusy => tokio::time::sleep(PAUSE).await,
            Some(error) => return Err(refused(&error)),
        }
    }
}

fn again(store: u64, why: &str) -> Error {
    let message = format!("a bulk load needs every replica; store {store}: {why}");
    Error::Unavailable { code: ErrorCode::Unavailable, message }
}

fn of_status(store: u64, status: &tonic::Status) -> Error {
    match Error::from_status(status) {
        Error::Unavailable { message, .. } => again(store, &message),
        other => other,
    }
}

fn refused(error: &v1::Error) -> Error {
    match error.code() {
        // Another attempt brings the parts again.
        ErrorCode::NotFound => {
            Error::Unavailable { code: ErrorCode::Unavailable, message: error.message.clone() }
        }
        _ => Error::from_wire(error),
    }
}
