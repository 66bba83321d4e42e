//! What a person sets for a store, with units in the names and defaults that fit a small server.
//!
//! `Config` is read from TOML; unknown fields are refused. `validate` turns what cannot work into
//! one sentence that names the field.

use super::error::StoreError;
use crate::common::tier::Tier;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use undb_engine::EngineOptions;
use undb_log::LogOptions;
use undb_runtime::{RoleTokens, RuntimeError, TlsFiles, Tokens};

const MIB: u64 = 1024 * 1024;
/// A StoreCluster accepts the same range (`base/spec/src/check.rs`).
const SPACE_AMPLIFICATION_CAPS: std::ops::RangeInclusive<f64> = 1.3..=3.0;

/// One store process.
///
/// ```toml
/// dir = "/var/lib/undb/store"        # everything the store keeps; one process a directory
/// listen = "0.0.0.0:7400"            # port 0: any free one
/// advertise = "store-0.example:7400" # what others dial; empty: the address bound by `listen`
/// control = ["control.example:7391"] # cluster control, any member; the owner is followed
/// zone = "a"                         # failure domain for placement
/// store_cluster = "default"          # placement class
/// ```
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Directory of everything that the store keeps. Required.
    pub dir: PathBuf,
    /// Address to bind, `HOST:PORT`; port 0 takes a free one.
    #[serde(default = "default_listen")]
    pub listen: String,
    /// Address that clients and other stores dial; empty: the bound one.
    #[serde(default)]
    pub advertise: String,
    /// Addresses of cluster control, `HOST:PORT`, any number of its members. Required.
    pub control: Vec<String>,
    /// Failure domain; placement puts replicas of one shard into different ones.
    #[serde(default)]
    pub zone: String,
    /// A file that names the zone, for who learns it only after the process was made; waited for at the
    /// start until it is not empty, up to a minute. None: `zone` holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_file: Option<PathBuf>,
    /// Placement class that this store belongs to.
    #[serde(default = "default_store_cluster")]
    pub store_cluster: String,
    /// The clients' token itself, where there is no file for it; empty: none.
    #[serde(default)]
    pub token: String,
    /// A file with the token that clients must show, which opens tables; instead of `token`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// The same for the cluster's own processes; it opens everything. It is required with a client token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_token_file: Option<PathBuf>,
    /// Certificates for what it serves and dials; absent: everything is plain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
    /// A file with the keys that encrypt all it keeps (docs/operate/encryption.md); absent: nothing is. Fixed at its first start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_key_file: Option<PathBuf>,
    /// Space the store may use in `dir`, in bytes; 0: the whole file system.
    #[serde(default)]
    pub capacity_bytes: u64,
    /// Space kept free for votes, deletes and GC; user writes are refused before it is touched. At
    /// most a tenth of the capacity is reserved, so that the default fits small disks too.
    #[serde(default = "default_disk_reserve_bytes")]
    pub disk_reserve_bytes: u64,
    /// What requests and their answers may hold in memory together before new ones are answered with
    /// SERVER_BUSY.
    #[serde(default = "default_request_memory_bytes")]
    pub request_memory_bytes: u64,
    /// What lies outside of `dir`.
    #[serde(default)]
    pub storage: StorageConfig,
    /// The engine.
    #[serde(default)]
    pub engine: EngineConfig,
    /// The log that all shards share.
    #[serde(default)]
    pub log: LogConfig,
    /// Elections and heartbeats.
    #[serde(default)]
    pub raft: RaftConfig,
    /// Rates and bounds of the request path.
    #[serde(default)]
    pub limits: LimitConfig,
    /// Checksums between replicas.
    #[serde(default)]
    pub compare: CompareConfig,
    /// Time to move leaders away and flush after SIGTERM, in ms.
    #[serde(default = "default_stop_deadline_ms")]
    pub stop_deadline_ms: u64,
    /// Time between heartbeats to cluster control, in ms.
    #[serde(default = "default_heartbeat_ms")]
    pub heartbeat_ms: u64,
    /// Value of the label `store` on this store's metrics; empty: the store id.
    #[serde(default)]
    pub label: String,
    /// Rules of interception that refuse nothing, for the tests that show why they are there. No file or flag can set it.
    #[doc(hidden)]
    #[serde(skip)]
    pub rules_off: Vec<undb_proto::v1::Rule>,
}

