//! Counts and times of the request path; registered once, so that a request pays for no look-up.

use super::request_window::RequestWindow;
use foldhash::HashMap;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use undb_proto::v1::ErrorCode;
use undb_raft::{CopyRate, Foreground};

/// What a request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Some keys.
    Get,
    /// A page of a range.
    Scan,
    /// A batch of mutations.
    Write,
    /// Plans over many ranges.
    Query,
    /// A request for a turn, or its renewal or release.
    Turn,
    /// A step of a transaction, from another store.
    Step,
    /// The opening, renewal or end of a snapshot, or a step of one.
    Snapshot,
}

impl Kind {
    /// The kinds whose latency is recorded.
    const ALL: [Kind; 4] = [Kind::Get, Kind::Scan, Kind::Write, Kind::Query];

    /// The name in metrics and spans.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Get => "get",
            Kind::Scan => "scan",
            Kind::Write => "write",
            Kind::Query => "query",
            Kind::Turn => "turn",
            Kind::Step => "step",
            Kind::Snapshot => "snapshot",
        }
    }
}

/// Of one store, since its start.
pub struct Meters {
    /// Bytes of keys and values of applied writes.
    pub user_bytes: Arc<AtomicU64>,
    /// Bytes that garbage collection moved.
    pub relocated_bytes: AtomicU64,
    reads: AtomicU64,
    writes: AtomicU64,
    label: String,
    /// Falls when requests become slow.
    copy_rate: Arc<CopyRate>,
    seconds: [Histogram; 4],
    /// Each counter is registered on its first use, so that unused error codes have no series.
    refusals: Mutex<HashMap<(&'static str, ErrorCode), Counter>>,
    /// The requests of the last minute, by table.
    pub window: RequestWindow,
    /// Commands that share a log entry.
    pub entry_commands: Histogram,
    /// From the proposal of an entry to its outcome.
    pub commit_seconds: Histogram,
    /// Replicas taken out of service.
    pub quarantined: Counter,
    /// Writes refused because garbage collection was behind.
    pub throttled: Counter,
    /// Changes sent to readers from memory.
    pub followed_changes: Counter,
    /// Changes sent to readers from scans.
    pub scanned_changes: Counter,
    /// How long turns waited until they were granted.
    pub turn_wait_seconds: Histogram,
    /// How long writes waited for turns.
    pub held_write_seconds: Histogram,
    /// Turns that ended because their time was over or their session had closed.
    pub expired_turns: Counter,
    pub transactions: TransactionMeters,
}

/// The metrics of transactions; docs/reference/data-path-metrics.md describes them.
pub struct TransactionMeters {
    /// Of transactions with one part, and with several.
    pub commits: [Counter; 2],
    pub conflicts: Counter,
    pub restarts: Counter,
    pub resolved_locks: Counter,
    pub lock_wait_seconds: Histogram,
    pub locks: Gauge,
    pub commit_records: Gauge,
    pub oldest_lock_seconds: Gauge,
}

impl Meters {
    /// All zero; `label` names the store.
    pub fn new(label: &str, copy_rate: Arc<CopyRate>) -> Self {
        let store = || label.to_string();
        Self {
            user_bytes: Arc::default(),
            relocated_bytes: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            label: label.to_string(),
            copy_rate,
            seconds: Kind::ALL.map(
                |kind| histogram!("undb_store_request_seconds", "store" => store(), "op" => kind.name()),
            ),
            refusals: Mutex::default(),
            window: RequestWindow::new(Instant::now()),
            entry_commands: histogram!("undb_store_entry_commands", "store" => store()),
            commit_seconds: histogram!("undb_store_commit_seconds", "store" => store()),
            quarantined: counter!("undb_store_quarantined_replicas_total", "store" => store()),
            throttled: counter!("undb_store_gc_refused_writes_total", "store" => store()),
            followed_changes: counter!("undb_store_sent_changes_total", "store" => store(), "source" => "memory"),
            scanned_changes: counter!("undb_store_sent_changes_total", "store" => store(), "source" => "scan"),
            turn_wait_seconds: histogram!("undb_store_turn_wait_seconds", "store" => store()),
            held_write_seconds: histogram!("undb_store_held_write_seconds", "store" => store()),
            expired_turns: counter!("undb_store_expired_turns_total", "store" => store()),
            transactions: TransactionMeters {
                commits: ["one", "several"]
                    .map(|parts| counter!("undb_store_transaction_commits_total", "store" => store(), "parts" => parts)),
                conflicts: counter!("undb_store_transaction_conflicts_total", "store" => store()),
                restarts: counter!("undb_store_transaction_restarts_total", "store" => store()),
                resolved_locks: counter!("undb_store_resolved_locks_total", "store" => store()),
                lock_wait_seconds: histogram!("undb_store_lock_wait_seconds", "store" => store()),
                locks: gauge!("undb_store_locks", "store" => store()),
                commit_records: gauge!("undb_store_commit_records", "store" => store()),
                oldest_lock_seconds: gauge!("undb_store_oldest_lock_seconds", "store" => store()),
            },
        }
    }

    /// Counts requests that were answered together with what they asked for.
    pub fn served(&self, kind: Kind, took: Duration, requests: usize) {
        let count = match kind {
            Kind::Turn | Kind::Step | Kind::Snapshot => return,
            Kind::Write => &self.writes,
            Kind::Get | Kind::Scan | Kind::Query => &self.reads,
        };
        count.fetch_add(requests as u64, Ordering::Relaxed);
        self.seconds[kind as usize].record_many(took.as_secs_f64(), requests);
        match kind {
            Kind::Get => self.copy_rate.note(Foreground::Read, took, requests as u64),
            Kind::Write => self.copy_rate.note(Foreground::Write, took, requests as u64),
            // Their latency depends mostly on how much they ask for.
            Kind::Scan | Kind::Query | Kind::Turn | Kind::Step | Kind::Snapshot => {}
        }
    }

    /// A request was refused.
    pub fn refused(&self, kind: Kind, code: ErrorCode) {
        let register = || {
            let labels = [
                ("store", self.label.clone()),
                ("op", kind.name().into()),
                ("code", code.as_str_name().into()),
            ];
            counter!("undb_store_refused_requests_total", &labels)
        };
        self.refusals.lock().entry((kind.name(), code)).or_insert_with(register).increment(1);
    }

    /// Gets, scans and queries answered.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Writes answered.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }
}
