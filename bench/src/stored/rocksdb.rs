//! RocksDB, driven through its `ldb` program so that it does not have to be compiled.

use super::data::Records;
use crate::Result;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// The name and version of the RocksDB in this `ldb`.
pub fn version(ldb: &Path) -> Result<String> {
    let output = Command::new(ldb).arg("--version").output().map_err(|error| {
        format!(
            "cannot run {}: {error}; install rocksdb-tools, or name the program with --ldb",
            ldb.display()
        )
    })?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().trim_start_matches("ldb from ").into())
}

/// The size of its table files after a full compaction, with zstd on all levels. Its log and metadata are not counted.
pub fn stored_bytes(ldb: &Path, dir: &Path, records: &Records, block_bytes: Option<u32>) -> Result<u64> {
    let mut child = Command::new(ldb)
        .arg(format!("--db={}", dir.display()))
        .args(["--create_if_missing", "--compression_type=zstd", "--hex"])
        .args(block_bytes.map(|bytes| format!("--block_size={bytes}")))
        .args(["load", "--disable_wal", "--compact"])
        .stdin(Stdio::piped())
        .spawn()?;
    let written = child.stdin.take().map(|input| write_records(BufWriter::new(input), records));
    let status = child.wait()?;
    if !status.success() {
        return Err(format!("{} failed to load the data: {status}", ldb.display()).into());
    }
    written.transpose()?;
    let mut bytes = 0;
    for file in std::fs::read_dir(dir)? {
        let path = file?.path();
        if path.extension().is_some_and(|end| end == "sst") {
            bytes += path.metadata()?.len();
        }
    }
    Ok(bytes)
}

fn write_records(mut out: impl Write, records: &Records) -> std::io::Result<()> {
    for (key, value) in records {
        writeln!(out, "0x{key:X} ==> 0x{value:X}")?;
    }
    out.flush()
}
