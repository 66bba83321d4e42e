//! Benchmarks of large stores. They use the cluster and the meters of `shards`.
//!
//! ```text
//! motion.rs        import, bulk load, move, backup, rebuild and restore, relative to a synced file copy
//! shape.rs         one store with the shards and files of terabytes: memory, restart, idle CPU
//! growth.rs        the cost of a record at two sizes, and before and after a restart
//! instructions.rs  instructions and allocations of a read and a write, counted by callgrind
//! ```
//!
//! `records.rs` generates and verifies the data, `step.rs` measures one step, and `figures.rs` prints runs side by side.

pub mod figures;
pub mod growth;
pub mod instructions;
pub mod motion;
mod records;
pub mod shape;
mod step;

pub use step::StepLimit;

use crate::Result;
use crate::servers::program::Program;
use crate::shards::Programs;
use std::path::{Path, PathBuf};

const MIB: f64 = (1 << 20) as f64;

/// The flags that name the measured programs.
#[derive(clap::Args)]
pub struct Builds {
    #[command(flatten)]
    pub undb: Program,
    /// Another undb binary, which is measured afterwards in the same way
    #[arg(long, value_name = "PATH")]
    pub baseline: Option<PathBuf>,
}

impl Builds {
    pub fn find(&self) -> Result<Programs> {
        Programs::find(&self.undb, self.baseline.as_ref())
    }
}

fn free_disk_bytes(dir: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Refuses a run that would fill the disk. `flags` are those that make the run smaller.
fn require_disk(dir: &Path, bytes: u64, flags: &str) -> Result<()> {
    let free = free_disk_bytes(dir)?;
    if free >= bytes {
        return Ok(());
    }
    let [needed, free] = [bytes, free].map(|bytes| bytes as f64 / 1e9);
    Err(format!(
        "this run needs {needed:.1} GB below the current directory, which has {free:.1} GB free; lower {flags}, or run it on a larger disk"
    )
    .into())
}

/// Quotes a path as one word for the shell.
fn shell_word(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}
