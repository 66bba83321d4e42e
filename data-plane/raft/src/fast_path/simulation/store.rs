//! The process of one simulated store: a host on a runtime of its own, whose clock moves only in `Process::run`.

use super::disk::{Disk, Gate};
use super::history::SharedHistory;
use super::machine::{DigestMachine, State};
use super::network::{Addresses, Network};
use super::{STEP, Step};
use crate::{Group, Host, HostOptions, Member, Timing};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Runtime;
use undb_log::GroupState;
use undb_runtime::Credentials;
use undb_types::{GroupId, LogId};
use undb_vfs::Loss;

pub(super) struct Replica {
    pub machine: Arc<DigestMachine>,
    /// Set when the replica has been opened.
    pub group: Arc<OnceLock<Group>>,
    /// Whether it was on the fast path, and whether an instance took calls, at the last check.
    pub owner: (bool, bool),
    /// The last entry of its log when the fast path last owned it, until openraft has taken over.
    pub fast_tail: Option<LogId>,
    /// The state of its log at the last sync.
    synced: GroupState,
}

pub(super) struct Process {
    pub runtime: Runtime,
    pub disk: Disk,
    pub applies: Arc<Gate>,
    pub replicas: BTreeMap<GroupId, Replica>,
    /// A frozen process runs no task. Its clock catches up when it continues.
    pub is_frozen: bool,
    host: Host,
    /// How far this store's clock moves in a step.
    step_length: Duration,
    last_run: Step,
}

impl Process {
    pub fn start(
        store: u64,
        dir: &Path,
        timing: Timing,
        clock_rate: f64,
        network: &Network,
        now: Step,
    ) -> Self {
        // With this interval, one yield of `run` lets all ready tasks run.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .event_interval(10_000)
            .build()
            .expect("a runtime");
        let disk = Disk::open(dir);
        let options = HostOptions {
            cluster_id: "simulation".into(),
            store,
            log: disk.log.clone(),
            addresses: Arc::new(Addresses(store)),
            timing,
            snapshot_bytes_per_s: Some(0),
            credentials: Credentials::default(),
        };
        let host = runtime.block_on(async { Host::start(options) }).expect("the host starts");
        network.listen(store, runtime.handle().clone(), host.service());
        Self {
            runtime,
            disk,
            applies: Arc::default(),
            replicas: BTreeMap::new(),
            is_frozen: false,
            host,
            step_length: STEP.mul_f64(clock_rate),
            last_run: now,
        }
    }

    /// Begins to open a replica. If `founders` are given, it also initializes the group.
    pub fn open(
        &mut self,
        id: GroupId,
        state: State,
        history: SharedHistory,
        founders: Option<BTreeMap<u64, Member>>,
    ) {
        let machine = DigestMachine::new(id.replica.0, state, history.clone(), self.applies.clone());
        let (host, group) = (self.host.clone(), Arc::<OnceLock<Group>>::default());
        let replica = Replica {
            machine: machine.clone(),
            group: group.clone(),
            owner: (false, true),
            fast_tail: None,
            synced: GroupState::default(),
        };
        self.replicas.insert(id, replica);
        // Detached: it ends when the replica is open.
        self.runtime.spawn(async move {
            let opening = async {
                let opened = host.open(id, machine).await?;
                let opened = group.get_or_init(|| opened);
                match founders {
                    Some(founders) => opened.initialize(founders).await,
                    None => Ok(()),
                }
            };
            let result = opening.await;
            let has_disk_fault = host.inner.options.log.poisoned().is_some();
            history
                .lock()
                .require(result.is_ok() || has_disk_fault, || format!("{id} did not open: {result:?}"));
        });
    }

    pub fn close(&mut self, id: GroupId) {
        self.replicas.remove(&id);
        let host = self.host.clone();
        // Detached: it ends when the replica is closed.
        self.runtime.spawn(async move { host.close(id).await });
    }

    /// Moves the clock to `now`, and runs the tasks that are ready. The runtime never waits, so the clock never moves by itself.
    pub fn run(&mut self, now: Step) {
        let steps = now - std::mem::replace(&mut self.last_run, now);
        self.runtime.block_on(async {
            tokio::time::advance(self.step_length * steps as u32).await;
            // The timers that have just expired wake their tasks at the end of the first yield.
            tokio::task::yield_now().await;
        });
    }

    /// Completes the log's pending syncs, if there are any.
    pub fn sync(&mut self) {
        let mut has_work = self.disk.is_syncing();
        for (id, replica) in &mut self.replicas {
            let state = GroupState { committed: None, ..self.disk.log.state(*id) };
            has_work |= state != replica.synced;
            replica.synced = state;
        }
        if has_work {
            self.disk.sync();
        }
    }

    /// Ends the process as a power failure does. Returns what the log has lost, and the durable states of the machines.
    pub fn crash(self, seed: u64) -> (Loss, BTreeMap<GroupId, State>) {
        let states =
            self.replicas.iter().map(|(id, replica)| (*id, replica.machine.durable_state())).collect();
        let loss = self.disk.crash(seed);
        self.applies.set_closed(false);
        self.runtime.shutdown_background();
        // These lists and the groups refer to each other.
        self.host.inner.pairs.clear();
        self.host.inner.awake.clear();
        (loss, states)
    }
}
