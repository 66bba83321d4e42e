//! `undb kv del`.

use super::io::{self, KeyFlags};
use super::redis;
use crate::connect::OnTable;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use bytes::Bytes;
use std::ffi::OsString;
use undb_redis::RedisPart;
use undb_sdk::hash_tags::Selection;
use undb_sdk::{Batch, Key, Kind, Mutation, Span, Table};

const BATCH_LEN: u32 = 1000;

const EXAMPLES: &str = "\
Examples:
  undb kv del greeting
  undb kv del a b c                 exit code 1 if any key did not exist; the others are deleted
  undb kv del --prefix tmp:         delete all keys with this prefix and print the count";

/// Delete records
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The keys
    keys: Vec<OsString>,
    /// Delete all keys with this prefix; this is not atomic
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    #[command(flatten)]
    flags: KeyFlags,
    #[command(flatten)]
    on: OnTable,
}

/// Deletes; silent when all is well.
pub async fn run(args: Args) -> Outcome {
    if let Some(prefix) = args.prefix {
        if !args.keys.is_empty() || args.flags.key_file.is_some() || args.flags.sort_key.is_some() {
            return Err(Failure::usage("give keys or --prefix, not both"));
        }
        let prefix = args.flags.argument(prefix, "--prefix")?;
        if prefix.is_empty() {
            return Err(Failure::usage(
                "an empty prefix would delete every record; use `undb delete table` for that",
            ));
        }
        let removed = delete_prefix(&args.on.open().await?, prefix).await?;
        output::line(format!("{removed} deleted"))?;
        return Ok(Exit::Ok);
    }
    let keys = match args.keys.len() {
        0 => vec![args.flags.key(None)?],
        _ => args.keys.into_iter().map(|k| args.flags.key(Some(k))).collect::<Outcome<_>>()?,
    };
    let table = args.on.open().await?;
    let mut absent = None;
    for key in &keys {
        let stored = redis::writable(&table, key).await?;
        if !table.clone().for_application().delete(&stored).await? {
            absent.get_or_insert_with(|| io::absent(key));
        }
    }
    absent.map_or(Ok(Exit::Ok), Err)
}

/// Returns how many records it has deleted, with a Redis value counting as one. Deleting the stored range would be faster, but
/// that range also holds the keys whose hash tag has the prefix.
async fn delete_prefix(table: &Table, prefix: Bytes) -> Outcome<usize> {
    let selection = Selection::new(table.clone(), Span::Prefix(prefix))?;
    let (mut scan, mut deleted) = (selection.scan(false, true, BATCH_LEN)?, 0);
    while let Some(page) = redis::next_page(&mut scan).await? {
        // Proxies remove unused parts. One may belong to a write that is about to commit.
        let tops = page.into_iter().filter(|(key, record)| RedisPart::of(key, record.kind).is_none());
        let keys: Vec<Key> = tops.map(|(key, _)| key).collect();
        delete_all(&table.clone().for_application(), &keys).await?;
        deleted += keys.len();
    }
    Ok(deleted)
}

/// Deletes keys that were in one shard when they were scanned.
async fn delete_all(table: &Table, keys: &[Key]) -> undb_sdk::Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let batch: Batch = keys.iter().map(Mutation::delete).collect();
    match table.write(batch.clone()).await {
        // The shard may have split since.
        Err(error) if error.kind() == Kind::Reject => {
            table.mutate_many(batch).await.into_iter().try_for_each(|deleted| deleted.map(drop))
        }
        deleted => deleted.map(drop),
    }
}
