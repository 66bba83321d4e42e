//! COMMAND, from which cluster clients learn where the keys of each command are.

use super::{help_reply, unknown_subcommand};
use crate::command::{Command, command, commands};
use crate::resp::Reply;
use bytes::Bytes;

/// A description is much larger than the name that asks for it.
const NAMES_MAX: usize = 1000;

/// The positions of their keys depend on their arguments, so clients ask COMMAND GETKEYS.
const MOVABLE_KEYS: [&str; 22] = [
    "eval",
    "evalsha",
    "eval_ro",
    "evalsha_ro",
    "fcall",
    "fcall_ro",
    "xread",
    "xreadgroup",
    "lmpop",
    "blmpop",
    "zmpop",
    "bzmpop",
    "sintercard",
    "zunion",
    "zinter",
    "zdiff",
    "zintercard",
    "zunionstore",
    "zinterstore",
    "zdiffstore",
    "sort",
    "sort_ro",
];

pub(super) fn command_info(words: &[Bytes]) -> Reply {
    let all = || Reply::Array(commands().iter().map(describe).collect());
    let Some((subcommand, rest)) = words.split_first() else { return all() };
    match &subcommand.to_ascii_uppercase()[..] {
        b"COUNT" => Reply::Int(commands().len() as i64),
        b"DOCS" => Reply::Map(Vec::new()),
        b"LIST" => Reply::Array(commands().iter().map(|command| Reply::text(command.name)).collect()),
        b"INFO" if rest.is_empty() => all(),
        b"INFO" if rest.len() > NAMES_MAX => Reply::error(format!(
            "ERR COMMAND INFO takes at most {NAMES_MAX} names; without names it describes all commands"
        )),
        b"INFO" => {
            Reply::Array(rest.iter().map(|name| command(name).map_or(Reply::Null, describe)).collect())
        }
        b"GETKEYS" if !rest.is_empty() => keys_of(rest),
        b"HELP" => help_reply(
            "COMMAND",
            &["COUNT", "DOCS", "GETKEYS command [argument ...]", "INFO [command ...]", "LIST"],
        ),
        _ => unknown_subcommand("COMMAND", subcommand),
    }
}

fn keys_of(args: &[Bytes]) -> Reply {
    let Some(command) = command(&args[0]) else { return Reply::error("ERR Invalid command specified") };
    if command.keys.0 == 0 && !MOVABLE_KEYS.contains(&command.name) {
        return Reply::error("ERR The command has no key arguments");
    }
    if !command.arity_fits(args.len()) {
        return Reply::error("ERR Invalid number of arguments specified for command");
    }
    Reply::Array(command.keys_of(args).map(|key| Reply::Bulk(Bytes::copy_from_slice(key))).collect())
}

fn describe(command: &Command) -> Reply {
    let name = command.name;
    let is_pubsub = name.ends_with("subscribe") || name.ends_with("publish") || name == "pubsub";
    let access = if command.writes() { "write" } else { "readonly" };
    let flags = [
        (true, if is_pubsub { "pubsub" } else { access }),
        (command.blocks(), "blocking"),
        (MOVABLE_KEYS.contains(&name), "movablekeys"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| Reply::Simple(flag));
    // Cluster clients route a shard channel like a key.
    let (first, last, step) = match name {
        "spublish" => (1, 1, 1),
        "ssubscribe" | "sunsubscribe" => (1, -1, 1),
        _ => command.keys,
    };
    let numbers = [first, last, step].map(|n| Reply::Int(i64::from(n)));
    let head = [Reply::text(name), Reply::Int(command.arity.into()), Reply::Array(flags.collect())];
    // Categories, tips, key specifications and subcommands: redis-py fails where they are missing.
    let rest = std::iter::repeat_n(Reply::Array(Vec::new()), 4);
    Reply::Array(head.into_iter().chain(numbers).chain(rest).collect())
}
