//! What a host needs to start, and what every group runs with.

use crate::RaftError;
use openraft::{Config, SnapshotPolicy};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use undb_log::Log;
use undb_runtime::Credentials;

/// Where stores are now. Asked at every connect, so a store that moved is followed.
pub trait AddressBook: Send + Sync + 'static {
    /// HOST:PORT of a store; `fallback` is what its group last knew. `None`: nowhere.
    fn address(&self, store: u64, fallback: &str) -> Option<String>;
}

/// An address book without entries: every store is where its group last knew it.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastKnown;

impl AddressBook for LastKnown {
    fn address(&self, _store: u64, fallback: &str) -> Option<String> {
        (!fallback.is_empty()).then(|| fallback.to_owned())
    }
}

/// How fast a group notices and reacts. The same on all members of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often a leader that is awake makes itself heard. Stores ping each other half as often.
    pub heartbeat: Duration,
    /// A follower that hears nothing for at least this long may stand for election; more than twice
    /// the heartbeat.
    pub election_min: Duration,
    /// ... and at most this long. Also the leader's lease.
    pub election_max: Duration,
    /// How long `transfer_leader` waits for the new leader.
    pub transfer: Duration,
    /// How long `change_members` waits for new members to catch up; asked again, it goes on.
    pub catch_up: Duration,
    /// Groups without work sleep, and a follower hears of a commit with the next write, or later (`pulse/announcements.rs`). Off for a
    /// single group whose followers must know at once.
    pub sleeps: bool,
    /// Whether steady replicas run without openraft. It may differ between the members of a group.
    pub fast_path: FastPath,
}

/// Whether a replica with nothing to decide runs without openraft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FastPath {
    /// It always runs on openraft.
    Off,
    /// It uses the fast path whenever it can.
    On,
    /// For tests: it also leaves the fast path every few seconds.
    Flapping,
}

impl FastPath {
    /// Returns the mode that `UNDB_FAST_PATH` names, if it is set. It is meant for tests and benchmarks.
    pub fn from_environment() -> Result<Option<Self>, String> {
        let Some(value) = std::env::var_os("UNDB_FAST_PATH") else { return Ok(None) };
        match value.to_str() {
            Some("off") => Ok(Some(Self::Off)),
            Some("on") => Ok(Some(Self::On)),
            Some("flapping") => Ok(Some(Self::Flapping)),
            _ => Err(format!("UNDB_FAST_PATH is {value:?}; set it to on, off or flapping, or unset it")),
        }
    }
}

/// The most entries in one append.
pub(crate) const APPEND_ENTRIES_MAX: u64 = 512;

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_min: Duration::from_millis(1000),
            election_max: Duration::from_millis(2000),
            transfer: Duration::from_secs(6),
            catch_up: Duration::from_secs(120),
            sleeps: false,
            fast_path: FastPath::Off,
        }
    }
}

/// What a host needs to start.
#[derive(Clone)]
pub struct HostOptions {
    /// Requests of another cluster are refused.
    pub cluster_id: String,
    /// Requests for another store are refused.
    pub store: u64,
    /// The store's log, which all groups share.
    pub log: Log,
    /// Where peers are.
    pub addresses: Arc<dyn AddressBook>,
    /// The same on all members of a group.
    pub timing: Timing,
    /// Most bytes a second of all snapshots that this host sends, and of all that it receives; 0: no limit.
    /// `None`: the rate adapts to the latency of foreground work.
    pub snapshot_bytes_per_s: Option<u64>,
    /// Shown to every peer.
    pub credentials: Credentials,
}

impl fmt::Debug for HostOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_id, store, timing, .. } = self;
        f.debug_struct("HostOptions")
            .field("cluster_id", cluster_id)
            .field("store", store)
            .field("timing", timing)
            .finish_non_exhaustive()
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// What openraft runs with. Each line that differs from its default says why.
pub(crate) fn raft_config(cluster_id: &str, timing: &Timing) -> Result<Config, RaftError> {
    let heartbeat = ms(timing.heartbeat);
    if timing.election_min <= timing.heartbeat * 3 / 2 {
        let why = format!(
            "timing: an election timeout of {:?} is too short for a heartbeat of {heartbeat} ms",
            timing.election_min
        );
        return Err(RaftError::Refused(why));
    }
    if timing.election_max <= timing.election_min {
        return Err(RaftError::Refused(
            "timing: the maximum election timeout must be longer than the minimum".into(),
        ));
    }
    let election_max = ms(timing.election_max).max(1);
    let config = Config {
        cluster_name: cluster_id.to_owned(),
        // Heartbeats and elections are timed by `pulse`. So the next two say only how long their answers are waited for, and
        // that is long: a store that is overloaded must not throw away the answers that it has worked for.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: election_max / 2,
        election_timeout_min: election_max - 1,
        election_timeout_max: election_max,
        // A replica that was cut off does not depose a healthy leader when it comes back.
        enable_pre_vote: Some(true),
        // It would take a leader that slept for one without a quorum; `pulse` has the same rule.
        quorum_loss_probe_interval: None,
        // A restarted leader has an older state than it had, and no record of what it had committed.
        enable_leader_restore: Some(false),
        // A replica whose disk was lost comes back under a new id.
        allow_log_reversion: Some(false),
        // Snapshots and purges are asked for by bytes, with `purge_to_durable`.
        snapshot_policy: SnapshotPolicy::Never,
        // Or each snapshot would purge all that it covers, also the tail that is meant for followers.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: APPEND_ENTRIES_MAX,
        install_snapshot_timeout: 3_600_000,
        backoff: Some("50ms 100ms ...1s".to_owned()),
        ..Config::default()
    };
    config.validate().map_err(|e| RaftError::Refused(format!("timing: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_timing_is_accepted_and_a_senseless_one_is_named() {
        raft_config("c", &Timing::default()).expect("default");
        let timing = Timing { election_min: Duration::from_millis(300), ..Timing::default() };
        assert!(matches!(raft_config("c", &timing), Err(RaftError::Refused(m)) if m.contains("timing")));
    }
}
