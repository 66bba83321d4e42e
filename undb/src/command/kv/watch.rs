//! `undb kv watch`: prints the change stream of a table, and keeps its cursor in a file.

use super::io::{self, KeyFlags};
use crate::bytes_text::{escaped, to_base64};
use crate::connect::OnTable;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use bytes::Bytes;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use undb_runtime::Shutdown;
use undb_sdk::hash_tags::{Selection, SelectionWatch, WatchStart};
use undb_sdk::{ChangeBatch, ChangeEvent, ChangeKind, ChangesFrom, ErrorCode, Span};
use undb_types::redis_kind;

const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const STALL_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Enough for the cursor of 100,000 shards.
const CURSOR_BYTES_MAX: u64 = 4 << 20;

const EXAMPLES: &str = "\
Examples:
  undb kv watch --table orders                      TYPE, tab, KEY, tab, VALUE for each change
  undb kv watch --prefix user: --json               one JSON object per change
  undb kv watch --from start                        every record, and then the changes
  undb kv watch --from 2027-01-31T12:00:00Z
  undb kv watch --cursor orders.cursor --no-follow  the changes since the last run

The table needs `spec.changes`. TYPE is put, delete, expire or set_expiry.
A reader that is behind gets only the latest state of each key. It is told so on stderr, and JSON
marks these changes as \"coalesced\". So it does for changes from a link, and for shared commits.
A Redis collection is shown by its type. --base64 and --json print its records as they are stored.
Filters compare the whole name of a key with a hash tag, such as user:{42}:cart, and --key 42 also
selects it.";

/// Print the changes of a table as they happen
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Print only keys with this prefix (with --key, only sort keys with this prefix)
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Print only the records of this key
    #[arg(long, value_name = "KEY")]
    key: Option<OsString>,
    /// Where to begin: now, start, an RFC 3339 time, or milliseconds since 1970
    #[arg(long, value_name = "WHEN", default_value = "now")]
    from: ChangesFrom,
    /// Save the position in this file; if it already holds one, resume from there and ignore --from
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
    /// Exit after the changes that were made before the command began
    #[arg(long)]
    no_follow: bool,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    /// Read and print keys and values as base64
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    on: OnTable,
}

/// Prints changes until it is interrupted, or has caught up.
pub async fn run(args: Args) -> Outcome {
    let span = span(&args)?;
    let saved = args.cursor.as_deref().map(read_cursor).transpose()?.flatten();
    let from = saved.unwrap_or_else(|| args.from.clone().into());
    let selection = Selection::new(args.on.open().await?, span)?;
    let mut stream = selection.watch(from, true).await.map_err(|error| args.failure(error))?;
    if let Some(warning) = &stream.warning {
        output::note(format_args!("warning: {warning}"));
    }
    let mut printer =
        Printer { args: &args, saved: String::new(), has_warned: false, progress: (None, Instant::now()) };
    let signal = Shutdown::on_signals(Duration::ZERO);
    printer.save(&stream)?;
    let mut saves = tokio::time::interval(SAVE_INTERVAL);
    saves.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let ended = loop {
        if args.no_follow && stream.watermark_ms().is_some() {
            break Ok(Exit::Ok);
        }
        tokio::select! {
            () = signal.begun() => break Ok(Exit::Interrupted),
            _ = saves.tick() => {
                printer.report_stall(&stream);
                printer.save(&stream)?;
            }
            batch = stream.next() => match batch {
                // The cursor is not saved if stdout has been closed, because nobody has seen this batch.
                Ok(batch) => if !printer.print(&batch)? {
                    return Ok(Exit::Ok);
                },
                Err(error) => break Err(args.failure(error)),
            },
        }
    };
    printer.save(&stream)?;
    ended
}

impl Args {
    fn failure(&self, error: undb_sdk::Error) -> Failure {
        let is_expired = error.code() == ErrorCode::CursorExpired;
        let mut failure = Failure::from(error);
        if is_expired {
            failure.message.insert_str(0, "CURSOR_EXPIRED: ");
            if let Some(path) = self.cursor.as_ref().filter(|path| path.exists()) {
                failure.message += &format!("; delete {} first", path.display());
            }
        }
        failure
    }
}

fn span(args: &Args) -> Outcome<Span> {
    let flags = KeyFlags { sort_key: None, key_file: None, base64: args.base64 };
    let prefix = args.prefix.clone().map_or(Ok(Bytes::new()), |prefix| flags.argument(prefix, "--prefix"))?;
    Ok(match args.key.clone() {
        Some(key) => Span::Within(flags.argument(key, "--key")?, prefix),
        None => Span::Prefix(prefix),
    })
}

