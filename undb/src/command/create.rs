//! `undb create table`: a Table from flags, for the cases that need no YAML.

use super::apply::wait_until_usable;
use super::kv::io::duration;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::{Value, json};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  undb create table orders                        keys in order, three replicas
  undb create table social --shards 8             a hash table, as a graph needs
  undb create table sessions --ttl 30m --quota 10Gi
  undb create table config --changes 1d --if-not-exists        for `undb kv watch`

An existing table is not changed, and the exit code is 7. For that, and for all other settings, edit
the output of `undb get table NAME -o yaml`, and pass it to `undb apply`.";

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
    /// Number of shards of a hash table [default: 8]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// Keys at which the shards of a range table begin, in ascending order
    #[arg(long, value_name = "KEY,...", value_delimiter = ',', conflicts_with = "shards")]
    split_keys: Vec<String>,
    /// Replicas of each shard: 1, 3, 5 or 7 [default: 3]
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,
    /// StoreCluster that stores the table [default: default]
    #[arg(long, value_name = "NAME")]
    store_cluster: Option<String>,
    /// Time to live of records that set none, such as 30s, 10m, 2h or 7d
    #[arg(long, value_name = "TIME", value_parser = whole_seconds)]
    ttl: Option<u64>,
    /// Size at which writes are rejected, such as 500Mi or 10Gi
    #[arg(long, value_name = "SIZE")]
    quota: Option<String>,
    /// Record the table's changes, and keep them for this long, at least 1h
    #[arg(long, value_name = "TIME", value_parser = whole_seconds)]
    changes: Option<u64>,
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

fn whole_seconds(text: &str) -> Result<u64, String> {
    let time = duration(text)?;
    (time.subsec_nanos() == 0)
        .then_some(time.as_secs())
        .ok_or_else(|| "the time must be a whole number of seconds".into())
}

/// Creates the table unless it exists.
pub async fn run(Command::Table(args): Command) -> Outcome {
    let (admin, name) = (args.connect.admin()?, &args.name);
    if name.is_empty() {
        return Err(Failure::usage("the name of the table is empty"));
    }
    let found = match admin.get("tables", name, "").await {
        Err(error) if error.code() == undb_sdk::ErrorCode::TableNotFound => Vec::new(),
        found => found?,
    };
    if found.is_empty() {
        let object = json!({"apiVersion": undb_spec::API_VERSION, "kind": "Table", "metadata": {"name": name}, "spec": spec(&args)});
        let done = admin.apply(object.to_string(), args.dry_run).await?;
        done.warnings
            .iter()
            .for_each(|warning| output::note(format_args!("warning: table/{name}: {warning}")));
        output::line(format!(
            "table/{name} {}{}",
            done.result,
            if args.dry_run { " (dry run)" } else { "" }
        ))?;
    } else if args.if_not_exists {
        output::line(format!("table/{name} exists"))?;
    } else {
        let message = format!(
            "table {name} exists, and was not changed; add --if-not-exists, or change it with `undb apply`"
        );
        return Err(Failure::new(Exit::Condition, message));
    }
    if args.dry_run || args.no_wait {
        return Ok(Exit::Ok);
    }
    wait_until_usable(&args.connect, std::slice::from_ref(name), Duration::from_secs(args.wait)).await
}

/// Returns only the fields that were given, so that the cluster supplies the defaults and validates the rest.
fn spec(args: &Args) -> Value {
    let mut spec = json!({});
    let mut set = |path: &[&str], value: Option<Value>| {
        if let Some(value) = value {
            *path.iter().fold(&mut spec, |object, name| &mut object[*name]) = value;
        }
    };
    set(
        &["partitioning", "type"],
        args.partitioning.as_deref().or(args.shards.map(|_| "hash")).map(Value::from),
    );
    set(&["partitioning", "shards"], args.shards.map(Value::from));
    set(&["partitioning", "splitKeys"], (!args.split_keys.is_empty()).then(|| json!(args.split_keys)));
    set(&["replication", "factor"], args.replicas.map(Value::from));
    set(&["storeCluster"], args.store_cluster.as_deref().map(Value::from));
    set(&["ttlSeconds"], args.ttl.map(Value::from));
    set(&["quota", "bytes"], args.quota.as_deref().map(Value::from));
    set(&["changes", "retentionSeconds"], args.changes.map(Value::from));
    spec
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Typed {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn flags_become_the_fields_of_a_table() {
        let parse = |line: &str| Typed::try_parse_from(line.split(' ')).map(|typed| spec(&typed.args));
        assert_eq!(parse("table t").expect("valid"), json!({}));
        let all =
            parse("table t --shards 4 --replicas 1 --store-cluster ssd --ttl 2m --quota 1Ki --changes 1h");
        let all: undb_spec::TableSpec = serde_json::from_value(all.expect("valid")).expect("a spec");
        assert_eq!(
            (all.partitioning.shards, all.replication.factor, &all.store_cluster[..]),
            (Some(4), 1, "ssd")
        );
        assert_eq!((all.ttl_seconds, all.change_retention_ms()), (120, 3_600_000));
        assert_eq!(all.quota.and_then(|quota| quota.bytes).map(|size| size.bytes()), Some(1024));
        assert!(parse("table t --ttl 500ms").is_err());
    }
}
