//! The table of commands: what COMMAND answers, what arities are checked against, what runs.

use super::{RunTable, bits, copy, hash, key, keyspace, number, set, string};
use bytes::Bytes;
use std::collections::HashMap;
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
    /// It writes, answers little, and needs to know at most whether there is a record: in a pipeline it may share a
    /// request with its neighbours.
    Sets,
    /// The same, but it needs the value that is there.
    Changes,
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
    /// What runs.
    pub run: Run,
}

impl Command {
    /// True when so many words are right.
    pub fn arity_fits(&self, words: usize) -> bool {
        let words = words as i32;
        if self.arity < 0 { words >= -self.arity } else { words == self.arity }
    }

    /// Returns true if what it writes depends on what it reads.
    pub fn depends_on_reads(&self) -> bool {
        matches!(self.mode, Mode::Writes | Mode::Changes) && self.name != "mset"
    }

    /// True when it concerns a table as a whole.
    pub fn is_whole_table(&self) -> bool {
        // TIME asks the stores, but for no record.
        matches!(self.run, Run::Table(_)) && self.keys.0 == 0 && self.name != "time"
    }

    /// True when it changes something.
    pub fn writes(&self) -> bool {
        self.mode != Mode::Reads
    }

    /// The keys among its words.
    pub fn keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        let (first, last, step) = self.keys;
        let last = if last < 0 { args.len() as i32 + last } else { last };
        let count = if first == 0 { 0 } else { (last + 1 - first).max(0) as usize };
        args.iter().skip(first as usize).take(count).step_by(step.max(1) as usize)
    }
}

macro_rules! commands {
    ($($name:literal $arity:literal $keys:tt $mode:ident $($run:path)?;)*) => {
        vec![$(Command {
            name: $name,
            arity: $arity,
            keys: $keys,
            mode: Mode::$mode,
            run: commands!(@run $($run)?),
        }),*]
    };
    (@run) => { Run::Session };
    (@run $run:path) => { Run::Table(|cx, args| Box::pin($run(cx, args))) };
}