/// Returns `None` if the file is missing or empty.
fn read_cursor(path: &Path) -> Outcome<Option<WatchStart>> {
    let invalid =
        |why: &dyn std::fmt::Display| Failure::invalid(format!("--cursor {}: {why}", path.display()));
    match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let has_directory = path.parent().is_none_or(|dir| dir.as_os_str().is_empty() || dir.is_dir());
            return if has_directory { Ok(None) } else { Err(invalid(&"its directory does not exist")) };
        }
        Err(error) => return Err(Failure::file(path, &error)),
        Ok(file) if !file.is_file() || file.len() > CURSOR_BYTES_MAX => {
            return Err(invalid(
                &"this is not a cursor file; name a regular file, or one that does not exist yet",
            ));
        }
        Ok(file) if file.len() == 0 => return Ok(None),
        Ok(_) => {}
    }
    let text = std::fs::read(path).map_err(|error| Failure::file(path, &error))?;
    WatchStart::from_cursor(&String::from_utf8_lossy(&text)).map(Some).map_err(|why| invalid(&why))
}

struct Printer<'a> {
    args: &'a Args,
    /// What the cursor file holds.
    saved: String,
    has_warned: bool,
    /// The watermark, and when the stream last made progress or was reported as stalled.
    progress: (Option<u64>, Instant),
}

impl Printer<'_> {
    /// Returns false if stdout has been closed.
    fn print(&mut self, batch: &ChangeBatch) -> Outcome<bool> {
        if batch.is_scanned && !std::mem::replace(&mut self.has_warned, true) {
            output::note(
                "undb: catching up: only the latest state of each key is printed, without earlier changes",
            );
        }
        if !batch.events.is_empty() && self.progress.0.is_none() {
            self.progress.1 = Instant::now();
        }
        let is_plain = !self.args.json && !self.args.base64;
        let shown =
            batch.events.iter().filter(|event| !(is_plain && redis_kind::is_internal(event.record.kind)));
        let lines: String = shown.map(|event| self.line(event) + "\n").collect();
        output::offer(output::printable(lines.as_bytes()).as_bytes())
    }

    fn line(&self, event: &ChangeEvent) -> String {
        let (key, record, is_put) = (&event.key, &event.record, event.kind == ChangeKind::Put);
        if self.args.json {
            let mut object = io::record_json(key, record, is_put);
            object["type"] = event.kind.name().into();
            object["time_ms"] = event.time_ms().into();
            if event.coalesced {
                object["coalesced"] = true.into();
            }
            object.as_object_mut().map(|object| object.remove("value_len"));
            return object.to_string();
        }
        let text = |bytes: &[u8]| if self.args.base64 { to_base64(bytes) } else { escaped(bytes) };
        let key = &if self.args.base64 { key.clone() } else { undb_redis::client_key(key.clone()) };
        let mut columns = vec![event.kind.name().to_owned(), text(&key.hash)];
        let (sort, value) = match self.args.base64 {
            true => (&key.sort[..], record.value[..].into()),
            false => (io::plain_sort_key(key, record), io::plain_value(record)),
        };
        columns.extend((!key.sort.is_empty()).then(|| text(sort)));
        columns.extend(is_put.then(|| text(&value)));
        columns.join("\t")
    }

    /// Without this, an outage would look like an idle table.
    fn report_stall(&mut self, stream: &SelectionWatch) {
        if stream.watermark_ms() != self.progress.0 {
            self.progress = (stream.watermark_ms(), Instant::now());
        } else if self.progress.1.elapsed() >= STALL_REPORT_INTERVAL {
            self.progress.1 = Instant::now();
            output::note("undb: the stream is not up to date: it is catching up, or a shard is unavailable");
        }
    }

    /// Replaces the cursor file atomically, if the cursor has moved.
    fn save(&mut self, stream: &SelectionWatch) -> Outcome<()> {
        let Some(path) = &self.args.cursor else { return Ok(()) };
        let text = format!("{}\n", stream.cursor());
        if text != self.saved {
            let write = |path: PathBuf| {
                undb_vfs::write_file_atomic(&undb_vfs::OsFs::default(), &path, text.as_bytes())
            };
            std::path::absolute(path).and_then(write).map_err(|error| Failure::file(path, &error))?;
            self.saved = text;
        }
        Ok(())
    }
}
