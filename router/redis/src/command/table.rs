//! The table of commands: what COMMAND answers, what arities are checked against, what runs.

use super::args::{is, parse_integer};
use super::job::Job;
use super::{Context, Outcome, RunTable, bits, copy, dump, hash, hyperloglog, key, keyspace, list, number};
use super::{pubsub, script, set, sets, stream, string, zset};
use crate::Failure;
use bytes::Bytes;
use foldhash::HashMap;
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::OnceLock;

/// How a command runs.
#[derive(Clone, Copy)]
pub enum Run {
    /// It concerns the connection; the session knows how.
    Session,
    /// It concerns a table.
    Table(RunTable),
}

/// What a command does with records, and so what may go beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It changes nothing.
    Reads,
    /// It changes something.
    Writes,
    /// It writes, and needs to know at most whether there is a record.
    Sets,
    /// The same, but it needs the value that is there.
    Changes,
    /// It rewrites one string, in a transaction.
    Updates,
    /// It writes, and always runs in a transaction. If it fails, it has no effect.
    Atomic,
    /// It reads at one moment, and always runs in a transaction.
    Snapshot,
    /// It may wait for a key, and begins its own transactions.
    Blocks,
}

/// A property of a command, which follows its line in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flag {
    /// It may be sent before the client has authenticated.
    NoAuth,
    /// It runs at once inside MULTI.
    NotQueued,
    /// It reads once, so it may be stale. A read of a top record and then of its pages could get them from different times.
    Stale,
    /// It reads one key in a transaction, which a secondary site runs on its own copy.
    AnySite,
    /// It concerns a table as a whole.
    WholeTable,
    /// A transaction may call it although it concerns the whole table.
    ListsKeys,
    /// It writes without depending on what was there.
    Blind,
    /// It blocks, but changes nothing.
    ReadOnly,
    /// It needs the value of its key's top record, which its mode does not imply.
    ReadsValue,
    /// Its first argument is the number of keys that follow.
    CountFirst,
    /// Its second argument is the number of keys that follow.
    CountSecond,
    /// Its keys follow the word STREAMS.
    Streams,
    /// It has a key after the word STORE.
    Stores,
}

/// A command.
pub struct Command {
    /// In lower case.
    pub name: &'static str,
    /// Words with the name; negative: at least so many.
    pub arity: i32,
    /// Where its keys stand: first, last (negative: from the end), every so many. 0: none.
    pub keys: (i32, i32, i32),
    /// What it does with records.
    pub mode: Mode,
    /// Its other properties.
    pub flags: &'static [Flag],
    /// What runs.
    pub run: Run,
}

impl Command {
    /// Returns true if the table gives it this flag.
    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// True when so many words are right.
    pub fn arity_fits(&self, words: usize) -> bool {
        let words = words as i32;
        if self.arity < 0 { words >= -self.arity } else { words == self.arity }
    }

    /// Returns true if what it writes depends on what it reads.
    pub fn depends_on_reads(&self) -> bool {
        !matches!(self.mode, Mode::Reads | Mode::Sets) && !self.has(Flag::Blind) && !self.has(Flag::AnySite)
    }

    /// True when it concerns a table as a whole.
    pub fn is_whole_table(&self) -> bool {
        self.has(Flag::WholeTable)
    }

    /// Returns true if a script or transaction cannot call it, because a commit cannot cover a whole table.
    pub fn is_refused_in_transactions(&self) -> bool {
        self.is_whole_table() && !self.has(Flag::ListsKeys)
    }

    /// True when it changes something.
    pub fn writes(&self) -> bool {
        !matches!(self.mode, Mode::Reads | Mode::Snapshot) && !self.has(Flag::ReadOnly)
    }

    /// Returns true if it writes, or may change something other than the table, as SCRIPT LOAD does.
    pub fn may_have_effect(&self) -> bool {
        self.writes() || (self.keys.0 == 0 && self.mode == Mode::Reads)
    }

    /// Returns true if it may wait for another client.
    pub fn blocks(&self) -> bool {
        self.mode == Mode::Blocks
    }

