//! The service `Export`: a shard as of one moment, a page at a time, as fast as its client takes them and the store's
//! copy rate allows.
//!
//! ```text
//! checks --> barrier --> view --> begun, page, page ... ended
//! ```
//! ## Invariants
//! - The view is taken behind a barrier, so it has every write that was acknowledged before the call. From then on it needs
//!   neither the leadership nor the range.
//! - A view keeps garbage collection from deleting files. So there are few, their age is limited by the size of their shard, and
//!   each gives way to a disk that fills up.
//! - A page counts against the memory for requests until it has left the process. That is why the service is not the generated
//!   one, which cannot tell. A client that takes nothing loses its connection.

use super::changes::advance_clock;
use crate::admission::Intake;
use crate::admission::budget::Permit;
use crate::admission::rights::Authorizer;
use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::protocol::wire::{busy, row_to_wire};
use crate::replica::apply::options::is_leased;
use crate::replica::load::LoadMonitor;
use crate::replica::mend::ValueRepair;
use crate::replica::router::ReplicaRouter;
use crate::replica::{Open, Replica};
use crate::storage::disk_gate::DiskGate;
use futures::StreamExt;
use futures::future::{Ready, ready};
use prost::Message;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use undb_engine::shard::{ShardError, View};
use undb_engine::tree::Row;
use undb_guard::Caller;
use undb_proto::v1::export_response::Step;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{CopyWork, DiskRoom, Host};
use undb_runtime::listen::Peer;
use undb_runtime::rpc::framing;
use undb_types::{KEY_BYTES_MAX, KeyRange, stamp_time_ms};

const READ: &str = "/undb.v1.Export/Read";
/// Two keys and a header.
const REQUEST_BYTES_MAX: usize = 2 * KEY_BYTES_MAX + 4096;
/// Of one store at a time.
const VIEWS_MAX: usize = 4;
/// The most exports that wait for a view.
const QUEUED_MAX: usize = 1024;
const VIEW_AGE_MAX: Duration = Duration::from_secs(3600);
/// While the disk is full: what people delete to make room is not freed before the view ends.
const VIEW_AGE_FULL_MAX: Duration = Duration::from_secs(300);
/// Both ages apply to each this many bytes of the shard, so that a larger shard needs no higher rate.
const VIEW_AGE_UNIT_BYTES: u64 = 512 << 20;
const VIEW_AGE_UNITS_MAX: u64 = 8;
/// One record more may be of any size.
const PAGE_BYTES: usize = 512 << 10;
/// The next is read while one leaves.
const UNTAKEN_MAX: u32 = 2;
const BEGINS_WITHIN: Duration = Duration::from_secs(10);
const SETTLES_WITHIN: Duration = Duration::from_secs(5);
const SETTLE_INTERVAL: Duration = Duration::from_millis(10);
/// For memory, and for the client to take a page.
const WAITS_FOR: Duration = Duration::from_secs(120);

type Outcome<T = ()> = Result<T, v1::Error>;
/// Dropped when its message has left the process.
type Held = Option<(OwnedSemaphorePermit, Permit)>;

/// The parts that all exports of a store use.
pub struct Exporter {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub host: Host,
    pub intake: Arc<Intake>,
    pub authorizer: Arc<Authorizer>,
    pub router: Arc<ReplicaRouter>,
    pub repair: Arc<ValueRepair>,
    pub load: Arc<LoadMonitor>,
}

/// The server's half of the service. Clones are the same.
#[derive(Clone)]
pub struct ExportServer {
    exporter: Arc<Exporter>,
    places: Arc<ViewQueue>,
}

/// Hands out the store's views in the order in which they were asked for, so that concurrent backups take turns.
struct ViewQueue {
    views: Semaphore,
    waiting: Semaphore,
}

impl ViewQueue {
    async fn acquire(&self, patience: Duration) -> Option<SemaphorePermit<'_>> {
        let _waiting = self.waiting.try_acquire().ok()?;
        timeout(patience.min(WAITS_FOR), self.views.acquire()).await.ok()?.ok()
    }
}

impl ExportServer {
    pub(crate) fn new(exporter: Arc<Exporter>) -> Self {
        Self {
            exporter,
            places: Arc::new(ViewQueue {
                views: Semaphore::new(VIEWS_MAX),
                waiting: Semaphore::new(QUEUED_MAX),
            }),
        }
    }
}

impl NamedService for ExportServer {
    const NAME: &'static str = v1::export_server::SERVICE_NAME;
}

impl Service<http::Request<Body>> for ExportServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != READ {
            return ready(Ok(Status::unimplemented("Export has one method: Read").into_http()));
        }
        let caller = match Caller::of(request.extensions()) {
            Ok(caller) => caller,
            Err(status) => return ready(Ok(status.into_http())),
        };
        let (messages, outgoing) = mpsc::unbounded_channel();
        let call = Call {
            exporter: self.exporter.clone(),
            peer: request.extensions().get::<Peer>().cloned(),
            caller,
            messages,
            untaken: Arc::new(Semaphore::new(UNTAKEN_MAX as usize)),
        };
        self.exporter.lifecycle.tasks.spawn("export", call.run(request.into_body(), self.places.clone()));
        ready(Ok(framing::response(UnboundedReceiverStream::new(outgoing).map(Ok::<_, Status>))))
    }
}

