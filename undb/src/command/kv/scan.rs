//! `undb kv scan`.

use super::io::{self, KeyFlags};
use super::redis;
use crate::bytes_text::{escaped, to_base64};
use crate::command::export::no_snapshot;
use crate::connect::OnTable;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use bytes::Bytes;
use std::ffi::OsString;
use std::io::Write;
use undb_import::export::PinnedTable;
use undb_sdk::hash_tags::Selection;
use undb_sdk::{Key, Record, Span, Table};
use undb_types::redis_kind;

const EXAMPLES: &str = "\
Examples:
  undb kv scan                            KEY, tab, VALUE; unprintable bytes as \\n or \\xNN
  undb kv scan --prefix user: --limit 10
  undb kv scan --from a --to f --reverse
  undb kv scan --key user:1               the records of one key, by sort key
  undb kv scan --json > table.jsonl       write a file for `undb import`
  undb kv scan --count

A Redis hash is shown as one line with `(hash)`, and one line per field with KEY, FIELD and VALUE.
A list, set, sorted set or stream is shown as one line with its type.
--raw, --base64, --json and --count cover all records as they are stored.
--json and --count read one snapshot, unless --key, --limit or --stale-ms is given. Other scans
read each page at its own moment.
Filters compare the whole name of a key with a hash tag, such as user:{42}:cart, and --key 42 also
selects it. Such a key is listed in the order of its tag, or after the other keys.";

/// List records in key order
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// List only keys with this prefix (with --key, only sort keys with this prefix)
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["from", "to"])]
    prefix: Option<OsString>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    from: Option<OsString>,
    /// End at this key (exclusive)
    #[arg(long, value_name = "KEY")]
    to: Option<OsString>,
    /// List only the records of this key, in sort key order
    #[arg(long, value_name = "KEY")]
    key: Option<OsString>,
    /// List in reverse order
    #[arg(long)]
    reverse: bool,
    /// Maximum number of records
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of records
    #[arg(long, conflicts_with = "json")]
    count: bool,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    /// Print bytes unescaped; the output is ambiguous if they contain newlines
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Read and print keys and values as base64
    #[arg(long)]
    base64: bool,
    /// Allow a read from any replica that is at most MS milliseconds stale; `any` for no bound
    #[arg(long, value_name = "MS")]
    stale_ms: Option<undb_sdk::Consistency>,
    /// Let --json and --count read without a snapshot, although they can then see a part of a transaction
    #[arg(long)]
    allow_inconsistent: bool,
    #[command(flatten)]
    on: OnTable,
}

/// Prints records page by page.
pub async fn run(args: Args) -> Outcome {
    let span = span(&args)?;
    let table = args.on.open().await?.reading(args.stale_ms.unwrap_or_default());
    let is_one_result = (args.json || args.count) && args.key.is_none() && args.limit.is_none();
    if !is_one_result || args.stale_ms.is_some() || args.allow_inconsistent {
        return print(args, table, span).await;
    }
    let pinned = PinnedTable::open(&table).await.map_err(no_snapshot)?;
    let printed = print(args, pinned.table.clone(), span).await;
    pinned.close().await;
    printed
}

async fn print(args: Args, table: Table, span: Span) -> Outcome {
    let keys_only = args.keys_only || args.count;
    let limit = args.limit.unwrap_or(u64::MAX);
    let selection = Selection::new(table.clone(), span.clone())?;
    let mut scan =
        selection.scan(args.reverse, keys_only, u32::try_from(limit.clamp(1, 1000)).unwrap_or(1000))?;
    let mut left = limit;
    let mut count: u64 = 0;
    while left > 0 {
        let Some(page) = redis::next_page(&mut scan).await? else { break };
        let mut out = Vec::new();
        let hides_internal = !(args.json || args.raw || args.base64 || args.count);
        let shown =
            page.into_iter().filter(|(_, record)| !(hides_internal && redis_kind::is_internal(record.kind)));
        for (key, record) in shown {
            if left == 0 {
                break;
            }
            left -= 1;
            count += 1;
            let name = selection.name(&key);
            if !args.count {
                write_record(&mut out, &args, if hides_internal { &name } else { &key }, &record, !keys_only);
            }
            if hides_internal && record.kind == redis_kind::HASH {
                for (field, value) in redis::fields(&table, &key, &record, left).await? {
                    left -= 1;
                    let record = Record { value, ..Record::default() };
                    write_record(&mut out, &args, &Key::new(name.hash.clone(), field), &record, !keys_only);
                }
            }
        }
        if args.json || (!args.raw && output::is_terminal()) {
            out = output::printable(&out).into_owned().into();
        }
        if !output::offer(&out)? {
            break;
        }
    }
    if args.count {
        output::line(count.to_string())?;
    }
    Ok(Exit::Ok)
}

fn span(args: &Args) -> Outcome<Span> {
    let flags = KeyFlags { sort_key: None, key_file: None, base64: args.base64 };
    let bytes =
        |text: &Option<OsString>, what: &str| text.clone().map(|t| flags.argument(t, what)).transpose();
    let prefix = bytes(&args.prefix, "--prefix")?;
    let (from, to) = (bytes(&args.from, "--from")?, bytes(&args.to, "--to")?);
    if let (Some(from), Some(to)) = (&from, &to)
        && from > to
    {
        return Err(Failure::usage(
            "--from sorts after --to; swap them, and add --reverse for descending order",
        ));
    }
    Ok(match (bytes(&args.key, "--key")?, prefix, from, to) {
        (Some(key), Some(prefix), _, _) => Span::Within(key, prefix),
        (Some(key), None, None, None) => Span::Within(key, Bytes::new()),
        (Some(key), None, from, to) => Span::SortBetween(key, from.unwrap_or_default(), to),
        (None, Some(prefix), _, _) => Span::Prefix(prefix),
        (None, None, None, None) => Span::All,
        (None, None, from, to) => {
            Span::Between(Key::new(from.unwrap_or_default(), ""), to.map(|to| Key::new(to, "")))
        }
    })
}

fn write_record(out: &mut Vec<u8>, args: &Args, key: &Key, record: &Record, with_value: bool) {
    if args.json {
        out.extend_from_slice(io::record_json(key, record, with_value).to_string().as_bytes());
        out.push(b'\n');
        return;
    }
    let part = |out: &mut Vec<u8>, bytes: &[u8]| {
        if args.raw {
            out.extend_from_slice(bytes);
        } else if args.base64 {
            out.extend_from_slice(to_base64(bytes).as_bytes());
        } else {
            let _infallible = write!(out, "{}", escaped(bytes));
        }
    };
    // People are spared the header of a hash; who asks for bytes gets them all.
    let is_plain = !args.raw && !args.base64;
    let value = if is_plain { io::plain_value(record) } else { record.value[..].into() };
    let sort = if is_plain { io::plain_sort_key(key, record) } else { &key.sort[..] };
    part(out, &key.hash);
    if !key.sort.is_empty() {
        out.push(b'\t');
        part(out, sort);
    }
    if with_value {
        out.push(b'\t');
        part(out, &value);
    }
    out.push(b'\n');
}
