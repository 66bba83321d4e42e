//! When the sync of one file serves another, on a real ext4 that is mounted from a file.
//!
//! Needs root, mkfs.ext4 and loop devices. Without them it says aloud that it is skipped; where UNDB_REQUIRE_ALL is set it fails.
#![cfg(target_os = "linux")]

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use undb_vfs::{File, Fs, OpenHow, OsFs, read_file, write_file_atomic};

const LEN: usize = 64 << 10;

struct Ext4 {
    at: PathBuf,
    dir: tempfile::TempDir,
}

impl Ext4 {
    /// Of the file `image` that a shell command makes.
    fn mount(make: &str) -> Option<Ext4> {
        let dir = tempfile::tempdir().expect("dir");
        let script = format!("{make} && mkdir disk && mount -o loop image disk");
        let output = Command::new("sh").args(["-c", &script]).current_dir(&dir).output().expect("a shell");
        if !output.status.success() {
            let why = String::from_utf8_lossy(&output.stderr);
            assert!(std::env::var_os("UNDB_REQUIRE_ALL").is_none(), "the gate wants this test: {why}");
            eprintln!("SKIPPED: ext4: {why}; run as root where there are loop devices");
            return None;
        }
        Some(Ext4 { at: dir.path().join("disk"), dir })
    }

    fn with(feature: &str) -> Option<Ext4> {
        Ext4::mount(&format!("truncate -s 32M image && mkfs.ext4 -q -b 4096 -O {feature} image"))
    }

    /// Without all that only the kernel's memory has.
    fn after_a_crash(&self) -> Ext4 {
        Ext4::mount(&format!("cp '{}/image' .", self.dir.path().display())).expect("mounted before")
    }

    /// That its disk was asked for.
    fn flushes(&self) -> u64 {
        let device = self.at.metadata().expect("mounted").dev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let counts =
            std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).expect("counted");
        counts.split_whitespace().nth(15).and_then(|count| count.parse().ok()).expect("since Linux 5.5")
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}

/// As the log begins a segment in the file of an older one, with which `before` was done.
fn recycled(path: &Path, before: impl Fn(&dyn File) -> io::Result<()>) -> io::Result<Arc<dyn File>> {
    let fs = OsFs::default();
    write_file_atomic(&fs, path, &[0; LEN])?;
    before(&*fs.open(path, OpenHow::Write)?)?;
    read_file(&fs, path)?;
    let file = fs.open(path, OpenHow::Overwrite)?;
    assert_eq!(file.lacks_only_flush_of()?, None, "its blocks may not be durable yet");
    file.sync_data().map(|()| file)
}

#[test]
fn the_sync_of_one_overwritten_file_flushes_the_disk_and_the_other_needs_no_more() -> io::Result<()> {
    for disk in ["has_journal", "^has_journal"].into_iter().filter_map(Ext4::with) {
        let [cold, main] =
            ["cold", "main"].map(|name| recycled(&disk.at.join(name), |_| Ok(())).expect("made"));
        let bytes: Vec<u8> = (0..LEN).map(|at| (at % 251) as u8).collect();
        for (piece, at) in bytes.chunks(5000).zip((0..).step_by(5000)) {
            cold.write_all_at(piece, at)?;
            main.write_all_at(piece, at)?;
            assert_eq!(Some(cold.lacks_only_flush_of()?.expect("in place")), main.lacks_only_flush_of()?);
            let before = disk.flushes();
            main.sync_data()?;
            assert!(disk.flushes() > before);
        }
        assert!(std::fs::read(disk.after_a_crash().at.join("cold"))? == bytes);
    }
    Ok(())
}

#[test]
fn a_write_behind_the_end_into_a_hole_or_into_reserved_blocks_needs_its_own_sync() -> io::Result<()> {
    let Some(disk) = Ext4::with("has_journal") else { return Ok(()) };
    let (path, len) = (|name| disk.at.join(name), LEN as u64);
    let cut = recycled(&path("cut"), |_| Ok(()))?;
    cut.set_len(1)?;
    assert_eq!(cut.lacks_only_flush_of()?, None);
    for file in [
        recycled(&path("ends"), |file| file.write_all_at(&[1], len))?,
        recycled(&path("hole"), |file| file.write_all_at(&[1; LEN], 2 * len))?,
        recycled(&path("reserved"), |file| file.allocate(2 * len))?,
    ] {
        file.write_all_at(&[1; LEN], 0)?;
        assert!(file.lacks_only_flush_of()?.is_some());
        file.write_all_at(&[1], len)?;
        assert_eq!(file.lacks_only_flush_of()?, None);
    }
    Ok(())
}

#[test]
fn no_sync_is_shared_between_disks_through_the_page_cache_or_on_another_file_system() -> io::Result<()> {
    let [Some(one), Some(other)] = ["has_journal"; 2].map(Ext4::with) else { return Ok(()) };
    let disk_of = |dir: &Path| recycled(&dir.join("file"), |_| Ok(()))?.lacks_only_flush_of();
    assert_ne!(disk_of(&one.at)?, disk_of(&other.at)?);
    assert_eq!(disk_of(tempfile::tempdir_in("/dev/shm")?.path())?, None);
    let cached = OsFs::default().open(&one.at.join("file"), OpenHow::Write)?;
    cached.sync_data()?;
    assert_eq!(cached.lacks_only_flush_of()?, None);
    Ok(())
}

#[test]
fn blocks_that_somebody_else_has_moved_end_the_sharing() -> io::Result<()> {
    let Some(disk) = Ext4::with("has_journal") else { return Ok(()) };
    let file = recycled(&disk.at.join("file"), |_| Ok(()))?;
    let other = std::fs::OpenOptions::new().write(true).open(disk.at.join("file"))?;
    other.write_all_at(&[1; 4096], LEN as u64)?;
    // As long as before and all written, but each block is another.
    rustix::fs::fallocate(&other, rustix::fs::FallocateFlags::COLLAPSE_RANGE, 0, 4096)?;
    assert_eq!((file.len()?, file.lacks_only_flush_of()?), (LEN as u64, None));
    Ok(())
}

#[test]
fn a_failed_writeback_that_only_a_sync_would_report_is_an_error() -> io::Result<()> {
    let Some(disk) = Ext4::with("^has_journal") else { return Ok(()) };
    let file = recycled(&disk.at.join("file"), |_| Ok(()))?;
    let other = std::fs::OpenOptions::new().write(true).open(disk.at.join("file"))?;
    other.write_all_at(&[1; 4096], 0)?;
    let shrink = "truncate -s 4K image && losetup --set-capacity $(findmnt -no SOURCE $PWD/disk)";
    assert!(Command::new("sh").args(["-c", shrink]).current_dir(&disk.dir).status()?.success());
    assert!(other.sync_data().is_err());
    assert!(file.lacks_only_flush_of().is_err());
    Ok(())
}
