//! One reader's subscription to the keys of one shard.
//!
//! A watermark is taken in three steps: read the time, pass the read barrier, and read the shard's clock. It is sent once the
//! reader has reached that clock on all its keys, unless the shard has been reshaped in the meantime.

use super::redis_events::{field_writes, hide_stored_forms, report_as_hashes};
use super::server::{Call, PAGE_BYTES, SendPermit};
use super::stream::StreamWindow;
use super::{Outcome, pass_barrier};
use crate::admission::audience::Audience;
use crate::protocol::wire::{reshaping, row_to_wire};
use crate::replica::{Open, Replica};
use prost::Message;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};
use undb_engine::command::Command;
use undb_engine::shard::{Feed, Shard, ShardError};
use undb_engine::tree::{Presence, Row};
use undb_guard::Caller;
use undb_proto::v1::change_event::Kind;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::CopyWork;
use undb_types::redis_kind::HASH_HEADER_BYTES_MAX;
use undb_types::{KeyRange, POSITION_SPANS_MAX, site_of, stamp_time_ms};

const WATERMARK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval for a shard that has had no write for this long. Its barrier may have to wake the Raft group.
const IDLE_WATERMARK_INTERVAL: Duration = Duration::from_secs(4);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// The clock of an idle shard is advanced this often, because a cursor expires by its position and not by its watermark.
const TICK_INTERVAL_MS: u64 = 10 * 60 * 1000;

/// A watermark that waits for the reader to reach `clock`.
#[derive(Clone, Copy)]
struct Watermark {
    time_ms: u64,
    clock: u64,
}

pub(super) struct Subscription<'a> {
    call: &'a Call,
    stream: &'a StreamWindow,
    caller: Caller,
    audience: Audience,
    range: KeyRange,
    gauge: metrics::Gauge,
    id: u64,
    replica: Arc<Replica>,
    open: Arc<Open>,
    watermark: Option<Watermark>,
    watermark_taken: Instant,
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.gauge.decrement(1);
    }
}

impl<'a> Subscription<'a> {
    /// Sends changes until something ends the subscription, and returns the reason.
    pub async fn serve(
        call: &'a Call,
        stream: &'a StreamWindow,
        caller: Caller,
        request: v1::ChangesRequest,
    ) -> Outcome<Infallible> {
        let positions = request.positions.filter(|positions| positions.spans.len() <= POSITION_SPANS_MAX);
        let positions = positions.and_then(|positions| positions.to_positions()).ok_or_else(|| {
            let why = format!("a request for changes needs 1 to {POSITION_SPANS_MAX} spans in key order");
            wire_error(ErrorCode::InvalidArgument, why)
        })?;
        let (header, range) = (request.header.unwrap_or_default(), positions.range());
        let replica = call.feeds.router.to_stream(&header, &caller, &range)?;
        let open = replica.serving()?;
        let gauge =
            metrics::gauge!("undb_store_change_subscriptions", "store" => call.feeds.names.label.clone());
        gauge.increment(1);
        let mut subscription = Self {
            call,
            stream,
            caller,
            audience: Audience::of(Some(&header)),
            range,
            gauge,
            id: request.id,
            replica,
            open,
            watermark: None,
            watermark_taken: Instant::now(),
        };
        // This also passes the read barrier, which a feed requires.
        subscription.take_watermark().await?;
        let feed = subscription.shard().feed(positions);
        let feed = feed.map_err(|error| call.feeds.repair.shard_failed(&subscription.replica, error))?;
        subscription.send_changes(feed).await
    }

    fn shard(&self) -> &Shard {
        self.open.machine.shard()
    }

