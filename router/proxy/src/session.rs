//! One Redis connection: what it has selected and who it is, and commands in flight.
//!
//! Reads that follow one another run side by side, and so do writes of different shards (see `writes`). Answers go out
//! in the order of the commands. What concerns a whole table, and what changes the connection itself, runs alone.

mod login;

use crate::Failure;
use crate::command::{Command, Context, Queued, Run, RunTable, command, commands, exec, get_each, watch};
use crate::cursors::Cursors;
use crate::keyspace::Keyspace;
use crate::multi::Multi;
use crate::resp::{Args, Limits, Protocol, Reply};
use crate::server::Shared;
use crate::staged::Watched;
use crate::users::{User, Who};
use crate::writes::{Write, write_all};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use undb_runtime::trace::Span;
use undb_sdk::Consistency;
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX};

/// They only answer, so they may wait for EXEC.
const CONNECTION_READS: [&str; 5] = ["ping", "echo", "command", "config", "info"];

/// They read once, so they may be stale. What reads a hash and then its fields could get them from different times.
const STALE_READS: [&str; 9] = ["get", "mget", "exists", "strlen", "getrange", "ttl", "pttl", "type", "hlen"];
/// Of READONLY without a bound.
const STALENESS: Duration = Duration::from_secs(1);

const VERSION: &str = "7.0.15"; // the redis-server whose texts and behaviour we follow

const NAME_BYTES_MAX: usize = 1024;

/// Answers that a connection without the token gets at once. A load balancer asks for no more; a flood would take the
/// time of others.
const STRANGER_ANSWERS: u32 = 10;
const STRANGER_WAIT: Duration = Duration::from_millis(10);

