//! An engine in a process of its own, so that memory, files and I/O are its alone.

use super::job::{Figures, Job, Line, Sample};
use super::phases;
use crate::Result;
use indicatif::ProgressBar;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use undb_bench::control_group::ControlGroup;

/// Starts the process and takes what it says. It ends when this is dropped.
pub async fn run(job: &Job, bar: &ProgressBar) -> Result<(Figures, Vec<Sample>)> {
    let mut child = Command::new(std::env::current_exe()?)
        .args(["measure", &serde_json::to_string(job)?])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let output = child.stdout.take().ok_or("the process has no output")?;
    let (mut lines, mut samples, mut figures) = (BufReader::new(output).lines(), Vec::new(), None);
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str::<Line>(&line)? {
            Line::Progress { phase, done, all } => {
                bar.set_message(phase);
                bar.set_length(all);
                bar.set_position(done);
            }
            Line::Sample(sample) => samples.push(sample),
            Line::Done(found) => figures = Some(found),
        }
    }
    let status = child.wait().await?;
    match figures {
        Some(figures) if status.success() => Ok((figures, samples)),
        _ => Err(format!("ended by {status}{}", hint(status)).into()),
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
    let say = |line: Line| println!("{}", serde_json::to_string(&line).expect("plain fields"));
    let engine = job.engine.open(&job)?;
    say(Line::Done(phases::run(&job, &*engine, &say)?));
    Ok(())
}
