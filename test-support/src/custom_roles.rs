//! Roles whose configuration files a test writes itself. For a complete cluster, use [`crate::Cluster`].

use crate::{Process, Ready, command, must, temp_dir};
use std::collections::BTreeMap;

/// What runs, by name: the role, or the role and a number as in `store-2`.
pub struct Roles {
    running: BTreeMap<String, Process>,
    dir: tempfile::TempDir,
}

impl Roles {
    pub fn new() -> Self {
        Self { running: BTreeMap::new(), dir: must(temp_dir(None)) }
    }

    /// The path of a file.
    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    /// Replaces a file as a whole, since processes may be reading it.
    pub fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.file("next"), text).expect("write");
        std::fs::rename(self.file("next"), self.file(name)).expect("rename");
        self.file(name)
    }

    /// Starts one with the configuration `NAME.toml`, in which `${TEST_DIR}` is the directory.
    pub fn start(&mut self, name: &str) {
        self.start_with(name, &[]);
    }

    /// The same with more in its environment.
    pub fn start_with(&mut self, name: &str, env: &[(&str, &str)]) {
        let role = name.split('-').next().unwrap_or(name);
        let mut command = command();
        command.args(["run", role, "--config", &self.file(&format!("{name}.toml"))]);
        command.env("TEST_DIR", self.dir.path()).envs(env.iter().copied());
        let mut process = Process::from_command(name, command, self.dir.path(), Ready::Started);
        must(process.start());
        self.running.insert(name.to_owned(), process);
    }

    /// Kills a process with SIGKILL.
    pub fn kill(&mut self, name: &str) {
        self.running.remove(name).expect("it runs").kill();
    }

    /// Returns a process that was started and has not been killed.
    pub fn process(&mut self, name: &str) -> &mut Process {
        self.running.get_mut(name).expect("it was started")
    }

    /// Returns the ID of a running process.
    pub fn id(&self, name: &str) -> u32 {
        self.running.get(name).and_then(Process::id).expect("it runs")
    }

    /// Sends a signal, such as `-STOP` or `-CONT`.
    pub fn signal(&self, name: &str, signal: &str) {
        must(self.running[name].signal(signal.trim_start_matches('-')));
    }

    /// Panics if a process has exited.
    pub fn all_run(&mut self) {
        must(self.running.values_mut().try_for_each(Process::check_running));
    }

    /// Everything that they have logged.
    pub fn logs(&self) -> String {
        self.running.keys().map(|name| format!("--- {name}\n{}\n", self.log(name))).collect()
    }

    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.file(&format!("{name}.log"))).unwrap_or_default()
    }
}

impl Default for Roles {
    fn default() -> Self {
        Self::new()
    }
}