/// What to do with a command.
pub enum Step {
    /// The answer is known.
    Answer(Reply),
    /// It runs, and perhaps writes.
    Run { future: BoxFuture<'static, Reply>, write: bool },
    /// It may go together with its neighbours, by [`Session::write_all`].
    Write(Write),
    /// A GET of this key. It may go together with its neighbours, by [`Session::get_all`].
    Get(Bytes),
    /// It runs alone: what follows depends on it. What it found goes to [`Session::found`].
    Alone(BoxFuture<'static, Found>),
    /// The last answer.
    Close(Reply),
    /// No answer: this is a web page that talks to us through somebody's browser.
    HangUp,
}

/// What a command that runs alone has found.
pub enum Found {
    /// The answer.
    Answer(Reply),
    /// Of SELECT.
    Table(Result<(String, Arc<dyn Keyspace>), Failure>),
    /// Of WATCH.
    Watched(Result<Watched, Failure>),
    /// Of AUTH or HELLO with the secret of a user: its words, and whose that is.
    User(Args, Result<Arc<User>, Failure>),
    /// Of RESET.
    Reset,
}

/// One connection's state.
pub struct Session {
    shared: Arc<Shared>,
    id: u64,
    /// How answers are written.
    pub protocol: Protocol,
    authenticated: bool,
    /// Counts only once it is authenticated.
    pub who: Who,
    /// Wrong passwords.
    refused: u32,
    /// Commands that came before the token.
    strange: u32,
    name: Bytes,
    /// All of it: what is the user's is seen at each command.
    table: Option<(String, Arc<dyn Keyspace>)>,
    multi: Option<Multi>,
    /// After READONLY.
    stale: Option<Consistency>,
    /// The table of what is watched.
    watched_table: String,
    watched: Watched,
    cursors: Arc<Cursors>,
}

impl Session {
    /// A new connection.
    pub fn new(shared: Arc<Shared>, id: u64) -> Self {
        let authenticated = !shared.token.is_on();
        Self {
            cursors: Arc::new(shared.cursors.of(id, shared.tables.first())),
            shared,
            id,
            protocol: Protocol::default(),
            authenticated,
            who: Who::default(),
            refused: 0,
            strange: 0,
            name: Bytes::new(),
            table: None,
            multi: None,
            stale: None,
            watched_table: String::new(),
            watched: Watched::new(),
        }
    }

    /// True once nothing more has to be proven.
    pub fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    /// None: it is no user.
    pub fn tenant(&self) -> Option<&str> {
        self.who.tenant()
    }

    /// What it keeps for as long as the client likes.
    pub fn kept_bytes(&self) -> usize {
        self.multi.as_ref().map_or(0, Multi::bytes) + bytes_watched(&self.watched)
    }

    /// What the next command may hold.
    pub fn limits(&self) -> Limits {
        if self.authenticated { Limits::KNOWN } else { Limits::STRANGER }
    }

    /// Decides about the next command.
    pub fn step(&mut self, args: Args) -> Step {
        let step = self.decide(args);
        self.strange = if self.authenticated { 0 } else { self.strange.saturating_add(1) };
        if self.strange <= STRANGER_ANSWERS {
            return step;
        }
        let answer: BoxFuture<'static, Found> = match step {
            Step::Answer(reply) => Box::pin(std::future::ready(Found::Answer(reply))),
            Step::Alone(found) => found,
            other => return other,
        };
        Step::Alone(Box::pin(async move {
            tokio::time::sleep(STRANGER_WAIT).await;
            answer.await
        }))
    }

    fn decide(&mut self, args: Args) -> Step {
        // Source: securityWarningCommand of redis-server. The body of such a request would be run.
        if args[0].eq_ignore_ascii_case(b"post") || args[0].eq_ignore_ascii_case(b"host:") {
            return Step::HangUp;
        }
        let Some(command) = command(&args[0]) else { return self.refuse(unknown(&args)) };
        if !command.arity_fits(args.len()) {
            return self.refuse(wrong_arity(command.name));
        }
        if !self.authenticated && !["auth", "hello", "quit", "reset"].contains(&command.name) {
            return self.refuse(Reply::error("NOAUTH Authentication required."));
        }
        if self.multi.is_some()
            && !["exec", "discard", "multi", "watch", "quit", "reset"].contains(&command.name)
        {
            return Step::Answer(self.queue(command, args));
        }
        match command.run {
            Run::Session => self.session_command(command.name, &args),
            Run::Table(_) if command.name == "get" => Step::Get(args[1].clone()),
            Run::Table(run) => match Write::new(command, run, args) {
                Ok(write) => Step::Write(write),
                Err(args) => self.table_command(command, run, args),
            },
        }
    }

    /// A command that cannot run; inside MULTI the others do not either.
    fn refuse(&mut self, reply: Reply) -> Step {
        Step::Answer(match &mut self.multi {
            Some(multi) => multi.refuse(reply),
            None => reply,
        })
    }

    fn queue(&mut self, command: &'static Command, args: Args) -> Reply {
        // They wait for EXEC, and slices would keep all that came in with them.
        let args: Args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let keys = command.keys_of(&args).cloned().collect();
        let queued = match command.run {
            _ if command.is_whole_table() => Err(Reply::Error(Failure::NOT_IN_MULTI.0)),
            Run::Table(run) => Ok(Queued::Run(run, args)),
            Run::Session if CONNECTION_READS.contains(&command.name) => {
                match self.session_command(command.name, &args) {
                    Step::Answer(reply) => Ok(Queued::Answer(reply)),
                    _ => Err(Reply::Error(Failure::NOT_IN_MULTI.0)),
                }
            }
            Run::Session => Err(Reply::error(format!("ERR {} is not possible inside MULTI", command.name))),
        };
        let Some(multi) = &mut self.multi else { return Reply::OK };
        let reply = match queued {
            Ok(queued) => multi.queue(queued, keys),
            Err(reply) => multi.refuse(reply),
        };
        match self.shared.room.check(multi.bytes()) {
            Ok(()) => reply,
            Err(failure) => multi.refuse(Reply::Error(failure.0)),
        }
    }

    /// Runs `run` with the selected table.
    fn with_table<T: Send + 'static>(
        &self,
        name: &'static str,
        run: impl FnOnce(Context) -> BoxFuture<'static, Result<T, Failure>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Failure>> {
        self.with_table_traced(name, 1, |_: &T| false, run)
    }