    /// The keys among its words.
    pub fn keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let (first, last, step) = self.keys;
        let last = if last < 0 { args.len() as i32 + last } else { last };
        let count = if first == 0 { 0 } else { (last + 1 - first).max(0) as usize };
        let fixed = args.iter().skip(first as usize).take(count).step_by(step.max(1) as usize);
        fixed.chain(self.movable_keys(args).and_then(|keys| args.get(keys)).unwrap_or_default())
    }

    /// Returns where the keys are whose place or number depends on the other arguments.
    fn movable_keys(&self, args: &[Bytes]) -> Option<Range<usize>> {
        let count_at = match () {
            () if self.has(Flag::CountFirst) => 1,
            () if self.has(Flag::CountSecond) => 2,
            () if self.has(Flag::Stores) => return super::sort::destination_at(args).map(|at| at..at + 1),
            () if self.has(Flag::Streams) => {
                let mut at = 1;
                while !is(args.get(at)?, "STREAMS") {
                    at += if is(&args[at], "GROUP") { 3 } else { 1 };
                }
                return Some(at + 1..at + 1 + (args.len() - at - 1) / 2);
            }
            () => return None,
        };
        let count = usize::try_from(parse_integer(args.get(count_at)?)?).ok()?;
        Some(count_at + 1..(count_at + 1).checked_add(count)?)
    }

    /// Returns its keys, each with whether a transaction should fetch the value in advance.
    pub fn keys_to_read(&self, args: &[Bytes]) -> Vec<(Bytes, bool)> {
        let needs_value =
            !matches!(self.mode, Mode::Reads | Mode::Sets | Mode::Writes) || self.has(Flag::ReadsValue);
        self.keys_of(args).map(|key| (key.clone(), needs_value)).collect()
    }

    /// Runs a command on the table, inside the context's transaction if it has one.
    pub fn call(&'static self, cx: Context, args: Vec<Bytes>) -> BoxFuture<'static, Outcome> {
        let Run::Table(run) = self.run else {
            return Box::pin(std::future::ready(Err(Failure::new(format!(
                "ERR {} is not possible here",
                self.name
            )))));
        };
        match (self.mode, cx.staged.clone()) {
            (Mode::Atomic | Mode::Snapshot, None) => {
                let keys = self.keys_to_read(&args);
                let job = Job::at_any_site(
                    cx.at_primary_if(self.depends_on_reads()),
                    keys,
                    Box::new(move |cx| self.call(cx, args.clone())),
                );
                if self.writes() { Box::pin(job.run()) } else { Box::pin(job.read()) }
            }
            (Mode::Updates, None) => {
                let key = args[1].clone();
                Box::pin(cx.job(&key, move |cx| run(cx, args.clone())).run_on_key())
            }
            (Mode::Atomic | Mode::Blocks, Some(staged)) => Box::pin(async move {
                let before = staged.writes();
                // Half of a command must never be committed.
                run(cx, args)
                    .await
                    .map_err(|failure| if staged.writes() == before { failure } else { staged.fail(failure) })
            }),
            _ => run(cx, args),
        }
    }
}

macro_rules! command_list {
    ($($name:literal $arity:literal $keys:tt $mode:ident $([$($flag:ident)*])? $($run:path)?;)*) => {
        vec![$($crate::command::Command {
            name: $name,
            arity: $arity,
            keys: $keys,
            mode: $crate::command::Mode::$mode,
            flags: &[$($($crate::command::Flag::$flag),*)?],
            run: $crate::command::table::command_list!(@run $($run)?),
        }),*]
    };
    (@run) => { $crate::command::Run::Session };
    (@run $run:path) => { $crate::command::Run::Table(|cx, args| Box::pin($run(cx, args))) };
}
pub(super) use command_list;

