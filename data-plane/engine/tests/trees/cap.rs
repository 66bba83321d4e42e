//! Garbage collection at the lowest and the highest space amplification cap that a store accepts.

use crate::trees::space::{Store, VALUE_BYTES};
use crate::trees::world::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::{Duration, Instant};
use undb_engine::EngineOptions;
use undb_engine::gc::Throttle;

const KEYS: u64 = 1000;

fn capped(space_amplification_max: f64) -> EngineOptions {
    EngineOptions { space_amplification_max, ..options() }
}

fn loaded(cap: f64) -> (Store, StdRng) {
    let mut store = Store::new(World::with(capped(cap)));
    store.put(0..KEYS);
    (store, StdRng::seed_from_u64(1))
}

fn overwrite(store: &mut Store, rng: &mut StdRng, values: usize) {
    store.put((0..values).map(|_| rng.random_range(0..KEYS)));
}

#[test]
fn a_higher_cap_keeps_more_garbage_and_copies_less() {
    let [lowest, highest] = [1.3, 3.0].map(|cap| {
        let (mut store, mut rng) = loaded(cap);
        let (mut peak, mut moved_bytes) = (0f64, 0);
        for _ in 0..12 {
            overwrite(&mut store, &mut rng, 200);
            let report = store.settle(0);
            peak = peak.max(report.space_amplification);
            moved_bytes += report.moved_bytes;
        }
        assert!(((1.0 + cap) / 2.0..cap).contains(&peak), "a peak of {peak} with a cap of {cap}");
        store.check();
        moved_bytes
    });
    assert!(
        lowest > 4 * highest,
        "{lowest} bytes were copied at the lowest cap, and {highest} at the highest"
    );
}

#[test]
fn a_filling_disk_takes_back_the_garbage_of_the_highest_cap() {
    let (mut store, mut rng) = loaded(3.0);
    overwrite(&mut store, &mut rng, 1000);
    assert_eq!(store.settle(0).moved_bytes, 0);
    store.world.engine.set_free_bytes(100_000);
    let report = store.settle(0);
    assert!(report.space_amplification < 1.3, "{report:?}");
    store.check();
}

/// Time is simulated: a job takes as long as its copies do, and meanwhile writers write all that they may.
#[test]
fn writers_keep_going_while_a_store_shrinks_to_a_lowered_cap() {
    const COPY_BYTES_PER_S: u64 = 100 << 20;
    let (mut store, mut rng) = loaded(3.0);
    overwrite(&mut store, &mut rng, 1200);
    assert!(store.settle(0).space_amplification > 2.0);
    let Store { shard, model, world } = store;
    drop(shard);
    let mut store = Store { model, ..Store::new(world.reopen(capped(1.3))) };

    let throttle = Throttle::default();
    let throttled_jobs = (0..200).position(|_| {
        let report = store.world.engine.gc_step(0).expect("gc");
        if report.pressure < 1.0 {
            return true;
        }
        let seconds = report.moved_bytes as f64 / COPY_BYTES_PER_S as f64;
        // The throttle subtracts the time that was yielded, which is real time.
        let limit = throttle.collected(&report, Duration::from_secs_f64(seconds) + report.yielded);
        assert!(limit > COPY_BYTES_PER_S / 5, "writers get {limit} bytes a second after {report:?}");
        let bytes = (limit as f64 * seconds) as u64;
        throttle.reserve(bytes, Instant::now());
        overwrite(&mut store, &mut rng, bytes as usize / VALUE_BYTES);
        store.shard.flush().expect("flush");
        store.world.purge_to_durable(1, &**store.shard.tree()).expect("purge");
        while store.world.engine.maintain().expect("maintain") {}
        false
    });
    assert!(throttled_jobs.is_some_and(|jobs| jobs > 0), "{throttled_jobs:?}");
    let report = store.settle(0);
    assert!(report.space_amplification < 1.3, "{report:?}");
    assert_eq!(throttle.collected(&report, Duration::from_secs(1)), 0);
    store.check();
}
