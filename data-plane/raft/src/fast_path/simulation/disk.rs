//! A store's log on a simulated file system. The log's writer is a real thread, whose syncs end only when the simulation says so.

use parking_lot::{Condvar, Mutex};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use undb_log::{Log, LogOptions};
use undb_types::{GroupId, ReplicaId, ShardId};
use undb_vfs::{Fault, Loss, OpKind, SimFs};

/// Blocks threads while it is closed.
#[derive(Default)]
pub(super) struct Gate {
    state: Mutex<GateState>,
    opened: Condvar,
}

#[derive(Default)]
struct GateState {
    is_closed: bool,
    waiting: usize,
}

impl Gate {
    pub fn set_closed(&self, is_closed: bool) {
        self.state.lock().is_closed = is_closed;
        self.opened.notify_all();
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub fn pass(&self) {
        let mut state = self.state.lock();
        state.waiting += 1;
        self.opened.wait_while(&mut state, |state| state.is_closed);
        state.waiting -= 1;
    }

    fn has_waiter(&self) -> bool {
        self.state.lock().waiting > 0
    }
}

pub(super) struct Disk {
    pub log: Log,
    pub is_hung: bool,
    /// A fault was injected that may stop the store's groups.
    pub has_failed: bool,
    /// The disk has been full since the log was opened.
    pub was_full: bool,
    is_full: bool,
    fs: SimFs,
    syncs: Arc<Gate>,
}

impl Disk {
    pub fn open(dir: &Path) -> Self {
        let (fs, syncs) = (SimFs::new(dir), Arc::<Gate>::default());
        let options = LogOptions {
            segment_bytes: 64 << 10,
            reserve_bytes: 64 << 10,
            preallocate: false,
            // These two are measured in real time.
            gather_max: Duration::ZERO,
            prove_after: Duration::from_secs(3600),
            ..LogOptions::default()
        };
        let log = Log::open(Arc::new(fs.clone()), dir, options).expect("the log opens");
        syncs.set_closed(true);
        let gate = syncs.clone();
        fs.watch(move |kind, _| {
            if kind == OpKind::Sync && std::thread::current().name() == Some("undb-log") {
                gate.pass();
            }
        });
        Self { log, is_hung: false, has_failed: false, was_full: false, is_full: false, fs, syncs }
    }

    pub fn set_full(&mut self, is_full: bool) {
        self.fs.set_quota(is_full.then(|| self.fs.used()));
        (self.is_full, self.was_full) = (is_full, self.was_full || is_full);
    }

    pub fn fail_syncs(&mut self) {
        self.fs.inject(Fault::new(OpKind::Sync, ErrorKind::Other));
        self.has_failed = true;
    }

    pub fn is_syncing(&self) -> bool {
        self.syncs.has_waiter()
    }

    /// Returns when everything that is queued has been synced and its callbacks have run, however slow the real machine is.
    pub fn sync(&self) {
        // A truncation of an unknown group writes nothing, and is called back after all earlier work.
        let unknown = GroupId { shard: ShardId(u64::MAX), replica: ReplicaId(0) };
        let (sender, done) = mpsc::channel();
        self.log.truncate_after(unknown, None, Box::new(move |result| drop(sender.send(result))));
        self.syncs.set_closed(false);
        while done.recv_timeout(Duration::from_millis(1)).is_err_and(|e| e == mpsc::RecvTimeoutError::Timeout)
        {
            // The writer may be waiting for space.
            if self.is_full && self.log.is_reserve_low() {
                break;
            }
        }
        self.syncs.set_closed(true);
    }

    /// Cuts the power. The seed decides what is left of the writes that were not synced.
    pub fn crash(&self, seed: u64) -> Loss {
        // The sync that waits at the gate must fail, and must end before the file system can crash.
        self.fs.crash_at(0);
        self.syncs.set_closed(false);
        let loss = self.fs.crash(seed);
        self.log.clone().close();
        loss
    }
}
