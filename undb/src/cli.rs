//! Everything that can be typed. Each command's flags stand in its own file.

use crate::command::{
    apply, bench, cordon, delete, describe, dev, drain, explain, get, import, inspect, key, kv, meta,
    move_replica, move_table, release, remove, reshape, resp, run, status, undelete, unsupported,
};
use clap::{Parser, Subcommand};

const EXAMPLES: &str = "\
Examples:
  undb dev                                    run a local cluster, with data in ./undb-data
  undb apply -f examples/                     create StoreClusters and Tables from YAML
  undb kv put greeting 'hello'                write a value; `undb kv get greeting` reads it
  undb import --table packages --key package packages.jsonl
  undb backup create /mnt/backups --all       back up all tables; `undb restore` restores them
  undb status                                 show cluster health and any problems
  undb drain store 3 --wait                   move all replicas off a store
  undb bench kv --workload a --duration 30    measure throughput and latency

Run `undb help COMMAND` for details, and `undb help exit-codes` for the exit codes.";

/// A distributed, replicated key-value store for values of up to 16 MiB
#[derive(Debug, Parser)]
#[command(name = "undb", version, after_help = EXAMPLES, disable_help_subcommand = true)]
pub struct Cli {
    /// Expect standard input in chunks, as `kubectl undb` sends it
    #[arg(long, hide = true)]
    pub chunked_stdin: bool,
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    Dev(Box<dev::Args>),
    Run(run::Args),
    Apply(apply::Args),
    Get(get::Args),
    Describe(describe::Args),
    Delete(delete::Args),
    Undelete(undelete::Args),
    Status(status::Args),
    Explain(explain::Args),
    Forecast(crate::command::forecast::Args),
    Plan(crate::command::plan::Args),
    Mode(crate::command::intercept::ModeArgs),
    Allow(crate::command::intercept::AllowArgs),
    /// Stop placing new replicas and leaders on a store
    Cordon(cordon::Args),
    /// Allow new replicas and leaders on a store again, and cancel its drain
    Uncordon(cordon::Args),
    Drain(drain::Args),
    Compact(crate::command::compact::Args),
    Remove(remove::Args),
    Recover(crate::command::recover_shards::Args),
    Release(release::Args),
    /// Move a table to another StoreCluster, or one replica to another store
    #[command(subcommand)]
    Move(Move),
    Split(reshape::SplitArgs),
    Merge(reshape::MergeArgs),
    Rollout(crate::command::rollout::Args),
    Access(crate::command::access::Args),
    Meta(meta::Args),
    Kv(kv::Args),
    Resp(resp::Args),
    Import(Box<import::Args>),
    Backup(crate::command::backup::Args),
    Restore(Box<crate::command::backup::restore::Args>),
    Link(crate::command::link::Args),
    Bench(bench::Args),
    Inspect(inspect::Args),
    Key(key::Args),
    Completions(crate::command::completions::Args),
    /// Show help for a command, or for the topic exit-codes or config
    Help(crate::command::help::Args),
    #[command(flatten)]
    Unsupported(unsupported::Command),
}

/// What can be moved.
#[derive(Debug, Subcommand)]
pub enum Move {
    /// Move a table to another StoreCluster or change its replication factor, without downtime
    #[command(alias = "tables", after_help = move_table::EXAMPLES)]
    Table(move_table::Args),
    #[command(alias = "replicas")]
    Replica(move_replica::Args),
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn no_line_of_help_is_wrapped_by_force() {
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            // From there on clap breaks a line, and leaves single words in the next.
            let long = text.lines().find(|line| line.chars().count() > 100);
            assert_eq!(long, None, "{}", command.get_name());
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn a_name_that_no_table_can_have_starts_no_cluster() {
        let dev = |tables: &str| Cli::try_parse_from(["undb", "dev", "--tables", tables]);
        assert!(dev("default,sessions").is_ok());
        let refused = dev("default,Sessions").expect_err("a capital letter").to_string();
        assert!(refused.contains("`Sessions` is not a valid name"), "{refused}");
    }
}
