//! What is done with one engine, and measured.
//!
//! ```text
//! load    every key once, by all threads: its first tenth, the middle, its last tenth
//! warm-up overwrites only, Zipf 0.99, not measured
//! settle  until nothing more is written
//! mixed   reads and overwrites 1:1, Zipf 0.99, until the data is overwritten as often as asked for
//! settle
//! read    gets only, Zipf 0.99: first to fill the caches, then counted
//! scan    100 records with their values at a time, by one thread
//! ```

use super::clock::now;
use super::flash::{self, Recorder};
use super::job::{Figures, Job, Line, Phase, Progress};
use super::mixed::{Mixed, check_found};
use super::peer::Engine;
use super::read_only::ReadCounters;
use super::usage::{memory_peak_bytes, written_bytes};
use crate::Result;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use undb_load::{Latencies, Tally, Zipf, name, value};

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// An engine that writes less in this time has settled.
const SETTLE_EVERY: Duration = Duration::from_secs(2);
const SETTLED_BYTES: u64 = 1 << 20;
const SCAN_FOR: Duration = Duration::from_secs(3);
const SCAN_TURNS: u32 = 4;
const SCAN_RECORDS: usize = 100;
/// Each phase has its own salts, so that it does not draw the keys of another phase again.
const WARM_UP_SALT: u64 = 1 << 56;
const CACHE_FILL_SALT: u64 = 2 << 56;
const READ_SALT: u64 = 3 << 56;
/// These gets reach more than a third of the keys, which is more than the cache tier holds.
const CACHE_FILL_GETS_PER_KEY: u64 = 3;

/// Runs all phases.
pub fn run(job: &Job, engine: &dyn Engine, tell: &(dyn Fn(Line) + Sync)) -> Result<Figures> {
    let bench = Bench { job, engine, tell, settle_every: SETTLE_EVERY, scan_for: SCAN_FOR };
    let mut figures = bench.load()?;
    bench.warm_up(&mut figures)?;
    bench.settle()?;
    let recorded = || engine.recorder().map(Recorder::take).unwrap_or_default();
    let mut changes = recorded();
    let measured_from = changes.len();
    bench.mixed(&mut figures)?;
    changes.extend(recorded());
    bench.read_only(&mut figures)?;
    figures.scan_kops_per_s = bench.scan(figures.keys)? / 1e3;
    figures.memory_peak_bytes = memory_peak_bytes()?;
    let user_bytes = figures.write.count * job.record_bytes();
    figures.flash_model = flash::model(&job.erase_units, &changes, measured_from, user_bytes);
    Ok(figures)
}

struct Bench<'a> {
    job: &'a Job,
    engine: &'a dyn Engine,
    tell: &'a (dyn Fn(Line) + Sync),
    settle_every: Duration,
    scan_for: Duration,
}

