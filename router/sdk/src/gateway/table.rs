//! The calls on a table that a gateway serves.

use super::{Endpoint, Failure, Gateway, WriteKind, invalid_response, timed, traced, wire};
use crate::route::{LiveRoute, RouteTable};
use crate::snapshot::refuse_in_snapshot;
use crate::table::{DELETE_RANGE_TIMEOUT, ValueWanted};
use crate::{Batch, Error, ErrorCode, Key, Mutation, Record, Result, ScanOptions, Span, Table, WriteOutcome};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use undb_gateway::{MULTI_GET_KEYS_MAX, STREAM_VALUE_BYTES_MAX, v1 as gw};
use undb_proto::v1;
use undb_types::{LinkRole, ShardId, SiteAccess};

/// The most writes of one `mutate_many` that run at a time.
const CONCURRENT_WRITES_MAX: usize = 64;
/// How often a write gets a new idempotency key because the last one was too old.
const NEW_KEYS_MAX: u32 = 4;

/// Records, and the cursor after them.
type Page = (Vec<(Key, Record)>, Bytes);

/// What a gateway has said of a table.
#[derive(Debug)]
pub(crate) struct Described {
    pub shards: usize,
    link_term: AtomicU64,
    /// The last value was too large for the stream of gets, so the next one probably is too.
    has_large_values: AtomicBool,
}

#[derive(Clone, Copy)]
pub(crate) struct GatewayTable<'a> {
    pub(super) table: &'a Table,
    pub(super) gateway: &'a Gateway,
    described: &'a Described,
}

impl Table {
    /// Returns the table's calls through a gateway, if the client uses one.
    pub(crate) fn through_gateway(&self) -> Option<GatewayTable<'_>> {
        Some(GatewayTable {
            table: self,
            gateway: self.core.gateway.as_ref()?,
            described: self.route.described.as_ref()?,
        })
    }
}

impl Gateway {
    /// Returns a route that has the table's properties, and no stores.
    pub fn open<'a>(&'a self, name: &'a str, timeout: Duration) -> BoxFuture<'a, Result<LiveRoute>> {
        Box::pin(async move {
            if name.is_empty() {
                return Err(Error::invalid("the table name must not be empty"));
            }
            let table = self.describe(name, timeout).await.map_err(|error| naming(name, error))?;
            let partitioning = if table.ordered { v1::Partitioning::Range } else { v1::Partitioning::Hash };
            let route = v1::TableRoute {
                table_id: table.table_id,
                name: name.into(),
                partitioning: partitioning.into(),
                hash_tags: table.hash_tags,
                shards: vec![v1::RouteShard { shard: Some(Default::default()), ..Default::default() }],
                link: table
                    .active_active
                    .then(|| LinkRole { access: SiteAccess::ActivePrimary, ..Default::default() }.into()),
                ..Default::default()
            };
            let described = Described {
                shards: table.shards as usize,
                link_term: table.link_term.into(),
                has_large_values: false.into(),
            };
            Ok(LiveRoute::described(
                RouteTable::from_snapshot(route).map_err(|_| invalid_response())?,
                described,
            ))
        })
    }
}

fn naming(table: &str, error: Error) -> Error {
    if error.code() == ErrorCode::TableNotFound {
        Error::TableNotFound { table: table.into() }
    } else {
        error
    }
}

impl<'a> GatewayTable<'a> {
    fn name(self) -> String {
        self.table.name().to_owned()
    }

    pub(super) fn options(self, wanted: ValueWanted) -> gw::ReadOptions {
        wire::read_options_to_wire(self.table, matches!(wanted, ValueWanted::No))
    }

    pub(super) fn failed(self, error: Error) -> Error {
        if error.code() == ErrorCode::TableNotFound {
            self.table.route.set_gone();
        }
        if let Some(moment) = &self.table.moment {
            moment.note_failure(&error);
        }
        naming(self.table.name(), error)
    }

    async fn read<T, F>(self, attempt: impl Fn(&'a Endpoint) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        self.gateway
            .read(self.table.core.options.timeouts.read, attempt)
            .await
            .map_err(|error| self.failed(error))
    }

    /// Returns the id of the table that has the name now.
    pub fn table_id(self) -> BoxFuture<'a, Result<u64>> {
        let name = self.table.name();
        Box::pin(async move { Ok(self.read(|endpoint| endpoint.describe(name)).await?.table_id) })
    }

