//! What a file system has sent to its disk, by class of file and by cause.
//!
//! A disk is written in whole sectors, and the page cache in whole pages. What a caller has not asked for is *padding*: the
//! rest of a sector, and the bytes in it that an earlier sync has already written. The metadata and the journal of the kernel's
//! file system are not counted. [`SimFs`](crate::SimFs) counts no padding.

use std::collections::BTreeMap;
use std::ops::{AddAssign, Range};
use std::path::{Component, Path};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::{FileKind, WriteCause};

const CAUSES: usize = WriteCause::ALL.len();

/// What was written for one cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CauseCounters {
    /// The bytes of callers.
    pub content_bytes: u64,
    /// The bytes that filled their sectors, and the zeros that a raw device wrote around them.
    pub padding_bytes: u64,
}

impl CauseCounters {
    /// Returns contents and padding together.
    pub fn written_bytes(self) -> u64 {
        self.content_bytes + self.padding_bytes
    }
}

/// Totals of one class of files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClassCounters {
    /// The contents and the padding of all causes.
    pub written_bytes: u64,
    /// Calls of `sync_data` and `sync_dir`.
    pub syncs: u64,
    by_cause: [CauseCounters; CAUSES],
}

impl ClassCounters {
    /// Returns what was written for one cause.
    pub fn of(&self, cause: WriteCause) -> CauseCounters {
        self.by_cause[cause as usize]
    }

    /// Returns the padding of all causes.
    pub fn padding_bytes(&self) -> u64 {
        self.by_cause.iter().map(|cause| cause.padding_bytes).sum()
    }
}

impl AddAssign for ClassCounters {
    fn add_assign(&mut self, other: Self) {
        self.written_bytes += other.written_bytes;
        self.syncs += other.syncs;
        for (sum, one) in self.by_cause.iter_mut().zip(other.by_cause) {
            sum.content_bytes += one.content_bytes;
            sum.padding_bytes += one.padding_bytes;
        }
    }
}

/// Totals since the file system object was made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// All classes together.
    pub total: ClassCounters,
    /// By the first component of the path below the root (`log`, `engine`, ...).
    pub by_class: BTreeMap<String, ClassCounters>,
}

/// The live counters of one class; a file keeps its class, so that counting takes no lock.
#[derive(Debug, Default)]
pub(crate) struct Class {
    content_bytes: [AtomicU64; CAUSES],
    padding_bytes: [AtomicU64; CAUSES],
    syncs: AtomicU64,
}

impl Class {
    pub(crate) fn synced(&self) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
    }

    fn read(&self) -> ClassCounters {
        let by_cause: [CauseCounters; CAUSES] = std::array::from_fn(|cause| CauseCounters {
            content_bytes: self.content_bytes[cause].load(Ordering::Relaxed),
            padding_bytes: self.padding_bytes[cause].load(Ordering::Relaxed),
        });
        let written_bytes = by_cause.iter().map(|cause| cause.written_bytes()).sum();
        ClassCounters { written_bytes, syncs: self.syncs.load(Ordering::Relaxed), by_cause }
    }
}

/// Counts the writes of one handle in its class, under the cause of its kind.
#[derive(Debug)]
pub(crate) struct FileMeter {
    class: Arc<Class>,
    cause: AtomicUsize,
}

impl FileMeter {
    pub(crate) fn new(class: Arc<Class>) -> Self {
        FileMeter { class, cause: AtomicUsize::new(WriteCause::Other as usize) }
    }

    pub(crate) fn set_kind(&self, kind: FileKind) {
        self.cause.store(kind.cause() as usize, Ordering::Relaxed);
    }

    pub(crate) fn wrote(&self, bytes: u64) {
        self.class.content_bytes[self.cause.load(Ordering::Relaxed)].fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn padded(&self, bytes: u64) {
        self.class.padding_bytes[self.cause.load(Ordering::Relaxed)].fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn synced(&self) {
        self.class.synced();
    }
}

/// Returns the bytes that extend `part` to whole sectors, at both ends.
pub(crate) fn padding_bytes(part: &Range<u64>, sector_bytes: u64) -> u64 {
    part.start % sector_bytes + (part.end.next_multiple_of(sector_bytes) - part.end)
}

/// All classes seen below one root.
#[derive(Debug, Default)]
pub(crate) struct Classes(Mutex<BTreeMap<String, Arc<Class>>>);

impl Classes {
    pub(crate) fn of(&self, root: &Path, path: &Path) -> Arc<Class> {
        let below = path.strip_prefix(root).unwrap_or(path);
        let first = below.components().find_map(|c| match c {
            Component::Normal(name) => Some(name.to_string_lossy().into_owned()),
            _ => None,
        });
        self.0.lock().entry(first.unwrap_or_default()).or_default().clone()
    }

    pub(crate) fn read(&self) -> Counters {
        let mut counters = Counters::default();
        for (name, class) in self.0.lock().iter() {
            let one = class.read();
            counters.total += one;
            counters.by_class.insert(name.clone(), one);
        }
        counters
    }
}
