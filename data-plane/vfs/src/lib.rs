//! Files, and files that crash.
//!
//! What: the few file operations that the log and the engine need, behind a trait: [`OsFs`] is the real
//! thing, [`SimFs`] loses what was not synced, fails on demand and counts every operation.
//!
//! Never: retries, async, knowledge of what is in a file.
//!
//! ```text
//!   log, engine ──> dyn Fs ──┬── OsFs   pread, pwrite, fdatasync, sync of a directory, fallocate,
//!                              │          statvfs, a lock whose file names the holder's process;
//!                              │          past the page cache, and within a rate, where it is asked to
//!                            ├── DeviceFs  extents and a journal of names on a block device, or in one file
//!                            └── SimFs  over a real directory: unsynced writes wait in memory,
//!                                       unsynced directory entries can be taken back
//! ```
//!
//! Tiers lie over any of them: [`MountedFs`] has some directories elsewhere, [`CachedFs`] reads through a faster disk.
//! [`EncryptedFs`] lies over all of that, so that no tier sees plain bytes.
//! [`OverlayFs`] lets a tool open a store without changing it.
//!
//! A thread that must not wait for a disk tries its work [`without_waiting`].
//!
//! ## Invariants
//! - Bytes are durable only after `sync_data` returned; a new, renamed or removed name only after
//!   `sync_dir` of its directory returned. The one exception is [`File::lacks_only_flush_of`].
//!   Code that holds under [`SimFs`] relies on nothing else.
//! - [`File::sync_with_name`] and [`Fs::order_dir`] are put off by a device only: crash their callers on one too.
//! - After a failed `sync_data` the bytes may be lost although they can still be read: never retry.
//!
//! Start at [`Fs`]; then `sim/mod.rs` for what a crash may do.

mod background;
mod cache;
mod counters;
mod device;
mod encrypted;
mod fs;
mod kind;
mod many;
mod mounted;
mod no_wait;
mod os;
mod overlay;
mod sim;
mod twice;
mod whole_file;

pub use background::{Foreground, RowYielder, is_in_background, without_yielding, yield_cpu, yield_disk};
pub use cache::{Cache, CacheCounts, CacheSize, CachedFs};
pub use counters::{CauseCounters, ClassCounters, Counters};
pub use device::{DeviceAccess, DeviceFs, DeviceOptions};
pub use encrypted::{DataKeys, EncryptedFs, KeyError, KeyId, MasterKeys, WrappedKeys, is_encrypted};
pub use fs::{
    Advice, DiskId, File, Fs, Locked, OpenHow, Space, is_disk_full, is_out_of_descriptors, is_shortage,
    is_unreadable,
};
pub use kind::{FileKind, WriteCause};
pub use many::{Located, Part, read_many, read_many_cached, read_many_once};
pub use mounted::MountedFs;
pub use no_wait::{is_waiting_allowed, may_read, may_wait, read_at, was_refused, without_waiting};
pub use os::{OsFs, OsOptions, PageCache, preallocate_native};
pub use overlay::OverlayFs;
pub use sim::{Crashed, Fault, Loss, OpKind, SimFs};
pub use twice::{Found, Lacks, copy_path, read_file_twice, write_file_twice};
pub use whole_file::{create_dir, read_file, write_file_atomic};