struct Call {
    exporter: Arc<Exporter>,
    peer: Option<Peer>,
    caller: Caller,
    /// Bounded by `untaken`, but for the first and the last, which are small.
    messages: mpsc::UnboundedSender<(v1::ExportResponse, Held)>,
    untaken: Arc<Semaphore>,
}

impl Call {
    async fn run(self, body: Body, places: Arc<ViewQueue>) {
        let last = tokio::select! {
            ended = self.export(body, &places) => ended.map_or_else(Step::Error, Step::Ended),
            () = self.messages.closed() => return,
            () = self.exporter.lifecycle.closing.cancelled() => {
                Step::Error(wire_error(ErrorCode::Unavailable, "the store is shutting down"))
            }
        };
        self.send(last, None);
    }

    async fn export(&self, body: Body, places: &ViewQueue) -> Outcome<v1::ExportEnded> {
        let late = |_| wire_error(ErrorCode::Unavailable, "the export did not begin in time");
        let request = timeout(BEGINS_WITHIN, read_request(body)).await.map_err(late)??;
        let range = KeyRange::from(request.range.unwrap_or_default());
        let header = request.header.unwrap_or_default();
        self.exporter.router.to_stream(&header, &self.caller, &range)?;
        let place = places.acquire(Duration::from_millis(header.deadline_ms.into())).await;
        let _place = place.ok_or_else(|| busy("the store has too many exports in progress", 1000))?;
        // The shard may have moved or split during the wait.
        let replica = self.exporter.router.to_stream(&header, &self.caller, &range)?;
        let open = replica.serving()?;
        advance_clock(&open, Instant::now() + BEGINS_WITHIN).await?;
        let ended = self.send_all(&replica, &open, range).await;
        // IMPORTANT: before the place is free. Else a client that takes nothing could leave pages here without end.
        drop(self.await_taken(UNTAKEN_MAX).await?);
        ended
    }

    async fn send_all(
        &self,
        replica: &Arc<Replica>,
        open: &Arc<Open>,
        range: KeyRange,
    ) -> Outcome<v1::ExportEnded> {
        let exporter = &self.exporter;
        let (since, first_room) = (Instant::now(), exporter.disk.room());
        let tracking = open.machine.shard().tracking().unwrap_or_default();
        let mut view = self.settled_view(replica, open, &range).await?;
        crate::replica::restore_fence::check(open, 0)?;
        // Whoever wonders why no space is freed finds here who holds it.
        let client = self.peer.as_ref().map(|peer| peer.address);
        tracing::info!(group = %replica.id, ?client, "an export begins; the files that exist now are kept until it ends");
        let is_encrypted = exporter.config.encryption_key_file.is_some();
        let begun = v1::ExportBegun {
            // A transaction can carry the clock of a faster store here. The view must have no change that is later than its moment.
            moment_ms: view.moment_ms.max(stamp_time_ms(open.machine.shard().latest_change())),
            is_encrypted,
            position: tracking.clock,
            is_leased: is_leased(&tracking),
            has_locks: view.has_locks,
        };
        self.send(Step::Begun(begun), None);
        let exported =
            metrics::counter!("undb_store_exported_bytes_total", "store" => exporter.names.label.clone());
        let (mut records, shard_bytes) = (0, open.machine.shard().stats().bytes);
        loop {
            let permit = self.await_taken(1).await?;
            // A quota must not slow down links and backups, which have the cluster's token.
            let is_charged = self.caller.pass.is_some();
            if is_charged {
                let why = "the table's quota of bytes is too small for this export; raise `bytesPerSecond`";
                let waited = timeout(WAITS_FOR, replica.load.await_page()).await;
                waited.map_err(|_| wire_error(ErrorCode::QuotaExceeded, why))?;
            }
            exporter.authorizer.allow_still(&self.caller)?;
            let age = age_per_unit(since.elapsed(), shard_bytes);
            if age > VIEW_AGE_MAX {
                let message = "exporting a shard must take less than an hour for each 512 MiB, and at most eight \
                               hours; raise the rate, or split the shard";
                return Err(wire_error(ErrorCode::TooLarge, message));
            }
            if gives_way(first_room, exporter.disk.room(), age) {
                return Err(busy(
                    "the store's disk is full, and this export prevents space from being freed",
                    5000,
                ));
            }
            let memory = exporter.intake.budget.take_by(PAGE_BYTES as u64, Instant::now() + WAITS_FOR).await;
            let mut memory = memory.ok_or_else(|| busy("the store's request memory is all in use", 1000))?;
            let machine = open.machine.clone();
            let read = move || machine.run_transfer(|_| next_page(view));
            let (rest, page) = exporter.repair.read_on_thread(replica, open, read).await?;
            let Some(page) = page else { return Ok(v1::ExportEnded { records }) };
            let bytes = page.encoded_len() as u64;
            memory.settle(bytes);
            exported.increment(bytes);
            if is_charged {
                exporter.load.charge_page(replica, open, bytes as usize + rest.skipped_bytes);
            }
            let rows = page.records.len() as u64;
            records += rows;
            self.send(Step::Page(page), Some((permit, memory)));
            // A view keeps space from being freed, so on a full disk it must end soon.
            if exporter.disk.room() == DiskRoom::Enough {
                exporter.host.copy_rate().take(CopyWork::Export, bytes, rows).await;
            }
            view = rest;
        }
    }