    async fn send_changes(&mut self, mut feed: Feed) -> Outcome<Infallible> {
        loop {
            if let Some(pass) = &self.caller.pass {
                self.replica.load.await_page().await;
                self.call.feeds.guard.check(pass)?;
            }
            let is_due = self.watermark.is_none() && Instant::now() >= self.next_watermark();
            // A replica that no longer leads still sends what it has applied, which a new leader may not have in memory.
            let refusal = if is_due { self.take_watermark().await.err() } else { None };
            let permit = (self.stream.reserve().await, self.call.send_permit().await);
            let followed = self.shard().follow(&mut feed, PAGE_BYTES as u64);
            // A restore reaches readers only when it has ended, so no watermark falls inside it.
            crate::replica::restore_fence::check(&self.open, 0)?;
            let is_reached = |watermark: &mut Watermark| {
                !followed.has_ended && feed.positions().lowest() >= watermark.clock
            };
            let resolved_ms = self.watermark.take_if(is_reached).map_or(0, |watermark| watermark.time_ms);
            if followed.rows.is_empty() && resolved_ms == 0 && !followed.has_ended {
                drop(permit);
            } else {
                let mut response = self.response(&feed, followed.rows);
                followed.skipping.iter().for_each(|at| response.events[*at].skips_states = true);
                self.send(v1::ChangesResponse { resolved_ms, ..response }, permit).await?;
            }
            if let Some(refusal) = refusal {
                return Err(refusal);
            } else if followed.has_more {
                tokio::task::coop::consume_budget().await;
            } else if followed.has_ended {
                return Err(reshaping());
            } else if followed.is_behind {
                feed = self.catch_up(feed).await?;
            } else {
                let news = poll_fn(|context| self.shard().poll_feed(&feed, context));
                let _is_due = timeout_at(self.next_watermark(), news).await;
            }
        }
    }

    async fn catch_up(&self, mut feed: Feed) -> Outcome<Feed> {
        let feeds = &self.call.feeds;
        let _stream_scan = self.stream.scanning.lock().await;
        let credit = self.stream.reserve().await;
        let is_first_copy = feed.positions().lowest() == 0;
        let _call_copy = if is_first_copy { Some(self.call.copying.lock().await) } else { None };
        let call_scan = self.call.scanning.lock().await;
        let permit = (credit, self.call.send_permit().await);
        let store_scan = feeds.readers.scans.acquire().await;
        let (machine, partitioning) = (self.open.machine.clone(), self.replica.partitioning);
        let scan = move || -> Result<_, ShardError> {
            let rows = machine.run_transfer(|shard| shard.catch_up(&mut feed, partitioning, PAGE_BYTES))?;
            Ok((feed, rows))
        };
        let (feed, rows) = feeds.repair.read_on_thread(&self.replica, &self.open, scan).await?;
        if self.caller.pass.is_some() {
            feeds.load.charge_page(&self.replica, &self.open, feed.skipped_bytes());
        }
        let row_count = rows.len() as u64;
        let bytes = rows.iter().map(|row| row.key.len() as u64 + u64::from(row.meta.value_len)).sum();
        self.send(v1::ChangesResponse { coalesced: !rows.is_empty(), ..self.response(&feed, rows) }, permit)
            .await?;
        drop((store_scan, call_scan));
        // A reader that has fallen behind is not paced, because it must outrun the writers.
        if is_first_copy {
            feeds.host.copy_rate().take(CopyWork::Export, bytes, row_count).await;
        }
        Ok(feed)
    }

    fn next_watermark(&self) -> Instant {
        let tracking = self.shard().tracking().unwrap_or_default();
        let idle_ms = self.call.feeds.clock.now_ms().saturating_sub(stamp_time_ms(tracking.changed));
        let is_idle = Duration::from_millis(idle_ms) > IDLE_WATERMARK_INTERVAL;
        self.watermark_taken + if is_idle { IDLE_WATERMARK_INTERVAL } else { WATERMARK_INTERVAL }
    }

