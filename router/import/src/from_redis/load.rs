//! Writes batches of Redis keys concurrently, retries while the cluster is busy, and records the rejected keys.

use super::Batch;
use crate::failure::{Failure, FailureKind, Outcome};
use crate::load::Writing;
use crate::repeats::{Occurrence, RepeatFinder};
use crate::window::{Met, SLOW, Window};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::Receiver;
use tokio_util::sync::CancellationToken;
use undb_redis::{ImportError, Importer};
use undb_runtime::Backoff;
use undb_sdk::{ErrorCode, Kind, Table};
use undb_terminal::bytes_text::{counted, escaped, put_bytes};
use undb_terminal::progress::Progress;
use xxhash_rust::xxh3::xxh3_128;

/// No further batch is started while this much of the input is being written, which bounds the memory for large keys.
const IN_FLIGHT_BYTES_MAX: u64 = 32 << 20;

/// The state of an import across its inputs.
pub struct Load {
    /// The number of keys that are acknowledged.
    pub imported: u64,
    /// Finds the keys that several inputs have.
    pub repeat_finder: Option<RepeatFinder>,
    rejected: u64,
    first_rejection: Option<String>,
    rejected_path: PathBuf,
    importer: Importer,
    writing: Writing,
    stop: CancellationToken,
}

/// A batch that is finished.
struct Written {
    imported: u64,
    rejected: Vec<(Bytes, String)>,
    bytes: u64,
    met: Met,
}

impl Load {
    /// Starts an import, and discards the rejected keys of an earlier one.
    pub fn new(
        table: Table,
        writing: Writing,
        rejected_path: PathBuf,
        stop: CancellationToken,
    ) -> Outcome<Self> {
        if rejected_path.is_file() {
            let path = &rejected_path;
            let cleared =
                if path.is_symlink() { std::fs::write(path, "") } else { std::fs::remove_file(path) };
            cleared.map_err(|error| Failure::file(path, &error))?;
        }
        Ok(Self {
            imported: 0,
            repeat_finder: None,
            rejected: 0,
            first_rejection: None,
            rejected_path,
            importer: Importer::new(table),
            writing,
            stop,
        })
    }

    /// Writes the batches of one input until the channel is closed.
    pub async fn write_all(
        &mut self,
        mut batches: Receiver<Batch>,
        (index, input): (usize, &str),
        progress: &Progress,
    ) -> Outcome<()> {
        let importer = self.importer.clone();
        let (mut window, mut in_flight) = (Window::new(self.writing.concurrency), FuturesUnordered::new());
        let (mut in_flight_bytes, mut done_bytes, mut done_keys, mut is_open) = (0, 0, 0, true);
        while is_open || !in_flight.is_empty() {
            let has_room = in_flight.len() < window.size() && in_flight_bytes < IN_FLIGHT_BYTES_MAX;
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Err(Failure::new(FailureKind::Interrupted, "stopped")),
                Some(written) = in_flight.next() => {
                    let Written { imported, rejected, bytes, met } = written?;
                    window.ended(met);
                    self.imported += imported;
                    self.reject(input, &rejected)?;
                    in_flight_bytes -= bytes;
                    (done_bytes, done_keys) = (done_bytes + bytes, done_keys + imported);
                    progress.at(done_bytes, done_keys, in_flight.len());
                }
                batch = batches.recv(), if is_open && has_room => match batch {
                    Some(batch) => {
                        self.add_occurrences(index, &batch)?;
                        in_flight_bytes += batch.bytes;
                        in_flight.push(write(&importer, batch, self.writing.retry_for, progress));
                    }
                    None => is_open = false,
                },
            }
        }
        Ok(())
    }

    fn add_occurrences(&mut self, input: usize, batch: &Batch) -> Outcome {
        let Some(finder) = &mut self.repeat_finder else { return Ok(()) };
        // SCAN can return a key twice, so a key counts once for each input.
        let content = Some(input as u64);
        batch.keys.iter().try_for_each(|imported| {
            finder.add(&Occurrence {
                hash: xxh3_128(&imported.key),
                name: &imported.key,
                content,
                input,
                line: 0,
            })
        })
    }

    /// Fails if a key was rejected.
    pub fn check_rejected(&self) -> Outcome<()> {
        if self.rejected == 0 {
            return Ok(());
        }
        let (keys, path) = (counted(self.rejected, "key"), self.rejected_path.display());
        let summary = format!("{keys} rejected; see {path}");
        Err(crate::rejection(&summary, self.first_rejection.clone(), self.imported))
    }

    fn reject(&mut self, input: &str, keys: &[(Bytes, String)]) -> Outcome<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut lines = String::new();
        for (key, reason) in keys {
            self.first_rejection.get_or_insert_with(|| format!("key \"{:.200}\": {reason}", escaped(key)));
            let mut object = serde_json::Map::new();
            object.insert("input".into(), input.into());
            object.insert("reason".into(), reason.as_str().into());
            put_bytes(&mut object, "key", key);
            lines += &format!("{}\n", serde_json::Value::Object(object));
        }
        self.rejected += keys.len() as u64;
        let file = OpenOptions::new().append(true).create(true).open(&self.rejected_path);
        let written = file.and_then(|mut file| file.write_all(lines.as_bytes()));
        written.map_err(|error| Failure::file(&self.rejected_path, &error))
    }
}

async fn write(
    importer: &Importer,
    batch: Batch,
    retry_for: Duration,
    progress: &Progress,
) -> Outcome<Written> {
    let Batch { mut keys, rejected, bytes } = batch;
    let mut written = Written { imported: 0, rejected, bytes, met: Met::Quiet };
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let (started, mut failing_since) = (Instant::now(), None);
    loop {
        let results = importer.write(&keys).await;
        let (mut again, mut last_error) = (Vec::new(), None);
        for (key, result) in keys.into_iter().zip(results) {
            match result {
                Ok(()) => written.imported += 1,
                Err(ImportError { code: ErrorCode::TooLarge | ErrorCode::InvalidArgument, message }) => {
                    written.rejected.push((key.key, message));
                }
                // Writing a key again is safe even if the first write has happened.
                Err(error) if is_transient(error.code) => {
                    again.push(key);
                    last_error = Some(error.message);
                }
                Err(error) => return Err(error.into()),
            }
        }
        if last_error.is_some() || started.elapsed() > SLOW {
            written.met = Met::Busy;
        }
        let Some(error) = last_error else { return Ok(written) };
        if failing_since.is_none() {
            progress.say(&format!("retrying {}: {error}", counted(again.len() as u64, "key")));
        }
        if failing_since.get_or_insert_with(Instant::now).elapsed() > retry_for {
            let seconds = retry_for.as_secs();
            return Err(Failure::new(
                FailureKind::Unavailable,
                format!("no progress for {seconds}s: {error}"),
            ));
        }
        keys = again;
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Returns true if a write that failed with this code can succeed later.
pub fn is_transient(code: ErrorCode) -> bool {
    !matches!(code, ErrorCode::DiskFull | ErrorCode::TableFull)
        && matches!(code.kind(), Kind::Retry | Kind::Redirect | Kind::Unknown)
}
