//! One child process: started, asked whether it is ready, killed, started again.

use super::{HarnessError, PATIENCE, Poll, Result, http};
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::net::TcpStream;

const TAIL_BYTES: u64 = 2000;

/// How to see that a process is ready.
#[derive(Clone, Debug)]
pub enum Ready {
    /// `GET /readyz` at HOST:PORT answers 200.
    Http(String),
    /// HOST:PORT accepts connections.
    Accepts(String),
    /// It counts as ready as soon as it runs.
    Started,
}

/// Environment variables.
pub type Env = Vec<(OsString, OsString)>;

/// A child process that can be started again and again.
#[derive(Debug)]
pub struct Process {
    /// For people, and the name of its log file.
    pub name: String,
    command: Command,
    log: PathBuf,
    ready: Ready,
    child: Option<Child>,
}

impl Process {
    /// Not started yet. Its output is appended to `dir/NAME.log`.
    pub fn new(name: &str, program: &Path, args: Vec<String>, dir: &Path, ready: Ready) -> Process {
        let mut command = Command::new(program);
        command.args(args);
        Self::from_command(name, command, dir, ready)
    }

    /// Like `new`, for a command that the caller has prepared.
    pub fn from_command(name: &str, command: Command, dir: &Path, ready: Ready) -> Process {
        Process { name: name.into(), command, log: dir.join(format!("{name}.log")), ready, child: None }
    }

    /// With these variables beside those of this process.
    pub fn env(mut self, env: Env) -> Process {
        self.command.envs(env);
        self
    }

    /// Kills it, and starts another program with the same arguments; does not wait.
    pub fn start_as(&mut self, program: &Path, env: Env) -> Result<()> {
        self.kill();
        let mut command = Command::new(program);
        command.args(self.command.get_args()).envs(env);
        self.command = command;
        self.start()
    }

    /// Starts it; does not wait.
    pub fn start(&mut self) -> Result<()> {
        let what = format!("starting {}", self.name);
        let open = OpenOptions::new().create(true).append(true).open(&self.log);
        let out = open.map_err(HarnessError::io(what.clone()))?;
        let err = out.try_clone().map_err(HarnessError::io(what.clone()))?;
        let command = self.command.stdin(Stdio::null()).stdout(out).stderr(err);
        self.child = Some(command.spawn().map_err(HarnessError::io(what))?);
        Ok(())
    }

    /// Waits until it is ready.
    pub async fn wait_ready(&mut self) -> Result<()> {
        self.wait_ready_within(PATIENCE).await
    }

    /// Like `wait_ready`, with another time limit.
    pub async fn wait_ready_within(&mut self, patience: Duration) -> Result<()> {
        let poll = Poll::new(&self.name).within(patience);
        loop {
            self.check_running()?;
            if self.is_ready().await {
                return Ok(());
            }
            self.pause(&poll, "is not ready").await?;
        }
    }

    /// Blocks until the log has a complete line that begins with `start`, and returns that line.
    pub fn wait_for_line(&mut self, start: &str) -> Result<String> {
        let found = Poll::new(format!("the line {start:?}")).within(2 * PATIENCE).run_blocking(|| {
            let log = self.log();
            let line = log.split_inclusive('\n').find(|line| line.starts_with(start) && line.ends_with('\n'));
            match (line, self.check_running()) {
                (Some(line), _) => Ok(Ok(line.trim_end().to_owned())),
                (None, Err(exited)) => Ok(Err(exited)),
                (None, Ok(())) => Err(self.failed("has not printed it")),
            }
        });
        found?
    }

    /// Pauses a wait. If its time is up, the error includes the end of the log.
    async fn pause(&self, poll: &Poll, problem: &str) -> Result<()> {
        poll.pause(problem).await.map_err(|_| self.failed(problem))
    }

    /// Fails if the process has exited without being killed or stopped.
    pub fn check_running(&mut self) -> Result<()> {
        self.ended().map_or(Ok(()), |status| Err(self.failed(&format!("ended with {status}"))))
    }

