//! Reads the keys of an RDB file.

use super::slots::SlotCoverage;
use super::{Batch, Remainder, value_bytes_max};
use crate::expired::now_ms;
use crate::failure::{Failure, FailureKind, Outcome};
use crate::reader::bytes::{Stream, name, open_binary, read_failure};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc::Sender;
use undb_rdb::{Entry, Item, Problem, Reader};
use undb_redis::ImportedKey;
use undb_sdk::Table;
use undb_terminal::bytes_text::escaped;

/// Limits the output for a file with many function libraries.
const WARNINGS_MAX: usize = 20;

/// Reads a file to its end, where the checksum is, and returns the length of its content and the slots of its keys.
pub async fn verify(path: PathBuf) -> Outcome<(u64, SlotCoverage)> {
    on_a_thread(move || {
        let (mut reader, mut slots) = (open(&path)?, SlotCoverage::default());
        for item in reader.by_ref() {
            if let Item::Key(entry) = item.map_err(|error| failure(&path, error))? {
                slots.add_key(&entry.key);
            }
        }
        Ok((reader.offset(), slots))
    })
    .await
}

/// Sends the keys of one database.
pub async fn read(path: PathBuf, selected: u32, table: Table, batches: Sender<Batch>) -> Outcome<Remainder> {
    on_a_thread(move || {
        let mut reader = open(&path)?;
        let (mut batch, mut remainder, mut sent_offset) = (Batch::default(), Remainder::default(), 0);
        while let Some(item) = reader.next() {
            let item = item.map_err(|error| failure(&path, error))?;
            if let Item::Key(entry) = &item {
                remainder.slots.add_key(&entry.key);
            }
            match item {
                Item::Skipped { offset, content } if remainder.warnings.len() < WARNINGS_MAX => {
                    remainder.warnings.push(format!("skipped at byte {offset}: {content}"));
                }
                Item::Skipped { .. } => {}
                Item::Key(Entry { database, .. }) if database != u64::from(selected) => {
                    *remainder.other_databases.entry(database).or_default() += 1;
                }
                Item::Key(Entry { expire_at_ms: Some(at), .. }) if at <= now_ms(&table) => {
                    remainder.expired += 1
                }
                Item::Key(Entry { key, expire_at_ms, value: Ok(value), .. }) => {
                    batch.keys.push(ImportedKey { key, value: value.into(), expire_at_ms });
                }
                Item::Key(Entry { key, offset, value: Err(reason), .. }) => {
                    batch.rejected.push((key, format!("at byte {offset}: {reason}")));
                }
            }
            batch.bytes = reader.offset() - sent_offset;
            if batch.is_full() {
                sent_offset = reader.offset();
                batches.blocking_send(std::mem::take(&mut batch)).map_err(Failure::internal)?;
            }
        }
        batches.blocking_send(batch).map_err(Failure::internal)?;
        Ok(remainder)
    })
    .await
}

async fn on_a_thread<T: Send + 'static>(work: impl FnOnce() -> Outcome<T> + Send + 'static) -> Outcome<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    // Detached: it may be waiting for a pipe, which must not keep the process from exiting.
    std::thread::spawn(move || _ = sender.send(work()));
    result.await.map_err(Failure::internal)?
}

fn open(path: &Path) -> Outcome<Reader<BufReader<Stream>>> {
    let (_, stream, _) = open_binary(path)?;
    Reader::new(BufReader::with_capacity(1 << 16, stream), value_bytes_max())
        .map_err(|error| failure(path, error))
}

fn failure(path: &Path, error: undb_rdb::Error) -> Failure {
    let name = name(path);
    let (kind, advice) = match &error.problem {
        Problem::Io(cause) => return read_failure(&format!("{name}: at byte {}", error.offset), cause),
        Problem::Corrupt(_) if error.key.is_some() => (
            FailureKind::Invalid,
            "take a new snapshot with `redis-cli --rdb FILE`, or import from the running server, which rejects only that key",
        ),
        Problem::NotRdb | Problem::Truncated | Problem::Checksum | Problem::Corrupt(_) => {
            (FailureKind::Invalid, "take a new snapshot with `redis-cli --rdb FILE`, or repeat the export")
        }
        Problem::AppendOnly => (
            FailureKind::Unsupported,
            "start Redis with its append-only files, and import from the running server",
        ),
        Problem::TooLarge(_) => {
            (FailureKind::Invalid, "check the file with redis-check-rdb, or use a machine with more memory")
        }
        Problem::UnknownType(_) | Problem::Unsupported(_) => (
            FailureKind::Unsupported,
            "import from the running server, which rejects only the keys concerned",
        ),
        Problem::Version(_) => (FailureKind::Unsupported, "use a newer release of UNDB"),
    };
    let key = error.key.as_ref().map(|key| format!("key \"{:.200}\" ", escaped(key))).unwrap_or_default();
    Failure::new(kind, format!("{name}: {key}{error}; {advice}"))
}
