//! What is done with one engine, and measured.
//!
//! ```text
//! load    every key once, by all threads: its first tenth, the middle, its last tenth
//! settle  until nothing more is written
//! mixed   reads and overwrites 1:1, Zipf 0.99, until the data is overwritten as often as asked for
//! settle
//! scan    100 records with their values at a time, by one thread
//! ```

use super::clock::now;
use super::job::{Figures, Job, Line, Phase, Progress};
use super::mixed::Mixed;
use super::peer::Engine;
use super::usage::{memory_peak_bytes, written_bytes};
use crate::Result;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use undb_load::{Latencies, Tally, name, value};

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// An engine that writes less in this time has settled.
const SETTLE_EVERY: Duration = Duration::from_secs(2);
const SETTLED_BYTES: u64 = 1 << 20;
const SCAN_FOR: Duration = Duration::from_secs(3);
const SCAN_TURNS: u32 = 4;
const SCAN_RECORDS: usize = 100;

/// Runs all phases.
pub fn run(job: &Job, engine: &dyn Engine, tell: &(dyn Fn(Line) + Sync)) -> Result<Figures> {
    let bench = Bench { job, engine, tell, settle_every: SETTLE_EVERY, scan_for: SCAN_FOR };
    let mut figures = bench.load()?;
    bench.settle()?;
    bench.mixed(&mut figures)?;
    figures.scan_kops_per_s = bench.scan(figures.keys)? / 1e3;
    figures.memory_peak_bytes = memory_peak_bytes()?;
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
            let running: Vec<_> = (0..self.job.threads as u64).map(spawn).collect();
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
        let took = self.threads(keys.start, step, watch)?;
        Ok((done() - keys.start, took))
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
        let mut watch = || -> Result<()> {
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
        let took = self.threads(figures.keys, |rng| mixed.step(rng), &mut watch)?;
        watch()?;
        all.add(new);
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
    }

    impl Engine for Map {
        fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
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

    fn load_and_mix(job: &Job, keeps: usize) -> Result<Figures> {
        let engine = Map { records: Mutex::default(), keeps };
        let (settle_every, scan_for) = (Duration::ZERO, Duration::from_millis(1));
        let bench = Bench { job, engine: &engine, tell: &|_| {}, settle_every, scan_for };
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
    fn an_engine_that_loses_a_record_gets_no_figures() {
        let error = load_and_mix(&job(600), 500).expect_err("half is lost").to_string();
        assert!(error.contains("wrong answer"), "{error}");
    }

    #[test]
    fn without_time_for_one_record_there_are_no_figures() {
        assert!(load_and_mix(&job(0), usize::MAX).expect_err("no time").to_string().contains("limit"));
    }
}
