//! What this process and its directory use, as the kernel counts it.

use crate::Result;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Bytes that this process has caused to be written to disks. What was deleted before it got there does not count.
pub fn written_bytes() -> Result<u64> {
    let text = std::fs::read_to_string("/proc/self/io")?;
    let written = field(&text, "write_bytes").ok_or("/proc/self/io has no write_bytes")?;
    Ok(written.saturating_sub(field(&text, "cancelled_write_bytes").unwrap_or(0)))
}

/// Returns the bytes that this process has caused to be read from disks. Hits in the page cache and reads of tmpfs do not count.
pub fn read_bytes() -> Result<u64> {
    let text = std::fs::read_to_string("/proc/self/io")?;
    Ok(field(&text, "read_bytes").ok_or("/proc/self/io has no read_bytes")?)
}

/// The most memory that was ever resident. The page cache is not in it.
pub fn memory_peak_bytes() -> Result<u64> {
    let text = std::fs::read_to_string("/proc/self/status")?;
    Ok(field(&text, "VmHWM").ok_or("/proc/self/status has no VmHWM")? << 10)
}

/// Returns the most memory that another process had resident since its start, or since the last call.
pub fn take_memory_peak_bytes(pid: u32) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = field(&text, "VmHWM").ok_or_else(|| format!("process {pid} has ended"))?;
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    Ok(kib << 10)
}

/// The number in a line such as `VmHWM:    1234 kB`.
fn field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse().ok()
}

/// Bytes that files below a directory take on the disk. Those that vanish meanwhile take none.
pub fn disk_bytes(dir: &Path) -> u64 {
    let (mut bytes, mut dirs) = (0, vec![dir.to_path_buf()]);
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => dirs.push(entry.path()),
                // A block is 512 bytes here, whatever the file system's are.
                Ok(found) => bytes += found.blocks() * 512,
                Err(_) => {}
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_answers_here() {
        assert!(written_bytes().is_ok());
        assert!(memory_peak_bytes().expect("known") > 1 << 20);
    }

    #[test]
    fn a_field_is_found_by_its_whole_name() {
        let text = "wchar: 5\nwrite_bytes: 4096\ncancelled_write_bytes: 7\nVmHWM:\t  12 kB\n";
        assert_eq!(field(text, "write_bytes"), Some(4096));
        assert_eq!(field(text, "VmHWM"), Some(12));
        assert_eq!(field(text, "write"), None);
    }

    #[test]
    fn files_below_a_directory_are_added_up() {
        let dir = tempfile::tempdir().expect("temporary directory");
        std::fs::create_dir(dir.path().join("inner")).expect("made");
        for name in ["a", "inner/b"] {
            let file = std::fs::File::create(dir.path().join(name)).expect("made");
            std::io::Write::write_all(&mut &file, &[1; 1 << 20]).expect("written");
            // Some file systems take blocks only when they must.
            file.sync_all().expect("synced");
        }
        assert!(disk_bytes(dir.path()) >= 2 << 20);
        assert_eq!(disk_bytes(&dir.path().join("nothing")), 0);
    }
}
