//! Faults of disks: a small file system that a test can fill, and older copies of a directory.

use crate::{HarnessError, Ran, Result, temp_dir};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A mounted file system, which is unmounted when it is dropped. It needs root, mkfs.ext4 and loop devices.
pub struct SmallDisk {
    /// The mount point.
    pub at: PathBuf,
}

impl SmallDisk {
    /// Creates an image of the given size in `dir`, and mounts it at `dir/disk`.
    pub fn mount(dir: &Path, bytes: u64) -> Result<Self> {
        let (image, at) = (dir.join("disk.img"), dir.join("disk"));
        let created =
            std::fs::create_dir_all(&at).and_then(|()| std::fs::File::create(&image)?.set_len(bytes));
        created.map_err(HarnessError::io("creating a disk image"))?;
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).args([&image, &at]))?;
        Ok(Self { at })
    }

    /// Allocates a file that leaves only `free_bytes` available.
    pub fn fill(&self, free_bytes: u64) -> Result<()> {
        // An allocation fails at the very last block, or if a store has written since the measurement, but keeps what it has
        // allocated. The store may then free other files, so each attempt measures again and appends the difference.
        let script = r#"excess() { echo $(($(stat --file-system --format '%a * %S' .) - $0)); }
            touch filler || exit
            for attempt in $(seq 20); do
                length=$(excess)
                [ "$length" -le 0 ] && exit
                fallocate --offset "$(stat --format %s filler)" --length "$length" filler && exit
            done
            [ "$(excess)" -le 0 ]"#;
        run(Command::new("sh").args(["-c", script, &free_bytes.to_string()]).current_dir(&self.at))
    }

    /// Deletes the file that `fill` has allocated.
    pub fn free(&self) -> Result<()> {
        std::fs::remove_file(self.at.join("filler")).map_err(HarnessError::io("freeing the disk"))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The unmount is lazy, so that a process that a failed test left behind cannot block it.
        let _reported_by_the_next_mount = run(Command::new("umount").arg("-l").arg(&self.at));
    }
}

/// A copy of a process's directory, like a snapshot of its volume. It is deleted when it is dropped.
pub struct DiskCopy {
    original: PathBuf,
    copy: tempfile::TempDir,
}

impl DiskCopy {
    /// Copies a directory. Its process must be stopped or frozen, so that the copy is from one moment.
    pub fn take(dir: impl Into<PathBuf>) -> Result<Self> {
        let (original, copy) = (dir.into(), temp_dir(None)?);
        copy_contents(&original, copy.path())?;
        Ok(Self { original, copy })
    }

    /// Replaces the contents of the original directory with the copy. Its process must be stopped.
    pub fn put_back(&self) -> Result<()> {
        self.write_to(&self.original)
    }

    /// Replaces the contents of any directory with the copy, and creates the directory if it is missing.
    pub fn write_to(&self, dir: &Path) -> Result<()> {
        std::fs::create_dir_all(dir).map_err(HarnessError::io("creating a directory"))?;
        // The directory itself stays, because it may be a mount point.
        run(Command::new("find").arg(dir.join(".")).args(["-mindepth", "1", "-delete"]))?;
        copy_contents(self.copy.path(), dir)
    }
}

fn copy_contents(from: &Path, to: &Path) -> Result<()> {
    run(Command::new("cp").arg("-a").arg(from.join(".")).arg(to))
}

fn run(command: &mut Command) -> Result<()> {
    let ran = Ran::from(command.output().map_err(HarnessError::io(format!("running {command:?}")))?);
    if ran.code == 0 { Ok(()) } else { Err(HarnessError::Other(format!("{command:?}: {ran}"))) }
}
