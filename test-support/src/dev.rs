//! `undb dev` as a child process.

use crate::{
    HarnessError, Process, Ran, Ready, Result, binary, command, must, temp_dir, undb, undb_fed,
    unused_address,
};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

const ANY_PORT: &str = "127.0.0.1:0";

/// A running `undb dev`. Its methods block, and panic if they fail.
pub struct Dev {
    /// Declared first, so that it is killed before its directory is removed.
    pub process: Process,
    pub api: String,
    pub resp: String,
    pub http: String,
    pub bolt: String,
    pub graph_http: String,
    pub console: String,
    /// The address of /metrics.
    pub admin: String,
    /// The line with which it reported that it is ready.
    pub ready: String,
    /// Holds the log.
    scratch: TempDir,
}

impl Dev {
    /// Starts on free ports, with its data in `dir`.
    pub fn start(dir: &Path) -> Self {
        Self::start_at(dir, [ANY_PORT; 3], &[])
    }

    /// Starts at the given API, Redis and HTTP addresses, with additional flags.
    pub fn start_at(dir: &Path, addresses: [&str; 3], flags: &[&str]) -> Self {
        Self::start_from(command(), dir, addresses, flags)
    }

    /// Like `start_at`, with a command whose environment the caller has set.
    pub fn start_from(mut program: Command, dir: &Path, addresses: [&str; 3], flags: &[&str]) -> Self {
        program.arg("dev").args(flags);
        must(Self::launch(program, Some(dir), addresses))
    }

    fn launch(mut command: Command, dir: Option<&Path>, addresses: [&str; 3]) -> Result<Self> {
        // A port that the kernel chose could be taken by another process before a restart.
        let [api, resp, http] =
            addresses.map(|address| if address == ANY_PORT { unused_address() } else { Ok(address.into()) });
        let (api, resp, http, scratch) = (api?, resp?, http?, temp_dir(None)?);
        command.arg("--dir").arg(dir.unwrap_or(&scratch.path().join("data")));
        command.args(["--api", &api, "--resp", &resp, "--http", &http]);
        // Other sites store the address of the link process. A port that `undb dev` has chosen is reserved only while it runs.
        let has_link_address = dir.is_some_and(|dir| dir.join("link-address").exists());
        if !has_link_address && command.get_args().all(|arg| arg != "--link") {
            command.args(["--link", &unused_address()?]);
        }
        let mut process = Process::from_command("dev", command, scratch.path(), Ready::Http(http));
        process.start()?;
        let (ready, log) = (process.wait_for_line("ready: ")?, process.log());
        let address = |start: &str, label: &str| {
            let rest = log.lines().find_map(|line| line.strip_prefix(start)?.split_once(label));
            rest.and_then(|(_, rest)| rest.split([',', ';', ' ', '/']).next()).unwrap_or_default().to_owned()
        };
        Ok(Self {
            process,
            api: address("ready:", "api "),
            resp: address("ready:", "redis "),
            http: address("ready:", "http://"),
            bolt: address("graphs:", "neo4j://"),
            graph_http: address("graphs:", "http://"),
            console: address("console:", "http://"),
            admin: address("metrics:", "http://"),
            ready,
            scratch,
        })
    }

    /// Shuts down gracefully, and starts again at the same addresses without additional flags.
    pub fn restart(mut self, dir: &Path) -> Self {
        self.shut_down();
        self.kill_and_restart(dir)
    }

    /// Like `restart`, with SIGKILL.
    pub fn kill_and_restart(mut self, dir: &Path) -> Self {
        self.process.kill();
        Self::start_at(dir, [&self.api, &self.resp, &self.http], &[])
    }

    /// Shuts down gracefully. The process must exit with code 0, and must have logged no error.
    pub fn stop(mut self) {
        self.shut_down();
    }

    fn shut_down(&mut self) {
        let (status, log) = (must(self.process.stop_blocking()), self.process.log());
        assert!(status.success(), "{status}\n{log}");
        // Tests that fill the disk or remove a store cause these errors.
        let is_expected = |line: &str| line.contains("disk full") || line.contains("was removed from");
        assert!(!log.lines().any(|line| line.contains("ERROR") && !is_expected(line)), "{log}");
    }

    /// Kills the process and removes `dir` when the returned child's standard input closes. A `Dev` in a static needs
    /// this, because it is never dropped.
    pub fn tie_to_process(&mut self, dir: &Path) -> Child {
        Command::new("sh")
            .args(["-c", r#"read -r end; kill -KILL "$0"; sleep 1; rm -rf "$1" "$2""#])
            .arg(self.process.id().expect("it runs").to_string())
            .args([dir, self.scratch.path()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a shell")
    }

    /// Runs a client command against this cluster.
    pub fn run(&self, args: &[&str]) -> Ran {
        undb(&[args, &["--endpoint", &self.api]].concat())
    }

    /// Like `run`, with standard input.
    pub fn run_fed(&self, args: &[&str], stdin: &[u8]) -> Ran {
        undb_fed(&[args, &["--endpoint", &self.api]].concat(), stdin)
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn good(&self, args: &[&str]) -> String {
        let ran = self.run(args);
        assert_eq!(ran.code, 0, "{args:?}: {}", ran.stderr);
        ran.text()
    }
}

/// A [`Dev`] whose data is in a temporary directory. It starts asynchronously, and returns errors.
pub struct TempDev(Dev);

impl TempDev {
    /// Starts on free ports, and waits until it is ready.
    pub async fn start() -> Result<Self> {
        Self::start_with(&[]).await
    }

    /// Like `start`, with additional flags.
    pub async fn start_with(flags: &[&str]) -> Result<Self> {
        let mut command = Command::new(binary()?);
        command.arg("dev").args(flags);
        let started = tokio::task::spawn_blocking(|| Dev::launch(command, None, [ANY_PORT; 3])).await;
        started.map_err(|error| HarnessError::Other(format!("starting undb dev: {error}")))?.map(Self)
    }

    /// Returns the address of the API.
    pub fn endpoint(&self) -> &str {
        &self.api
    }

    /// Returns the address for Redis clients.
    pub fn resp(&self) -> &str {
        &self.resp
    }

    /// Returns the address for HTTP clients.
    pub fn http(&self) -> &str {
        &self.http
    }

    /// Returns the directory that holds the log and `data`. A test may add its own files.
    pub fn dir(&self) -> &Path {
        self.scratch.path()
    }

    /// Kills the process, and returns its directory instead of removing it.
    pub fn keep(self) -> PathBuf {
        self.0.scratch.keep()
    }
}

impl std::ops::Deref for TempDev {
    type Target = Dev;

    fn deref(&self) -> &Dev {
        &self.0
    }
}

impl std::ops::DerefMut for TempDev {
    fn deref_mut(&mut self) -> &mut Dev {
        &mut self.0
    }
}
