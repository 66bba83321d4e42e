//! Gives each process a wall clock that a test can set. It needs a C compiler for `clock.c`.
//!
//! Monotonic clocks are not affected. A clock keeps its offset when its process restarts.

use crate::{Env, HarnessError, Ran, Result, ensure, temp_dir};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

const SOURCE: &str = include_str!("clock.c");

/// The wall clocks of several processes, by their names. A clone controls the same clocks.
#[derive(Clone)]
pub struct Clocks {
    dir: Arc<tempfile::TempDir>,
    names: Arc<Mutex<BTreeSet<String>>>,
}

impl Clocks {
    /// Compiles the library that the processes preload.
    pub fn build() -> Result<Self> {
        let dir = temp_dir(None)?;
        std::fs::write(dir.path().join("clock.c"), SOURCE).map_err(HarnessError::io("writing clock.c"))?;
        let args = ["-shared", "-fPIC", "-O2", "-o", "clock.so", "clock.c", "-ldl"];
        let built = Command::new("cc").args(args).current_dir(dir.path()).output();
        let built =
            Ran::from(built.map_err(HarnessError::io("running the C compiler cc (apt install gcc)"))?);
        ensure!(built.code == 0, "compiling clock.c failed with {built}");
        Ok(Self { dir: dir.into(), names: Arc::default() })
    }

    /// Returns the environment that gives a process its own clock. The clock is correct unless it has been set.
    pub fn env(&self, name: &str) -> Result<Env> {
        if !self.names.lock().contains(name) {
            self.set(name, 0)?;
        }
        Ok(vec![
            ("LD_PRELOAD".into(), self.dir.path().join("clock.so").into()),
            ("CLOCK_OFFSET_FILE".into(), self.file(name).into()),
        ])
    }

    /// Puts the clock of a process `seconds` ahead of the true time, before it starts or while it runs. 0 corrects it.
    pub fn set(&self, name: &str, seconds: i64) -> Result<()> {
        self.names.lock().insert(name.into());
        // The file must not be truncated, because the process has mapped it.
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(self.file(name));
        let written = file.and_then(|mut file| file.write_all(&seconds.to_ne_bytes()));
        written.map_err(HarnessError::io(format!("setting the clock of {name}")))
    }

    /// Sets every clock that exists so far.
    pub fn set_all(&self, seconds: i64) -> Result<()> {
        let names = self.names.lock().clone();
        names.iter().try_for_each(|name| self.set(name, seconds))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.offset"))
    }
}
