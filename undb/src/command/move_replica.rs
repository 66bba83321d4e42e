//! `undb move replica`: one copy of a shard to a store that a person chose.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::ffi::OsString;

const EXAMPLES: &str = "\
Examples:
  undb get shards -o wide                          show replica placement and moves in progress
  undb move replica --shard 12 --from 1 --to 4
  undb explain shard 12                            show the current step and what it is waiting for
  undb move replica --shard 12 --cancel            possible until the membership change starts";

/// Move a replica of a shard to another store
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Shard ID
    #[arg(long, value_name = "ID")]
    shard: u64,
    /// Source store ID
    #[arg(long, value_name = "STORE", required_unless_present = "cancel")]
    from: Option<u64>,
    /// Destination store ID
    #[arg(long, value_name = "STORE", required_unless_present = "cancel")]
    to: Option<u64>,
    /// Cancel this shard's move
    #[arg(long, conflicts_with_all = ["from", "to"])]
    cancel: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Rewrites `undb move FLAGS replica` as `undb move replica FLAGS`, because clap accepts the flags of a subcommand only
/// after its name. Any other command line is returned unchanged.
pub fn with_subcommand_first(mut words: Vec<OsString>) -> Vec<OsString> {
    if words.get(1).is_none_or(|command| command != "move") {
        return words;
    }
    let replica = <Args as clap::Args>::augment_args(clap::Command::new("replica"));
    let takes_value = |flag: &str| {
        let mut known = replica.get_arguments().filter(|arg| arg.get_action().takes_values());
        known.any(|arg| arg.get_long().is_some_and(|long| flag.strip_prefix("--") == Some(long)))
    };
    let mut at = 2;
    while let Some(flag) = words.get(at).map(|word| word.to_string_lossy()).filter(|w| w.starts_with('-')) {
        at += if takes_value(&flag) { 2 } else { 1 };
    }
    if words.get(at).is_some_and(|word| word == "replica" || word == "replicas") {
        words[2..=at].rotate_right(1);
    }
    words
}

/// Begins the move, or gives it up.
pub async fn run(args: Args) -> Outcome {
    let admin = args.connect.admin()?;
    let message = match (args.cancel, args.from, args.to) {
        (true, ..) => admin.cancel_move(args.shard).await?,
        (false, Some(from), Some(to)) => admin.move_replica(args.shard, from, to).await?,
        _ => return Err(Failure::usage("specify both stores: --from A --to B")),
    };
    output::line(message)?;
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_come_before_the_word_replica() {
        for (typed, parsed) in [
            ("move --shard 1 --from 2 --to 3 replica", "move replica --shard 1 --from 2 --to 3"),
            ("move --cancel replicas --shard 1", "move replicas --cancel --shard 1"),
            ("move --shard=1 replica --cancel", "move replica --shard=1 --cancel"),
            ("move --token-file replica --cancel replica", "move replica --token-file replica --cancel"),
            ("move replica --shard 1", "move replica --shard 1"),
            ("move table replica", "move table replica"),
            ("move --shard", "move --shard"),
            ("kv --table replica", "kv --table replica"),
        ] {
            let words =
                |line: &str| format!("undb {line}").split(' ').map(OsString::from).collect::<Vec<_>>();
            assert_eq!(with_subcommand_first(words(typed)), words(parsed), "{typed}");
        }
    }
}