    async fn take_watermark(&mut self) -> Outcome {
        self.watermark_taken = Instant::now();
        let (time_ms, deadline) = (self.call.feeds.host.now_ms(), self.watermark_taken + BARRIER_TIMEOUT);
        pass_barrier(&self.open, deadline).await?;
        // IMPORTANT: the locks before the clock. A prepared transaction may have been acknowledged, and is not in the stream yet.
        let locks = self.shard().locks();
        // A shard that is ahead does not know when it took a lock, so it sends no watermark while it has one.
        let is_credible =
            |prepared_ms: u64| prepared_ms <= time_ms.saturating_add(undb_types::SHARD_AHEAD_MS_MAX);
        let before_lock =
            |prepared_ms: u64| if is_credible(prepared_ms) { prepared_ms.saturating_sub(1) } else { 0 };
        let resolved_ms = locks.iter().map(|lock| before_lock(lock.prepared_ms)).fold(time_ms, u64::min);
        let Some(tracking) = self.shard().tracking() else { return Ok(()) };
        self.watermark = Some(Watermark { time_ms: resolved_ms, clock: tracking.clock });
        if time_ms.saturating_sub(stamp_time_ms(tracking.clock)) > TICK_INTERVAL_MS {
            self.open.writer.write(Command::tick(), deadline).await?;
        }
        Ok(())
    }

    fn response(&self, feed: &Feed, rows: Vec<Row>) -> v1::ChangesResponse {
        let site = self.shard().link().site;
        let events = rows.into_iter().map(|row| event(row, site)).collect();
        let positions = Some(feed.positions().into());
        v1::ChangesResponse {
            id: self.id,
            stream_id: self.stream.id,
            events,
            positions,
            ..Default::default()
        }
    }

    /// Replaces the stored forms of Redis values by what an application sees of them.
    async fn present_redis_values(&self, events: &mut Vec<v1::ChangeEvent>) -> Outcome {
        let writes = field_writes(events, self.replica.partitioning, &self.range);
        if !writes.is_empty() {
            let keys: Vec<_> = writes.iter().map(|write| write.top.clone()).collect();
            let (machine, now_ms) = (self.open.machine.clone(), self.call.feeds.host.now_ms());
            let read =
                move || machine.shard().get_where(&keys, now_ms, |len| len <= HASH_HEADER_BYTES_MAX as u64);
            let tops = self.call.feeds.repair.read_on_thread(&self.replica, &self.open, read).await?;
            report_as_hashes(events, writes, tops.rows);
        }
        hide_stored_forms(events, self.replica.partitioning);
        Ok(())
    }

    async fn send(
        &self,
        mut response: v1::ChangesResponse,
        (credit, permit): (SemaphorePermit<'_>, SendPermit),
    ) -> Outcome {
        if self.audience.is_application() {
            self.present_redis_values(&mut response.events).await?;
        }
        response.credit = self.stream.spend(credit, size_of_val(&response) + response.encoded_len());
        let meters = &self.call.feeds.meters;
        let sent = if response.coalesced { &meters.scanned_changes } else { &meters.followed_changes };
        sent.increment(response.events.len() as u64);
        // Links and backups have the cluster's token. A quota must not make them fall behind.
        if self.caller.pass.is_some() && !response.events.is_empty() {
            let records = response.events.iter().flat_map(|event| &event.record);
            let bytes = records.map(|record| record.key.len() + record.value.len()).sum();
            self.call.feeds.load.charge_page(&self.replica, &self.open, bytes);
        }
        self.call.send(response, permit);
        Ok(())
    }
}

/// `site` is the id of this site if the table is linked.
fn event(mut row: Row, site: u8) -> v1::ChangeEvent {
    let kind = match (row.meta.presence, &row.value) {
        (Presence::Live, Some(_)) => Kind::Put,
        (Presence::Live, None) => Kind::SetExpiry,
        (Presence::Deleted, _) => Kind::Delete,
        (Presence::Expired, _) => Kind::Expire,
    };
    if row.meta.is_tombstone() {
        // The end of a tombstone's retention is of no use to a reader.
        row.meta.expire_at_ms = 0;
    }
    let (position, key) = (row.meta.position(), row.key.clone());
    let (is_transactional, joint_position) = (row.meta.is_transactional, row.meta.joint_position);
    // A link sends and writes only the latest state of a key whenever several have accumulated.
    let skips_states = site != 0 && kind != Kind::Expire && site_of(row.meta.version) != site;
    v1::ChangeEvent {
        kind: kind as i32,
        position,
        is_transactional,
        skips_states,
        joint_position,
        record: Some(row_to_wire(row, key)),
    }
}
