//! The configuration of cluster control.

use crate::ServerError;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_runtime::TlsFiles;

/// `undb run control --config FILE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// HOST:PORT to listen on.
    pub listen: String,
    /// HOST:PORT at which stores and the other roles reach this one; default: what it listens on.
    pub advertise: Option<String>,
    /// HOST:PORT of the metadata members.
    pub meta: Vec<String>,
    /// A file with the token that every call must carry; absent: no token.
    pub token_file: Option<PathBuf>,
    /// The same for everything else: what administrators and the cluster's own processes call. It is
    /// required with `token_file`.
    pub admin_token_file: Option<PathBuf>,
    /// Certificates for what it serves and dials; absent: everything is plain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
    /// What it decides by.
    pub tuning: Tuning,
}

/// What cluster control decides by. The defaults fit a data center; tests shorten them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tuning {
    /// How long the lease of the owner lasts without renewal, in milliseconds; it is renewed at a
    /// third of it. Shorter: faster take-over, more writes.
    pub lease_ttl_ms: u64,
    /// A store that has been silent for this long is Disconnected: its address may be taken over by
    /// an empty store, and it is no target. In milliseconds.
    pub disconnected_ms: u64,
    /// A store that has been silent for this long is Down: its replicas are made again elsewhere. In
    /// milliseconds.
    pub down_ms: u64,
    /// A store that returns after having been Disconnected gets no leaders for this long, in
    /// milliseconds.
    pub suspect_ms: u64,
    /// New replicas that one store receives at the same time.
    pub moves_per_store_max: u32,
    /// Of those, how many may be for balance, and as many leave a store. 0: no replica is moved for balance, nor for zones
    /// and roll groups.
    pub balance_moves_per_store_max: u32,
    /// A replica with more unreplicated entries than this becomes neither voter nor leader.
    pub lag_entries_max: u64,
    /// A shard's leader is moved for balance at most this often, in milliseconds. A replica that has just come stays
    /// five times as long.
    pub leader_cooldown_ms: u64,
    /// Leaders that one store gets for balance in one round.
    pub leader_moves_max: u32,
    /// A shard with more bytes is split in the middle; a record counts as 512 at least. 0: none is. If this is unset, the
    /// limit is between 512 MiB and 4 GiB, depending on the shard's disks, and about a million records.
    pub split_bytes: Option<u64>,
    /// A shard whose leader serves more requests a second is split where they part best. 0: none is.
    pub split_requests_per_s: u64,
    /// But not before it is so old, in milliseconds: the halves of the last split get time to spread.
    pub split_load_after_ms: u64,
    /// Small, quiet neighbours that were split by themselves are merged when both are so old, in milliseconds. 0: never.
    pub merge_after_ms: u64,
    /// How often the plan is made when nothing happens, in milliseconds.
    pub plan_interval_ms: u64,
    /// This process plans for a part of the tables, beside all others that have this set. Otherwise one process does
    /// everything and the others stand by. For when one processor is not enough: see docs/concepts/control-plane.md.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shares_work: bool,
    /// How many stores the cluster begins with: the `default` table is made when this many are there,
    /// with a replication of at most 3.
    pub stores_expected: u32,
    /// Tables of a StoreCluster that has no store of its own are placed on the stores of `default`:
    /// what `undb dev` wants, where a StoreCluster is only a class.
    pub share_default_stores: bool,
    /// The availability gate takes no acknowledgement that is older, in milliseconds, and waits a third of it
    /// for the stores that it asks. Longer: a follower that was just cut off may still count when another store
    /// asks to be stopped. Shorter: refusals that pass by themselves where stores answer late.
    pub gate_fresh_ms: u64,
    /// A test setting: the availability gate answers yes to everything. Stores may then be stopped while
    /// their shards depend on them. Never set it where data or availability matters.
    pub unsafe_gate_off: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:7391".into(),
            advertise: None,
            meta: vec!["127.0.0.1:7390".into()],
            token_file: None,
            admin_token_file: None,
            tls: None,
            tuning: Tuning::default(),
        }
    }
}

impl Default for Tuning {
    fn default() -> Self {
        let plan = undb_meta::plan::Settings::default();
        Self {
            lease_ttl_ms: 10_000,
            disconnected_ms: plan.disconnected_ms,
            down_ms: plan.down_ms,
            suspect_ms: plan.suspect_ms,
            moves_per_store_max: plan.moves_per_store_max,
            balance_moves_per_store_max: plan.balance_moves_per_store_max,
            lag_entries_max: plan.lag_entries_max,
            leader_cooldown_ms: plan.leader_cooldown_ms,
            leader_moves_max: plan.leader_moves_max,
            split_bytes: None,
            split_requests_per_s: plan.sizes.split_requests_per_s,
            split_load_after_ms: plan.sizes.split_load_after_ms,
            merge_after_ms: plan.sizes.merge_after_ms,
            plan_interval_ms: 1000,
            shares_work: false,
            stores_expected: 3,
            share_default_stores: plan.share_default_stores,
            gate_fresh_ms: undb_meta::gate::Settings::default().fresh_ms,
            unsafe_gate_off: false,
        }
    }
}

impl Config {
    /// Refuses what cannot work.
    pub fn validate(&self) -> Result<(), ServerError> {
        if self.meta.is_empty() {
            let problem = "list HOST:PORT of at least one metadata member".into();
            return Err(ServerError::Config { field: "meta", problem });
        }
        self.tuning.validate()
    }
}

impl Tuning {
    /// Refuses what cannot work.
    pub fn validate(&self) -> Result<(), ServerError> {
        let refuse = |field, problem: &str| Err(ServerError::Config { field, problem: problem.into() });
        if !(300..=600_000).contains(&self.lease_ttl_ms) {
            return refuse("tuning.lease_ttl_ms", "must be between 300 and 600000");
        }
        if self.down_ms < self.disconnected_ms || self.disconnected_ms == 0 {
            return refuse(
                "tuning.down_ms",
                "must be at least disconnected_ms, which must be greater than 0",
            );
        }
        if !(1_000..=60_000).contains(&self.gate_fresh_ms) {
            return refuse("tuning.gate_fresh_ms", "must be between 1000 and 60000");
        }
        if self.split_bytes.is_some_and(|bytes| (1..64 << 10).contains(&bytes)) {
            return refuse("tuning.split_bytes", "must be a size in bytes: 0, or at least 65536");
        }
        if self.plan_interval_ms == 0 || self.stores_expected == 0 || self.moves_per_store_max == 0 {
            return refuse(
                "tuning",
                "plan_interval_ms, stores_expected and moves_per_store_max must be at least 1",
            );
        }
        Ok(())
    }
}
