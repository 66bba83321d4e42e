//! `undb kv cas`: compare and set.

use super::io::{self, KeyFlags};
use super::redis;
use crate::connect::OnTable;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::ffi::OsString;
use std::path::PathBuf;
use undb_sdk::{Expect, Expiry, PutOptions};
use undb_types::redis_kind::{HASH, PAGED_STRING};

const EXAMPLES: &str = "\
Examples:
  undb kv cas greeting 'hi' --expect 'hello'      only if the value is `hello`
  undb kv cas greeting 'hi' --version 12          only if the record is still at version 12
  undb kv cas greeting 'hi' --absent              only if the record does not exist

The record keeps its time to live. Exit code 7: the condition was not met and nothing was changed.";

/// Compare and set: write a value only if the record is in the expected state
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group = clap::ArgGroup::new("expected").required(true).args(["expect", "expect_file", "version", "absent"]))]
pub struct Args {
    /// The key
    key: Option<OsString>,
    /// The new value, or - for stdin [default: read from --file or stdin]
    #[arg(allow_hyphen_values = true)]
    value: Option<OsString>,
    /// Read the new value from a file (- for stdin)
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Expected current value
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    expect: Option<OsString>,
    /// File that contains the expected current value
    #[arg(long, value_name = "FILE")]
    expect_file: Option<PathBuf>,
    /// Expected current version, as printed by `undb kv get --json`
    #[arg(long)]
    version: Option<u64>,
    /// Expect that the record does not exist
    #[arg(long)]
    absent: bool,
    /// Print the outcome as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    flags: KeyFlags,
    #[command(flatten)]
    on: OnTable,
}

/// Writes if the condition holds.
pub async fn run(args: Args) -> Outcome {
    let (key, value) = args.flags.words(args.key, args.value);
    let key = args.flags.key(key)?;
    let value = args.flags.value(value, args.file.as_deref())?;
    let expect = match (args.expect, args.expect_file, args.version, args.absent) {
        (Some(value), ..) => Expect::Value(args.flags.argument(value, "--expect")?),
        (_, Some(path), ..) => Expect::Value(args.flags.value(None, Some(&path))?),
        (_, _, Some(version), _) => Expect::Version(version),
        (_, _, _, true) => Expect::Absent,
        _ => {
            return Err(Failure::usage(
                "missing condition: give --expect, --expect-file, --version or --absent",
            ));
        }
    };
    let table = args.on.open().await?;
    let stored = redis::writable(&table, &key).await?;
    // For an application, the stores remove a hash's fields in the same write, but refuse to return a paged string.
    let kind = redis::kind(&table, &stored).await?;
    let writer = if kind == Some(HASH) { table.clone().for_application() } else { table.clone() };
    // The stores cannot compare a string that is stored in pages, so its version stands for its value.
    let compares_string = kind == Some(PAGED_STRING) && matches!(expect, Expect::Value(_));
    let string = if compares_string { redis::read(&table, &stored).await? } else { None };
    let expect = match (expect, &string) {
        (Expect::Value(value), Some(string)) if value == string.value => Expect::Version(string.version),
        (expect, _) => expect,
    };
    let options = PutOptions::new().when(expect).expiry(Expiry::Keep).return_previous();
    let mut outcome = writer.put_with(&stored, value, options).await?;
    if let undb_sdk::WriteOutcome::ConditionFailed { current, .. } = &mut outcome
        && let Some(top) = current.take_if(|record| record.kind == PAGED_STRING)
    {
        *current = match string {
            Some(string) if string.version == top.version => Some(string),
            _ => redis::read(&table, &stored).await?,
        };
    }
    if args.json {
        let applied = outcome.is_applied();
        let report = match &outcome {
            undb_sdk::WriteOutcome::Applied(changes) => {
                serde_json::json!({"applied": true, "version": changes.first().map(|c| c.version)})
            }
            undb_sdk::WriteOutcome::ConditionFailed { current, .. } => serde_json::json!({
                "applied": false,
                "current": current.as_ref().map(|record| io::record_json(&key, record, true)),
            }),
        };
        output::line(report.to_string())?;
        return Ok(if applied { Exit::Ok } else { Exit::Condition });
    }
    io::applied(&key, outcome)?;
    Ok(Exit::Ok)
}