    pub fn get(self, key: Key, wanted: ValueWanted) -> BoxFuture<'a, Result<Option<Record>>> {
        Box::pin(async move {
            let (key, options, is_large) = (&key, self.options(wanted), &self.described.has_large_values);
            // The gets of one stream cannot belong to different traces, or to a snapshot.
            if !is_large.load(Ordering::Relaxed)
                && undb_runtime::trace::current().is_none()
                && !self.table.is_at_snapshot()
            {
                let result =
                    self.read(|endpoint| endpoint.gets.get(&endpoint.stub, self.table, options, key)).await?;
                if !result.too_large {
                    return Ok(result.record.map(wire::record_from_wire));
                }
            }
            let get = move |endpoint: &'a Endpoint| async move {
                let request = gw::GetRequest {
                    table: self.name(),
                    key: key.hash.clone(),
                    sort_key: key.sort.clone(),
                    options: Some(options),
                };
                Ok(self.send_get(endpoint, request).await?.record)
            };
            let record = Box::pin(self.read(get)).await?;
            is_large.store(
                record.as_ref().is_some_and(|record| record.value.len() > STREAM_VALUE_BYTES_MAX),
                Ordering::Relaxed,
            );
            Ok(record.map(wire::record_from_wire))
        })
    }

    /// Returns the records, and whether they are of one moment.
    pub fn multi_get(
        self,
        keys: Vec<Key>,
        wanted: ValueWanted,
    ) -> BoxFuture<'a, Result<(Vec<Option<Record>>, bool)>> {
        Box::pin(async move {
            let (results, is_snapshot) = self.get_results(&keys, self.options(wanted)).await?;
            let records = results.into_iter().map(|result| result.record.map(wire::record_from_wire));
            Ok((records.collect(), is_snapshot))
        })
    }

    pub(super) async fn get_results(
        self,
        keys: &[Key],
        options: gw::ReadOptions,
    ) -> Result<(Vec<gw::GetResponse>, bool)> {
        let (mut results, mut is_snapshot) =
            (Vec::with_capacity(keys.len()), keys.len() <= MULTI_GET_KEYS_MAX);
        for part in keys.chunks(MULTI_GET_KEYS_MAX) {
            let get = move |endpoint: &'a Endpoint| async move {
                let keys = part.iter().map(wire::key_to_wire).collect();
                let request = gw::MultiGetRequest { table: self.name(), keys, options: Some(options) };
                self.send_multi_get(endpoint, request).await
            };
            let response = self.read(get).await?;
            if response.results.len() != part.len() {
                return Err(invalid_response());
            }
            is_snapshot &= response.snapshot;
            results.extend(response.results);
        }
        Ok((results, is_snapshot))
    }

    /// Returns the page at `cursor`, and the cursor after it, which is empty at the end of the span.
    pub fn scan_page(self, options: &'a ScanOptions, cursor: Bytes) -> BoxFuture<'a, Result<Page>> {
        let read = wire::read_options_to_wire(self.table, options.keys_only);
        Box::pin(async move { Ok(self.read_page(options, read, cursor).await?.0) })
    }

    /// Returns a page, and its check if `read` asks for one.
    pub(super) async fn read_page(
        self,
        options: &ScanOptions,
        read: gw::ReadOptions,
        cursor: Bytes,
    ) -> Result<(Page, Bytes)> {
        let request = &gw::ScanRequest {
            table: self.name(),
            span: Some(wire::span_to_wire(&options.span)),
            options: Some(read),
            reverse: options.reverse,
            limit: options.page_len.into(),
            page_size: options.page_len,
            page_bytes: options.page_bytes,
            cursor,
        };
        let scan = move |endpoint: &'a Endpoint| self.send_scan(endpoint, request.clone());
        let page = self.read(scan).await?.ok_or_else(invalid_response)?;
        let entries = page.entries.into_iter().map(|entry| {
            (Key::new(entry.key, entry.sort_key), wire::record_from_wire(entry.record.unwrap_or_default()))
        });
        Ok(((entries.collect(), self.table.accept_cursor(page.cursor)?), page.check))
    }

    pub fn delete_range(self, span: &'a Span) -> BoxFuture<'a, Result<u64>> {
        let delete = move |endpoint: &'a Endpoint| async move {
            let (span, site) = (Some(wire::span_to_wire(span)), wire::site_to_wire(self.table).into());
            let request = traced(gw::DeleteRangeRequest { table: self.name(), span, site });
            Ok(endpoint.stub.clone().delete_range(request).await?.into_inner().deleted)
        };
        let timeout = self.table.core.options.timeouts.write.max(DELETE_RANGE_TIMEOUT);
        Box::pin(async move {
            refuse_in_snapshot(self.table)?;
            self.gateway.read(timeout, delete).await.map_err(|error| self.failed(error))
        })
    }

    pub fn write(self, batch: Batch) -> BoxFuture<'a, Result<WriteOutcome>> {
        Box::pin(async move {
            refuse_in_snapshot(self.table)?;
            if batch.clone().encode(self.table.partitioning())?.is_empty() {
                return Ok(WriteOutcome::Applied(Vec::new()));
            }
            let request = &gw::BatchRequest {
                table: self.name(),
                mutations: batch.into_iter().map(wire::mutation_to_wire).collect::<Result<_>>()?,
                site: wire::site_to_wire(self.table).into(),
                idempotency_key: None,
                omit_versions: self.table.omits_versions,
                table_id: self.table.pinned_id().unwrap_or_default(),
            };
            let send = move |endpoint: &'a Endpoint,
                             idempotency_key: Option<gw::IdempotencyKey>,
                             timeout: Duration| async move {
                let request = gw::BatchRequest { idempotency_key, ..request.clone() };
                Ok(endpoint.stub.clone().batch(timed(request, timeout)).await?.into_inner())
            };
            let response: gw::BatchResponse =
                self.send_once(WriteKind::Batch, send).await.map_err(|error| self.failed(error))?;
            self.gateway.time.observe(response.now_ms);
            if response.applied && response.results.len() != request.mutations.len() {
                return Err(Error::Ambiguous { reason: invalid_response().to_string() });
            }
            Ok(wire::outcome_from_wire(response))
        })
    }

    /// Repeats a write under one idempotency key until it has an outcome.
    pub(super) async fn send_once<T, F>(
        self,
        kind: WriteKind,
        attempt: impl Fn(&'a Endpoint, Option<gw::IdempotencyKey>, Duration) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut retries = self.gateway.retries(self.table.core.options.timeouts.write);
        retries.write = Some(kind);
        let deadline = retries.deadline;
        let (mut created_ms, mut too_old) = (self.gateway.time.stamp_ms(), 0);
        loop {
            let ticket = self.table.route.request_ids.take(ShardId(0), self.gateway.time.stamp_ms());
            let key = &gw::IdempotencyKey {
                id: format!("{:016x}", ticket.id.client),
                created_ms,
                // It may wrap around, because a shard remembers only the latest writes.
                sequence: ticket.id.seq as u32,
                link_term: Some(self.described.link_term.load(Ordering::Relaxed)),
            };
            let send = |endpoint: &'a Endpoint| {
                attempt(endpoint, Some(key.clone()), deadline - tokio::time::Instant::now())
            };
            let (next, refusal) = loop {
                match retries.attempt(send).await {
                    Ok(response) => return Ok(response),
                    Err(Failure::Refused(error)) if error.next_key.is_some() => {
                        break (error.next_key.unwrap_or_default(), error);
                    }
                    Err(failure) => retries.pause(failure).await?,
                }
            };
            created_ms = next.created_ms;
            self.described.link_term.store(next.link_term, Ordering::Relaxed);
            too_old += u32::from(refusal.kind() == gw::error::Kind::Rejected);
            if retries.may_be_applied || too_old > NEW_KEYS_MAX {
                return Err(retries.end(wire::error_from_wire(&refusal)));
            }
            if refusal.kind() == gw::error::Kind::Retry {
                retries.pause(Failure::Refused(refusal)).await?;
            }
        }
    }

    /// Sends each mutation as a write of its own. Those of one key run in order.
    pub fn mutate_many(self, mutations: Vec<Mutation>) -> BoxFuture<'a, Vec<Result<WriteOutcome>>> {
        let mut by_key: BTreeMap<Key, Vec<(usize, Mutation)>> = BTreeMap::new();
        for (index, mutation) in mutations.into_iter().enumerate() {
            by_key.entry(mutation.key.clone()).or_default().push((index, mutation));
        }
        let in_order = move |mutations: Vec<(usize, Mutation)>| async move {
            let mut results = Vec::with_capacity(mutations.len());
            for (index, mutation) in mutations {
                results.push((index, self.write(Batch::new().and(mutation)).await));
            }
            results
        };
        let writes: Vec<_> = by_key.into_values().map(in_order).collect();
        Box::pin(async move {
            let mut results =
                futures::stream::iter(writes).buffer_unordered(CONCURRENT_WRITES_MAX).concat().await;
            results.sort_unstable_by_key(|(index, _)| *index);
            results.into_iter().map(|(_, result)| result).collect()
        })
    }
}
