//! Everything that can be typed. Each command's flags stand in its own file.

use crate::command::{
    apply, bench, cordon, delete, describe, dev, drain, explain, get, import, inspect, key, kv, meta,
    move_replica, move_table, release, remove, reshape, resp, run, status, undelete,
};
use clap::{Args, CommandFactory, Parser, Subcommand};
use std::ffi::OsString;

/// What `--version` prints after the program's name. Scripts rely on the version being the first word.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILD_COMMIT"), ")");

const EXAMPLES: &str = "\
Examples:
  undb dev                                    run a local cluster, with data in ./undb-data
  undb apply -f examples/                     create StoreClusters and Tables from YAML
  undb kv put greeting 'hello'                write a value; `undb kv get greeting` reads it
  undb import --table users --key id users.jsonl
  undb export --table users users.csv         write a table as JSON Lines, CSV or a Redis RDB file
  undb backup create /mnt/backups --all       back up all tables; `undb restore` restores them
  undb status                                 show cluster health and any problems
  undb drain store 3 --wait                   move all replicas off a store
  undb bench kv --workload a --duration 30    measure throughput and latency

Run `undb help COMMAND` for details, and `undb help exit-codes` for the exit codes.";

/// A distributed, replicated key-value store for values of up to 16 MiB
#[derive(Debug, Parser)]
#[command(name = "undb", version = VERSION, after_help = EXAMPLES, disable_help_subcommand = true)]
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
    /// Create an object from flags
    #[command(subcommand)]
    Create(crate::command::create::Command),
    Set(crate::command::set::Args),
    Get(get::Args),
    Describe(describe::Args),
    Delete(delete::Args),
    Undelete(undelete::Args),
    ResolveKey(crate::command::resolve_key::Args),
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
    Clock(crate::command::clock::Args),
    /// Move a table to another StoreCluster, or one replica to another store
    #[command(subcommand)]
    Move(Move),
    Split(reshape::SplitArgs),
    Merge(reshape::MergeArgs),
    Rollout(crate::command::rollout::Args),
    #[command(subcommand)]
    Upgrade(crate::command::upgrade::Command),
    Access(crate::command::access::Args),
    Meta(meta::Args),
    Kv(kv::Args),
    Resp(resp::Args),
    Cypher(crate::command::cypher::Args),
    Import(Box<import::Args>),
    Export(Box<crate::command::export::Args>),
    Backup(crate::command::backup::Args),
    Restore(Box<crate::command::backup::restore::Args>),
    Link(crate::command::link::Args),
    Bench(bench::Args),
    Inspect(inspect::Args),
    Key(key::Args),
    Completions(crate::command::completions::Args),
    /// Show help for a command, or for the topic exit-codes or config
    Help(crate::command::help::Args),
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

/// Moves connection flags that precede the command, such as `--endpoint`, to just after its name, where clap accepts them.
pub fn with_command_first(mut words: Vec<OsString>) -> Vec<OsString> {
    let shared = crate::connect::Connect::augment_args(clap::Command::new("connection"));
    let start = 1 + usize::from(words.get(1).is_some_and(|word| word == "--chunked-stdin"));
    let mut end = start;
    while let Some(flag) = words.get(end).and_then(|word| word.as_encoded_bytes().strip_prefix(b"--")) {
        let name = flag.split(|byte| *byte == b'=').next();
        if !shared.get_arguments().any(|arg| arg.get_long().map(str::as_bytes) == name) {
            break;
        }
        end += if name == Some(flag) { 2 } else { 1 };
    }
    if end > start && end < words.len() {
        let root = Cli::command();
        let (mut command, mut last) = (&root, end);
        while let Some(inner) = words.get(last).and_then(|word| command.find_subcommand(word)) {
            (command, last) = (inner, last + 1);
        }
        // A mistyped command is then reported as such.
        words[start..last.max(end + 1)].rotate_left(end - start);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_flags_may_precede_the_command() {
        for (typed, parsed) in [
            ("--endpoint a:1 kv put get v", "kv put --endpoint a:1 get v"),
            (
                "--chunked-stdin --endpoint=a:1 --timeout 3 status",
                "--chunked-stdin status --endpoint=a:1 --timeout 3",
            ),
            ("--endpoint kv export graph -- f", "export graph --endpoint kv -- f"),
            ("--endpoint", "--endpoint"),
            ("--version", "--version"),
        ] {
            let words =
                |line: &str| format!("undb {line}").split(' ').map(OsString::from).collect::<Vec<_>>();
            assert_eq!(with_command_first(words(typed)), words(parsed));
        }
    }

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