impl Bench<'_> {
    /// Other engines may have their turn before this returns.
    fn progress(&self, phase: Phase, share: f64) {
        (self.tell)(Line::Progress(Progress { phase, per_mille: (share.min(1.0) * 1000.0) as u64 }));
    }

    fn rng(&self, salt: u64) -> SmallRng {
        SmallRng::seed_from_u64(self.job.seed ^ salt.wrapping_mul(0x9E37_79B9_7F4A_7C15))
    }

    fn limit(&self) -> Duration {
        Duration::from_secs(self.job.limit_s)
    }

    /// Every thread takes steps until one says that there is no more, or one fails. `watch` is called meanwhile.
    /// Answers how many seconds that took.
    fn threads(
        &self,
        threads: usize,
        salt: u64,
        step: impl Fn(&mut SmallRng) -> Result<bool> + Sync,
        mut watch: impl FnMut() -> Result<()>,
    ) -> Result<f64> {
        let (started, failed) = (now(), AtomicBool::new(false));
        let work = |mut rng: SmallRng| -> Result<()> {
            while !failed.load(Ordering::Relaxed) {
                if !step(&mut rng)? {
                    break;
                }
            }
            Ok(())
        };
        let (at_work, all_done) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let spawn = |thread: u64| {
                let (rng, at_work, work, failed) = (self.rng(salt + thread), at_work.clone(), &work, &failed);
                scope.spawn(move || {
                    let _at_work = at_work;
                    work(rng).inspect_err(|_| failed.store(true, Ordering::Relaxed))
                })
            };
            let running: Vec<_> = (0..threads as u64).map(spawn).collect();
            drop(at_work);
            let mut watched = Ok(());
            while all_done.recv_timeout(SAMPLE_EVERY) == Err(RecvTimeoutError::Timeout) && watched.is_ok() {
                watched = watch().inspect_err(|_| failed.store(true, Ordering::Relaxed));
            }
            let took = (now() - started).as_secs_f64();
            for thread in running {
                thread.join().expect("a panic has ended the process")?;
            }
            watched.map(|()| took)
        })
    }

    fn load(&self) -> Result<Figures> {
        self.progress(Phase::Load, 0.0);
        let keys = self.job.keys();
        let (tenth, until) = (keys / 10, now() + self.limit());
        let parts = [0..tenth, tenth..keys - tenth, keys - tenth..keys];
        let (mut loaded, mut seconds, mut rates) = (0, 0.0, Vec::new());
        for part in parts {
            let (done, took) = self.load_part(part.clone(), until)?;
            loaded += done;
            seconds += took;
            rates.push(done as f64 / took);
            if loaded < part.end {
                break;
            }
        }
        let is_cut = loaded < keys;
        Ok(Figures {
            keys: loaded,
            is_cut,
            load_mb_per_s: (loaded * self.job.record_bytes()) as f64 / 1e6 / seconds,
            rate_kept: (!is_cut).then(|| rates[2] / rates[0]),
            ..Figures::default()
        })
    }

    /// Writes these keys, as far as time allows: how many, and in how many seconds.
    fn load_part(&self, keys: Range<u64>, until: Instant) -> Result<(u64, f64)> {
        let next = AtomicU64::new(keys.start);
        let step = |rng: &mut SmallRng| -> Result<bool> {
            if now() >= until {
                return Ok(false);
            }
            let key = next.fetch_add(1, Ordering::Relaxed);
            if key < keys.end {
                self.engine.put(name(key), value(self.job.value_bytes as usize, rng))?;
            }
            Ok(key < keys.end)
        };
        let done = || next.load(Ordering::Relaxed).min(keys.end);
        let watch = || -> Result<()> {
            let of_time = 1.0 - (until - now()).div_duration_f64(self.limit());
            self.progress(Phase::Load, of_time.max(done() as f64 / self.job.keys() as f64));
            Ok(())
        };
        let took = self.threads(self.job.load_threads, keys.start, step, watch)?;
        Ok((done() - keys.start, took))
    }

    /// Runs an operation `count` times, or until the time limit, and returns how often it ran. `watch` gets the share that is done.
    fn repeat(
        &self,
        threads: usize,
        salt: u64,
        count: u64,
        operation: impl Fn(&mut SmallRng) -> Result<()> + Sync,
        watch: impl Fn(f64),
    ) -> Result<u64> {
        let (begun, until) = (AtomicU64::new(0), now() + self.limit());
        let step = |rng: &mut SmallRng| -> Result<bool> {
            if now() >= until || begun.fetch_add(1, Ordering::Relaxed) >= count {
                return Ok(false);
            }
            operation(rng).map(|()| true)
        };
        let done = || begun.load(Ordering::Relaxed).min(count);
        self.threads(threads, salt, step, || {
            watch(done() as f64 / count.max(1) as f64);
            Ok(())
        })?;
        Ok(done())
    }

    fn warm_up(&self, figures: &mut Figures) -> Result<()> {
        let writes = (figures.keys as f64 * self.job.warm_up).ceil() as u64;
        if writes == 0 {
            return Ok(());
        }
        let progress = |share: f64| self.progress(Phase::WarmUp, share);
        progress(0.0);
        let zipf = Zipf::new(figures.keys);
        let put = |rng: &mut SmallRng| {
            self.engine.put(name(zipf.next(rng)), value(self.job.value_bytes as usize, rng))
        };
        figures.is_cut |= self.repeat(self.job.load_threads, WARM_UP_SALT, writes, put, progress)? < writes;
        Ok(())
    }

    /// Waits until the engine writes nothing more, but not for ever.
    fn settle(&self) -> Result<()> {
        let until = now() + self.limit();
        let mut before = written_bytes()?;
        while now() < until {
            std::thread::sleep(self.settle_every);
            let after = written_bytes()?;
            if after.saturating_sub(before) < SETTLED_BYTES {
                break;
            }
            before = after;
        }
        Ok(())
    }

    fn mixed(&self, figures: &mut Figures) -> Result<()> {
        if figures.keys == 0 {
            return Err("not one record was written within the limit".into());
        }
        self.progress(Phase::Mixed, 0.0);
        let mixed = Mixed::begin(self.job, self.engine, figures.keys)?;
        let (mut all, mut new, mut peak) = (Tally::default(), Tally::default(), 0f64);
        let mut half = None;
        let mut watch = || -> Result<()> {
            if half.is_none() && mixed.share_done() >= 0.5 {
                half = Some(mixed.totals()?);
            }
            peak = peak.max(mixed.space_amplification());
            new.add(mixed.news());
            // Writes that all wait must not pass for fast ones.
            if !new.write.is_empty() {
                (self.tell)(Line::Sample(mixed.sample(&new)?));
                all.add(std::mem::take(&mut new));
            }
            self.progress(Phase::Mixed, mixed.share_done());
            Ok(())
        };
        let took = self.threads(self.job.threads, figures.keys, |rng| mixed.step(rng), &mut watch)?;
        watch()?;
        all.add(new);
        let end = mixed.totals()?;
        figures.write_amplification_second_half = half.and_then(|half| end.amplification_since(half));
        self.settle()?;
        figures.overwritten = mixed.written() as f64 / figures.keys as f64;
        figures.is_cut |= mixed.written() < mixed.wanted();
        figures.mixed_kops_per_s = (all.read.len() + all.write.len()) as f64 / took / 1e3;
        figures.write_amplification = mixed.write_amplification()?;
        figures.space_amplification_end = mixed.space_amplification();
        figures.space_amplification_peak = peak.max(figures.space_amplification_end);
        figures.read = Latencies::from(&all.read);
        figures.write = Latencies::from(&all.write);
        Ok(())
    }

    fn read_only(&self, figures: &mut Figures) -> Result<()> {
        let wanted = (figures.keys as f64 * self.job.read_only).ceil() as u64;
        if wanted == 0 {
            return Ok(());
        }
        let progress = |share: f64| self.progress(Phase::Read, share);
        progress(0.0);
        let (zipf, threads) = (Zipf::new(figures.keys), self.job.threads);
        let get = |rng: &mut SmallRng| -> Result<()> {
            let key = name(zipf.next(rng));
            check_found(&key, self.engine.get(&key)?, self.job.value_bytes as usize)
        };
        let fill = CACHE_FILL_GETS_PER_KEY * figures.keys;
        figures.is_cut |= self.repeat(threads, CACHE_FILL_SALT, fill, get, progress)? < fill;
        let (before, started) = (ReadCounters::read(&self.job.dir)?, now());
        // IMPORTANT: reporting progress would give other engines a turn, and the device would count their reads too.
        let gets = self.repeat(threads, READ_SALT, wanted, get, |_| {})?;
        let seconds = (now() - started).as_secs_f64();
        let counted = ReadCounters::read(&self.job.dir)?.since(before);
        figures.read_only = Some(counted.figures(self.job, gets, seconds));
        figures.is_cut |= gets < wanted;
        Ok(())
    }

    /// Records a second.
    fn scan(&self, keys: u64) -> Result<f64> {
        let (started, mut rng, mut read) = (now(), self.rng(keys + 1), 0);
        for turn in 0..SCAN_TURNS {
            self.progress(Phase::Scan, f64::from(turn) / f64::from(SCAN_TURNS));
            let until = now() + self.scan_for / SCAN_TURNS;
            while now() < until {
                read += self.engine.scan(&name(rng.random_range(0..keys)), SCAN_RECORDS)?;
            }
        }
        // Its files are deleted when the others are through too.
        self.progress(Phase::Scan, 1.0);
        Ok(read as f64 / (now() - started).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use parking_lot::Mutex;
    use std::collections::BTreeMap;

    /// Loses every write after so many.
    struct Map {
        records: Mutex<BTreeMap<Bytes, usize>>,
        keeps: usize,
        puts: AtomicU64,
    }

    impl Map {
        fn new(keeps: usize) -> Self {
            Self { records: Mutex::default(), keeps, puts: AtomicU64::new(0) }
        }
    }

    impl Engine for Map {
        fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
            self.puts.fetch_add(1, Ordering::Relaxed);
            let mut records = self.records.lock();
            if records.len() < self.keeps {
                records.insert(key, value.len());
            }
            Ok(())
        }

        fn get(&self, key: &Bytes) -> Result<Option<usize>> {
            Ok(self.records.lock().get(key).copied())
        }

        fn scan(&self, from: &Bytes, records: usize) -> Result<usize> {
            Ok(self.records.lock().range(from.clone()..).take(records).count())
        }
    }

    fn job(limit_s: u64) -> Job {
        Job { value_bytes: 76, data_bytes: 100_000, limit_s, ..Job::example() }
    }

    fn bench<'a>(job: &'a Job, engine: &'a Map) -> Bench<'a> {
        let (settle_every, scan_for) = (Duration::ZERO, Duration::from_millis(1));
        Bench { job, engine, tell: &|_| {}, settle_every, scan_for }
    }

    fn load_and_mix(job: &Job, keeps: usize) -> Result<Figures> {
        let engine = Map::new(keeps);
        let bench = bench(job, &engine);
        let mut figures = bench.load()?;
        assert_eq!(engine.records.lock().len() as u64, figures.keys.min(keeps as u64));
        bench.mixed(&mut figures)?;
        assert!(bench.scan(figures.keys)? > 0.0);
        Ok(figures)
    }

    #[test]
    fn every_key_is_loaded_and_the_data_overwritten_as_often_as_asked_for() {
        let figures = load_and_mix(&job(600), usize::MAX).expect("measured");
        assert_eq!((figures.keys, figures.is_cut), (1000, false));
        assert!((2.0..2.1).contains(&figures.overwritten), "{}", figures.overwritten);
        assert_eq!(figures.write.count, (figures.overwritten * 1000.0).round() as u64);
        assert!(figures.rate_kept.is_some() && figures.read.count > 0);
    }

    #[test]
    fn the_warm_up_is_written_but_not_measured() -> Result<()> {
        let job = Job { warm_up: 1.5, overwrite: 0.25, threads: 1, ..job(600) };
        let engine = Map::new(usize::MAX);
        let bench = bench(&job, &engine);
        let mut figures = bench.load()?;
        bench.warm_up(&mut figures)?;
        bench.mixed(&mut figures)?;
        assert_eq!(engine.puts.load(Ordering::Relaxed), 1000 + 1500 + 250);
        assert_eq!((figures.write.count, figures.is_cut), (250, false));
        Ok(())
    }

    #[test]
    fn a_warm_up_that_hits_the_limit_marks_the_row() -> Result<()> {
        let (job, engine) = (Job { warm_up: 1.0, ..job(0) }, Map::new(usize::MAX));
        let mut figures = Figures { keys: 1000, ..Figures::default() };
        bench(&job, &engine).warm_up(&mut figures)?;
        assert!(figures.is_cut);
        Ok(())
    }

    #[test]
    fn the_read_only_phase_writes_nothing_and_checks_its_answers() -> Result<()> {
        let (job, engine) = (Job { read_only: 0.5, ..job(600) }, Map::new(usize::MAX));
        let bench = bench(&job, &engine);
        let mut figures = bench.load()?;
        bench.read_only(&mut figures)?;
        assert_eq!(figures.read_only.map(|reads| reads.gets), Some(500));
        assert_eq!(engine.puts.load(Ordering::Relaxed), 1000);
        engine.records.lock().clear();
        assert!(bench.read_only(&mut figures).is_err());
        Ok(())
    }

    #[test]
    fn an_engine_that_loses_a_record_gets_no_figures() {
        let error = load_and_mix(&job(600), 500).expect_err("half is lost").to_string();
        assert!(error.contains("wrong answer"), "{error}");
    }

    #[test]
    fn without_time_for_one_record_there_are_no_figures() {
        assert!(load_and_mix(&job(0), usize::MAX).expect_err("no time").to_string().contains("limit"));
    }
}
