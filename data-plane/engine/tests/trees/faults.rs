//! The disk fails, fills up or rots at one operation of the script of `crash.rs`, reads included. Whoever asks then gets a right
//! value or a typed error, also after the store has gone on, and after it has started again.

use crate::trees::crash::{
    Run, make_device, open_on_device, open_small, script, seeds, verify, verify_on_device,
};
use crate::trees::world::*;
use rand::{RngExt, SeedableRng};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use undb_engine::EngineError;
use undb_engine::tree::{EngineKind, Row, Tree};
use undb_log::LogError;
use undb_types::KeyRange;
use undb_vfs::{Fault, OpKind, SimFs};

const KIND: EngineKind = EngineKind::Separated;
/// The short forms take one of so many operations.
const STRIDE: usize = 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    /// This operation fails with EIO, and the next one works.
    Eio,
    /// The same with ENOSPC, which thin volumes also say at a sync.
    Enospc,
    /// No file grows from here on, until the script has failed.
    Full,
    /// A bit flips in some file.
    Flip,
}

/// What the store lies on.
struct Disk {
    name: &'static str,
    make: fn(&Path, u64),
    open: fn(&SimFs, &Path) -> Result<World, Failed>,
    verify: fn(&Path, &Run, EngineKind, u64) -> Result<(), Failed>,
}

const FILES: Disk = Disk { name: "files", make: |_, _| {}, open: open_small, verify };
const DEVICE: Disk =
    Disk { name: "a device", make: make_device, open: open_on_device, verify: verify_on_device };

#[test]
fn an_io_error_gives_a_right_value_or_a_typed_error_and_loses_nothing() {
    everywhere(&FILES, Trouble::Eio);
}

#[test]
fn a_disk_that_fills_up_loses_nothing_and_works_again_with_room_tikv_9886() {
    everywhere(&FILES, Trouble::Full);
    everywhere(&FILES, Trouble::Enospc);
}

#[test]
fn a_flipped_bit_gives_a_right_value_or_a_typed_error() {
    everywhere(&FILES, Trouble::Flip);
}

#[test]
fn a_device_that_fails_gives_a_right_value_or_a_typed_error() {
    // No flips: at random places of a device they hit nothing that is read.
    everywhere(&DEVICE, Trouble::Eio);
    everywhere(&DEVICE, Trouble::Enospc);
}

fn everywhere(disk: &Disk, trouble: Trouble) {
    let stride = if is_long() { 1 } else { STRIDE };
    let points = |seed| (0..).step_by(stride).map_while(move |n| suffer(disk, trouble, seed, n));
    let errors: Vec<usize> = (0..seeds()).flat_map(points).collect();
    let felt = errors.iter().filter(|errors| **errors > 0).count();
    println!("{trouble:?} on {}: at {} operations, of which {felt} led to an error", disk.name, errors.len());
    assert!(felt > 0, "{trouble:?} was never felt");
}

/// How many errors that gave; none: the script has no operation `n`.
fn suffer(disk: &Disk, trouble: Trouble, seed: u64, n: u64) -> Option<usize> {
    let _case = Case(format!("seed {seed}, {trouble:?} at operation {n}"));
    let dir = fast_dir();
    (disk.make)(dir.path(), n);
    let (root, fs) = (dir.path(), SimFs::new(dir.path()));
    let passed = trouble.arm(&fs, root, seed, n);
    let (mut run, mut errors) = (Run { seed, ..Run::default() }, Vec::new());
    let mut world = (disk.open)(&fs, root).map_err(|error| errors.push(error)).ok();
    if let Some(world) = &mut world {
        world.stays_full = trouble == Trouble::Full;
        errors.extend(script(world, &mut run, KIND).err());
    }
    fs.heal();
    fs.set_quota(None);
    if let Some(world) = &mut world {
        world.stays_full = false;
        let later = go_on(world, &mut run);
        assert!(trouble != Trouble::Full || later.is_empty(), "there is room again: {later:?}");
        errors.extend(later);
    }
    // Only the process starts again. The power fails later, and shows what a failed sync has dropped.
    let fs = fs.kill();
    drop(world);
    let restarted = (disk.open)(&fs, root);
    let later = restarted.map_or_else(|error| vec![error], |world| go_on(&world, &mut run));
    fs.crash(n);
    if trouble != Trouble::Flip {
        assert!(later.is_empty(), "after a restart: {later:?}");
        (disk.verify)(root, &run, KIND, n).expect("recovers");
    }
    errors.extend(later);
    errors.iter().for_each(|error| assert!(trouble.explains(error), "{error:?}"));
    (passed.load(Ordering::Relaxed) > n).then_some(errors.len())
}