    /// Like `with_table`. The command's span is also marked as failed if `has_error` finds an error in the answer.
    /// The duration is recorded for `count` commands.
    fn with_table_traced<T: Send + 'static>(
        &self,
        name: &'static str,
        count: usize,
        has_error: impl FnOnce(&T) -> bool + Send + 'static,
        run: impl FnOnce(Context) -> BoxFuture<'static, Result<T, Failure>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Failure>> {
        let (shared, cursors) = (self.shared.clone(), self.cursors.clone());
        let (table, who) =
            (self.table.as_ref().map(|(name, keys)| self.who.confine(name, keys.clone())), self.who.clone());
        Box::pin(async move {
            let keys = match table {
                Some(table) => table,
                None => shared.open_for(&who, shared.tables.first()).await?,
            };
            let started = shared.clock.now_ms();
            let span = Span::request("redis", name, None);
            let answer = span.scope(run(Context { cursors, ..Context::new(&shared, keys) })).await;
            match answer.as_ref().map(has_error) {
                Ok(false) => {}
                Ok(true) => span.fail("ERR"),
                Err(failure) => span.fail(failure.1.as_str_name()),
            }
            let took = shared.clock.now_ms().saturating_sub(started) as f64 / 1000.0;
            metrics::histogram!("undb_proxy_command_duration_seconds", "command" => name)
                .record_many(took, count);
            answer
        })
    }

    fn table_command(&mut self, command: &'static Command, run: RunTable, args: Args) -> Step {
        let stale = self.stale.filter(|_| STALE_READS.contains(&command.name));
        let answer = self.with_table(command.name, move |cx| {
            run(cx.reading(stale).at_primary_if(command.depends_on_reads()), args)
        });
        let future = async move { answer.await.unwrap_or_else(|failure| Reply::Error(failure.0)) };
        if command.is_whole_table() {
            return Step::Alone(Box::pin(async move { Found::Answer(future.await) }));
        }
        Step::Run { future: Box::pin(future), write: command.writes() }
    }

    /// Runs writes that followed one another; an answer for each.
    pub fn write_all(&self, writes: Vec<Write>) -> BoxFuture<'static, Vec<Reply>> {
        let len = writes.len();
        let name = if let [one] = &writes[..] { one.name() } else { "pipeline" };
        self.run_together(name, 1, len, |cx| async move { write_all(cx, &writes).await })
    }

    /// Runs GETs that followed one another, with the session's current table, user and consistency.
    pub fn get_all(&self, keys: Vec<Bytes>) -> BoxFuture<'static, Vec<Reply>> {
        let (len, stale) = (keys.len(), self.stale);
        self.run_together("get", len, len, move |cx| get_each(cx.reading(stale), keys))
    }

    /// Runs `len` commands as one call, whose duration is recorded `count` times. If the table cannot be opened, each
    /// command gets that error.
    fn run_together<F: Future<Output = Vec<Reply>> + Send + 'static>(
        &self,
        name: &'static str,
        count: usize,
        len: usize,
        run: impl FnOnce(Context) -> F + Send + 'static,
    ) -> BoxFuture<'static, Vec<Reply>> {
        let has_error = |replies: &Vec<Reply>| replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
        let answers =
            self.with_table_traced(name, count, has_error, |cx| Box::pin(async move { Ok(run(cx).await) }));
        Box::pin(async move { answers.await.unwrap_or_else(|failure| vec![Reply::Error(failure.0); len]) })
    }

    /// Takes over what a command has found that ran alone.
    pub fn found(&mut self, found: Found) -> Reply {
        match found {
            Found::Answer(reply) => return reply,
            Found::User(args, user) => return self.looked_up(args, user),
            Found::Table(Ok(table)) => {
                self.cursors = Arc::new(self.cursors.of(self.id, &table.0));
                self.table = Some(table);
            }
            Found::Watched(Ok(watched)) => {
                if let Err(failure) = self.keep_watched(watched) {
                    return Reply::Error(failure.0);
                }
            }
            Found::Reset => {
                let kept = Session::new(self.shared.clone(), self.id);
                let who = Who { user: None, from: self.who.from };
                *self = Session { who, refused: self.refused, strange: self.strange, ..kept };
                return Reply::Simple("RESET");
            }
            Found::Table(Err(failure)) | Found::Watched(Err(failure)) => return Reply::Error(failure.0),
        }
        Reply::OK
    }

    fn keep_watched(&mut self, mut found: Watched) -> Result<(), Failure> {
        if self.watched.is_empty() {
            self.watched_table = self.selected_name().to_owned();
        }
        self.is_watched_here()?;
        // Watched twice: as it was the first time.
        found.retain(|key, _| !self.watched.contains_key(key));
        let (len, bytes) = (self.watched.len() + found.len(), self.kept_bytes() + bytes_watched(&found));
        // More than EXEC could check in one write.
        if len > BATCH_LEN_MAX || bytes > BATCH_BYTES_MAX {
            let message = format!(
                "ERR at most {BATCH_LEN_MAX} records of {} MiB in total can be watched, counting each hash \
                 field; watch fewer keys",
                BATCH_BYTES_MAX >> 20
            );
            return Err(Failure::new(message));
        }
        self.shared.room.check(bytes)?;
        self.watched.extend(found);
        Ok(())
    }

    /// A write checks what lies beside it. A look into another table just before could miss a change.
    fn is_watched_here(&self) -> Result<(), Failure> {
        let (watched, selected) = (&self.watched_table, self.selected_name());
        if self.watched.is_empty() || watched == selected {
            return Ok(());
        }
        Err(Failure::new(format!(
            "CROSSSLOT keys of the table {watched:?} are watched, but {selected:?} is selected: a \
             transaction must use one table; UNWATCH first, or SELECT the watched table"
        )))
    }

    fn session_command(&mut self, name: &str, args: &[Bytes]) -> Step {
        let reply = match name {
            "ping" if args.len() > 2 => wrong_arity("ping"),
            "ping" => args.get(1).map_or(Reply::Simple("PONG"), |text| Reply::Bulk(text.clone())),
            "echo" => Reply::Bulk(args[1].clone()),
            "quit" => return Step::Close(Reply::OK),
            "readonly" => self.read_only(&args[1..]),
            "readwrite" => {
                self.stale = None;
                Reply::OK
            }
            "select" => return self.select(&args[1]),
            "auth" | "hello" => return self.login(args),
            "acl" => self.acl(&args[1..]),
            "reset" => return Step::Alone(Box::pin(std::future::ready(Found::Reset))),
            "multi" | "exec" | "discard" | "watch" | "unwatch" => return self.transaction(name, args),
            "flushall" => return self.flush_all(),
            "client" => self.client(&args[1..]),
            "command" => command_info(&args[1..]),
            "config" => config(&args[1..], self.shared.tables.numbered().len()),
            "info" => Reply::Text(self.info()),
            _ => unknown(args),
        };
        Step::Answer(reply)
    }

    fn transaction(&mut self, name: &str, args: &[Bytes]) -> Step {
        let reply = match (name, &mut self.multi) {
            ("multi", Some(_)) => Reply::error("ERR MULTI calls can not be nested"),
            ("watch", Some(_)) => Reply::error("ERR WATCH inside MULTI is not allowed"),
            ("exec", None) => Reply::error("ERR EXEC without MULTI"),
            ("discard", None) => Reply::error("ERR DISCARD without MULTI"),
            ("exec", multi) => {
                let multi = multi.take().unwrap_or_default();
                let is_here = self.is_watched_here();
                let watched = std::mem::take(&mut self.watched);
                let queued = is_here.map_err(|failure| Reply::Error(failure.0));
                match queued.and_then(|()| multi.take(&watched)) {
                    Err(reply) => reply,
                    Ok(queued) => {
                        let (queued, shared) = (Arc::new(queued), self.shared.clone());
                        let answer = self.with_table("exec", move |cx| {
                            Box::pin(exec(cx.at_primary_if(true), queued, watched, shared))
                        });
                        let future =
                            async move { answer.await.unwrap_or_else(|failure| Reply::Error(failure.0)) };
                        return Step::Run { future: Box::pin(future), write: true };
                    }
                }
            }
            ("watch", None) => {
                let keys = args[1..].to_vec();
                let found = self.with_table("watch", move |cx| Box::pin(watch(cx.at_primary_if(true), keys)));
                return Step::Alone(Box::pin(async move { Found::Watched(found.await) }));
            }
            ("multi", multi) => {
                *multi = Some(Multi::default());
                Reply::OK
            }
            (_, multi) => {
                *multi = None;
                self.watched.clear();
                Reply::OK
            }
        };
        Step::Answer(reply)
    }

    fn read_only(&mut self, words: &[Bytes]) -> Reply {
        let consistency = match words {
            [] => Ok(Consistency::BoundedStale(STALENESS)),
            [bound] => String::from_utf8_lossy(bound).parse(),
            _ => return wrong_arity("readonly"),
        };
        match consistency {
            Ok(consistency) => self.stale = Some(consistency),
            Err(why) => return Reply::error(format!("ERR {why}")),
        }
        Reply::OK
    }

    fn select(&mut self, word: &Bytes) -> Step {
        let name = match self.shared.tables.choose(&String::from_utf8_lossy(word)) {
            Ok(name) => name,
            Err(failure) => return Step::Answer(Reply::Error(failure.0)),
        };
        let (shared, who) = (self.shared.clone(), self.who.clone());
        Step::Alone(Box::pin(async move {
            Found::Table(shared.open_whole(&who, &name).await.map(|keys| (name, keys)))
        }))
    }

    /// FLUSHALL: every table that has a number here.
    fn flush_all(&self) -> Step {
        let (shared, who) = (self.shared.clone(), self.who.clone());
        Step::Alone(Box::pin(async move {
            for name in shared.tables.numbered() {
                let cleared = async { shared.open_for(&who, name).await?.clear().await };
                if let Err(failure) = cleared.await {
                    return Found::Answer(Reply::Error(failure.0));
                }
            }
            Found::Answer(Reply::OK)
        }))
    }

    /// `None`: that is its name now.
    fn rename(&mut self, name: &[u8]) -> Option<Reply> {
        if name.len() > NAME_BYTES_MAX {
            return Some(Reply::error(format!("ERR Client names have at most {NAME_BYTES_MAX} bytes.")));
        }
        if name.iter().any(|b| !(b'!'..=b'~').contains(b)) {
            let text = "ERR Client names cannot contain spaces, newlines or special characters.";
            return Some(Reply::error(text));
        }
        // Not a slice: that would keep the whole command in memory.
        self.name = Bytes::copy_from_slice(name);
        None
    }

    fn client(&mut self, words: &[Bytes]) -> Reply {
        let subcommand = String::from_utf8_lossy(&words[0]).to_ascii_uppercase();
        match (subcommand.as_str(), words.len()) {
            ("SETNAME", 2) => self.rename(&words[1]).unwrap_or(Reply::OK),
            ("GETNAME", 1) if self.name.is_empty() => Reply::Null,
            ("GETNAME", 1) => Reply::Bulk(self.name.clone()),
            ("ID", 1) => Reply::Int(self.id as i64),
            ("SETINFO", 3) | ("NO-EVICT", 2) | ("NO-TOUCH", 2) => Reply::OK,
            ("INFO" | "LIST", 1) => Reply::Text(self.described()),
            _ => unknown_subcommand("CLIENT", &words[0]),
        }
    }

    /// For CLIENT INFO. Clients turn these fields into numbers, all of them; we count none of those that are 0.
    fn described(&self) -> String {
        let (id, name, table) = (self.id, String::from_utf8_lossy(&self.name), self.selected_name());
        let number = self.shared.tables.numbered().iter().position(|numbered| numbered == table);
        let number = number.map_or(-1, |number| number as i64);
        format!(
            "id={id} name={name} age=0 idle=0 db={number} sub=0 psub=0 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 table={table}\n"
        )
    }

    fn selected_name(&self) -> &str {
        self.table.as_ref().map_or(self.shared.tables.first(), |(name, _)| name)
    }

    fn info(&self) -> String {
        let tables = self.shared.tables.numbered().iter().enumerate();
        let databases: String = tables.map(|(i, name)| format!("db{i}:table={name}\r\n")).collect();
        format!(
            "# Server\r\nredis_version:{VERSION}\r\nredis_mode:standalone\r\nundb_version:{}\r\nuptime_in_seconds:{}\r\n\r\n\
             # Clients\r\nconnected_clients:{}\r\nmaxclients:{}\r\n\r\n\
             # Replication\r\nrole:master\r\nconnected_slaves:0\r\n\r\n\
             # Cluster\r\ncluster_enabled:0\r\n\r\n# Keyspace\r\n{databases}",
            env!("CARGO_PKG_VERSION"),
            self.shared.clock.now_ms().saturating_sub(self.shared.started_ms) / 1000,
            self.shared.connections(),
            self.shared.connections_max,
        )
    }
}

