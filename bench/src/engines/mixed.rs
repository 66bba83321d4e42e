//! The mixed phase as its threads and its watcher share it: what is done next, and what has been measured so far.

use super::clock::now;
use super::job::{Job, Sample};
use super::peer::Engine;
use super::usage::written_bytes;
use crate::Result;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use undb_load::{Tally, Zipf, name, value};

/// Fails unless a get found a value of the size that was written.
pub fn check_found(key: &Bytes, found: Option<usize>, value_bytes: usize) -> Result<()> {
    if found != Some(value_bytes) {
        return Err(format!("wrong answer: {key:?} has {found:?} bytes, not {value_bytes}").into());
    }
    Ok(())
}

/// Bytes written to the disk, and bytes of the keys and values that caused those writes.
#[derive(Clone, Copy, Default)]
pub struct WriteTotals {
    disk_bytes: u64,
    user_bytes: u64,
}

impl WriteTotals {
    /// Returns `None` if no record was written since `earlier`.
    pub fn amplification_since(self, earlier: Self) -> Option<f64> {
        let disk_bytes = self.disk_bytes.saturating_sub(earlier.disk_bytes);
        let user_bytes = self.user_bytes.saturating_sub(earlier.user_bytes);
        (user_bytes > 0).then(|| disk_bytes as f64 / user_bytes as f64)
    }
}

pub struct Mixed<'a> {
    job: &'a Job,
    engine: &'a dyn Engine,
    keys: u64,
    zipf: Zipf,
    started: Instant,
    /// Bytes that the process had written to disks when the phase began.
    before_bytes: u64,
    /// Records overwritten.
    written: AtomicU64,
    /// What `news` has not taken yet.
    fresh: Mutex<Tally>,
}

impl<'a> Mixed<'a> {
    /// Begins now, with so many keys loaded.
    pub fn begin(job: &'a Job, engine: &'a dyn Engine, keys: u64) -> Result<Self> {
        let (zipf, fresh) = (Zipf::new(keys), Mutex::new(Tally::default()));
        let (before_bytes, written, started) = (written_bytes()?, AtomicU64::new(0), now());
        Ok(Self { job, engine, keys, zipf, started, before_bytes, written, fresh })
    }

    /// One read or one write; true when there is more to do.
    pub fn step(&self, rng: &mut SmallRng) -> Result<bool> {
        let (key, value_bytes) = (name(self.zipf.next(rng)), self.job.value_bytes as usize);
        if rng.random_bool(0.5) {
            let began = now();
            let found = self.engine.get(&key)?;
            let took = now() - began;
            self.fresh.lock().read.saturating_record(took.as_micros() as u64);
            check_found(&key, found, value_bytes)?;
        } else {
            let value = value(value_bytes, rng);
            let began = now();
            self.engine.put(key, value)?;
            let took = now() - began;
            self.fresh.lock().write.saturating_record(took.as_micros() as u64);
            self.written.fetch_add(1, Ordering::Relaxed);
        }
        Ok(self.share_done() < 1.0)
    }

    /// Of its writes or of its time, whichever is more.
    pub fn share_done(&self) -> f64 {
        let of_time = (now() - self.started).as_secs_f64() / self.job.mixed_limit_s as f64;
        of_time.max(self.written() as f64 / self.wanted().max(1) as f64)
    }

    /// Records overwritten so far.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Records to overwrite.
    pub fn wanted(&self) -> u64 {
        (self.keys as f64 * self.job.overwrite).ceil() as u64
    }

    /// What was measured since the last call.
    pub fn news(&self) -> Tally {
        std::mem::take(&mut *self.fresh.lock())
    }

    /// This moment, with what was measured since the last one.
    pub fn sample(&self, new: &Tally) -> Result<Sample> {
        Ok(Sample {
            at_s: (now() - self.started).as_secs_f64(),
            write_p99_ms: new.write.value_at_quantile(0.99) as f64 / 1e3,
            write_amplification: self.write_amplification()?,
            space_amplification: self.space_amplification(),
        })
    }

    /// Returns what has been written since the phase began.
    pub fn totals(&self) -> Result<WriteTotals> {
        let disk_bytes = written_bytes()?.saturating_sub(self.before_bytes);
        Ok(WriteTotals { disk_bytes, user_bytes: self.written() * self.job.record_bytes() })
    }

    pub fn write_amplification(&self) -> Result<f64> {
        Ok(self.totals()?.amplification_since(WriteTotals::default()).unwrap_or(0.0))
    }

    pub fn space_amplification(&self) -> f64 {
        self.engine.disk_bytes(self.job) as f64 / (self.keys * self.job.record_bytes()) as f64
    }
}
