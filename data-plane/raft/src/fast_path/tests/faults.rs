//! Disks and state machines that hang or fail when a test says so.

use super::support::registers::{Disk, Registers};
use crate::{Committed, Machine, SnapshotSource};
use bytes::Bytes;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Semaphore;
use undb_types::LogId;
use undb_vfs::{OpKind, SimFs};

struct Gate {
    /// It has no permits, and is closed to release the threads.
    release: Semaphore,
    is_reached: AtomicBool,
}

impl Gate {
    fn new() -> Arc<Self> {
        Arc::new(Self { release: Semaphore::new(0), is_reached: AtomicBool::new(false) })
    }

    fn wait(&self) {
        self.is_reached.store(true, Ordering::SeqCst);
        let _released = futures::executor::block_on(self.release.acquire());
    }
}

/// Blocks threads until it is dropped, so that a failed test ends too.
pub struct Hang {
    gate: Arc<Gate>,
    disk: Option<Arc<SimFs>>,
}

impl Hang {
    /// Blocks the operations for which `is_blocked` returns true.
    pub fn disk(disk: &Arc<SimFs>, is_blocked: impl Fn(OpKind) -> bool + Send + Sync + 'static) -> Self {
        let gate = Gate::new();
        let hang = Self { gate: gate.clone(), disk: Some(disk.clone()) };
        disk.watch(move |kind, _| {
            if is_blocked(kind) {
                gate.wait();
            }
        });
        hang
    }

    /// Returns true once a thread has been blocked.
    pub fn is_reached(&self) -> bool {
        self.gate.is_reached.load(Ordering::SeqCst)
    }
}

impl Drop for Hang {
    fn drop(&mut self) {
        self.gate.release.close();
        self.disk.iter().for_each(|disk| disk.heal());
    }
}

/// Registers whose applies can hang or fail.
pub struct FaultyMachine {
    pub registers: Arc<Registers>,
    gate: Mutex<Option<Arc<Gate>>>,
    must_fail: AtomicBool,
}

impl FaultyMachine {
    pub fn open(disk: &Disk) -> Arc<Self> {
        let registers = Registers::open(disk);
        Arc::new(Self { registers, gate: Mutex::default(), must_fail: AtomicBool::new(false) })
    }

    /// Blocks applies, which hold the apply lock meanwhile.
    pub fn hang(&self) -> Hang {
        let gate = Gate::new();
        *self.gate.lock() = Some(gate.clone());
        Hang { gate, disk: None }
    }

    /// Makes the next apply fail. A second attempt would succeed.
    pub fn fail_once(&self) {
        self.must_fail.store(true, Ordering::SeqCst);
    }
}

impl Machine for FaultyMachine {
    fn applied(&self) -> io::Result<(Option<LogId>, Bytes)> {
        self.registers.applied()
    }

    fn apply(&self, entries: Vec<Committed>) -> io::Result<Vec<Bytes>> {
        let gate = self.gate.lock().clone();
        gate.iter().for_each(|gate| gate.wait());
        match self.must_fail.swap(false, Ordering::SeqCst) {
            true => Err(io::Error::other("the test has failed this apply")),
            false => self.registers.apply(entries),
        }
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        self.registers.snapshot()
    }

    fn install(
        &self,
        log_id: Option<LogId>,
        membership: Bytes,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        self.registers.install(log_id, membership, chunks)
    }
}
