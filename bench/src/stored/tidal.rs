//! Days of uniform overwrites whose rate follows a sine, and the hours in which garbage collection copies.
//!
//! The write rate follows a sine, with a fifth of the noon rate at midnight, and overwrites 8,000 incompressible values of
//! 4,000 bytes uniformly. *Peak* is the twelve hours around noon. The table shows the second simulated day.

use super::store::Store;
use super::{Args, MINUTE_MS, temporary};
use crate::Result;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use std::sync::atomic::{AtomicU64, Ordering};
use undb_engine::EngineOptions;
use undb_log::LogOptions;

const KEYS: u64 = 8000;
const VALUE_BYTES: usize = 4000;
/// So small that even the night fills a segment in half an hour, and the store is never idle.
const SEGMENT_BYTES: u64 = 32 << 10;
const PERIODS: u64 = 144;
const PERIOD_MS: u64 = 10 * MINUTE_MS;
/// The rate at midnight as a share of the rate at noon.
const NIGHT_SHARE: f64 = 0.2;
/// Only the last one is measured.
const DAYS: u64 = 2;

/// The simulated time, from which the log takes the age of its segments.
static NOW_MS: AtomicU64 = AtomicU64::new(0);

#[derive(Default)]
struct Day {
    /// Off peak, and in the twelve hours around noon.
    written_bytes: [u64; 2],
    moved_bytes: [u64; 2],
    peak_stored_bytes: u64,
}

pub fn print(args: &Args) -> Result<()> {
    println!(
        "| Overwritten per day | Space target | Writes off peak | Copying off peak | Copied per byte written | Copied at peak per \
         byte written | Peak space amp. |\n|--:|---|--:|--:|--:|--:|--:|"
    );
    for overwritten in [0.25, 1.0] {
        // With a clock that is a thousand times too slow the store learns no daily peak, and keeps a fixed target.
        for (target, period_ms) in [("fixed", PERIOD_MS / 1000), ("sliding", PERIOD_MS)] {
            let Day { written_bytes, moved_bytes, peak_stored_bytes } =
                simulate(args, overwritten, period_ms)?;
            let ratio = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
            let (written, moved) = (written_bytes.iter().sum(), moved_bytes.iter().sum());
            println!(
                "| {:.0} % | {target} | {:.0} % | {:.0} % | {:.2} | {:.2} | {:.2} |",
                100.0 * overwritten,
                100.0 * ratio(written_bytes[0], written),
                100.0 * ratio(moved_bytes[0], moved),
                ratio(moved, written),
                ratio(moved_bytes[1], written_bytes[1]),
                ratio(peak_stored_bytes, KEYS * VALUE_BYTES as u64),
            );
        }
    }
    Ok(())
}

fn simulate(args: &Args, overwritten_per_day: f64, period_ms: u64) -> Result<Day> {
    NOW_MS.store(0, Ordering::Relaxed);
    let now_ms = || NOW_MS.load(Ordering::Relaxed);
    let log =
        LogOptions { segment_bytes: SEGMENT_BYTES, preallocate: false, now_ms, ..LogOptions::default() };
    let engine = EngineOptions { data_file_bytes: 8 * SEGMENT_BYTES, ..EngineOptions::default() };
    let dir = temporary(args)?;
    let (mut store, mut rng) = (Store::open(dir.path(), log, engine)?, StdRng::seed_from_u64(1));
    store.put(&(0..KEYS).map(|key| record(&mut rng, key)).collect::<Vec<_>>())?;
    let mut overwrite = |store: &mut Store, count: u64| -> Result<()> {
        let keys: Vec<u64> = (0..count).map(|_| rng.random_range(0..KEYS)).collect();
        store.put(&keys.into_iter().map(|key| record(&mut rng, key)).collect::<Vec<_>>())?;
        store.purge()
    };
    // The store begins at its cap, as one that has been running for a long time.
    for _ in 0..10 {
        overwrite(&mut store, KEYS / 10)?;
        store.settle(0)?;
    }
    let mut day = Day::default();
    for period in 0..DAYS * PERIODS {
        let swing = (1.0 - NIGHT_SHARE) / (1.0 + NIGHT_SHARE);
        let rate = 1.0 - swing * (std::f64::consts::TAU * period as f64 / PERIODS as f64).cos();
        let count = (rate * overwritten_per_day * KEYS as f64 / PERIODS as f64).round() as u64;
        overwrite(&mut store, count)?;
        NOW_MS.store((period + 1) * period_ms, Ordering::Relaxed);
        let (stored_bytes, moved_bytes) = (store.stored_bytes(), store.settle(now_ms())?);
        if period >= (DAYS - 1) * PERIODS {
            let half = usize::from((PERIODS / 4..3 * PERIODS / 4).contains(&(period % PERIODS)));
            day.written_bytes[half] += count * VALUE_BYTES as u64;
            day.moved_bytes[half] += moved_bytes;
            day.peak_stored_bytes = day.peak_stored_bytes.max(stored_bytes);
        }
    }
    Ok(day)
}

fn record(rng: &mut StdRng, key: u64) -> (Bytes, Bytes) {
    let mut value = vec![0; VALUE_BYTES];
    rng.fill_bytes(&mut value);
    (format!("key {key:06}").into(), value.into())
}
