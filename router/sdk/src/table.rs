//! The operations on one table.

use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, kv_request, kv_response};
use undb_types::{KeyRange, Partitioning, ShardId, redis_kind};

use crate::client::Core;
use crate::invoke::{Anchor, Call, Unanswered};
use crate::op::Change;
use crate::own_writes::{OwnWrites, Touched, explained};
use crate::redis_values::RecordView;
use crate::route::LiveRoute;
use crate::turn::TurnState;
use crate::{
    Batch, Consistency, Error, Expect, Expiry, Key, Mutation, PutOptions, Record, Result, Scan, ScanOptions,
    Span, WriteOutcome,
};

/// One table. Cheap to clone. Every call ends by its deadline ([`crate::Timeouts`]).
///
/// Reads are linearizable, unless [`Table::reading`] says otherwise. A write future that is dropped may still be applied.
#[derive(Clone, Debug)]
pub struct Table {
    pub(crate) core: Arc<Core>,
    pub(crate) route: Arc<LiveRoute>,
    pub(crate) consistency: Consistency,
    pub(crate) sites: v1::SiteRule,
    pub(crate) restore_fence: u64,
    pub(crate) is_causal: bool,
    pub(crate) omits_versions: bool,
    pub(crate) key_access: v1::KeyAccess,
    pub(crate) records: RecordView,
    /// The turn that its writes carry.
    pub(crate) turn: Option<Arc<TurnState>>,
    /// It is set if the handle is pinned to one table.
    pub(crate) identity: Option<Arc<crate::identity::TableIdentity>>,
    /// Its calls end by this time, even if their timeout is longer.
    pub(crate) deadline: Option<Instant>,
    /// It is set if the handle reads a snapshot.
    pub(crate) moment: Option<Arc<crate::snapshot::Moment>>,
}

/// How long a record still lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// There is no record.
    Absent,
    /// It stays until it is deleted.
    Never,
    /// It vanishes then, in ms since 1970; see [`Table::now_ms`].
    AtMs(u64),
}

/// How to increment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IncrementOptions {
    /// What an absent record counts as.
    pub initial: i64,
    /// Lifetime of a record that this creates.
    pub ttl: Option<Duration>,
}

impl Table {
    pub(crate) fn new(core: Arc<Core>, route: Arc<LiveRoute>) -> Self {
        Self {
            records: if core.options.raw_records { RecordView::Raw } else { RecordView::Values },
            core,
            route,
            consistency: Consistency::default(),
            restore_fence: 0,
            is_causal: false,
            omits_versions: false,
            key_access: v1::KeyAccess::Ordinary,
            turn: None,
            identity: None,
            deadline: None,
            moment: None,
            sites: v1::SiteRule::Writable,
        }
    }

