//! Describes this process: its commit, the CPU time and memory that it uses, and the CPU that it may use.

use std::fmt::Write;
use std::fs::read_to_string;
use std::path::Path;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant, SystemTime};

/// The first use counts as the start. Every role installs its metrics, and so uses this, before anything else.
static STARTED: LazyLock<(Instant, SystemTime)> = LazyLock::new(|| (Instant::now(), SystemTime::now()));

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Records the commit that the program was built from. The first call counts.
///
/// A program passes it at run time, so that a new commit does not compile the libraries again.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the commit that the program was built from, or `unknown`.
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Returns the time since the process started.
pub fn uptime() -> Duration {
    STARTED.0.elapsed()
}

/// Returns the CPU time that all threads of the process have used.
pub fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// Returns the resident memory of the process, if the kernel reports it.
pub fn resident_bytes() -> Option<u64> {
    status_bytes("VmRSS:")
}

/// Returns the highest resident memory that the process has had, if the kernel reports it.
pub fn peak_resident_bytes() -> Option<u64> {
    status_bytes("VmHWM:")
}

fn status_bytes(field: &str) -> Option<u64> {
    let status = read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the CPU quota of the container in thousandths of a core, or else the cores of the machine.
///
/// The quota is read again after a minute, because Kubernetes can resize a running Pod.
pub fn cpu_limit_millicores() -> u64 {
    static LAST: parking_lot::Mutex<Option<(Instant, u64)>> = parking_lot::Mutex::new(None);
    let mut last = LAST.lock();
    last.take_if(|(read_at, _)| read_at.elapsed() > Duration::from_secs(60));
    last.get_or_insert_with(|| (Instant::now(), read_cpu_limit_millicores())).1
}

fn read_cpu_limit_millicores() -> u64 {
    let read = |path: &Path| read_to_string(path).ok();
    let cores = || std::thread::available_parallelism().map_or(1, usize::from) as u64;
    // The standard library rounds a quota down to whole cores. A quota that is larger than that exceeds the machine.
    let quota = read(Path::new("/proc/self/cgroup")).and_then(|groups| cpu_quota(&groups, read));
    quota.filter(|quota| *quota < (cores() + 1) * 1000).unwrap_or_else(|| cores() * 1000)
}

/// Returns the smallest quota of the control groups that `/proc/self/cgroup` lists, and of their ancestors.
fn cpu_quota(groups: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let millicores = |quota: &str, period: &str| {
        quota.trim().parse::<u64>().ok()?.checked_mul(1000)?.checked_div(period.trim().parse().ok()?)
    };
    let quota_of = |controllers: &str, group: &Path| {
        if controllers.is_empty() {
            let text = read(&Path::new("/sys/fs/cgroup").join(group).join("cpu.max"))?;
            return text.split_once(' ').and_then(|(quota, period)| millicores(quota, period));
        }
        controllers.split(',').find(|name| *name == "cpu")?;
        let directory = Path::new("/sys/fs/cgroup/cpu").join(group);
        millicores(&read(&directory.join("cpu.cfs_quota_us"))?, &read(&directory.join("cpu.cfs_period_us"))?)
    };
    let quotas = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let ancestors = Path::new(group.trim_start_matches('/')).ancestors();
        ancestors.filter_map(|group| quota_of(controllers, group)).min()
    });
    quotas.min()
}

/// Appends the metrics of the process in the Prometheus text format. They are read when they are scraped.
pub(crate) fn render(page: &mut String) {
    let started = STARTED.1.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let memory_limit = Some(crate::memory_bytes()).filter(|bytes| *bytes < u64::MAX);
    let samples = [
        ("process_cpu_seconds_total", "counter", Some(cpu_time().as_secs_f64())),
        ("process_resident_memory_bytes", "gauge", resident_bytes().map(|bytes| bytes as f64)),
        ("process_start_time_seconds", "gauge", Some(started.as_secs() as f64)),
        ("undb_process_cpu_limit_cores", "gauge", Some(cpu_limit_millicores() as f64 / 1000.0)),
        ("undb_process_memory_limit_bytes", "gauge", memory_limit.map(|bytes| bytes as f64)),
    ];
    // Writing to a string cannot fail.
    for (name, kind, value) in samples {
        if let Some(value) = value {
            let _ = writeln!(page, "# TYPE {name} {kind}\n{name} {value}\n");
        }
    }
    let (name, version, level) = ("undb_build_info", env!("CARGO_PKG_VERSION"), undb_types::LEVEL);
    let labels = format!("version=\"{version}\",commit=\"{}\",level=\"{level}\"", commit());
    let _ = writeln!(page, "# TYPE {name} gauge\n{name}{{{labels}}} 1\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_quota_above_the_process_counts() {
        let files = |path: &Path| match path.to_str()? {
            "/sys/fs/cgroup/pods/undb/cpu.max" => Some("max 100000\n".into()),
            "/sys/fs/cgroup/pods/cpu.max" => Some("150000 100000\n".into()),
            "/sys/fs/cgroup/cpu/a/cpu.cfs_quota_us" => Some("-1\n".into()),
            "/sys/fs/cgroup/cpu/cpu.cfs_quota_us" => Some("25000\n".into()),
            other if other.ends_with("cpu.cfs_period_us") => Some("100000\n".into()),
            _ => None,
        };
        assert_eq!(cpu_quota("0::/pods/undb\n", files), Some(1500));
        assert_eq!(cpu_quota("5:cpu,cpuacct:/a\n4:memory:/b\n0::/\n", files), Some(250));
        assert_eq!(cpu_quota("3:cpuset:/a\n0::/\n", files), None);
        assert_eq!(cpu_quota("nonsense", files), None);
    }

    #[test]
    fn the_page_has_the_cpu_time_that_the_process_has_used() {
        let (before, mut page) = (cpu_time().as_secs_f64(), String::new());
        render(&mut page);
        let value = page.lines().find_map(|line| line.strip_prefix("process_cpu_seconds_total "));
        let seconds: f64 = value.expect("the sample").parse().expect("a number");
        assert!(before > 0.0 && (before..=cpu_time().as_secs_f64()).contains(&seconds), "{page}");
        assert!(page.contains(&format!("level=\"{}\"}} 1", undb_types::LEVEL)), "{page}");
    }
}
