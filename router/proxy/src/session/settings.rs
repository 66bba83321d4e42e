//! CONFIG and the other questions about a Redis server that libraries and monitoring tools ask. The answers describe UNDB
//! in Redis's terms: a master without replicas that syncs every write, evicts nothing and keeps no slow log.

use super::{Session, help_reply, unknown_subcommand};
use crate::Failure;
use crate::command::parse_integer;
use crate::resp::Reply;
use bytes::Bytes;
use undb_relay::glob::Glob;

/// The most patterns of one CONFIG GET.
const PATTERNS_MAX: usize = 256;

impl Session {
    pub(super) fn config(&self, words: &[Bytes]) -> Reply {
        match (&words[0].to_ascii_uppercase()[..], &words[1..]) {
            (b"GET", patterns) => self.settings(patterns).unwrap_or_else(|failure| Reply::Error(failure.0)),
            (b"HELP", []) => help_reply("CONFIG", &["GET pattern [pattern ...]"]),
            _ => Reply::error(
                "ERR only CONFIG GET is supported by UNDB; tables are configured with 'undb apply'",
            ),
        }
    }

    fn settings(&self, patterns: &[Bytes]) -> Result<Reply, Failure> {
        if patterns.len() > PATTERNS_MAX {
            return Err(Failure::new(format!("ERR CONFIG GET takes at most {PATTERNS_MAX} patterns")));
        }
        let globs: Result<Vec<_>, _> =
            patterns.iter().map(|pattern| Glob::new(&pattern.to_ascii_lowercase())).collect();
        let globs = globs?;
        let (databases, clients) =
            (self.shared.tables.numbered().len().to_string(), self.shared.connections_max.to_string());
        let known = [
            ("appendfsync", "always"),
            ("appendonly", "yes"),
            ("cluster-enabled", "no"),
            ("databases", &databases),
            ("latency-monitor-threshold", "0"),
            ("maxclients", &clients),
            ("maxmemory", "0"),
            ("maxmemory-policy", "noeviction"),
            ("notify-keyspace-events", ""),
            ("save", ""),
            ("slowlog-log-slower-than", "-1"),
            ("timeout", "0"),
        ];
        let found = known.iter().filter(|(name, _)| globs.iter().any(|glob| glob.matches(name.as_bytes())));
        Ok(Reply::Map(found.map(|(name, value)| (Reply::text(name), Reply::text(value))).collect()))
    }
}

pub(super) fn slow_log(words: &[Bytes]) -> Reply {
    match (&words[0].to_ascii_uppercase()[..], words.len()) {
        (b"GET", 1 | 2) => Reply::Array(Vec::new()),
        (b"LEN", 1) => Reply::Int(0),
        (b"RESET", 1) => Reply::OK,
        (b"HELP", 1) => help_reply("SLOWLOG", &["GET [count]", "LEN", "RESET"]),
        _ => unknown_subcommand("SLOWLOG", &words[0]),
    }
}

pub(super) fn latency(words: &[Bytes]) -> Reply {
    match (&words[0].to_ascii_uppercase()[..], words.len()) {
        (b"LATEST", 1) | (b"HISTORY", 2) => Reply::Array(Vec::new()),
        (b"HISTOGRAM", _) => Reply::Map(Vec::new()),
        (b"RESET", _) => Reply::Int(0),
        (b"HELP", 1) => help_reply(
            "LATENCY",
            &["HISTOGRAM [command ...]", "HISTORY event", "LATEST", "RESET [event ...]"],
        ),
        _ => unknown_subcommand("LATENCY", &words[0]),
    }
}

/// WAIT replicas timeout. Earlier writes are on a quorum of stores already, and there are no Redis replicas to count.
pub(super) fn wait(replicas: &[u8], timeout: &[u8]) -> Reply {
    match (parse_integer(replicas), parse_integer(timeout)) {
        (None, _) => Reply::Error(Failure::NOT_AN_INTEGER.0),
        (_, None) => Reply::error("ERR timeout is not an integer or out of range"),
        (_, Some(..0)) => Reply::error("ERR timeout is negative"),
        _ => Reply::Int(0),
    }
}

pub(super) fn role() -> Reply {
    Reply::Array(vec![Reply::text("master"), Reply::Int(0), Reply::Array(Vec::new())])
}