/// Parts of a store on disks of their own (docs/operate/storage-tiers.md). Which there are is fixed at its first start, but for the cache.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageConfig {
    /// Directory of the log, for a disk that syncs fast.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<PathBuf>,
    /// Space it may use there, in bytes; 0: the whole file system.
    pub log_bytes: u64,
    /// Directory of the values that have left the log, for a large disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<PathBuf>,
    /// Space they may use there, in bytes; 0: the whole file system.
    pub values_bytes: u64,
    /// Directory of a cache of index blocks and values, for a disk that reads fast.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<PathBuf>,
    /// Its size, in bytes; required with `cache`.
    pub cache_bytes: u64,
    /// A block device or a file for log, index and values, without a file system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<PathBuf>,
    /// Space they may use there, in bytes, and the size of the file if a new store finds none; 0: all of it.
    pub device_bytes: u64,
}

impl StorageConfig {
    /// The tiers that are set, with their places and sizes.
    pub(crate) fn tiers(&self) -> impl Iterator<Item = (Tier, &Path, u64)> {
        let all = [
            (Tier::Log, &self.log, self.log_bytes),
            (Tier::Values, &self.values, self.values_bytes),
            (Tier::Device, &self.device, self.device_bytes),
        ];
        all.into_iter().filter_map(|(tier, path, bytes)| Some((tier, path.as_deref()?, bytes)))
    }

    fn validate(&self, dir: &Path) -> Result<(), String> {
        if self.device.is_some() && self.tiers().count() > 1 {
            return Err(
                "storage.device: the device also holds the log and the values; remove storage.log and \
                 storage.values"
                    .into(),
            );
        }
        if self.cache.is_some() && self.cache_bytes < MIB {
            return Err("storage.cache_bytes: set the size of the cache, at least 1048576".into());
        }
        let sizes = [
            ("log", &self.log, self.log_bytes),
            ("values", &self.values, self.values_bytes),
            ("device", &self.device, self.device_bytes),
        ];
        for (name, path, bytes) in sizes {
            // A store that has begun without a tier never gets it.
            if bytes > 0 && path.is_none() {
                return Err(format!("storage.{name}_bytes: requires storage.{name}; set both or neither"));
            }
            if (1..MIB).contains(&bytes) {
                return Err(format!(
                    "storage.{name}_bytes: {bytes} bytes is too small; give the size in bytes, or 0 to use \
                     all the space"
                ));
            }
        }
        let whole = |path: &Path| std::path::absolute(path).unwrap_or_default();
        let mut taken = vec![whole(dir)];
        for (name, path) in [("log", &self.log), ("values", &self.values), ("cache", &self.cache)] {
            let Some(path) = path.as_deref().map(whole) else { continue };
            if let Some(other) =
                taken.iter().find(|other| other.starts_with(&path) || path.starts_with(other))
            {
                return Err(format!(
                    "storage.{name}: {path:?} overlaps {other:?}; name a separate directory, or leave it out"
                ));
            }
            taken.push(path);
        }
        Ok(())
    }
}

/// How the engine uses memory and the disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EngineConfig {
    /// Memtables, index blocks and values of all shards together, in bytes: half for memtables, a
    /// quarter each for blocks and values.
    pub memory_bytes: u64,
    /// Time between two maintenance passes, in ms.
    pub maintain_ms: u64,
    /// Where values are cached.
    pub cache: CacheMode,
    /// What the store may read from its disk and write to it together, in bytes a second; 0: no limit. For disks that it
    /// shares with others.
    pub disk_bytes_per_s: u64,
    /// Disk space that the store may use for each byte of live values, from 1.3 to 3. With a higher cap, garbage collection
    /// copies less.
    pub space_amplification_max: f64,
}

/// Where values are cached. The answers are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheMode {
    /// In the kernel's page cache only.
    Page,
    /// In the engine's cache, and behind it in the page cache.
    Block,
    /// In the engine's cache only: files are read past the page cache.
    Direct,
}

