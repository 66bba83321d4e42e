//! What happened when, and which operations and faults really overlapped.

use super::{CASE, Result, now_ms};
use crate::case::say;
use crate::harness::HarnessError;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

pub struct Journal {
    began: Instant,
    schedule: File,
    history: File,
    operation: RefCell<Option<String>>,
    fault: RefCell<Option<String>>,
    overlaps: RefCell<BTreeSet<String>>,
    ended_faults: Cell<u64>,
}

/// Formats a time of day as the logs of the processes do.
pub fn clock(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(chrono::DateTime::from_timestamp_millis);
    time.map_or("now".into(), |time| time.format("%H:%M:%S%.3f").to_string())
}

fn append(mut file: &File, text: impl Display) {
    if let Err(error) = file.write_all(format!("{} {text}\n", clock(now_ms())).as_bytes()) {
        say(CASE, format_args!("cannot write the journal: {error}"));
    }
}

impl Journal {
    pub fn create(dir: &Path) -> Result<Self> {
        let create = |name| File::create(dir.join(name)).map_err(HarnessError::io("creating the journal"));
        let (schedule, history) = (create("schedule.log")?, create("history.log")?);
        let (operation, fault, overlaps, ended_faults) = Default::default();
        Ok(Self { began: Instant::now(), schedule, history, operation, fault, overlaps, ended_faults })
    }

    /// Prints a line, and saves it in the schedule.
    pub fn note(&self, text: impl Display) {
        say(CASE, format_args!("{:>5.1} s  {text}", self.began.elapsed().as_secs_f64()));
        self.detail(text);
    }

    /// Saves a line in the schedule.
    pub fn detail(&self, text: impl Display) {
        append(&self.schedule, text);
    }

    /// Saves a call of a client.
    pub fn call(&self, text: impl Display) {
        append(&self.history, text);
    }

    /// Runs an operation, or one of its steps.
    pub async fn operation<T>(&self, name: &str, work: impl Future<Output = T>) -> T {
        self.note(name);
        self.during(&self.operation, name, work).await
    }

    /// Waits while a fault is in effect.
    pub async fn fault<T>(&self, name: &str, wait: impl Future<Output = T>) -> T {
        let result = self.during(&self.fault, name, wait).await;
        self.ended_faults.update(|count| count + 1);
        result
    }

    pub fn ended_faults(&self) -> u64 {
        self.ended_faults.get()
    }

    async fn during<T>(
        &self,
        slot: &RefCell<Option<String>>,
        name: &str,
        work: impl Future<Output = T>,
    ) -> T {
        let outer = slot.replace(Some(name.into()));
        if let (Some(operation), Some(fault)) = (&*self.operation.borrow(), &*self.fault.borrow()) {
            self.overlaps.borrow_mut().insert(format!("{operation}/{fault}"));
        }
        let result = work.await;
        slot.replace(outer);
        self.detail(format_args!("{name} has ended"));
        result
    }

    pub fn is_operating(&self) -> bool {
        self.operation.borrow().is_some()
    }

    pub fn overlaps(&self) -> Vec<String> {
        self.overlaps.borrow().iter().cloned().collect()
    }
}
