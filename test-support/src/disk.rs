//! Faults of disks: a small file system that a test can fill or cut off, older copies of a directory, and flipped bits.

use crate::{HarnessError, Ran, Result, temp_dir};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A mounted file system, which is unmounted when it is dropped. It needs root, mkfs.ext4 and loop devices.
pub struct SmallDisk {
    /// The mount point.
    pub at: PathBuf,
    image: PathBuf,
}

impl SmallDisk {
    /// Creates an image of the given size in `dir`, and mounts it at `dir/disk`.
    pub fn mount(dir: &Path, bytes: u64) -> Result<Self> {
        let (image, at) = (dir.join("disk.img"), dir.join("disk"));
        let created = std::fs::create_dir_all(&at).and_then(|()| File::create(&image)?.set_len(bytes));
        created.map_err(HarnessError::io("creating a disk image"))?;
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;
        let disk = Self { at, image };
        disk.attach().map(|()| disk)
    }

    fn attach(&self) -> Result<()> {
        run(Command::new("mount").args(["-o", "loop"]).args([&self.image, &self.at]))
    }

    /// Discards everything that has not been synced. All access fails until [`Self::restore_power`]. It needs Python.
    pub fn cut_power(&self) -> Result<()> {
        // This is EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH.
        let script = "import fcntl, os, struct, sys\n\
            fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";
        run(Command::new("python3").args(["-c", script]).arg(&self.at))
    }

    /// Mounts the file system again. No process may have a file open on it.
    pub fn restore_power(&self) -> Result<()> {
        run(Command::new("umount").arg(&self.at))?;
        self.attach()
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

/// One bit of a file that has been inverted.
pub struct FlippedBit {
    file: File,
    at: u64,
    /// The damaged byte and those that follow it.
    damaged: Vec<u8>,
}

impl FlippedBit {
    const COMPARED_BYTES: usize = 64;

    /// Inverts a bit in the byte that `choose` finds in the contents of a file. Returns `None` if it finds none.
    pub fn flip(path: &Path, choose: impl FnOnce(&[u8]) -> Option<usize>) -> Result<Option<Self>> {
        let flip = || {
            let (file, contents) = (File::options().read(true).write(true).open(path)?, std::fs::read(path)?);
            let Some(at) = choose(&contents) else { return Ok(None) };
            let mut damaged: Vec<u8> = contents[at..].iter().copied().take(Self::COMPARED_BYTES).collect();
            damaged[0] ^= 1;
            file.write_all_at(&damaged[..1], at as u64)?;
            Ok(Some(Self { file, at: at as u64, damaged }))
        };
        flip().map_err(HarnessError::io(format!("flipping a bit in {}", path.display())))
    }

    /// Inverts the bit again, unless that part of the file has been overwritten or truncated.
    pub fn undo(self) -> Result<()> {
        let mut found = vec![0; self.damaged.len()];
        if self.file.read_exact_at(&mut found, self.at).is_err() || found != self.damaged {
            return Ok(());
        }
        self.file.write_all_at(&[found[0] ^ 1], self.at).map_err(HarnessError::io("restoring a bit"))
    }
}

fn copy_contents(from: &Path, to: &Path) -> Result<()> {
    run(Command::new("cp").arg("-a").arg(from.join(".")).arg(to))
}

fn run(command: &mut Command) -> Result<()> {
    let ran = Ran::from(command.output().map_err(HarnessError::io(format!("running {command:?}")))?);
    if ran.code == 0 { Ok(()) } else { Err(HarnessError::Other(format!("{command:?}: {ran}"))) }
}