/// The shared log.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// Size of a segment file, in bytes.
    pub segment_bytes: u64,
    /// Entries kept in memory for replication and apply, in bytes.
    pub cache_bytes: u64,
    /// Log that one shard may keep, in bytes: it is flushed when half of that is not flushed yet, and at most
    /// a quarter stays for followers that lag.
    pub retained_bytes_per_shard: u64,
    /// The same for all shards together: half for what is not flushed, the rest for followers.
    pub retained_bytes: u64,
    /// Entries of a shard that stay for followers that lag a little, within these bounds.
    pub tail_entries: u64,
    /// Cold values get segments of their own while a commit has more bytes of them on average. That costs each commit a second sync.
    pub cold_bytes_min: u64,
    /// After a commit of 16 appends or more, the next waits so long at most for as many, in µs; 0: never.
    pub gather_us: u64,
}

/// Timing of the consensus groups. Raise both where disks or CPUs stall for long.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    /// Time between the heartbeats of a leader that is awake, in ms. Stores ping each other half as often.
    pub heartbeat_ms: u64,
    /// Shortest wait for a silent leader, in ms; at least twice the heartbeat.
    pub election_min_ms: u64,
    /// Longest wait for a silent leader, in ms.
    pub election_max_ms: u64,
    /// Rate at which snapshots are sent, all together, and at which they are received, in bytes a second; 0: no limit.
    /// Unset: the rate adapts to the latency of clients' requests.
    pub snapshot_bytes_per_s: Option<u64>,
    /// Leaders go to stores with faster disks when syncs of the log keep taking so long, in ms; 0: never. Lower it where
    /// a disk that is well takes a millisecond and tails matter.
    pub slow_sync_ms: u64,
    /// How a leader makes sure that it still leads before a read: `lease` costs no message and trusts
    /// that clocks run at about the same speed; `read_index` asks a quorum. A machine that was suspended is
    /// noticed; where a hypervisor resumes snapshots of running machines, take `read_index`.
    pub reads: ReadBarrier,
    /// Replicas with nothing to decide run without openraft.
    pub fast_path: bool,
}

/// How a read makes sure of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadBarrier {
    /// By its lease.
    Lease,
    /// By a round to a quorum, shared by the reads that wait.
    ReadIndex,
}

/// Checksums between the replicas of the shards that this store leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CompareConfig {
    /// From the end of a shard's comparison to its next, in ms; 0: never. Shorten it where hardware is in doubt.
    pub interval_ms: u64,
    /// What is compared, all shards together, in bytes a second; 0: enough to compare what the store leads in each interval.
    pub bytes_per_s: u64,
}

impl Default for CompareConfig {
    fn default() -> Self {
        Self { interval_ms: 24 * 3600 * 1000, bytes_per_s: 0 }
    }
}

/// Bounds of the request path.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitConfig {
    /// Reads and range deletes of one session that are worked on at once; more wait in the socket.
    pub session_requests: usize,
    /// Connections of one tenant; never more than an eighth of the limit of open files.
    pub tenant_connections: usize,
    /// Log entries of one shard that wait for their commit at once.
    pub entries_in_flight: usize,
    /// Commands that share one log entry, at most.
    pub entry_commands: usize,
    /// Bytes of commands that share one log entry, at most (one larger command goes alone).
    pub entry_bytes: usize,
    /// Writes of one shard that wait for a place in an entry; more are answered with SERVER_BUSY.
    pub shard_queue: usize,
    /// Deadline of a request that names none, in ms.
    pub default_deadline_ms: u64,
    /// Replicas opened at once when the store starts. They share the flush that each ends with.
    pub open_concurrency: usize,
    /// New replicas that are being copied here at once, whatever control orders. Raise it with `moves_per_store_max`.
    pub copies_at_once: usize,
}

impl Default for EngineConfig {
    fn default() -> Self {
        Self {
            memory_bytes: 256 * MIB,
            maintain_ms: 200,
            cache: CacheMode::Block,
            disk_bytes_per_s: 0,
            space_amplification_max: EngineOptions::default().space_amplification_max,
        }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 64 * MIB,
            cache_bytes: 64 * MIB,
            retained_bytes_per_shard: 128 * MIB,
            retained_bytes: 2048 * MIB,
            tail_entries: 10_000,
            cold_bytes_min: LogOptions::default().cold_bytes_min,
            gather_us: LogOptions::default().gather_max.as_micros() as u64,
        }
    }
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            heartbeat_ms: 250,
            election_min_ms: 1000,
            election_max_ms: 2000,
            snapshot_bytes_per_s: None,
            slow_sync_ms: 500,
            reads: ReadBarrier::Lease,
            fast_path: true,
        }
    }
}

