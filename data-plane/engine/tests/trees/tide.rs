//! A simulated day of tidal load: garbage collection does most of its copying off peak.

use crate::trees::space::Store;
use crate::trees::world::*;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

const KEYS: u64 = 6000;
const PERIODS: u64 = 144;
const PERIOD_MS: u64 = 10 * 60 * 1000;

/// The values written in a period: a sine from 4 at midnight to 18 at noon. Even the night fills a segment in half an hour, so the
/// store is never idle. A day overwrites a quarter of the keys.
fn writes(period: u64) -> u64 {
    (11.0 - 7.0 * (std::f64::consts::TAU * period as f64 / PERIODS as f64).cos()).round() as u64
}

#[test]
fn most_copying_happens_off_peak_and_the_cap_holds() {
    let (dir, log) = (fast_dir(), undb_log::LogOptions { segment_bytes: 16 << 10, ..log_options() });
    let world = World::open_with(Arc::new(undb_vfs::OsFs::default()), dir.path(), options(), log);
    let (mut store, mut rng) = (Store::new(world.expect("open")), rand::rngs::StdRng::seed_from_u64(1));
    store.put(0..KEYS);
    store.put((0..KEYS * 6 / 10).map(|_| rng.random_range(0..KEYS)));
    store.settle(0);
    // The store sees one peak, and the day from the next morning on is measured.
    let measured = PERIODS + PERIODS / 4;
    let (mut peak_bytes, mut off_peak_bytes) = (0, 0);
    for period in PERIODS / 4..measured + PERIODS {
        store.put((0..writes(period)).map(|_| rng.random_range(0..KEYS)));
        let report = store.settle((period + 1) * PERIOD_MS);
        if period >= measured {
            let is_peak = (PERIODS / 4..3 * PERIODS / 4).contains(&(period % PERIODS));
            *(if is_peak { &mut peak_bytes } else { &mut off_peak_bytes }) += report.moved_bytes;
            assert!(report.load > 0.1 && report.space_amplification < 1.6, "period {period}: {report:?}");
        }
    }
    // The twelve peak hours take 70 % of the writes.
    assert!(off_peak_bytes > 4 * peak_bytes, "{peak_bytes} bytes at peak, {off_peak_bytes} off peak");
    store.check();
}
