//! Roles as processes of their own, on files in a temporary directory. They end with it.

use super::command;
use std::collections::BTreeMap;
use std::fs::File;
use std::process::{Child, Stdio};

/// What runs, by name: the role, or the role and a number as in `store-2`.
pub struct Roles {
    running: BTreeMap<String, Child>,
    dir: tempfile::TempDir,
}

impl Roles {
    pub fn new() -> Self {
        Self { running: BTreeMap::new(), dir: tempfile::tempdir().expect("temp dir") }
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
        let log = File::options().create(true).append(true).open(self.file(&format!("{name}.log")));
        let process = command()
            .args(["run", role, "--config", &self.file(&format!("{name}.toml"))])
            .env("TEST_DIR", self.dir.path())
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stderr(log.expect("a log"))
            .spawn();
        self.running.insert(name.to_owned(), process.expect("the binary runs"));
    }

    /// As a machine that fails would.
    pub fn kill(&mut self, name: &str) {
        let mut process = self.running.remove(name).expect("it runs");
        process.kill().expect("killed");
        process.wait().expect("ended");
    }

    /// `-STOP` or `-CONT`.
    pub fn signal(&self, name: &str, signal: &str) {
        let pid = self.running[name].id().to_string();
        assert!(
            std::process::Command::new("kill").args([signal, &pid]).status().expect("kill runs").success()
        );
    }

    /// Fails, with its log, if one has ended by itself.
    pub fn all_run(&mut self) {
        let ended = self.running.iter_mut().find_map(|(name, process)| {
            let status = process.try_wait().expect("a child")?;
            Some((name.clone(), status))
        });
        if let Some((name, status)) = ended {
            panic!("{name} has ended, {status}:\n{}", self.log(&name));
        }
    }

    /// Everything that they have logged.
    pub fn logs(&self) -> String {
        self.running.keys().map(|name| format!("--- {name}\n{}\n", self.log(name))).collect()
    }

    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.file(&format!("{name}.log"))).unwrap_or_default()
    }
}

impl Drop for Roles {
    fn drop(&mut self) {
        for process in self.running.values_mut() {
            let _already_ended = process.kill();
            let _already_waited = process.wait();
        }
    }
}
