//! The subcommands of the commands that MULTI queues. Redis checks them before it queues a command, so a wrong one aborts a transaction.

use super::args::{is, shown};
use crate::Failure;
use crate::resp::Reply;
use bytes::Bytes;

/// A name, and the least and the most words of the whole command.
type Subcommand = (&'static str, usize, usize);

const ANY: usize = usize::MAX;
const HELP: Subcommand = ("help", 2, 2);
const SUBCOMMANDS: [(&str, &[Subcommand]); 7] = [
    (
        "client",
        &[
            ("getname", 2, 2),
            ("id", 2, 2),
            ("info", 2, 2),
            ("kill", 3, ANY),
            ("list", 2, ANY),
            ("no-evict", 3, 3),
            ("no-touch", 3, 3),
            ("setinfo", 4, 4),
            ("setname", 3, 3),
            ("unblock", 3, 4),
            HELP,
        ],
    ),
    (
        "memory",
        &[
            ("doctor", 2, 2),
            ("malloc-stats", 2, 2),
            ("purge", 2, 2),
            ("stats", 2, 2),
            ("usage", 3, ANY),
            HELP,
        ],
    ),
    ("object", &[("encoding", 3, 3), ("freq", 3, 3), ("idletime", 3, 3), ("refcount", 3, 3), HELP]),
    (
        "pubsub",
        &[
            ("channels", 2, ANY),
            ("numpat", 2, 2),
            ("numsub", 2, ANY),
            ("shardchannels", 2, ANY),
            ("shardnumsub", 2, ANY),
            HELP,
        ],
    ),
    (
        "script",
        &[("debug", 3, 3), ("exists", 3, ANY), ("flush", 2, ANY), ("kill", 2, 2), ("load", 3, 3), HELP],
    ),
    (
        "xgroup",
        &[
            ("create", 5, ANY),
            ("createconsumer", 5, 5),
            ("delconsumer", 5, 5),
            ("destroy", 4, 4),
            ("setid", 5, ANY),
            HELP,
        ],
    ),
    ("xinfo", &[("consumers", 4, 4), ("groups", 3, 3), ("stream", 3, ANY), HELP]),
];

/// Checks the subcommand and the number of words, and returns its name in lower case. The name is empty for a command that has no
/// subcommands.
pub fn subcommand(args: &[Bytes]) -> Result<&'static str, Failure> {
    let Some((command, known)) = SUBCOMMANDS.iter().find(|(command, _)| is(&args[0], command)) else {
        return Ok("");
    };
    match known.iter().find(|(name, ..)| is(&args[1], name)) {
        Some((name, least, most)) if (*least..=*most).contains(&args.len()) => Ok(name),
        Some((name, ..)) => Err(Failure::wrong_arity(format!("{command}|{name}").as_bytes())),
        None => {
            let name = shown(&args[1][..args[1].len().min(128)]);
            Err(Failure::new(format!(
                "ERR unknown subcommand '{name}'. Try {} HELP.",
                command.to_uppercase()
            )))
        }
    }
}

/// Returns the error for a subcommand that does not exist, or that has the wrong arguments.
pub fn unknown_subcommand(command: &str, word: &[u8]) -> Reply {
    let word = String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned();
    Reply::error(format!("ERR unknown subcommand '{word}'. Try {command} HELP."))
}

/// Returns the reply to `command HELP`, which lists the supported forms.
pub fn help_reply(command: &str, forms: &[&str]) -> Reply {
    let title = format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let forms = forms.iter().chain(&["HELP"]).map(|form| (*form).to_owned());
    Reply::Array(std::iter::once(title).chain(forms).map(Reply::Status).collect())
}