/// All of them.
pub fn commands() -> &'static [Command] {
    static COMMANDS: OnceLock<Vec<Command>> = OnceLock::new();
    COMMANDS.get_or_init(|| {
        commands! {
            "auth" -2 (0,0,0) Reads; "client" -2 (0,0,0) Reads; "command" -1 (0,0,0) Reads;
            "config" -2 (0,0,0) Reads; "echo" 2 (0,0,0) Reads; "hello" -1 (0,0,0) Reads;
            "info" -1 (0,0,0) Reads; "ping" -1 (0,0,0) Reads; "quit" -1 (0,0,0) Reads;
            "reset" 1 (0,0,0) Reads; "select" 2 (0,0,0) Reads;
            "readonly" -1 (0,0,0) Reads; "readwrite" 1 (0,0,0) Reads;
            "acl" -2 (0,0,0) Reads;
            "time" 1 (0,0,0) Reads keyspace::time;
            "flushall" -1 (0,0,0) Writes;

            "multi" 1 (0,0,0) Reads; "exec" 1 (0,0,0) Writes; "discard" 1 (0,0,0) Reads;
            "watch" -2 (1,-1,1) Reads; "unwatch" 1 (0,0,0) Reads;

            "get" 2 (1,1,1) Reads string::get; "mget" -2 (1,-1,1) Reads string::mget;
            "set" -3 (1,1,1) Sets set::set; "setnx" 3 (1,1,1) Sets set::setnx;
            "setex" 4 (1,1,1) Sets set::setex; "psetex" 4 (1,1,1) Sets set::psetex;
            "getset" 3 (1,1,1) Writes set::getset; "mset" -3 (1,-1,2) Writes set::mset;
            "msetnx" -3 (1,-1,2) Writes set::msetnx;
            "getdel" 2 (1,1,1) Writes string::getdel; "getex" -2 (1,1,1) Writes string::getex;
            "append" 3 (1,1,1) Writes string::append; "strlen" 2 (1,1,1) Reads string::strlen;
            "getrange" 4 (1,1,1) Reads string::getrange; "substr" 4 (1,1,1) Reads string::getrange;
            "setrange" 4 (1,1,1) Writes string::setrange;
            "getbit" 3 (1,1,1) Reads bits::getbit; "setbit" 4 (1,1,1) Writes bits::setbit;
            "incr" 2 (1,1,1) Changes number::incr; "decr" 2 (1,1,1) Changes number::decr;
            "incrby" 3 (1,1,1) Changes number::incrby; "decrby" 3 (1,1,1) Changes number::decrby;
            "incrbyfloat" 3 (1,1,1) Writes number::incrbyfloat;

            "del" -2 (1,-1,1) Sets key::del; "unlink" -2 (1,-1,1) Sets key::del;
            "exists" -2 (1,-1,1) Reads key::exists; "touch" -2 (1,-1,1) Reads key::exists;
            "type" 2 (1,1,1) Reads key::kind; "object" -2 (2,2,1) Reads keyspace::object;
            "memory" -2 (2,2,1) Reads keyspace::memory;
            "rename" 3 (1,2,1) Writes copy::rename; "renamenx" 3 (1,2,1) Writes copy::renamenx;
            "copy" -3 (1,2,1) Writes copy::copy;
            "expire" -3 (1,1,1) Changes key::expire; "pexpire" -3 (1,1,1) Changes key::pexpire;
            "expireat" -3 (1,1,1) Changes key::expireat; "pexpireat" -3 (1,1,1) Changes key::pexpireat;
            "ttl" 2 (1,1,1) Reads key::ttl; "pttl" 2 (1,1,1) Reads key::pttl;
            "expiretime" 2 (1,1,1) Reads key::expiretime; "pexpiretime" 2 (1,1,1) Reads key::pexpiretime;
            "persist" 2 (1,1,1) Changes key::persist;

            "scan" -2 (0,0,0) Reads keyspace::scan; "dbsize" 1 (0,0,0) Reads keyspace::dbsize;
            "keys" 2 (0,0,0) Reads keyspace::keys_like; "randomkey" 1 (0,0,0) Reads keyspace::randomkey;
            "flushdb" -1 (0,0,0) Writes keyspace::flushdb;

            "hset" -4 (1,1,1) Changes hash::hset; "hmset" -4 (1,1,1) Changes hash::hmset;
            "hsetnx" 4 (1,1,1) Changes hash::hsetnx; "hget" 3 (1,1,1) Reads hash::hget;
            "hmget" -3 (1,1,1) Reads hash::hmget; "hgetall" 2 (1,1,1) Reads hash::hgetall;
            "hdel" -3 (1,1,1) Changes hash::hdel; "hexists" 3 (1,1,1) Reads hash::hexists;
            "hlen" 2 (1,1,1) Reads hash::hlen; "hstrlen" 3 (1,1,1) Reads hash::hstrlen;
            "hincrby" 4 (1,1,1) Changes hash::hincrby; "hincrbyfloat" 4 (1,1,1) Writes hash::hincrbyfloat;
            "hkeys" 2 (1,1,1) Reads hash::hkeys; "hvals" 2 (1,1,1) Reads hash::hvals;
            "hscan" -3 (1,1,1) Reads keyspace::hscan; "hrandfield" -2 (1,1,1) Reads hash::hrandfield;
        }
    })
}

/// The command of a name, whatever its case.
pub fn command(name: &[u8]) -> Option<&'static Command> {
    static BY_NAME: OnceLock<HashMap<&'static [u8], &'static Command>> = OnceLock::new();
    let by_name = BY_NAME.get_or_init(|| commands().iter().map(|c| (c.name.as_bytes(), c)).collect());
    by_name.get(&name.to_ascii_lowercase()[..]).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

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