fn bytes_watched(watched: &Watched) -> usize {
    watched.keys().map(|key| key.hash.len() + key.sort.len() + size_of_val(key)).sum()
}

/// Redis's own text; the words are cut as it cuts them.
fn unknown(args: &[Bytes]) -> Reply {
    const SHOWN_MAX: usize = 128;
    let cut = |word: &Bytes| String::from_utf8_lossy(&word[..word.len().min(SHOWN_MAX)]).into_owned();
    let mut shown = String::new();
    for arg in &args[1..] {
        if shown.len() >= SHOWN_MAX {
            break;
        }
        let room = SHOWN_MAX - shown.len();
        let word = String::from_utf8_lossy(&arg[..arg.len().min(room)]).into_owned();
        shown.push_str(&format!("'{word}' "));
    }
    Reply::error(format!("ERR unknown command '{}', with args beginning with: {shown}", cut(&args[0])))
}

fn unknown_subcommand(command: &str, word: &[u8]) -> Reply {
    let word = String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned();
    Reply::error(format!("ERR unknown subcommand '{word}'. Try {command} HELP."))
}

fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

fn command_info(words: &[Bytes]) -> Reply {
    let Some(subcommand) = words.first() else {
        return Reply::Array(commands().iter().map(describe).collect());
    };
    if subcommand.eq_ignore_ascii_case(b"COUNT") {
        return Reply::Int(commands().len() as i64);
    }
    if subcommand.eq_ignore_ascii_case(b"DOCS") {
        return Reply::Map(Vec::new());
    }
    if subcommand.eq_ignore_ascii_case(b"LIST") {
        return Reply::Array(commands().iter().map(|c| Reply::text(c.name)).collect());
    }
    if subcommand.eq_ignore_ascii_case(b"INFO") {
        let found = words[1..].iter().map(|name| command(name).map_or(Reply::Null, describe));
        return Reply::Array(found.collect());
    }
    unknown_subcommand("COMMAND", subcommand)
}

