//! An engine in a process of its own, so that memory, files and I/O are its alone.
//!
//! Between its turns the process is stopped (SIGSTOP), so that its compactions get no time for free and take none from others.
//! What the kernel writes back goes on, and so do clocks that an engine has for itself.
//! ```text
//! process   Progress … Pause ─ its clock stands still ───────────────────── Progress … Done
//! bench                  └─ SIGSTOP … other engines … SIGCONT, a newline ─┘
//! ```

use super::job::{Figures, Job, Line, Phase, Progress, Sample};
use super::{clock, phases};
use crate::Result;
use indicatif::ProgressBar;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};
use undb_load::control_group::ControlGroup;

/// The process, and what it has said. It ends when this is dropped.
pub struct Child {
    process: tokio::process::Child,
    lines: Lines<BufReader<ChildStdout>>,
    pub progress: Progress,
    pub samples: Vec<Sample>,
}

impl Child {
    /// It does nothing before its first turn.
    pub fn start(program: &Path, job: &Job) -> Result<Child> {
        let mut process = Command::new(program)
            .args(["measure", &serde_json::to_string(job)?])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", program.display()))?;
        let lines = BufReader::new(process.stdout.take().ok_or("the process has no output")?).lines();
        Ok(Child { process, lines, progress: Progress::default(), samples: Vec::new() })
    }

    /// Lets it run until it pauses, or ends with its figures.
    pub async fn turn(&mut self, bar: &ProgressBar) -> Result<Option<Figures>> {
        kill_process(self.pid()?, Signal::CONT)?;
        // Why a process has ended is said below.
        let _ = self.process.stdin.as_mut().ok_or("the process has no input")?.write_all(b"\n").await;
        let mut figures = None;
        while let Some(line) = self.lines.next_line().await? {
            match serde_json::from_str::<Line>(&line)? {
                Line::Progress(progress) => {
                    self.progress = progress;
                    bar.set_message(format!("{:?}", progress.phase).to_lowercase());
                    bar.set_position(progress.per_mille);
                }
                Line::Pause => return self.stop().map(|()| None),
                Line::Sample(sample) => self.samples.push(sample),
                Line::Done(found) => figures = Some(*found),
            }
        }
        let status = self.process.wait().await?;
        match figures {
            Some(figures) if status.success() => Ok(Some(figures)),
            _ => Err(format!("ended by {status}{}", hint(status)).into()),
        }
    }

    /// Returns when its last thread is out of its sync, which would be in the latencies of the next engine otherwise.
    fn stop(&self) -> Result<()> {
        kill_process(self.pid()?, Signal::STOP)?;
        waitid(
            WaitId::Pid(self.pid()?),
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )?;
        Ok(())
    }

    fn pid(&self) -> Result<Pid> {
        Ok(self.process.id().and_then(|id| Pid::from_raw(id as i32)).ok_or("the process has ended")?)
    }
}

/// SIGKILL comes from the kernel when memory ends.
fn hint(status: std::process::ExitStatus) -> &'static str {
    use std::os::unix::process::ExitStatusExt;
    if status.signal() == Some(9) { ": it needs more than --memory" } else { "" }
}

/// What the process does.
pub fn measure(job: &str) -> Result<()> {
    let job: Job = serde_json::from_str(job)?;
    // Other threads would wait for one that panicked.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(101);
    }));
    if let Some(group) = &job.control_group {
        ControlGroup::enter(group)?;
    }
    // A stopped process cannot see that the bench is gone.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    wait_for_turn();
    let turn = Mutex::new((Phase::default(), clock::now()));
    let tell = |line: Line| {
        say(&line);
        let (Line::Progress(Progress { phase, .. }), 1..) = (line, job.turn_s) else { return };
        let mut turn = turn.lock();
        // All begin a phase together. Scans are short, and so are their turns.
        if phase != turn.0 || phase == Phase::Scan || clock::now() - turn.1 >= Duration::from_secs(job.turn_s)
        {
            clock::stand_still(|| {
                say(&Line::Pause);
                wait_for_turn();
            });
            *turn = (phase, clock::now());
        }
    };
    let engine = job.engine.open(&job)?;
    say(&Line::Done(Box::new(phases::run(&job, &*engine, &tell)?)));
    Ok(())
}

fn say(line: &Line) {
    println!("{}", serde_json::to_string(line).expect("plain fields"));
}

fn wait_for_turn() {
    if !matches!(std::io::stdin().read_line(&mut String::new()), Ok(1..)) {
        std::process::exit(1);
    }
}
