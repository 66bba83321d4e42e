//! Engines take turns. The speed of a shared machine moves within minutes, and then it moves for all of them.
//!
//! The one that has come least far goes next, so that a phase of a fast engine is spread over the same time as that of a slow one.

use super::child::Child;
use super::job::{Figures, Job, Sample};
use crate::{Result, size};
use indicatif::ProgressBar;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use undb_load::control_group::{self, ControlGroup};

/// What was found of one engine.
pub type Found = Result<(Figures, Vec<Sample>)>;

/// IMPORTANT: the process is dropped first. It uses all the rest.
struct Running {
    child: Child,
    _group: Option<ControlGroup>,
    _dirs: [TempDir; 2],
}

impl Running {
    fn start(program: &Path, job: &Job, is_limited: bool) -> Result<Running> {
        let below = |dir| tempfile::Builder::new().prefix("undb-bench-").tempdir_in(dir);
        let dirs = [below(&job.dir)?, below(&job.fast_dir)?];
        // Files in memory count against the group of who writes them.
        let memory_bytes = job.memory_bytes + job.log_tier_bytes() + job.cache_tier_bytes();
        let group = is_limited.then(|| limited(memory_bytes)).transpose();
        let group = group.map_err(|error| format!("no control group for {}: {error}", job.name))?;
        let job = Job {
            dir: dirs[0].path().into(),
            fast_dir: dirs[1].path().into(),
            control_group: group.as_ref().map(|group| group.path().into()),
            ..job.clone()
        };
        Ok(Running { child: Child::start(program, &job)?, _group: group, _dirs: dirs })
    }
}

pub fn limited(memory_bytes: u64) -> std::io::Result<ControlGroup> {
    ControlGroup::create(Path::new(control_group::ROOT), memory_bytes)
}

/// Runs each job with its program, in directories of its own below those that it names. One that fails costs its row only.
/// All have a limit of memory, or none has.
pub async fn run(jobs: &[(PathBuf, Job)], is_limited: bool, bar: &ProgressBar) -> Result<Vec<Found>> {
    let start = |(nth, (program, job)): (usize, &(PathBuf, Job))| {
        Ok((nth, Running::start(program, job, is_limited)?))
    };
    let mut running = jobs.iter().enumerate().map(start).collect::<Result<Vec<_>>>()?;
    let mut found = std::collections::BTreeMap::new();
    while let Some(next) = (0..running.len()).min_by_key(|at| running[*at].1.child.progress) {
        let (nth, Running { child, .. }) = &mut running[next];
        let job = &jobs[*nth].1;
        bar.set_prefix(format!("{}, {:11}", size::shown(job.value_bytes), job.name));
        let Some(end) = child.turn(bar).await.transpose() else { continue };
        found.insert(*nth, end.map(|figures| (figures, std::mem::take(&mut child.samples))));
        running.remove(next);
        // The next one does not find the disk at work on these files.
        std::fs::File::open(&job.dir)?.sync_all()?;
    }
    Ok(found.into_values().collect())
}
