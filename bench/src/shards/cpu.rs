//! CPU time of processes, as the kernel counts it: user and system, all threads.

use crate::Result;
use std::time::{Duration, Instant};

/// `/proc` counts in hundredths of a second, whatever the kernel's own tick is.
const TICKS_PER_S: f64 = 100.0;
/// Of a core, all together.
const CALM_SHARE_MAX: f64 = 0.15;
const CALM_WINDOW: Duration = Duration::from_millis(200);
const CALM_PATIENCE: Duration = Duration::from_secs(3);

/// Counts from its start.
pub struct Meter {
    /// Each process with its ticks then.
    before: Vec<(u32, u64)>,
    started: Instant,
}

impl Meter {
    pub fn start(pids: &[u32]) -> Result<Self> {
        let before = pids.iter().map(|pid| Ok((*pid, ticks(*pid)?))).collect::<Result<_>>()?;
        Ok(Self { before, started: Instant::now() })
    }

    /// Of each process, in their order.
    pub fn seconds(&self) -> Result<Vec<f64>> {
        let used = |(pid, before): &(u32, u64)| Ok(ticks(*pid)?.saturating_sub(*before) as f64 / TICKS_PER_S);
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
    let since = Instant::now();
    while since.elapsed() < CALM_PATIENCE {
        let meter = Meter::start(pids)?;
        tokio::time::sleep(CALM_WINDOW).await;
        if meter.shares()?.iter().sum::<f64>() <= CALM_SHARE_MAX {
            break;
        }
    }
    Ok(())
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
    fn times_are_found_whatever_a_process_is_called() {
        assert_eq!(ticks_in("7 (a) b) S 1 7 7 0 -1 4194560 9 9 9 9 1000 200 30 4 20 0 5 0"), Some(1234));
        assert_eq!(ticks_in("7 (cut) S 1"), None);
        assert!(ticks(std::process::id()).is_ok());
    }
}