    /// Takes a view at a moment at which a link has not applied only a part of some changes that belong together.
    async fn settled_view(
        &self,
        replica: &Arc<Replica>,
        open: &Arc<Open>,
        range: &KeyRange,
    ) -> Outcome<View> {
        let deadline = Instant::now() + SETTLES_WITHIN;
        while Instant::now() < deadline {
            let (machine, range, now_ms) = (open.machine.clone(), range.clone(), self.exporter.host.now_ms());
            let view = self
                .exporter
                .repair
                .read_on_thread(replica, open, move || machine.shard().view(&range, now_ms))
                .await?;
            if !view.is_unsettled {
                return Ok(view);
            }
            drop(view);
            tokio::time::sleep(SETTLE_INTERVAL).await;
        }
        let message =
            "the table's link has applied only a part of a catch-up to this shard; see `undb get links`";
        Err(wire_error(ErrorCode::Unavailable, message))
    }

    /// Returns when so many more pages may be on their way.
    async fn await_taken(&self, pages: u32) -> Outcome<OwnedSemaphorePermit> {
        if let Ok(Ok(permit)) = timeout(WAITS_FOR, self.untaken.clone().acquire_many_owned(pages)).await {
            return Ok(permit);
        }
        // Nothing less frees a message that has begun to leave.
        if let Some(peer) = &self.peer {
            peer.give_up();
        }
        Err(wire_error(ErrorCode::Unavailable, "the export's client stopped reading for too long"))
    }

    fn send(&self, step: Step, held: Held) {
        // `run` notices a client that is gone.
        let _gone = self.messages.send((v1::ExportResponse { step: Some(step) }, held));
    }
}

fn age_per_unit(age: Duration, shard_bytes: u64) -> Duration {
    age / shard_bytes.div_ceil(VIEW_AGE_UNIT_BYTES).clamp(1, VIEW_AGE_UNITS_MAX) as u32
}

/// A disk that is full can still be backed up, but not for long, and not while the copies of garbage collection eat its reserve.
fn gives_way(first_room: DiskRoom, room: DiskRoom, age: Duration) -> bool {
    room > first_room || (room != DiskRoom::Enough && age > VIEW_AGE_FULL_MAX)
}

async fn read_request(body: Body) -> Outcome<v1::ExportRequest> {
    let invalid =
        |why: &str| wire_error(ErrorCode::InvalidArgument, format!("invalid export request: {why}"));
    let mut messages = Box::pin(framing::messages(body, REQUEST_BYTES_MAX));
    let message = messages.next().await.ok_or_else(|| invalid("it is missing"))?;
    let message = message.map_err(|status| invalid(status.message()))?;
    v1::ExportRequest::decode(message).map_err(|error| invalid(&error.to_string()))
}

fn next_page(mut view: View) -> Result<(View, Option<v1::ExportPage>), ShardError> {
    let record = |row: Row| {
        let key = row.key.clone();
        row_to_wire(row, key)
    };
    let rows = view.next_page(PAGE_BYTES)?;
    Ok((view, rows.map(|rows| v1::ExportPage { records: rows.into_iter().map(record).collect() })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_raft::DiskRoom::{Enough, Exhausted, Scarce};

    #[test]
    fn a_view_of_a_larger_shard_may_live_longer_but_not_for_ever() {
        let sizes = [0, 512 << 20, 1 << 30, 4 << 30, 1 << 40];
        let hours = sizes.map(|bytes| age_per_unit(8 * VIEW_AGE_MAX, bytes).as_secs() / 3600);
        assert_eq!(hours, [8, 8, 4, 1, 1]);
    }

    #[test]
    fn a_view_that_began_on_a_full_disk_gives_way_too() {
        let (young, old) = (Duration::from_secs(1), 2 * VIEW_AGE_FULL_MAX);
        assert!(gives_way(Enough, Scarce, young) && gives_way(Scarce, Exhausted, young));
        assert!(gives_way(Scarce, Scarce, old) && gives_way(Exhausted, Exhausted, old));
        assert!(!gives_way(Scarce, Scarce, young) && !gives_way(Scarce, Enough, old));
    }
}
