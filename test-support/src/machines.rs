//! Gives each process a machine whose wall clock, disk syncs and memory size a test can set. It needs a C compiler for `machine.c`.
//!
//! A machine keeps its state when its process restarts.

use crate::{Env, HarnessError, Ran, Result, ensure, temp_dir};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const SOURCE: &str = include_str!("machine.c");
/// The positions of the fields in `struct machine`.
const CLOCK_AT: u64 = 0;
const SYNCS_AT: u64 = 8;

/// How the calls `fsync` and `fdatasync` of a process behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncs {
    Sound,
    Slow(Duration),
    /// They wait until this setting changes.
    Hung,
    /// They return `EIO`.
    Failing,
}

/// The machines of several processes, by their names. A clone controls the same machines.
#[derive(Clone)]
pub struct Machines {
    dir: Arc<tempfile::TempDir>,
    names: Arc<Mutex<BTreeSet<String>>>,
}

impl Machines {
    /// Compiles the library that the processes preload.
    pub fn build() -> Result<Self> {
        let dir = temp_dir(None)?;
        std::fs::write(dir.path().join("machine.c"), SOURCE)
            .map_err(HarnessError::io("writing machine.c"))?;
        let args = ["-shared", "-fPIC", "-O2", "-o", "machine.so", "machine.c", "-ldl"];
        let built = Command::new("cc").args(args).current_dir(dir.path()).output();
        let built =
            Ran::from(built.map_err(HarnessError::io("running the C compiler cc (apt install gcc)"))?);
        ensure!(built.code == 0, "compiling machine.c failed with {built}");
        Ok(Self { dir: dir.into(), names: Arc::default() })
    }

    /// Returns the environment that gives a process its own machine. The machine is like the real one unless it has been changed.
    pub fn env(&self, name: &str) -> Result<Env> {
        if !self.names.lock().contains(name) {
            self.set_clock(name, 0)?;
        }
        Ok(vec![
            ("LD_PRELOAD".into(), self.dir.path().join("machine.so").into()),
            ("MACHINE_FILE".into(), self.file(name, "machine").into()),
            ("MEMINFO_FILE".into(), self.file(name, "meminfo").into()),
        ])
    }

    /// Puts the clock of a process `seconds` ahead of the true time, before it starts or while it runs. 0 corrects it.
    pub fn set_clock(&self, name: &str, seconds: i64) -> Result<()> {
        self.write(name, CLOCK_AT, &[seconds])
    }

    /// Sets every clock that exists so far.
    pub fn set_all_clocks(&self, seconds: i64) -> Result<()> {
        let names = self.names.lock().clone();
        names.iter().try_for_each(|name| self.set_clock(name, seconds))
    }

    /// Changes the syncs of a process, before it starts or while it runs.
    pub fn set_syncs(&self, name: &str, syncs: Syncs) -> Result<()> {
        let delay_ms = match syncs {
            Syncs::Sound | Syncs::Failing => 0,
            Syncs::Slow(delay) => delay.as_millis() as i64,
            Syncs::Hung => -1,
        };
        self.write(name, SYNCS_AT, &[delay_ms, (syncs == Syncs::Failing).into()])
    }

    /// Sets the memory to which a process fits its budgets when it starts. Nothing stops it from using more.
    pub fn set_memory(&self, name: &str, bytes: u64) -> Result<()> {
        let written = std::fs::write(self.file(name, "meminfo"), format!("MemTotal: {} kB\n", bytes >> 10));
        written.map_err(HarnessError::io(format!("setting the memory of {name}")))
    }

    fn write(&self, name: &str, at: u64, fields: &[i64]) -> Result<()> {
        self.names.lock().insert(name.into());
        let bytes: Vec<u8> = fields.iter().flat_map(|field| field.to_ne_bytes()).collect();
        // The file must not be truncated, because the process has mapped it.
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).open(self.file(name, "machine"));
        let written = file.and_then(|file| file.write_all_at(&bytes, at));
        written.map_err(HarnessError::io(format!("changing the machine of {name}")))
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.{extension}"))
    }
}
