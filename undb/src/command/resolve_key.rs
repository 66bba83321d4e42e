//! `undb resolve-key`: chooses between the two values that earlier releases could store for one name.

use crate::connect::OnTable;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use bytes::Bytes;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use undb_import::export::{Destination, record_json};
use undb_redis::RedisPart;
use undb_sdk::hash_tags::{has_tag, named, placed};
use undb_sdk::{Batch, Expect, Key, Mutation, Record, ScanOptions, Span, Table};
use undb_terminal::bytes_text::escaped;
use undb_types::{BATCH_LEN_MAX, FORMAT_LEVEL, redis_kind};

const EXAMPLES: &str = "\
Examples:
  undb resolve-key --table shop                   show both values of every such key
  undb resolve-key --table shop 'user:{1}:cart' --keep tagged --save other.jsonl";

/// Choose the value of a key that version 0.1.2 has stored both under its hash tag and under its name
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The keys [default: every key of the table that has two values]
    #[arg(value_name = "KEY")]
    keys: Vec<OsString>,
    /// The value to keep; without this flag, both are only shown
    #[arg(long, value_enum, requires = "save")]
    keep: Option<Form>,
    /// A new file for the other values, which `undb import` can read
    #[arg(long, value_name = "FILE", requires = "keep")]
    save: Option<PathBuf>,
    #[command(flatten)]
    on: OnTable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Form {
    /// The value that Redis and HTTP clients have written
    Tagged,
    /// The value that the SDKs have written, or that `undb kv put` has created
    Literal,
}

impl Form {
    fn key(self, tagged: &Key) -> Key {
        if self == Self::Tagged { tagged.clone() } else { named(tagged.clone()) }
    }

    fn other(self) -> Self {
        if self == Self::Tagged { Self::Literal } else { Self::Tagged }
    }
}

/// A value that has been saved, and is to be deleted.
struct Saved {
    /// It deletes the top record, unless either value has changed.
    deletion: Batch,
    parts: Vec<Key>,
}

/// Shows or resolves the keys.
pub async fn run(args: Args) -> Outcome {
    let table = args.on.open().await?.with_stored_keys().at_primary();
    let names: Vec<Bytes> = args.keys.into_iter().map(|key| key.into_vec().into()).collect();
    let mut conflicts = if names.is_empty() { conflicts_in(&table, Span::All).await? } else { Vec::new() };
    for name in names {
        let Key { hash, sort } = placed(Key::new(name.clone(), ""));
        let found =
            if has_tag(&name) { conflicts_in(&table, Span::Within(hash, sort)).await? } else { Vec::new() };
        if found.is_empty() {
            let (name, table) = (escaped(&name), table.name());
            return Err(Failure::invalid(format!(
                "key `{name}` of table {table} does not have two values; nothing was changed"
            )));
        }
        conflicts.extend(found);
    }
    match args.keep.zip(args.save) {
        _ if conflicts.is_empty() => {
            output::line(format!("no key of table {} has two values", table.name()))?
        }
        Some((kept, path)) => resolve(&table, &conflicts, kept, &path).await?,
        None => show(&table, &conflicts).await?,
    }
    Ok(Exit::Ok)
}

/// Returns the tagged keys in a span whose literal form has another value.
async fn conflicts_in(table: &Table, span: Span) -> Outcome<Vec<Key>> {
    let (mut scan, mut conflicts) = (table.scan(ScanOptions::over(span).keys_only())?, Vec::new());
    while let Some(page) = scan.next_page().await? {
        let is_tagged = |(key, record): &(Key, Record)| {
            named(key.clone()) != *key && RedisPart::of(key, record.kind).is_none()
        };
        let tagged = page.into_iter().filter(is_tagged).map(|(key, _)| key).collect();
        conflicts.extend(table.conflicts_among(tagged).await?);
    }
    Ok(conflicts)
}

async fn show(table: &Table, conflicts: &[Key]) -> Outcome<()> {
    let describe = |record: Option<Record>| match record {
        Some(record) if let Some(kind) = redis_kind::type_name(record.kind) => format!("(a Redis {kind})"),
        Some(record) if record.expire_at_ms != 0 => format!("{:.60} (expires)", escaped(&record.value)),
        Some(record) => format!("{:.60}", escaped(&record.value)),
        None => "(deleted)".into(),
    };
    let mut rows = vec![["KEY", "TAGGED", "LITERAL"].map(String::from).to_vec()];
    for tagged in conflicts {
        let name = named(tagged.clone());
        let values = table.get_many([tagged.clone(), name.clone()]).await?;
        rows.push(
            [super::kv::io::shown(&name)].into_iter().chain(values.into_iter().map(describe)).collect(),
        );
    }
    output::bytes(output::aligned(&rows).as_bytes())
}

async fn resolve(table: &Table, conflicts: &[Key], kept: Form, path: &Path) -> Outcome<()> {
    let failed = |error: std::io::Error| Failure::file(path, &error);
    let (mut file, mut saved) = (Destination::file(path, false).map_err(failed)?, Vec::new());
    for tagged in conflicts {
        saved.push(save(table, &kept.key(tagged), &kept.other().key(tagged), (&mut file, path)).await?);
    }
    // IMPORTANT: nothing is deleted before the file is durable.
    file.complete().map_err(failed)?;
    let mut resolved = 0;
    for Saved { deletion, parts } in saved.into_iter().flatten() {
        if table.write(deletion).await?.is_applied() {
            resolved += 1;
            for parts in parts.chunks(BATCH_LEN_MAX) {
                table.write(parts.iter().map(Mutation::delete).collect()).await?;
            }
        }
    }
    if table.format_level() >= FORMAT_LEVEL && table.key_conversion().is_some() {
        table.restart_conversion().await?;
    }
    output::line(format!(
        "resolved {resolved} of {} keys; the other values are in {}",
        conflicts.len(),
        path.display()
    ))?;
    match resolved == conflicts.len() {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Condition,
            "a client has written to the remaining keys meanwhile; run the command again, with another file",
        )),
    }
}

/// Writes the value at `dropped` to the file, under its name. Returns `None` if one of the two values has gone.
async fn save(
    table: &Table,
    kept: &Key,
    dropped: &Key,
    (file, path): (&mut Destination, &Path),
) -> Outcome<Option<Saved>> {
    let [Some(winner), Some(top)] = &table.get_many([kept, dropped]).await?[..] else { return Ok(None) };
    let mut write = |key: &Key, record: &Record| {
        let line = record_json(&named(key.clone()), record, true);
        writeln!(file.writer(), "{line}").map_err(|error| Failure::file(path, &error))
    };
    write(dropped, top)?;
    let mut parts = Vec::new();
    if let Some(prefix) = redis_kind::parts_prefix(top.kind, &top.value) {
        let span = Span::Within(dropped.hash.clone(), [&dropped.sort[..], &prefix].concat().into());
        let mut scan = table.scan(ScanOptions::over(span))?;
        while let Some((key, record)) = scan.next().await? {
            write(&key, &record)?;
            parts.push(key);
        }
    }
    let deletion = Batch::new()
        .and(Mutation::delete(dropped).when(Expect::Version(top.version)))
        .and(Mutation::check(kept, Expect::Version(winner.version)));
    Ok(Some(Saved { deletion, parts }))
}
