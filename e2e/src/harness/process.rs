//! One child process: started, asked whether it is ready, killed, started again.

use super::{HarnessError, Result};
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const READY_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TAIL_BYTES: u64 = 2000;

/// How to see that a process is ready.
#[derive(Clone, Debug)]
pub enum Ready {
    /// `GET /readyz` at HOST:PORT answers 200.
    Http(String),
    /// HOST:PORT accepts connections.
    Accepts(String),
}

/// Environment variables.
pub type Env = Vec<(OsString, OsString)>;

/// A child process that can be started again and again.
#[derive(Debug)]
pub struct Process {
    /// For people, and the name of its log file.
    pub name: String,
    program: PathBuf,
    args: Vec<String>,
    env: Env,
    log: PathBuf,
    ready: Ready,
    child: Option<Child>,
}

impl Process {
    /// Not started yet. Its output is appended to `dir/NAME.log`.
    pub fn new(name: &str, program: &Path, args: Vec<String>, dir: &Path, ready: Ready) -> Process {
        let log = dir.join(format!("{name}.log"));
        Process { name: name.into(), program: program.into(), args, env: Env::new(), log, ready, child: None }
    }

    /// With these variables beside those of this process.
    pub fn env(mut self, env: Env) -> Process {
        self.env = env;
        self
    }

    /// Kills it, and starts another program with the same arguments; does not wait.
    pub fn start_as(&mut self, program: &Path, env: Env) -> Result<()> {
        self.kill();
        (self.program, self.env) = (program.into(), env);
        self.start()
    }

    /// Starts it; does not wait.
    pub fn start(&mut self) -> Result<()> {
        let what = format!("starting {}", self.name);
        let open = OpenOptions::new().create(true).append(true).open(&self.log);
        let out = open.map_err(HarnessError::io(what.clone()))?;
        let err = out.try_clone().map_err(HarnessError::io(what.clone()))?;
        let mut command = Command::new(&self.program);
        command.args(&self.args).envs(self.env.iter().cloned()).stdin(Stdio::null()).stdout(out).stderr(err);
        self.child = Some(command.spawn().map_err(HarnessError::io(what))?);
        Ok(())
    }

    /// Waits until it is ready.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + READY_WAIT;
        loop {
            if let Some(status) = self.ended() {
                return Err(self.failed(&format!("ended with {status}")));
            }
            if self.is_ready().await {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(self.failed(&format!("was not ready within {READY_WAIT:?}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks once.
    pub async fn is_ready(&self) -> bool {
        let asked = async {
            match &self.ready {
                Ready::Accepts(address) => TcpStream::connect(address).await.is_ok(),
                Ready::Http(address) => get(address, "/readyz").await.is_some(),
            }
        };
        tokio::time::timeout(Duration::from_secs(2), asked).await.unwrap_or(false)
    }

    /// The sum of a counter over all its labels, or with those that `name` has. None: the process does not answer.
    pub async fn counter(&self, name: &str) -> Option<u64> {
        let Ready::Http(address) = &self.ready else { return None };
        let page = tokio::time::timeout(READY_WAIT, get(address, "/metrics")).await.ok()??;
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
        let status = self.child.as_mut()?.try_wait().ok()??;
        Some(status.to_string())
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
        let deadline = Instant::now() + READY_WAIT;
        while self.is_running() {
            if Instant::now() >= deadline {
                return Err(self.failed("does not end"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.child = None;
        Ok(())
    }

    /// SIGSTOP, and waits until it stands. Its clocks go on, and the kernel takes what is sent to it.
    pub async fn freeze(&self) -> Result<()> {
        let id = self.signal("STOP")?;
        let deadline = Instant::now() + READY_WAIT;
        while !stands(id) {
            if Instant::now() >= deadline {
                return Err(self.failed("does not stop"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// SIGCONT.
    pub fn thaw(&self) -> Result<()> {
        self.signal("CONT").map(drop)
    }

    /// Says to which process id it went.
    fn signal(&self, name: &str) -> Result<u32> {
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

/// The whole answer, if its status is 200.
async fn get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    answer.starts_with("HTTP/1.1 200").then_some(answer)
}

fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
