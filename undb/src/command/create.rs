//! `undb create table`: a Table from flags, for the cases that need no YAML.

use super::apply::wait_until_usable;
use super::kv::io::duration;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::time::Duration;
use undb_sdk::TableOptions;
use undb_spec::ByteSize;

const EXAMPLES: &str = "\
Examples:
  undb create table orders                        keys in order, three replicas
  undb create table social --partitioning hash    a hash table, as a graph needs
  undb create table sessions --ttl 30m --quota 10Gi
  undb create table config --changes 1d --if-not-exists        for `undb kv watch`

An existing table is not changed, and the exit code is 7. `undb set` changes a table, and
`undb apply` creates one with any other settings.";

/// What can be created.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Table(Box<Args>),
}

/// Create a table, and wait until it is ready
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of the table
    name: String,
    /// `range` keeps keys in order, and `hash` spreads them evenly [default: range, or hash with --shards]
    #[arg(long, value_name = "TYPE", value_parser = ["range", "hash"])]
    partitioning: Option<String>,
    /// Initial number of shards of a hash table [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// Keys at which the shards of a range table begin, in ascending order
    #[arg(long, value_name = "KEY,...", value_delimiter = ',', conflicts_with = "shards")]
    split_keys: Vec<String>,
    /// Store keys with a {hash tag} under their names even before an upgrade from version 0.1.2 is finalized
    #[arg(long, hide = true)]
    literal_keys: bool,
    /// Replicas of each shard: 1, 3, 5 or 7 [default: 3]
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,
    /// StoreCluster that stores the table [default: default]
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    store_cluster: Option<String>,
    /// Time to live of records that set none, such as 30s, 10m, 2h or 7d
    #[arg(long, value_name = "TIME", value_parser = whole_seconds)]
    ttl: Option<Duration>,
    /// Size at which writes are rejected, such as 500Mi or 10Gi
    #[arg(long, value_name = "SIZE")]
    quota: Option<ByteSize>,
    /// Record the table's changes, and keep them for this long, at least 1h
    #[arg(long, value_name = "TIME", value_parser = whole_seconds)]
    changes: Option<Duration>,
    /// Succeed if the table exists, whatever its settings are
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the table without creating it
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the table to become ready
    #[arg(long)]
    no_wait: bool,
    /// Maximum time to wait for the table to become ready
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    wait: u64,
    #[command(flatten)]
    connect: Connect,
}

fn whole_seconds(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    (time.subsec_nanos() == 0)
        .then_some(time)
        .ok_or_else(|| "the time must be a whole number of seconds".into())
}

/// Creates the table unless it exists.
pub async fn run(Command::Table(args): Command) -> Outcome {
    let (admin, name) = (args.connect.admin()?, &args.name);
    if name.is_empty() {
        return Err(Failure::usage("the name of the table is empty"));
    }
    let created = match admin.create_table_with(name, &args.options()?, args.dry_run).await {
        Err(error) if error.code() == undb_sdk::ErrorCode::AlreadyExists => {
            return Err(Failure::new(Exit::Condition, error.to_string()));
        }
        created => created?,
    };
    match created {
        Some(warnings) => {
            warnings
                .iter()
                .for_each(|warning| output::note(format_args!("warning: table/{name}: {warning}")));
            output::line(format!("table/{name} created{}", if args.dry_run { " (dry run)" } else { "" }))?;
        }
        None if args.if_not_exists => output::line(format!("table/{name} exists"))?,
        None => {
            let message = format!(
                "table {name} exists, and was not changed; add --if-not-exists, or change it with `undb set`"
            );
            return Err(Failure::new(Exit::Condition, message));
        }
    }
    if args.dry_run || args.no_wait {
        return Ok(Exit::Ok);
    }
    wait_until_usable(&args.connect, std::slice::from_ref(name), Duration::from_secs(args.wait)).await
}

impl Args {
    fn options(&self) -> Outcome<TableOptions> {
        let mut options = TableOptions::new().split_keys(&self.split_keys).ttl(self.ttl.unwrap_or_default());
        match (self.partitioning.as_deref(), self.shards) {
            (Some("range"), Some(_)) => {
                return Err(Failure::usage("--shards applies only to a hash table; use --split-keys"));
            }
            (_, Some(shards)) => options = options.shards(shards),
            (Some("hash"), None) => options = options.hashed(),
            (_, None) => {}
        }
        if self.literal_keys {
            options = options.literal_keys();
        }
        if let Some(replicas) = self.replicas {
            options = options.replicas(replicas);
        }
        if let Some(name) = &self.store_cluster {
            options = options.store_cluster(name);
        }
        if let Some(quota) = self.quota {
            options = options.quota_bytes(quota.bytes());
        }
        if let Some(retention) = self.changes {
            options = options.changes(retention);
        }
        Ok(options)
    }
}
