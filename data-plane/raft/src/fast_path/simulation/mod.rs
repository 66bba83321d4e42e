//! A seeded simulation of whole hosts: openraft, the ticker, the fast path, the transport's streams, and the log on `SimFs`.
//!
//! Each store has its own runtime with a paused clock. One thread runs them in turn, one step of simulated time each, and moves
//! messages and completes syncs in between. A crash drops the store's runtime, and with it every task.
//!
//! ```text
//! a round:  faults (`faults.rs`) and clients (`clients.rs`) ──► heal ──► progress is required (`scenario.rs`)
//! a step:   deliver (`network.rs`) ──► run each store (`store.rs`) ──► check (`cluster.rs`, `history.rs`) ──► sync (`disk.rs`)
//! ```
//!
//! `UNDB_FAST_PATH_SEEDS=N` runs the first N seeds, and `UNDB_FAST_PATH_SEEDS=A..B` runs a range.
//!
//! ## What a seed does not determine
//! The seed fixes the cluster and the random numbers of the faults, the clients, the network and the disks. It does not fix the
//! product's own random numbers (election timeouts, backoff, flapping, `select!`), the order of hash maps, or the step in which
//! a blocking thread finishes. A failure may therefore need several runs of its seed to recur, so it prints its own journal.
//! The checks hold for every interleaving.
//!
//! ## Not simulated
//! HTTP/2 and TCP, large entries and a full log queue, corruption of synced data, forced recovery, a suspended machine,
//! and a partition in the middle of a snapshot.

mod clients;
mod cluster;
mod departures;
mod disk;
mod faults;
mod history;
mod machine;
mod network;
mod scenario;
mod store;

pub(crate) use network::{AuthChannel, is_running, patient_channel_with};

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// Simulated time, counted in steps.
type Step = u64;

const STEP: Duration = Duration::from_millis(5);
const SECOND: Step = 200;
const DEFAULT_SEEDS: Range<u64> = 0..4;

/// How often each thing has happened.
#[derive(Debug, Default)]
struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    fn add(&mut self, what: &str, count: u64) {
        match self.0.get_mut(what) {
            Some(total) => *total += count,
            None => drop(self.0.insert(what.into(), count)),
        }
    }

    fn get(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }
}

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("UNDB_FAST_PATH_SEEDS") else { return DEFAULT_SEEDS };
    let (start, end) = seeds.split_once("..").unwrap_or(("0", &seeds));
    start.parse().expect("a number or a range")..end.parse().expect("a number or a range")
}

#[test]
fn groups_stay_safe_and_make_progress_under_faults() {
    let mut total = Coverage::default();
    for seed in seeds() {
        scenario::run(seed).0.iter().for_each(|(what, count)| total.add(what, *count));
    }
    println!("{total:#?}");
    // Fewer seeds may lack a kind of fault.
    if seeds().count() >= DEFAULT_SEEDS.count() {
        let reasons = total.0.keys().filter(|what| what.starts_with(departures::PREFIX)).count();
        assert!(reasons >= 4, "replicas left the fast path for too few reasons in seeds {:?}", seeds());
        for what in [clients::FAST_WRITES, cluster::FAST_STEPS, cluster::LEASE_READS] {
            assert!(total.get(what) >= 20, "too few {what} in seeds {:?}", seeds());
        }
    }
}
