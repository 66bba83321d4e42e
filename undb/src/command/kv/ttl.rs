//! `undb kv ttl`.

use super::io::{self, KeyFlags};
use super::redis;
use crate::connect::OnTable;
use crate::exit::{Exit, Outcome};
use crate::output;
use std::ffi::OsString;
use std::time::Duration;
use undb_redis::Importer;
use undb_runtime::Clock;
use undb_sdk::Ttl;

const EXAMPLES: &str = "\
Examples:
  undb kv ttl session:7              seconds left, or `never`
  undb kv ttl session:7 --set 30m
  undb kv ttl session:7 --persist    remove the expiry";

/// Show or set a record's time to live
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The key
    key: Option<OsString>,
    /// Set the time to live, such as 30s, 10m, 2h or 7d
    #[arg(long, value_parser = io::duration, value_name = "TIME")]
    set: Option<Duration>,
    /// Remove the expiry
    #[arg(long, conflicts_with = "set")]
    persist: bool,
    #[command(flatten)]
    flags: KeyFlags,
    #[command(flatten)]
    on: OnTable,
}

/// Prints or sets.
pub async fn run(args: Args) -> Outcome {
    let key = args.flags.key(args.key)?;
    let table = args.on.open().await?;
    if args.set.is_some() || args.persist {
        let stored = redis::writable(&table, &key).await?;
        // The fields of a hash can have its expiry too. The other types have one only in their top record.
        let is_hash = undb_redis::client_key(stored.clone()).sort.is_empty()
            && redis::kind(&table, &stored).await?.and_then(undb_types::redis_kind::type_name)
                == Some("hash");
        let exists = match args.set {
            ttl if is_hash => Importer::new(table).set_ttl(&stored, ttl).await?,
            Some(ttl) => table.expire(&stored, ttl).await?,
            None => table.persist(&stored).await?,
        };
        return present(exists, &key);
    }
    match table.ttl(io::stored(&table, &key).await?).await? {
        Ttl::Absent => Err(io::absent(&key)),
        Ttl::Never => output::line("never").map(|()| Exit::Ok),
        Ttl::AtMs(at) => {
            let left_ms = at.saturating_sub(table.now_ms().unwrap_or_else(|| Clock::real().now_ms()));
            output::line(left_ms.div_ceil(1000).to_string()).map(|()| Exit::Ok)
        }
    }
}

fn present(there: bool, key: &undb_sdk::Key) -> Outcome {
    if there { Ok(Exit::Ok) } else { Err(io::absent(key)) }
}
