//! What the store says of itself as a whole.

use crate::control::reporter::Reported;
use crate::directory::Tier;
use crate::store::Store;
use std::sync::atomic::Ordering;
use undb_engine::EngineStats;
use undb_proto::v1;
use undb_runtime::process;

/// Allocated by the log and the engine.
fn disk_bytes(store: &Store, engine: &EngineStats) -> u64 {
    store.log.total_bytes() + store.log.spare_bytes() + engine.data_bytes + engine.index_bytes
}

/// The counters of a heartbeat. Blocks on the file system.
pub fn collect(store: &Store, reported: &Reported) -> v1::StoreStats {
    let log = store.log.counters();
    let engine = store.engine.stats();
    let relocated_bytes = store.meters.relocated_bytes.load(Ordering::Relaxed);
    let written = store.home.fs.counters().total.written_bytes;
    // Placement asks how much more a store can keep, and values end on this disk.
    let measured = store.measure(store.config.disk_of(Tier::Values)).unwrap_or_default();
    v1::StoreStats {
        user_bytes: store.meters.user_bytes.load(Ordering::Relaxed),
        log_bytes: log.written_bytes,
        index_bytes: engine.index_written_bytes,
        relocated_bytes,
        // Files of the engine and small ones: all that is neither log nor moved values.
        other_bytes: written.saturating_sub(log.written_bytes + relocated_bytes),
        live_bytes: reported.live_bytes,
        load_per_s: reported.load_per_s,
        disk_bytes: disk_bytes(store, &engine),
        capacity_bytes: measured.capacity,
        free_bytes: measured.free,
        reads: store.meters.reads(),
        writes: store.meters.writes(),
        memory_bytes: process::resident_bytes().unwrap_or(0),
        segments: store.log.segment_count() as u64,
        disk_full: store.intake.disk.refuses(),
        disk_slow: store.lifecycle.is_slow.load(Ordering::Relaxed),
        trash_bytes: store.shards.trash.bytes(),
        level: undb_types::LEVEL,
        level_kept: store.home.level.kept(),
        index: Some(outline(&engine)),
        cpu_ms: process::cpu_time().as_millis() as u64,
        cpu_limit_millicores: process::cpu_limit_millicores(),
        memory_limit_bytes: undb_runtime::memory_bytes(),
        uptime_ms: process::uptime().as_millis() as u64,
    }
}

/// What the index is like.
pub fn outline(engine: &EngineStats) -> v1::IndexOutline {
    v1::IndexOutline {
        memtable_bytes: engine.memtable_bytes,
        bytes: engine.outline.bytes,
        files: engine.outline.files,
        runs: engine.outline.runs,
        is_merging: engine.outline.is_merging,
    }
}
