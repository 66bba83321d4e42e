//! What the process of one engine is told, and what it says: a JSON object a line.

use super::flash::FlashFigures;
use super::peer::Peer;
use super::read_only::ReadFigures;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_load::{Latencies, name};

/// One engine with values of one size.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    pub engine: Peer,
    /// Of its row.
    pub name: String,
    /// Where its files go; empty.
    pub dir: PathBuf,
    /// The same in memory, for tiers.
    pub fast_dir: PathBuf,
    pub value_bytes: u64,
    /// Keys and values that are loaded.
    pub data_bytes: u64,
    /// How often the data is overwritten before measuring begins.
    pub warm_up: f64,
    /// How often the data is overwritten after that.
    pub overwrite: f64,
    /// Measured gets per key in the read-only phase, which is left out if this is 0.
    pub read_only: f64,
    /// Of the whole process, with the page cache if it has a control group.
    pub memory_bytes: u64,
    pub threads: usize,
    /// The number of threads during the load and the warm-up.
    pub load_threads: usize,
    /// UNDB's cap on space amplification.
    pub space_cap: f64,
    /// UNDB keeps values of at least this size out of its index.
    pub threshold_bytes: u32,
    /// Seconds after which a phase ends.
    pub limit_s: u64,
    /// The same for the mixed phase.
    pub mixed_limit_s: u64,
    /// Seconds after which it pauses for other engines; 0: never.
    pub turn_s: u64,
    /// The sizes of the erase units for the flash model. The writes are recorded unless this is empty.
    pub erase_units: Vec<u64>,
    pub seed: u64,
    /// The control group that the process enters.
    pub control_group: Option<PathBuf>,
}

impl Job {
    /// Bytes of a key with its value.
    pub fn record_bytes(&self) -> u64 {
        name(0).len() as u64 + self.value_bytes
    }

    /// Records that are loaded; enough for a first and a last tenth.
    pub fn keys(&self) -> u64 {
        (self.data_bytes / self.record_bytes()).max(10)
    }

    /// What an engine may cache by itself.
    pub fn cache_bytes(&self) -> u64 {
        self.memory_bytes / 4
    }

    /// Memtables and files of a log. As large as they usually are, unless the data is small: then they would be most
    /// of the disk, and of what is measured. Or the memory: engines have two or three memtables.
    pub fn file_bytes(&self) -> u64 {
        (self.data_bytes / 256).min(self.memory_bytes / 16).clamp(4 << 20, 64 << 20)
    }

    /// Returns the size of the log tier, or 0 if there is none.
    pub fn log_tier_bytes(&self) -> u64 {
        if self.engine == Peer::Tiers { (self.data_bytes / 4).max(32 * self.file_bytes()) } else { 0 }
    }

    /// Returns the size of the cache tier, or 0 if there is none.
    pub fn cache_tier_bytes(&self) -> u64 {
        if self.engine == Peer::Cached { (self.data_bytes / 4).max(1 << 20) } else { self.log_tier_bytes() }
    }

    #[cfg(test)]
    pub fn example() -> Self {
        Self {
            engine: Peer::Undb,
            name: Peer::Undb.to_string(),
            dir: "nowhere".into(),
            fast_dir: "nowhere".into(),
            value_bytes: 4096,
            data_bytes: 1 << 30,
            warm_up: 0.0,
            overwrite: 2.0,
            read_only: 0.0,
            memory_bytes: 256 << 20,
            threads: 4,
            load_threads: 4,
            space_cap: 1.6,
            threshold_bytes: 1024,
            limit_s: 600,
            mixed_limit_s: 600,
            turn_s: 0,
            erase_units: Vec::new(),
            seed: 1,
            control_group: None,
        }
    }
}

/// What the process says.
#[derive(Debug, Serialize, Deserialize)]
pub enum Line {
    Progress(Progress),
    /// Its turn is over.
    Pause,
    Sample(Sample),
    Done(Box<Figures>),
}

/// How far an engine has come. The one with the least has the next turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Progress {
    pub phase: Phase,
    pub per_mille: u64,
}

/// In their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Open,
    Load,
    WarmUp,
    Mixed,
    Read,
    Scan,
}

/// A moment of the mixed phase.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Since the phase began.
    pub at_s: f64,
    /// Of the writes since the sample before.
    pub write_p99_ms: f64,
    /// Since the phase began.
    pub write_amplification: f64,
    pub space_amplification: f64,
}

/// What was found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// Records that were loaded.
    pub keys: u64,
    /// How often they were overwritten.
    pub overwritten: f64,
    /// True when a phase ended by its limit.
    pub is_cut: bool,
    pub load_mb_per_s: f64,
    /// The write rate while the last tenth of the keys was loaded, against the first; none: it was cut.
    pub rate_kept: Option<f64>,
    pub mixed_kops_per_s: f64,
    /// Bytes written to the disk in the mixed phase, and until nothing more was written, for each byte of keys and
    /// values that the phase wrote.
    pub write_amplification: f64,
    /// The write amplification of the second half of the mixed phase, without what was written after it. It is `None` if the
    /// phase was too short.
    pub write_amplification_second_half: Option<f64>,
    /// Bytes of files for each byte of keys and values that a reader can see: the most in the mixed phase.
    pub space_amplification_peak: f64,
    /// The same when nothing more was written.
    pub space_amplification_end: f64,
    pub read: Latencies,
    pub write: Latencies,
    pub read_only: Option<ReadFigures>,
    /// Records, with their values, that one thread reads a second in scans of 100.
    pub scan_kops_per_s: f64,
    /// The most that was resident, without the page cache.
    pub memory_peak_bytes: u64,
    /// These figures are modelled, and not measured. An older build under `--against` sends none.
    #[serde(default)]
    pub flash_model: Vec<FlashFigures>,
}

impl Figures {
    /// What stands behind the engine's name.
    pub fn mark(&self) -> &'static str {
        if self.is_cut { "*" } else { "" }
    }
}
