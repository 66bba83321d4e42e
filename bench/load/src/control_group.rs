//! A control group with a memory limit, in which the page cache counts: an engine that leaves its cache to the kernel
//! gets no more memory than one that has its own. A group can have a CPU quota instead. Version 1 or 2, whichever the machine has.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Where they are mounted.
pub const ROOT: &str = "/sys/fs/cgroup";

/// The period of a CPU quota in microseconds, as Kubernetes sets it.
const CPU_PERIOD_US: u64 = 100_000;

/// Exists until it is dropped.
pub struct ControlGroup(PathBuf);

impl ControlGroup {
    /// Makes one below `root`. Its processes do not swap.
    pub fn create(root: &Path, memory_bytes: u64) -> io::Result<Self> {
        let (limit, swap) = match is_v2(root) {
            true => ("memory.max", "memory.swap.max"),
            false => ("memory.limit_in_bytes", "memory.swappiness"),
        };
        let group = Self::with_controller(root, "memory", limit)?;
        std::fs::write(group.0.join(limit), memory_bytes.to_string())?;
        // Missing where the kernel does not count swap.
        let _ = std::fs::write(group.0.join(swap), "0");
        Ok(group)
    }

    /// Creates a group below `root` for [`Self::limit_cpu`]. It has no quota yet.
    pub fn create_for_cpu(root: &Path) -> io::Result<Self> {
        let group = Self::with_controller(root, "cpu", "cpu.max")?;
        if is_v2(root) {
            std::fs::write(group.0.join("cpu.max"), format!("max {CPU_PERIOD_US}"))?;
        } else {
            std::fs::write(group.0.join("cpu.cfs_period_us"), CPU_PERIOD_US.to_string())?;
        }
        Ok(group)
    }

    /// In version 2, a group has `v2_file` only if its parent has enabled the controller.
    fn with_controller(root: &Path, controller: &str, v2_file: &str) -> io::Result<Self> {
        let parent = if is_v2(root) { root.to_path_buf() } else { root.join(controller) };
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let group = Self(parent.join(format!("undb-{}-{number}", std::process::id())));
        std::fs::create_dir(&group.0)?;
        if is_v2(root) && !group.0.join(v2_file).exists() {
            std::fs::write(root.join("cgroup.subtree_control"), format!("+{controller}"))?;
        }
        Ok(group)
    }

    /// Limits all processes of a group from [`Self::create_for_cpu`] together to a number of cores, or lifts the limit.
    pub fn limit_cpu(&self, cores: Option<f64>) -> io::Result<()> {
        let quota_us = cores.map(|cores| ((cores * CPU_PERIOD_US as f64) as u64).to_string());
        match self.0.join("cpu.max") {
            v2 if v2.exists() => {
                std::fs::write(v2, format!("{} {CPU_PERIOD_US}", quota_us.as_deref().unwrap_or("max")))
            }
            _ => std::fs::write(self.0.join("cpu.cfs_quota_us"), quota_us.as_deref().unwrap_or("-1")),
        }
    }

    /// Moves a process with all its threads into this group.
    pub fn add(&self, pid: u32) -> io::Result<()> {
        std::fs::write(self.0.join("cgroup.procs"), pid.to_string())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// What its processes use now, with their page cache.
    pub fn used_bytes(&self) -> Option<u64> {
        let read = |file| std::fs::read_to_string(self.0.join(file)).ok()?.trim().parse().ok();
        read("memory.current").or_else(|| read("memory.usage_in_bytes"))
    }

    /// Moves this process into a group.
    pub fn enter(group: &Path) -> io::Result<()> {
        std::fs::write(group.join("cgroup.procs"), std::process::id().to_string())
    }
}

fn is_v2(root: &Path) -> bool {
    root.join("cgroup.controllers").exists()
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        // Its last process may still be ending.
        for _ in 0..50 {
            match std::fs::remove_dir(&self.0) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                _ => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a directory that stands in for the mounted one holds of a group's limit.
    fn limit(controllers: &[&str], file: &str) -> io::Result<String> {
        let root = tempfile::tempdir()?;
        controllers.iter().try_for_each(|name| std::fs::write(root.path().join(name), ""))?;
        let parent = if controllers.is_empty() { root.path().join("memory") } else { root.path().into() };
        std::fs::create_dir_all(&parent)?;
        let group = ControlGroup::create(root.path(), 1 << 30)?;
        assert_eq!(group.path().parent(), Some(&*parent));
        ControlGroup::enter(group.path())?;
        assert_eq!(
            std::fs::read_to_string(group.path().join("cgroup.procs"))?,
            std::process::id().to_string()
        );
        std::fs::read_to_string(group.path().join(file))
    }

    #[test]
    fn both_versions_get_the_limit() {
        let bytes = (1 << 30).to_string();
        assert_eq!(limit(&[], "memory.limit_in_bytes").expect("version 1"), bytes);
        assert_eq!(limit(&["cgroup.controllers"], "memory.max").expect("version 2"), bytes);
    }

    #[test]
    fn both_versions_set_and_lift_a_cpu_quota() -> io::Result<()> {
        for (marker, file, expected) in [
            ("cpu", "cpu.cfs_quota_us", ["50000", "-1"]),
            ("cgroup.controllers", "cpu.max", ["50000 100000", "max 100000"]),
        ] {
            let root = tempfile::tempdir()?;
            std::fs::create_dir(root.path().join(marker))?;
            let group = ControlGroup::create_for_cpu(root.path())?;
            for (cores, expected) in [Some(0.5), None].into_iter().zip(expected) {
                group.limit_cpu(cores)?;
                assert_eq!(std::fs::read_to_string(group.path().join(file))?, expected);
            }
        }
        Ok(())
    }

    #[test]
    fn without_permission_nothing_is_left() {
        let root = tempfile::tempdir().expect("temporary directory");
        assert!(ControlGroup::create(root.path(), 1).is_err(), "there is no hierarchy for memory");
        assert_eq!(std::fs::read_dir(root.path()).expect("readable").count(), 0);
    }
}
