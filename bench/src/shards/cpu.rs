//! CPU time of processes, as the kernel counts it: user and system, all threads.

use crate::Result;
use std::collections::HashMap;
use std::ffi::OsString;
use std::time::{Duration, Instant};

/// `/proc` counts in hundredths of a second, whatever the kernel's own tick is.
const TICKS_PER_S: f64 = 100.0;
/// Of a core, all together.
pub const CALM_SHARE_MAX: f64 = 0.15;
const CALM_WINDOW: Duration = Duration::from_millis(200);
/// Longer than a Raft group stays awake after its last request.
const CALM_PATIENCE: Duration = Duration::from_secs(6);

/// The CPU time of a process by two clocks.
struct Reading {
    /// Includes the threads and child processes that have ended.
    ticks: u64,
    /// The nanoseconds of each thread that exists; empty if the kernel does not report them.
    threads_ns: HashMap<OsString, u64>,
}

impl Reading {
    fn of(pid: u32) -> Result<Self> {
        let nanoseconds = |thread: std::fs::DirEntry| {
            let times = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), times.split_whitespace().next()?.parse().ok()?))
        };
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        Ok(Self { ticks: ticks(pid)?, threads_ns: threads.filter_map(nanoseconds).collect() })
    }

    /// Uses the nanoseconds, unless the ticks show that they miss the time of threads or child processes that have ended.
    fn seconds_since(&self, before: &Reading) -> f64 {
        let used =
            |(thread, ns): (&OsString, &u64)| ns.saturating_sub(*before.threads_ns.get(thread).unwrap_or(&0));
        let fine = self.threads_ns.iter().map(used).sum::<u64>() as f64 / 1e9;
        let coarse = self.ticks.saturating_sub(before.ticks) as f64 / TICKS_PER_S;
        // User and system time are each rounded down to a tick.
        if fine == 0.0 || coarse - fine > 2.0 / TICKS_PER_S { coarse } else { fine }
    }
}

/// Counts from its start.
pub struct Meter {
    /// Each process with its time then.
    before: Vec<(u32, Reading)>,
    started: Instant,
}

impl Meter {
    pub fn start(pids: &[u32]) -> Result<Self> {
        let before = pids.iter().map(|pid| Ok((*pid, Reading::of(*pid)?))).collect::<Result<_>>()?;
        Ok(Self { before, started: Instant::now() })
    }

    /// Of each process, in their order.
    pub fn seconds(&self) -> Result<Vec<f64>> {
        let used = |(pid, before): &(u32, Reading)| Ok(Reading::of(*pid)?.seconds_since(before));
        self.before.iter().map(used).collect()
    }

    /// The same as shares of one core.
    pub fn shares(&self) -> Result<Vec<f64>> {
        let passed = self.started.elapsed().as_secs_f64();
        Ok(self.seconds()?.iter().map(|seconds| seconds / passed).collect())
    }
}

/// Waits a little for what the last measurement left to do, which would slow the next one down.
pub async fn calm(pids: &[u32]) -> Result<()> {
    calm_within(pids, CALM_WINDOW, CALM_PATIENCE).await.map(drop)
}

/// Waits until the processes are idle for one `window`. Returns false if they are still busy after `patience`.
pub async fn calm_within(pids: &[u32], window: Duration, patience: Duration) -> Result<bool> {
    let since = Instant::now();
    while since.elapsed() < patience {
        let meter = Meter::start(pids)?;
        tokio::time::sleep(window).await;
        if meter.shares()?.iter().sum::<f64>() <= CALM_SHARE_MAX {
            return Ok(true);
        }
    }
    Ok(false)
}

/// What the hypervisor has withheld from all processors since the machine began, as its kernel knows (`steal`).
pub fn stolen_seconds() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let ticks: u64 = stat.split_whitespace().nth(8).ok_or("/proc/stat has no stolen time")?.parse()?;
    Ok(ticks as f64 / TICKS_PER_S)
}

fn ticks(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/stat");
    let stat = std::fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    Ok(ticks_in(&stat).ok_or_else(|| format!("{path} has no times"))?)
}

/// Fields 14 to 17: its own times, and those of its children that have ended, in which Redis rewrites its file.
fn ticks_in(stat: &str) -> Option<u64> {
    let (_, behind_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = behind_name.split_whitespace().collect();
    fields.get(11..15)?.iter().map(|field| field.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_used_only_where_the_finer_clock_misses_time() {
        let reading = |ticks, threads_ms: &[(&str, u64)]| Reading {
            ticks,
            threads_ns: threads_ms.iter().map(|(id, ms)| (id.into(), ms * 1_000_000)).collect(),
        };
        let before = reading(10, &[("1", 60), ("2", 40)]);
        assert_eq!(reading(11, &[("1", 63), ("2", 40), ("3", 4)]).seconds_since(&before), 0.007);
        assert_eq!(reading(60, &[("1", 63)]).seconds_since(&before), 0.5);
        assert_eq!(reading(11, &[]).seconds_since(&reading(10, &[])), 0.01);
    }

    #[test]
    fn times_are_found_whatever_a_process_is_called() {
        assert_eq!(ticks_in("7 (a) b) S 1 7 7 0 -1 4194560 9 9 9 9 1000 200 30 4 20 0 5 0"), Some(1234));
        assert_eq!(ticks_in("7 (cut) S 1"), None);
        assert!(ticks(std::process::id()).is_ok());
    }
}