fn describe(command: &Command) -> Reply {
    let (first, last, step) = command.keys;
    let flag = if command.writes() { "write" } else { "readonly" };
    let numbers = [first, last, step].map(|n| Reply::Int(i64::from(n)));
    let head = [
        Reply::text(command.name),
        Reply::Int(command.arity.into()),
        Reply::Array(vec![Reply::Simple(flag)]),
    ];
    // Categories, tips, key specifications and subcommands: redis-py fails where they are missing.
    let rest = std::iter::repeat_n(Reply::Array(Vec::new()), 4);
    Reply::Array(head.into_iter().chain(numbers).chain(rest).collect())
}

fn config(words: &[Bytes], databases: usize) -> Reply {
    let databases = databases.to_string();
    if !words[0].eq_ignore_ascii_case(b"GET") {
        return Reply::error(
            "ERR only CONFIG GET is supported by UNDB; tables are configured with 'undb apply'",
        );
    }
    // What redis-benchmark and clients ask about; the truth about durability, in Redis's words.
    let known: HashMap<&str, &str> = HashMap::from([
        ("save", ""),
        ("appendonly", "yes"),
        ("appendfsync", "always"),
        ("databases", &databases),
    ]);
    let asked = words[1..].iter().map(|word| String::from_utf8_lossy(word).to_ascii_lowercase());
    let found = asked
        .filter_map(|name| known.get(name.as_str()).map(|value| (Reply::text(&name), Reply::text(value))));
    Reply::Map(found.collect())
}