impl Trouble {
    /// Returns the count of the operations that it could have struck.
    fn arm(self, fs: &SimFs, root: &Path, seed: u64, n: u64) -> Arc<AtomicU64> {
        let passed = Arc::new(AtomicU64::new(0));
        let (count, disk, root) = (Arc::clone(&passed), fs.clone(), root.to_owned());
        fs.watch(move |kind, path| {
            if !self.can_strike(kind) || count.fetch_add(1, Ordering::Relaxed) != n {
                return;
            }
            let once = |fault: Fault| disk.inject(fault.on(path.to_string_lossy()).times(1));
            match self {
                Trouble::Eio => once(Fault::unreadable().at(kind)),
                Trouble::Enospc => once(Fault::new(kind, ErrorKind::StorageFull)),
                // Some bytes still fit, so that the write is torn.
                Trouble::Full => disk.set_quota(Some(disk.used() + n % 50)),
                Trouble::Flip => flip(&disk, &root, (seed << 32) + n),
            }
        });
        passed
    }

    fn can_strike(self, kind: OpKind) -> bool {
        match self {
            Trouble::Eio | Trouble::Flip => true,
            Trouble::Enospc => !matches!(kind, OpKind::Open | OpKind::Read | OpKind::List | OpKind::Step),
            Trouble::Full => matches!(kind, OpKind::Write | OpKind::Resize),
        }
    }

    /// A store acts by the variant: it repairs what is corrupt, and waits when the disk is full.
    fn explains(self, error: &Failed) -> bool {
        let (engine, plain) = (error.downcast_ref::<EngineError>(), error.downcast_ref::<io::Error>());
        let log = error.downcast_ref::<LogError>().or(plain.and_then(LogError::of));
        let is_corrupt = matches!(engine, Some(EngineError::Corrupt { .. }))
            || matches!(log, Some(LogError::Corrupt { .. }));
        let is_full = matches!(engine, Some(EngineError::DiskFull { .. }))
            || matches!(log, Some(LogError::DiskFull { .. }));
        let is_typed = engine.is_some() || log.is_some() || plain.is_some();
        match self {
            Trouble::Eio => is_typed && !is_full,
            Trouble::Enospc => is_typed && !is_corrupt,
            Trouble::Full => is_full,
            Trouble::Flip => is_corrupt,
        }
    }
}

/// Headers and footers are few of the bytes and much of the code, so they get half of the flips.
fn flip(fs: &SimFs, root: &Path, seed: u64) {
    let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
    let mut files = files_below(root);
    files.retain(|file| bytes_below(file) > 0);
    let Some(file) = files.get(rng.random_range(0..files.len().max(1))) else { return };
    let len = bytes_below(file);
    let offset = match rng.random_range(0..4) {
        0 => rng.random_range(0..len.min(64)),
        1 => rng.random_range(len.saturating_sub(64)..len),
        _ => rng.random_range(0..len),
    };
    let _just_cut_off = fs.flip(file, offset, 1 << rng.random_range(0..8));
}

/// Writes, flushes, collects and reads, whatever has failed before. Returns what fails now.
fn go_on(world: &World, run: &mut Run) -> Vec<Failed> {
    let mut errors: Vec<Failed> = world.log.flush().err().into_iter().map(Failed::from).collect();
    let mut trees = Vec::new();
    for shard in run.kept.clone() {
        assert!(world.engine.groups().contains(&group(shard)), "shard {shard} is lost");
        match world.engine.open_tree(group(shard), KIND, THRESHOLD) {
            Ok(tree) => {
                errors.extend(write_on(world, run, shard, &*tree).err());
                trees.push((shard, tree));
            }
            Err(error) => errors.push(error.into()),
        }
    }
    errors.extend(world.engine.maintain().err().map(Failed::from));
    errors.extend(world.engine.gc_step(2000).err().map(Failed::from));
    for (shard, tree) in trees {
        let model = &run.models[&shard][&tree.applied().log_id.map_or(0, |id| id.index)];
        errors.extend(read(&*tree, model).into_iter().map(Failed::from));
    }
    errors
}

fn write_on(world: &World, run: &mut Run, shard: u64, tree: &dyn Tree) -> Result<(), Failed> {
    let index = world.replay(shard, tree)?;
    let is_whole = index >= run.acked.get(&shard).copied().unwrap_or(0);
    assert!(
        is_whole || world.log.is_unconfirmed(group(shard)),
        "shard {shard} has lost entries and does not know"
    );
    run.commit(world, shard, tree, &[change("k00", noise(index, 500))])?;
    tree.flush()?;
    world.purge_to_durable(shard, tree)
}

/// Every answer is that of the model, or one of the errors returned. A scan leaves nothing out without an error.
fn read(tree: &dyn Tree, model: &Model) -> Vec<EngineError> {
    let record = |row: Row| (row.meta.version, row.value.expect("a value").to_vec());
    let mut errors = Vec::new();
    for key in (0..40).map(|n| format!("k{n:02}").into_bytes()) {
        match tree.get(&key) {
            Ok(row) => assert!(row.map(record).as_ref() == model.get(&key), "{key:?} is wrong"),
            Err(error) => errors.push(error),
        }
    }
    let mut expected = model.clone().into_iter();
    let scanned = tree.scan(&KeyRange::all(), false, false).and_then(|rows| {
        for row in rows {
            let row = row?;
            assert!(Some((row.key.to_vec(), record(row))) == expected.next(), "a scan is wrong");
        }
        assert!(expected.next().is_none(), "a scan ends early");
        Ok(())
    });
    errors.extend(scanned.err());
    errors
}