    /// Blocks until the process has exited, and returns its exit status.
    pub fn wait_for_exit(&mut self) -> Result<ExitStatus> {
        let exited = || self.exit_status().ok_or_else(|| self.failed("does not end"));
        let status = Poll::new("a process to exit").run_blocking(exited)?;
        self.child = None;
        Ok(status)
    }

    /// Returns everything that the process has printed, including its earlier runs.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns a page of the port that serves `/readyz`, if the status is 200.
    pub async fn page(&self, path: &str) -> Option<String> {
        let Ready::Http(address) = &self.ready else { return None };
        tokio::time::timeout(PATIENCE, http(address, &format!("GET {path}"), "")).await.ok()?.ok()
    }

    /// Asks once.
    pub async fn is_ready(&self) -> bool {
        let asked = async {
            match &self.ready {
                Ready::Started => self.child.is_some(),
                Ready::Accepts(address) => TcpStream::connect(address).await.is_ok(),
                Ready::Http(_) => self.page("/readyz").await.is_some(),
            }
        };
        tokio::time::timeout(Duration::from_secs(2), asked).await.unwrap_or(false)
    }

    /// The sum of a counter over all its labels, or with those that `name` has. None: the process does not answer.
    pub async fn counter(&self, name: &str) -> Option<u64> {
        let page = self.page("/metrics").await?;
        let lines = page
            .lines()
            .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' '])));
        lines.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
    }

    /// True while the process runs.
    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.ended().is_none()
    }

    /// Its process id, while there is one.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// How it ended, if it did by itself.
    pub fn ended(&mut self) -> Option<String> {
        self.exit_status().map(|status| status.to_string())
    }

    /// Returns the exit status of a process that has exited without being killed or stopped.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok()?
    }

    /// `kill -9`, and waits until the process is gone.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // An error means that it has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// SIGTERM, and waits until it has ended in order.
    pub async fn stop(&mut self) -> Result<()> {
        self.signal("TERM")?;
        let poll = Poll::new(&self.name);
        while self.is_running() {
            self.pause(&poll, "does not end").await?;
        }
        self.child = None;
        Ok(())
    }

    /// Like `stop`, but blocks the thread, and returns the exit status.
    pub fn stop_blocking(&mut self) -> Result<ExitStatus> {
        self.signal("TERM")?;
        self.wait_for_exit()
    }

    /// SIGSTOP, and waits until it stands. Its clocks go on, and the kernel takes what is sent to it.
    pub async fn freeze(&self) -> Result<()> {
        let id = self.signal("STOP")?;
        let poll = Poll::new(&self.name);
        while !stands(id) {
            self.pause(&poll, "does not stop").await?;
        }
        Ok(())
    }

    /// SIGCONT.
    pub fn thaw(&self) -> Result<()> {
        self.signal("CONT").map(drop)
    }

    /// Says to which process id it went.
    pub(crate) fn signal(&self, name: &str) -> Result<u32> {
        let id = self.id().ok_or_else(|| self.failed("does not run"))?;
        // The shell's own: not every machine has a program `kill`.
        let sent = Command::new("/bin/sh").args(["-c", &format!("kill -{name} {id}")]).status();
        match sent.map_err(HarnessError::io("starting a shell"))?.success() {
            true => Ok(id),
            false => Err(self.failed(&format!("does not take SIG{name}"))),
        }
    }

    /// An error about it, with the end of its log.
    pub fn failed(&self, problem: &str) -> HarnessError {
        let tail = tail(&self.log).unwrap_or_else(|e| format!("(unreadable: {e})"));
        HarnessError::Process {
            name: self.name.clone(),
            problem: problem.into(),
            log: self.log.clone(),
            tail,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// True when every thread of a process is stopped.
fn stands(id: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{id}/task")) else { return false };
    let mut states =
        threads.flatten().flat_map(|thread| std::fs::read_to_string(thread.path().join("status")));
    states.all(|status| status.contains("State:\tT"))
}

fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