impl Default for LimitConfig {
    fn default() -> Self {
        Self {
            session_requests: 4096,
            tenant_connections: 4096,
            entries_in_flight: 8,
            entry_commands: 1024,
            entry_bytes: MIB as usize,
            shard_queue: 16_384,
            default_deadline_ms: 10_000,
            open_concurrency: 64,
            copies_at_once: 4,
        }
    }
}

fn default_listen() -> String {
    "127.0.0.1:7400".into()
}

fn default_store_cluster() -> String {
    "default".into()
}

fn default_disk_reserve_bytes() -> u64 {
    1024 * MIB
}

fn default_request_memory_bytes() -> u64 {
    256 * MIB
}

fn default_stop_deadline_ms() -> u64 {
    20_000
}

fn default_heartbeat_ms() -> u64 {
    1000
}

impl Config {
    /// The defaults for a store in `dir` that registers at `control`.
    pub fn new(dir: impl Into<PathBuf>, control: Vec<String>) -> Self {
        Self {
            dir: dir.into(),
            listen: default_listen(),
            advertise: String::new(),
            control,
            zone: String::new(),
            zone_file: None,
            store_cluster: default_store_cluster(),
            token: String::new(),
            token_file: None,
            admin_token_file: None,
            tls: None,
            encryption_key_file: None,
            capacity_bytes: 0,
            disk_reserve_bytes: default_disk_reserve_bytes(),
            request_memory_bytes: default_request_memory_bytes(),
            storage: StorageConfig::default(),
            engine: EngineConfig::default(),
            log: LogConfig::default(),
            raft: RaftConfig::default(),
            limits: LimitConfig::default(),
            compare: CompareConfig::default(),
            stop_deadline_ms: default_stop_deadline_ms(),
            heartbeat_ms: default_heartbeat_ms(),
            label: String::new(),
            rules_off: Vec::new(),
        }
    }

    /// Refuses what cannot work, naming the field.
    pub fn validate(&self) -> Result<(), StoreError> {
        let refuse = |why: &str| Err(StoreError::Config(why.to_string()));
        if self.dir.as_os_str().is_empty() {
            return refuse("dir: name the directory that the store may use");
        }
        if self.control.is_empty() {
            return refuse("control: name at least one address of cluster control");
        }
        if self.store_cluster.is_empty() {
            return refuse("store_cluster: must not be empty");
        }
        if (1..8 * MIB).contains(&self.engine.disk_bytes_per_s) {
            return refuse(
                "engine.disk_bytes_per_s: too low to write a large value in time; set at least 8388608, or 0",
            );
        }
        let cap = self.engine.space_amplification_max;
        if !SPACE_AMPLIFICATION_CAPS.contains(&cap) {
            return refuse(&format!(
                "engine.space_amplification_max: {cap} is not valid; set a factor from {} to {}",
                SPACE_AMPLIFICATION_CAPS.start(),
                SPACE_AMPLIFICATION_CAPS.end()
            ));
        }
        self.validate_sizes().and(self.storage.validate(&self.dir)).map_err(StoreError::Config)?;
        let raft = &self.raft;
        if raft.heartbeat_ms == 0 || raft.election_min_ms < 2 * raft.heartbeat_ms {
            return refuse(
                "raft.election_min_ms: must be at least twice raft.heartbeat_ms, which must be above 0",
            );
        }
        if raft.election_max_ms <= raft.election_min_ms {
            return refuse("raft.election_max_ms: must be above raft.election_min_ms");
        }
        let limits = &self.limits;
        let positive = [
            ("limits.session_requests", limits.session_requests),
            ("limits.tenant_connections", limits.tenant_connections),
            ("limits.entries_in_flight", limits.entries_in_flight),
            ("limits.entry_commands", limits.entry_commands),
            ("limits.entry_bytes", limits.entry_bytes),
            ("limits.shard_queue", limits.shard_queue),
            ("limits.open_concurrency", limits.open_concurrency),
            ("limits.copies_at_once", limits.copies_at_once),
            ("heartbeat_ms", self.heartbeat_ms as usize),
            ("engine.maintain_ms", self.engine.maintain_ms as usize),
        ];
        if let Some((field, _)) = positive.iter().find(|(_, value)| *value == 0) {
            return refuse(&format!("{field}: must be above 0"));
        }
        Ok(())
    }