/// All of them.
pub fn commands() -> &'static [Command] {
    static COMMANDS: OnceLock<Vec<Command>> = OnceLock::new();
    COMMANDS.get_or_init(|| {
        let mut all = command_list! {
            "auth" -2 (0,0,0) Reads [NoAuth]; "client" -2 (0,0,0) Reads; "command" -1 (0,0,0) Reads;
            "config" -2 (0,0,0) Reads; "echo" 2 (0,0,0) Reads; "hello" -1 (0,0,0) Reads [NoAuth];
            "info" -1 (0,0,0) Reads; "ping" -1 (0,0,0) Reads; "quit" -1 (0,0,0) Reads [NoAuth NotQueued];
            "reset" 1 (0,0,0) Reads [NoAuth NotQueued]; "select" 2 (0,0,0) Reads;
            "readonly" -1 (0,0,0) Reads; "readwrite" 1 (0,0,0) Reads;
            "acl" -2 (0,0,0) Reads;
            "time" 1 (0,0,0) Reads keyspace::time;
            "flushall" -1 (0,0,0) Writes;

            "multi" 1 (0,0,0) Reads [NotQueued]; "exec" 1 (0,0,0) Writes [NotQueued];
            "discard" 1 (0,0,0) Reads [NotQueued];
            "watch" -2 (1,-1,1) Reads [NotQueued]; "unwatch" 1 (0,0,0) Reads;

            "get" 2 (1,1,1) Reads [Stale ReadsValue] string::get;
            "mget" -2 (1,-1,1) Reads [Stale ReadsValue] string::mget;
            "set" -3 (1,1,1) Sets set::set; "setnx" 3 (1,1,1) Sets set::setnx;
            "setex" 4 (1,1,1) Sets set::setex; "psetex" 4 (1,1,1) Sets set::psetex;
            "getset" 3 (1,1,1) Writes [ReadsValue] set::getset; "mset" -3 (1,-1,2) Writes [Blind] set::mset;
            "msetnx" -3 (1,-1,2) Writes set::msetnx;
            "getdel" 2 (1,1,1) Updates string::getdel; "getex" -2 (1,1,1) Updates string::getex;
            "append" 3 (1,1,1) Updates string::append; "strlen" 2 (1,1,1) Reads [Stale] string::strlen;
            "getrange" 4 (1,1,1) Reads [Stale ReadsValue] string::getrange; "substr" 4 (1,1,1) Reads [ReadsValue] string::getrange;
            "setrange" 4 (1,1,1) Updates string::setrange;
            "getbit" 3 (1,1,1) Reads [ReadsValue] bits::getbit; "setbit" 4 (1,1,1) Updates bits::setbit;
            "incr" 2 (1,1,1) Changes number::incr; "decr" 2 (1,1,1) Changes number::decr;
            "incrby" 3 (1,1,1) Changes number::incrby; "decrby" 3 (1,1,1) Changes number::decrby;
            "incrbyfloat" 3 (1,1,1) Updates number::incrbyfloat;

            "del" -2 (1,-1,1) Sets key::del; "unlink" -2 (1,-1,1) Sets key::del;
            "exists" -2 (1,-1,1) Reads [Stale] key::exists; "touch" -2 (1,-1,1) Reads key::exists;
            "type" 2 (1,1,1) Reads [Stale] key::kind; "object" -2 (2,2,1) Reads keyspace::object;
            "memory" -2 (2,2,1) Snapshot [AnySite] keyspace::memory;
            "rename" 3 (1,2,1) Atomic copy::rename; "renamenx" 3 (1,2,1) Atomic copy::renamenx;
            "copy" -3 (1,2,1) Atomic copy::copy;
            "sort" -2 (1,1,1) Atomic [Stores] super::sort::sort;
            "sort_ro" -2 (1,1,1) Snapshot super::sort::sort;
            "expire" -3 (1,1,1) Changes key::expire;
            "pexpire" -3 (1,1,1) Changes key::pexpire;
            "expireat" -3 (1,1,1) Changes key::expireat;
            "pexpireat" -3 (1,1,1) Changes key::pexpireat;
            "ttl" 2 (1,1,1) Reads [Stale ReadsValue] key::ttl; "pttl" 2 (1,1,1) Reads [Stale ReadsValue] key::pttl;
            "expiretime" 2 (1,1,1) Reads key::expiretime; "pexpiretime" 2 (1,1,1) Reads key::pexpiretime;
            "persist" 2 (1,1,1) Changes key::persist;

            "scan" -2 (0,0,0) Reads [WholeTable ListsKeys] keyspace::scan;
            "dbsize" 1 (0,0,0) Reads [WholeTable] keyspace::dbsize;
            "keys" 2 (0,0,0) Reads [WholeTable ListsKeys] keyspace::keys_like;
            "randomkey" 1 (0,0,0) Reads [WholeTable] keyspace::randomkey;
            "flushdb" -1 (0,0,0) Writes [WholeTable] keyspace::flushdb;
        };
        let groups = [hash::commands, list::commands, sets::commands, zset::commands, stream::commands, bits::commands];
        let others = [hyperloglog::commands, dump::commands, script::commands, pubsub::commands];
        all.extend(groups.into_iter().chain(others).flat_map(|group: fn() -> Vec<Command>| group()));
        all
    })
}

/// The command of a name, whatever its case.
pub fn command(name: &[u8]) -> Option<&'static Command> {
    static BY_NAME: OnceLock<HashMap<&'static [u8], &'static Command>> = OnceLock::new();
    let by_name = BY_NAME.get_or_init(|| commands().iter().map(|c| (c.name.as_bytes(), c)).collect());
    // No command has a longer name.
    let mut buffer = [0; 32];
    let lowercase = buffer.get_mut(..name.len())?;
    lowercase.copy_from_slice(name);
    lowercase.make_ascii_lowercase();
    by_name.get(&*lowercase).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_in_upper_case() {
        for known in commands() {
            assert_eq!(
                command(known.name.to_uppercase().as_bytes()).map(|found| found.name),
                Some(known.name)
            );
        }
    }

    #[test]
    fn keys_are_found_where_the_table_says() {
        let args: Vec<Bytes> = ["mset", "a", "1", "b", "2"].into_iter().map(Bytes::from).collect();
        let keys: Vec<_> = command(b"MSET").expect("known").keys_of(&args).cloned().collect();
        assert_eq!(keys, vec![Bytes::from("a"), Bytes::from("b")]);
        assert_eq!(command(b"get").expect("known").keys_of(&args[..2]).count(), 1);
        assert_eq!(command(b"ping").expect("known").keys_of(&args).count(), 0);
        assert!(command(b"nosuch").is_none());
    }
}