    /// The same table with reads of this consistency; writes and their conditions are as ever. Stale reads go to any replica, to
    /// one in [`crate::Options::zone`] first. One may find something older than the one before it did, within its bound.
    pub fn reading(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Returns the same table for a caller that does not need the versions of its writes, which may then be 0. Increments of
    /// one key can then share a commit.
    #[doc(hidden)] // For gateways.
    pub fn omitting_versions(&self) -> Self {
        Self { omits_versions: true, ..self.clone() }
    }

    /// Returns the same table, whose calls end by `deadline` if there is one.
    #[doc(hidden)] // For gateways.
    pub fn with_deadline(self, deadline: Option<Instant>) -> Self {
        Self { deadline, ..self }
    }

    /// Returns the earlier of a call's own deadline and that of the handle.
    pub(crate) fn limit_deadline(&self, own: Instant) -> Instant {
        self.deadline.map_or(own, |deadline| deadline.min(own))
    }

    pub(crate) fn write_deadline(&self) -> Instant {
        self.limit_deadline(Instant::now() + self.core.options.timeouts.write)
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.route.name
    }

    /// Returns true if the handle reads a pinned snapshot, which no write can end.
    #[doc(hidden)] // For data models.
    pub fn is_at_pinned_snapshot(&self) -> bool {
        self.moment.as_ref().is_some_and(|moment| moment.token().is_some())
    }

    /// How its keys are ordered, and so which scans it can do.
    pub fn partitioning(&self) -> Partitioning {
        self.route.current().partitioning
    }

    /// Returns true if the table does not split automatically, because of its `spec.splitPolicy`.
    pub fn splits_blocked(&self) -> bool {
        self.route.current().splits_blocked
    }

    /// How many shards it has now; through a gateway, how many it had when it was opened.
    pub fn shard_count(&self) -> usize {
        self.route.described.as_ref().map_or_else(|| self.route.current().shard_count(), |table| table.shards)
    }

    /// What time it is for the stores, in ms since 1970: records expire by it, whatever the clock of this machine says.
    /// `None` before the first answer of a store.
    pub fn now_ms(&self) -> Option<u64> {
        self.core.time.now_ms()
    }

    /// True when both keys lie in one shard now, so that a batch on them takes one log entry. Through a gateway, this is known only of
    /// keys with the same hash key.
    pub fn same_shard(&self, a: &Key, b: &Key) -> bool {
        if self.through_gateway().is_some() {
            return a.hash == b.hash;
        }
        let routes = self.serving_routes();
        let shard = |key: &Key| key.encode(routes.partitioning).map(|k| routes.locate(&k).id).ok();
        shard(a).is_some_and(|id| shard(b) == Some(id))
    }

    /// The record at `key`. A Redis collection is an error with the code `WRONG_KIND`. Without a gateway, so is a Redis string that
    /// is stored in pages.
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Record>> {
        self.get_one(key.into(), ValueWanted::Yes).await
    }

    /// Version, expiry, kind and length of the record at `key`, without its value.
    pub async fn meta(&self, key: impl Into<Key>) -> Result<Option<Record>> {
        self.get_one(key.into(), ValueWanted::No).await
    }

    pub(crate) async fn get_one(&self, key: Key, wanted: ValueWanted) -> Result<Option<Record>> {
        let encoded = key.encode(self.partitioning())?;
        if let Some(gateway) = self.through_gateway() {
            return Box::pin(gateway.get(key, wanted)).await;
        }
        if self.has_two_forms(std::slice::from_ref(&key)) {
            return Ok(self.read_names(&[key], wanted, false).await?.pop().flatten());
        }
        let record = self.get_encoded(&encoded, wanted).await?;
        if matches!(wanted, ValueWanted::Yes) {
            self.refuse_redis_value(&encoded, record.as_ref())?;
        }
        Ok(record)
    }

    async fn get_encoded(&self, key: &Bytes, wanted: ValueWanted) -> Result<Option<Record>> {
        let mut redirect = None;
        if !self.core.sites.is_empty() {
            // Boxed, so that the gets of a client with one site stay small.
            redirect = Box::pin(self.redirect_read(|| vec![Touched::Key(key.clone())])).await?;
        }
        explained(&redirect, redirect.as_ref().unwrap_or(self).read("get").get(key, wanted).await)
    }

    /// Writes a value.
    pub async fn put(&self, key: impl Into<Key>, value: impl Into<Bytes>) -> Result<Change> {
        applied(self.put_with(key, value, PutOptions::default()).await?)
    }

    /// Writes a value, with options.
    pub async fn put_with(
        &self,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<WriteOutcome> {
        self.write(Batch::new().and(Mutation::put_with(key, value, options))).await
    }

    /// Removes the record. True: there was one.
    pub async fn delete(&self, key: impl Into<Key>) -> Result<bool> {
        let outcome = self.write(Batch::new().and(Mutation::delete(key))).await?;
        Ok(applied(outcome)?.existed)
    }

    /// Writes a value if `expect` holds of the record that is there.
    pub async fn compare_and_set(
        &self,
        key: impl Into<Key>,
        expect: Expect,
        value: impl Into<Bytes>,
    ) -> Result<WriteOutcome> {
        self.put_with(key, value, PutOptions::new().when(expect)).await
    }

    /// Adds to a decimal i64 and returns the sum; an absent record counts as 0. Exactly once.
    pub async fn increment(&self, key: impl Into<Key>, by: i64) -> Result<i64> {
        self.increment_with(key, by, IncrementOptions::default()).await
    }

    /// Adds to a decimal i64 and returns the sum. Exactly once.
    pub async fn increment_with(
        &self,
        key: impl Into<Key>,
        by: i64,
        options: IncrementOptions,
    ) -> Result<i64> {
        let mutation = Mutation::increment_from(key, by, options.initial, options.ttl);
        Ok(applied(self.omitting_versions().write(Batch::new().and(mutation)).await?)?.number)
    }

    /// Lets the record vanish after `ttl`. False: there is none.
    pub async fn expire(&self, key: impl Into<Key>, ttl: Duration) -> Result<bool> {
        self.set_expiry(key, Expiry::After(ttl)).await
    }

    /// Lets the record vanish at a time in ms since 1970. False: there is none.
    pub async fn expire_at(&self, key: impl Into<Key>, at_ms: u64) -> Result<bool> {
        self.set_expiry(key, Expiry::AtMs(at_ms)).await
    }

    /// Lets the record stay. False: there is none.
    pub async fn persist(&self, key: impl Into<Key>) -> Result<bool> {
        self.set_expiry(key, Expiry::Never).await
    }

    async fn set_expiry(&self, key: impl Into<Key>, expiry: Expiry) -> Result<bool> {
        let outcome = self.write(Batch::new().and(Mutation::set_expiry(key, expiry))).await?;
        Ok(applied(outcome)?.existed)
    }

    /// How long the record still lives.
    pub async fn ttl(&self, key: impl Into<Key>) -> Result<Ttl> {
        Ok(match self.meta(key).await? {
            None => Ttl::Absent,
            Some(Record { expire_at_ms: 0, .. }) => Ttl::Never,
            Some(record) => Ttl::AtMs(record.expire_at_ms),
        })
    }

    /// Applies all mutations of a batch, or none when a condition does not hold. Exactly once.
    ///
    /// A batch whose keys share a shard takes one log entry, as keys with one hash key always do. Any other is a transaction.
    pub async fn write(&self, batch: Batch) -> Result<WriteOutcome> {
        if let Some(gateway) = self.through_gateway() {
            return gateway.write(batch).await;
        }
        self.write_batch(batch, Batch::encode).await
    }

    /// Like [`write`](Self::write), with the higher limit of a Redis transaction. A gateway keeps the usual limit.
    #[doc(hidden)]
    pub async fn write_large(&self, batch: Batch) -> Result<WriteOutcome> {
        if let Some(gateway) = self.through_gateway() {
            return gateway.write(batch).await;
        }
        self.write_batch(batch, Batch::encode_large).await
    }

    async fn write_batch(
        &self,
        batch: Batch,
        encode: fn(Batch, Partitioning) -> Result<Vec<v1::Mutation>>,
    ) -> Result<WriteOutcome> {
        let divisible = batch.has_several_hash_keys().then(|| batch.clone());
        match (self.write_encoded(encode(batch, self.partitioning())?).await, divisible) {
            // No attempt can have been applied.
            (Err(Unanswered::Regroup), Some(batch)) => self.write_divided(batch).await,
            (written, _) => written.map_err(Unanswered::into_error),
        }
    }

    pub(crate) async fn write_encoded(
        &self,
        mutations: Vec<v1::Mutation>,
    ) -> Result<WriteOutcome, Unanswered> {
        let Some(first) = mutations.first() else { return Ok(WriteOutcome::Applied(Vec::new())) };
        let anchor = Anchor::At(first.key.clone());
        let (mut ids, mut sites) = (1, self.sites);
        let deadline = self.write_deadline();
        let own = self.own_writes(self.core.options.timeouts.write);
        if let Some(own) = &own {
            sites = own.prepare_write(&mutations, false).await?;
        }
        if self.move_written(&mutations).await? && sites == v1::SiteRule::Writable {
            sites = v1::SiteRule::Primary;
        }
        loop {
            let other = self.other_site(sites, Consistency::Linearizable);
            if let (Some(own), Some(_)) = (&own, &other) {
                own.bring_to_primary(&Touched::by(&mutations)).await?;
            }
            let table = other.as_deref().unwrap_or(self);
            // The refusal of one id says what time the next ones need.
            let shard = ShardId(anchor.locate(&table.route.current()).id);
            let ticket = table.route.request_ids.take(shard, table.core.time.stamp_ms());
            let mut written = table.write_with_id(&mutations, ticket.id, deadline, own.as_ref()).await;
            if matches!(&written, Err(Unanswered::Error(error)) if error.is_ambiguous()) {
                let resolving = table.resolve_divided(&mutations, ticket.id, deadline, own.as_ref());
                if let resolved @ (Ok(_) | Err(Unanswered::Regroup)) = Box::pin(resolving).await {
                    written = resolved;
                }
            }
            return match written {
                Ok(outcome) => Ok(outcome),
                Err(Unanswered::WrongTime { forgotten_ms, .. }) if ids < REQUEST_IDS_MAX => {
                    ids += 1;
                    table.route.request_ids.learn_young(shard, forgotten_ms.saturating_add(FORGETS_MS));
                    continue;
                }
                Err(Unanswered::WrongTime { error, .. }) => Err(Error::Rejected {
                    code: crate::ErrorCode::TooOld,
                    message: format!("this machine's clock and the cluster's differ: {error}"),
                }
                .into()),
                // A shard remembers its refusal, so the next attempt needs a new id.
                Err(Unanswered::Error(error)) => {
                    Box::pin(self.await_primary(error, &mut sites, deadline)).await?;
                    continue;
                }
                Err(unanswered) => Err(unanswered),
            };
        }
    }

    /// Sends a write to this handle's own site, with the same request id in every attempt.
    pub(crate) async fn write_with_id(
        &self,
        mutations: &[v1::Mutation],
        id: v1::RequestId,
        deadline: Instant,
        own: Option<&OwnWrites<'_>>,
    ) -> Result<WriteOutcome, Unanswered> {
        if mutations.is_empty() {
            return Ok(WriteOutcome::Applied(Vec::new()));
        }
        let response = self.send_write(mutations, id, deadline).await?;
        Ok(self.accept_write(mutations, response, own)?)
    }

    /// Finds the outcome of an ambiguous write whose keys a split has separated. It stays unknown after any error but `Regroup`.
    ///
    /// Both halves inherit the request ids, so a check of one key under the same id gets the write's answer if the write has run.
    /// Otherwise the check runs, and has a single result. The write can then never run, because its epoch is outdated.
    pub(crate) async fn resolve_divided(
        &self,
        mutations: &[v1::Mutation],
        id: v1::RequestId,
        deadline: Instant,
        own: Option<&OwnWrites<'_>>,
    ) -> Result<WriteOutcome, Unanswered> {
        let (key, routes) = (mutations.first().ok_or_else(unfit)?.key.clone(), self.route.current());
        let range = &routes.locate(&key).range;
        if mutations.iter().all(|mutation| range.contains(&mutation.key)) {
            return Err(crate::many::splitting().into());
        }
        let op = Some(v1::mutation::Op::Check(v1::Empty {}));
        let check = [v1::Mutation { key, op, ..Default::default() }];
        let response = self.send_write(&check, id, deadline).await?;
        if response.applied && response.results.len() == 1 {
            return Err(Unanswered::Regroup);
        }
        Ok(self.accept_write(mutations, response, own)?)
    }

    async fn send_write(
        &self,
        mutations: &[v1::Mutation],
        id: v1::RequestId,
        deadline: Instant,
    ) -> Result<v1::WriteResponse, Unanswered> {
        let op = |shard: &crate::route::ShardRoute| {
            let fits = mutations.iter().all(|m| shard.range.contains(&m.key));
            fits.then(|| kv_request::Op::Write(v1::WriteRequest { mutations: mutations.to_vec() }))
        };
        let mut call = self.call("write", Duration::ZERO);
        (call.deadline, call.request_id, call.repeatable, call.sites) =
            (deadline, Some(id), false, v1::SiteRule::Any);
        match call.run(&Anchor::At(mutations[0].key.clone()), &op).await? {
            (kv_response::Result::Write(response), _) => Ok(response),
            _ => Err(invalid_write_response().into()),
        }
    }

    fn accept_write(
        &self,
        mutations: &[v1::Mutation],
        mut response: v1::WriteResponse,
        own: Option<&OwnWrites<'_>>,
    ) -> Result<WriteOutcome> {
        // The version of a shared increment can belong to a later sum.
        if self.omits_versions && response.applied {
            response.results.iter_mut().for_each(|result| result.version = 0);
        }
        own.inspect(|own| own.record(self, &Touched::by(mutations), response.position));
        if let Some(turn) = &self.turn {
            turn.note_answered(mutations);
        }
        WriteOutcome::from_wire(response, mutations.len()).ok_or_else(invalid_write_response)
    }

    /// Removes all records of a span, shard by shard and in steps of at most 1,000: not atomic as a whole.
    /// Returns how many were removed; after an error some may be.
    ///
    /// Only [`Span::All`] empties the table: an empty prefix, or a range
    /// without bounds, is refused.
    pub async fn delete_range(&self, span: Span) -> Result<u64> {
        if span.lacks_bounds() {
            return Err(Error::invalid(format!(
                "an empty prefix or a range without bounds would delete every record of table {:?}; call delete_range with \
                 Span::All if you mean that",
                self.name()
            )));
        }
        if self.can_hold_other_names(&span) {
            return self.delete_each(span).await;
        }
        self.delete_stored_range(span).await
    }

    /// Like [`Table::delete_range`] with [`Span::Prefix`].
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64> {
        self.delete_range(Span::Prefix(Bytes::copy_from_slice(prefix.as_ref()))).await
    }

    /// Removes all records of a span of stored keys, whatever their names are.
    #[doc(hidden)] // For data models with their own key layout.
    pub async fn delete_stored_range(&self, span: Span) -> Result<u64> {
        let range = span.encode(self.partitioning())?;
        if let Some(gateway) = self.through_gateway() {
            return gateway.delete_range(&span).await;
        }
        // A move could otherwise take a record to a shard that the deletion has already passed.
        Box::pin(self.at_primary().prepare_span(&span)).await?;
        let own =
            self.own_writes(self.core.options.timeouts.write).filter(|_| self.sites != v1::SiteRule::Any);
        let touched = [Touched::Range(range.clone())];
        if let Some(own) = &own {
            own.bring_to_primary(&touched).await?;
        }
        // Redis values outside the range need the collector's registry, or their pages would never be freed.
        let keeps_registry = self.records != RecordView::Raw && range != KeyRange::all();
        let registry = Span::Within(Bytes::from_static(redis_kind::REGISTRY), Bytes::new())
            .encode(self.partitioning())?;
        // No encoded key is empty, and none is below a zero byte.
        let mut start = if range.start.is_empty() { Bytes::from_static(&[0]) } else { range.start };
        let (table, mut removed) = (self.pinned(), 0);
        while range.end.is_empty() || start < range.end {
            if keeps_registry && registry.contains(&start) {
                start = registry.end.clone();
                continue;
            }
            let stop = if keeps_registry && start < registry.start {
                smaller_end(&range.end, &registry.start)
            } else {
                range.end.clone()
            };
            let call = table.call("delete_range", self.core.options.timeouts.write.max(DELETE_RANGE_TIMEOUT));
            let anchor = Anchor::At(start.clone());
            let op = |shard: &crate::route::ShardRoute| {
                let end = smaller_end(&stop, &shard.range.end);
                let op = v1::mutation::Op::DeleteRange(v1::DeleteRange { end });
                let mutation = v1::Mutation { key: start.clone(), op: Some(op), ..Default::default() };
                Some(kv_request::Op::Write(v1::WriteRequest { mutations: vec![mutation] }))
            };
            let (answer, shard) = call.run(&anchor, &op).await.map_err(Unanswered::into_error)?;
            if let kv_response::Result::Write(write) = answer {
                if let Some(own) = &own
                    && let Some(primary) = self.other_site(v1::SiteRule::Primary, Consistency::Linearizable)
                {
                    own.record(&primary, &touched, write.position);
                }
                removed += write.results.first().map_or(0, |r| u64::try_from(r.number).unwrap_or(0));
            }
            start = smaller_end(&stop, &shard.range.end);
            if start.is_empty() {
                break;
            }
        }
        Ok(removed)
    }

    /// A scan, to be read page by page or as a stream.
    pub fn scan(&self, options: ScanOptions) -> Result<Scan> {
        Scan::new(self.clone(), options)
    }

    /// How many live records a span has. Reads all their keys.
    pub async fn count(&self, span: Span) -> Result<u64> {
        let mut scan = self.scan(ScanOptions::over(span).keys_only().page_len(10_000))?;
        let mut count = 0;
        while let Some(page) = scan.next_page().await? {
            count += page.len() as u64;
        }
        Ok(count)
    }

    pub(crate) fn read(&self, name: &'static str) -> Call<'_> {
        Call { consistency: self.consistency, ..self.call(name, self.core.options.timeouts.read) }
    }

    pub(crate) fn call(&self, name: &'static str, timeout: Duration) -> Call<'_> {
        let started = Instant::now();
        Call {
            table: self,
            sites: self.sites,
            core: &self.core,
            route: &self.route,
            name,
            started,
            deadline: self.limit_deadline(started + timeout),
            request_id: None,
            repeatable: true,
            consistency: Consistency::Linearizable,
        }
    }
}

/// New ids for a write whose first attempt is refused as too old, before giving up.
pub(crate) const REQUEST_IDS_MAX: u32 = 3;
/// While a refusal comes back and a new id goes out, the shard forgets more.
pub(crate) const FORGETS_MS: u64 = 100;
/// A range can be long; a shard of it may take a while.
pub(crate) const DELETE_RANGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(crate) enum ValueWanted {
    Yes,
    No,
}

pub(crate) fn get_op(keys: Vec<Bytes>, wanted: ValueWanted) -> kv_request::Op {
    let no_value = matches!(wanted, ValueWanted::No);
    kv_request::Op::Get(v1::GetRequest { keys, no_value, ..Default::default() })
}

/// Asks only whether a store answers for the key, which need not be one that a user may read.
pub(crate) fn probe_op(key: Bytes) -> kv_request::Op {
    kv_request::Op::Get(v1::GetRequest {
        keys: vec![key],
        no_value: true,
        is_probe: true,
        ..Default::default()
    })
}

/// The end that comes first; empty means none.
pub(crate) fn smaller_end(a: &Bytes, b: &Bytes) -> Bytes {
    if a.is_empty() || (!b.is_empty() && b < a) { b.clone() } else { a.clone() }
}

/// Returns the result of a get of one key.
pub(crate) fn single_record(answer: Result<kv_response::Result, Unanswered>) -> Result<Option<Record>> {
    match answer.map_err(Unanswered::into_error)? {
        kv_response::Result::Get(get) => {
            Ok(get.records.into_iter().next().and_then(|r| r.record).map(Into::into))
        }
        _ => Err(unfit()),
    }
}

pub(crate) fn unfit() -> Error {
    Error::Fatal {
        code: crate::ErrorCode::Internal,
        message: "a store sent a response of an unexpected type".into(),
    }
}

impl Unanswered {
    pub(crate) fn into_error(self) -> Error {
        match self {
            Unanswered::Error(error) | Unanswered::WrongTime { error, .. } => error,
            Unanswered::Regroup => Error::invalid("the key is outside every shard"),
        }
    }
}

/// The change of a write without conditions.
fn applied(outcome: WriteOutcome) -> Result<Change> {
    outcome.change().ok_or_else(|| Error::Ambiguous {
        reason: "a store reported a failed condition for a write that had none".into(),
    })
}

fn invalid_write_response() -> Error {
    Error::Ambiguous { reason: "a store sent an invalid response".into() }
}