    /// Who writes 512 has meant MiB, and would get a store that starts and cannot work.
    fn validate_sizes(&self) -> Result<(), String> {
        let sizes = [
            ("capacity_bytes", self.capacity_bytes, 1..MIB),
            ("request_memory_bytes", self.request_memory_bytes, 0..MIB),
            ("engine.memory_bytes", self.engine.memory_bytes, 0..MIB),
            ("log.segment_bytes", self.log.segment_bytes, 0..4096),
        ];
        match sizes.iter().find(|(_, bytes, too_few)| too_few.contains(bytes)) {
            Some((field, bytes, too_few)) => Err(format!(
                "{field}: {bytes} bytes is too small; give the size in bytes, {} or more",
                too_few.end
            )),
            None => Ok(()),
        }
    }

    /// What it asks for and shows.
    pub fn tokens(&self) -> Result<RoleTokens, RuntimeError> {
        let mut tokens = RoleTokens::open(self.token_file.as_deref(), self.admin_token_file.as_deref())?;
        tokens.client = tokens.client.or_else(|| Tokens::fixed(&self.token));
        Ok(tokens)
    }

    /// Free bytes below which user writes are refused, for a disk of `total` bytes.
    pub(crate) fn reserve_bytes(&self, total: u64) -> u64 {
        self.disk_reserve_bytes.min(total / 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid() -> Config {
        Config::new("/tmp/x", vec!["127.0.0.1:1".into()])
    }

    #[test]
    fn the_defaults_are_valid() {
        valid().validate().expect("defaults");
    }

    #[test]
    fn what_cannot_work_is_refused_by_the_name_of_its_field() {
        let mut config = valid();
        config.raft.election_min_ms = config.raft.heartbeat_ms;
        let message = config.validate().expect_err("refused").to_string();
        assert!(message.contains("raft.election_min_ms"), "{message}");
        let mut config = valid();
        config.limits.entry_bytes = 0;
        assert!(config.validate().expect_err("refused").to_string().contains("limits.entry_bytes"));
        let mut config = valid();
        config.storage.log = Some(config.dir.join("log"));
        assert!(config.validate().expect_err("refused").to_string().contains("storage.log"));
    }

    #[test]
    fn a_size_that_was_meant_in_megabytes_is_refused() {
        for field in ["capacity_bytes", "request_memory_bytes", "engine.memory_bytes", "log.segment_bytes"] {
            let mut json = serde_json::to_value(valid()).expect("plain fields");
            *field.split('.').fold(&mut json, |json, name| &mut json[name]) = 512.into();
            let config: Config = serde_json::from_value(json).expect("a configuration");
            let message = config.validate().expect_err("refused").to_string();
            assert!(message.contains(field) && message.contains("in bytes"), "{message}");
        }
    }

    #[test]
    fn a_space_amplification_cap_outside_its_range_is_refused() {
        let validate = |cap: f64| {
            let mut config = valid();
            config.engine.space_amplification_max = cap;
            config.validate()
        };
        assert!(validate(1.3).is_ok() && validate(3.0).is_ok());
        for cap in [1.29, 3.01, 0.0, -2.0, 160.0, f64::NAN, f64::INFINITY] {
            let message = validate(cap).expect_err("refused").to_string();
            assert!(
                message.contains("engine.space_amplification_max") && message.contains("1.3 to 3"),
                "{message}"
            );
        }
    }

    #[test]
    fn unknown_fields_are_refused() {
        let text = r#"{"dir": "/tmp/x", "control": ["a:1"], "mem": 3}"#;
        let error = serde_json::from_str::<Config>(text).expect_err("refused").to_string();
        assert!(error.contains("mem"), "{error}");
    }

    #[test]
    fn the_reserve_never_takes_more_than_a_tenth_of_the_disk() {
        assert_eq!(valid().reserve_bytes(100 * MIB), 10 * MIB);
        assert_eq!(valid().reserve_bytes(1 << 40), 1024 * MIB);
    }
}
