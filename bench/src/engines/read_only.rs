//! Counts the disk reads of the read-only phase, and prints its table.
//!
//! Both counts come from the kernel's block layer, so they mean the same for every engine. A read that the engine's cache, the
//! page cache or tmpfs answers is in neither count. Reads of the index and read-ahead are in both.
//!
//! - **Bytes** are `read_bytes` of `/proc/self/io`, and belong to this process alone.
//! - **Requests** are those that the block device of `--dir` completed. The kernel does not count them by process, so they are
//!   reported only if the device read within 5 % of the bytes that this process read.

use super::job::{Figures, Job};
use super::{size, table, usage};
use crate::Result;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The unit of a block device's statistics, whatever the size of its sectors.
const SECTOR_BYTES: u64 = 512;

const EXPLANATION: &str = "\
Read-only phase, after a warm-up. Only reads that reached the disk count, and not hits in the page cache or in tmpfs.
A dash means that other processes also read from the disk, or that --dir has no block device.";

/// The result of the read-only phase.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReadFigures {
    pub gets: u64,
    pub kops_per_s: f64,
    pub disk_bytes_per_get: f64,
    /// It is `None` if the device's requests cannot be attributed to this process.
    pub disk_reads_per_get: Option<f64>,
    /// Whether a cgroup limited the page cache.
    pub is_memory_limited: bool,
}

/// The kernel's read counters at one moment, or their growth between two moments.
#[derive(Clone, Copy)]
pub struct ReadCounters {
    process_bytes: u64,
    device: Option<DeviceReads>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct DeviceReads {
    requests: u64,
    bytes: u64,
}

impl DeviceReads {
    /// Returns `None` for a file system without a block device of its own, such as tmpfs.
    fn of(dir: &Path) -> Option<Self> {
        let device = rustix::fs::stat(dir).ok()?.st_dev;
        let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
        Self::parse(&std::fs::read_to_string(path).ok()?)
    }

    /// The first three fields are the completed reads, the merged reads and the sectors read.
    fn parse(stat: &str) -> Option<Self> {
        let field = |nth: usize| stat.split_whitespace().nth(nth)?.parse::<u64>().ok();
        Some(Self { requests: field(0)?, bytes: field(2)? * SECTOR_BYTES })
    }
}

impl ReadCounters {
    pub fn read(dir: &Path) -> Result<Self> {
        Ok(Self { process_bytes: usage::read_bytes()?, device: DeviceReads::of(dir) })
    }

    pub fn since(self, earlier: Self) -> Self {
        let device = self.device.zip(earlier.device).map(|(later, earlier)| DeviceReads {
            requests: later.requests.saturating_sub(earlier.requests),
            bytes: later.bytes.saturating_sub(earlier.bytes),
        });
        Self { process_bytes: self.process_bytes.saturating_sub(earlier.process_bytes), device }
    }

    /// Divides the counters among the gets that caused them.
    pub fn figures(self, job: &Job, gets: u64, seconds: f64) -> ReadFigures {
        let per_get = |count: u64| count as f64 / gets.max(1) as f64;
        let is_ours =
            |device: &DeviceReads| device.bytes.abs_diff(self.process_bytes) <= self.process_bytes / 20;
        ReadFigures {
            gets,
            kops_per_s: gets as f64 / seconds / 1e3,
            disk_bytes_per_get: per_get(self.process_bytes),
            disk_reads_per_get: self.device.filter(is_ours).map(|device| per_get(device.requests)),
            is_memory_limited: job.control_group.is_some(),
        }
    }
}

/// Returns the table for one value size, or `None` if the phase did not run.
pub fn lines(rows: &[(Job, Figures)]) -> Option<String> {
    let names = [
        "value",
        "engine",
        "memory / data",
        "cache tier / data",
        "disk reads / get",
        "disk KiB / get",
        "kops/s",
    ];
    let rows = rows.iter().filter_map(|(job, figures)| {
        let reads = figures.read_only?;
        let share = |bytes: u64| format!("{:.2}", bytes as f64 / (figures.keys * job.record_bytes()) as f64);
        Some([
            size::shown(job.value_bytes),
            format!("{}{}", job.name, figures.mark()),
            if reads.is_memory_limited { share(job.memory_bytes) } else { "unlimited".into() },
            share(job.cache_tier_bytes()),
            reads.disk_reads_per_get.map_or("-".into(), |count| format!("{count:.3}")),
            format!("{:.2}", reads.disk_bytes_per_get / 1024.0),
            format!("{:.1}", reads.kops_per_s),
        ])
    });
    let rows: Vec<_> = rows.collect();
    (!rows.is_empty()).then(|| format!("{EXPLANATION}\n\n{}", table::markdown(names, &rows)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(process_bytes: u64, requests: u64, bytes: u64) -> ReadCounters {
        ReadCounters { process_bytes, device: Some(DeviceReads { requests, bytes }) }
    }

    #[test]
    fn the_statistics_of_a_device_are_parsed() {
        let reads = DeviceReads::parse("     200       50     1600   929564  7514236   866638\n");
        assert_eq!(reads, Some(DeviceReads { requests: 200, bytes: 1600 * 512 }));
        assert_eq!(DeviceReads::parse("200 50"), None);
    }

    #[test]
    fn requests_are_reported_only_if_no_other_process_read_from_the_device() {
        let figures = |device_bytes: u64| {
            let growth = counters(3000, 35, 9000 + device_bytes).since(counters(1000, 10, 9000));
            let figures = growth.figures(&Job::example(), 100, 1.0);
            (figures.disk_bytes_per_get, figures.disk_reads_per_get)
        };
        assert_eq!(figures(2050), (20.0, Some(0.25)));
        assert_eq!(figures(3000), (20.0, None));
    }

    #[test]
    fn the_table_says_when_the_page_cache_had_no_limit() {
        let read_only = Some(counters(0, 0, 0).figures(&Job::example(), 100, 1.0));
        let table = lines(&[(Job::example(), Figures { keys: 10, read_only, ..Figures::default() })]);
        assert!(table.expect("the phase ran").contains("| unlimited "));
        assert_eq!(lines(&[(Job::example(), Figures::default())]), None);
    }
}
