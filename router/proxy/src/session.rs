//! One Redis connection: what it has selected and who it is, and commands in flight.
//!
//! Commands on keys join the connection's backlog, and run with the state that the session has then. What concerns a whole table,
//! and what changes the session, therefore waits until the backlog is empty.

mod blocking;
mod caller;
mod catalog;
mod client;
mod cluster;
mod info;
mod login;
mod pubsub;
mod replies;
mod settings;
#[cfg(test)]
mod tests;
mod transaction;

use crate::Failure;
use crate::bus::{Bus, Subscriber};
use crate::clients::ClientRecord;
use crate::command::pipeline::Call;
use crate::command::{Command, Context, Flag, Run, command, help_reply, unknown_subcommand};
use crate::cursors::Cursors;
use crate::multi::Multi;
use crate::resp::{Args, Limits, Protocol, Reply};
use crate::server::Shared;
use crate::staged::Watched;
use crate::users::{User, Who};
use blocking::Blocking;
use bytes::Bytes;
use futures::future::BoxFuture;
use replies::Replies;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use undb_sdk::{Consistency, SiteSession};

/// Of READONLY without a bound.
const STALENESS: Duration = Duration::from_secs(1);

const VERSION: &str = "7.0.15"; // the redis-server whose texts and behaviour we follow

/// Answers that a connection without the token gets at once. A load balancer asks for no more; a flood would take the
/// time of others.
const STRANGER_ANSWERS: u32 = 10;
const STRANGER_WAIT: Duration = Duration::from_millis(10);

/// What to do with a command.
pub enum Step {
    /// The answer is known.
    Answer(Reply),
    /// It runs in its turn, perhaps together with its neighbours, by [`Session::run`].
    Call(Call),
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
    Table(Result<String, Failure>),
    /// Of WATCH.
    Watched(Result<Watched, Failure>),
    /// Of AUTH or HELLO with the secret of a user: its words, and whose that is.
    User(Args, Result<Arc<User>, Failure>),
    /// The reply of a blocking command.
    Unblocked(Reply),
    /// The reply of an EXEC, and its commands that concern the session, each with its position.
    Executed(Reply, Vec<(usize, Args)>),
    /// Of RESET.
    Reset,
}

/// One connection's state.
pub struct Session {
    shared: Arc<Shared>,
    record: Arc<ClientRecord>,
    /// How answers are written.
    pub protocol: Protocol,
    authenticated: bool,
    /// Counts only once it is authenticated.
    pub who: Who,
    /// Wrong passwords.
    refused: u32,
    /// Commands that came before the token.
    strange: u32,
    /// The name that SELECT has chosen. Each command looks it up, because the table may have been created again.
    table: Option<String>,
    multi: Option<Multi>,
    /// After READONLY.
    stale: Option<Consistency>,
    /// The last READONLY asked for whole reads.
    wants_whole: bool,
    /// The table of what is watched.
    watched_table: String,
    watched: Watched,
    cursors: Arc<Cursors>,
    /// The selected table's relay, with the rights of `who`.
    bus: Arc<Bus>,
    subscriber: Option<Arc<Subscriber>>,
    blocking: Option<Blocking>,
    replies: Replies,
    /// Keeps the commands in order when they run at different sites.
    sites: SiteSession,
    /// The client has sent SENTINEL, so it is finding out what kind of server this is.
    has_asked_for_sentinel: bool,
    /// A CLIENT KILL inside a transaction has named this connection.
    has_killed_itself: bool,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.shared.clients.remove(self.record.id);
    }
}

impl Session {
    /// A new connection.
    pub fn new(shared: Arc<Shared>, id: u64) -> Self {
        let mut session = Self {
            record: shared.clients.add(id),
            protocol: Protocol::default(),
            authenticated: !shared.token.is_on(),
            who: Who::default(),
            refused: 0,
            strange: 0,
            table: None,
            multi: None,
            stale: None,
            wants_whole: false,
            watched_table: String::new(),
            watched: Watched::new(),
            cursors: shared.cursors.clone(),
            bus: shared.bus.clone(),
            subscriber: None,
            blocking: None,
            replies: Replies::default(),
            sites: SiteSession::for_connection(),
            has_asked_for_sentinel: false,
            has_killed_itself: false,
            shared,
        };
        session.follow_user_and_table();
        session
    }

    /// Records where the client comes from, and the address of this machine to which it has connected.
    pub fn set_addresses(&mut self, address: SocketAddr, local_address: Option<SocketAddr>) {
        self.who.from = Some(address.ip());
        let mut details = self.record.details.lock();
        (details.address, details.local_address) = (Some(address), local_address);
    }

    /// Returns the token that is cancelled when the connection must be closed.
    pub fn killed(&self) -> CancellationToken {
        self.record.killed.clone()
    }

    /// Renews everything that depends on the user or on the selected table.
    fn follow_user_and_table(&mut self) {
        self.bus = self.bus_of(self.selected_name());
        self.cursors = Arc::new(self.cursors.of(self.record.id, self.bus.clone()));
        let mut details = self.record.details.lock();
        details.user = self.who.user.as_ref().map(|user| user.name.clone());
        details.table = self.selected_name().to_owned();
    }

    fn bus_of(&self, table: &str) -> Arc<Bus> {
        Arc::new(self.shared.buses.of(table, self.who.clone(), self.record.is_blocked.clone()))
    }

    /// Shows the connection's state to CLIENT LIST.
    fn update_record(&self) {
        let subscriptions = self.subscriptions();
        let mut details = self.record.details.lock();
        (details.subscriptions, details.is_resp3) = (subscriptions, self.protocol == Protocol::Resp3);
        details.queued = self.multi.as_ref().map(|_| details.queued.map_or(0, |queued| queued + 1));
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
        let subscriptions = self.subscriber.as_ref().map_or(0, |subscriber| subscriber.subscription_bytes());
        self.multi.as_ref().map_or(0, Multi::bytes)
            + transaction::bytes_watched(&self.watched)
            + subscriptions
    }

    /// What the next command may hold.
    pub fn limits(&self) -> Limits {
        if self.authenticated { Limits::KNOWN } else { Limits::STRANGER }
    }

    /// Returns true if the connection must be closed after its last reply.
    pub fn has_killed_itself(&self) -> bool {
        self.has_killed_itself
    }

    /// Returns true if `step` must not get this command until all earlier ones have ended.
    pub fn must_wait(&self, args: &[Bytes]) -> bool {
        let Some(command) = command(&args[0]) else { return false };
        match (command.run, &self.multi) {
            (_, Some(_)) if !command.has(Flag::NotQueued) => false,
            (Run::Table(_), _) => command.blocks() || command.is_whole_table(),
            (Run::Session, Some(multi)) if command.name == "exec" => multi.concerns_session(),
            (Run::Session, _) => !matches!(command.name, "ping" | "echo" | "multi" | "discard" | "unwatch"),
        }
    }

    /// Decides about the next command.
    pub fn step(&mut self, args: Args) -> Step {
        self.replies.begin_command();
        let step = self.decide(args);
        let step = self.filter_replies(step);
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
        let Some(command) = command(&args[0]) else {
            self.has_asked_for_sentinel |= args[0].eq_ignore_ascii_case(b"sentinel");
            return self.refuse(unknown(&args));
        };
        if !command.arity_fits(args.len()) {
            return self.refuse(wrong_arity(command.name));
        }
        if !self.authenticated && !command.has(Flag::NoAuth) {
            return self.refuse(Reply::error("NOAUTH Authentication required."));
        }
        if let Some(refusal) = self.refuse_while_subscribed(command.name) {
            return self.refuse(refusal);
        }
        self.shared.statistics.count_call(command.name);
        self.record.details.lock().last_command = Some((command.name, Instant::now()));
        let is_queued = self.multi.is_some() && !command.has(Flag::NotQueued);
        let step = match command.run {
            _ if is_queued => Step::Answer(self.queue(command, args)),
            Run::Session => self.session_command(command.name, &args),
            Run::Table(_) if command.blocks() => return self.blocking_command(command, args),
            Run::Table(_) if command.is_whole_table() => return self.whole_table_command(command, args),
            Run::Table(_) => return Step::Call(Call::Command(command, args)),
        };
        self.update_record();
        step
    }

    /// A command that cannot run; inside MULTI the others do not either.
    fn refuse(&mut self, reply: Reply) -> Step {
        Step::Answer(match &mut self.multi {
            Some(multi) => multi.refuse(reply),
            None => reply,
        })
    }

    /// Runs `run` with the selected table.
    fn with_table<T: Send + 'static>(
        &self,
        name: &'static str,
        run: impl FnOnce(Context) -> BoxFuture<'static, Result<T, Failure>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Failure>> {
        self.caller(self.bus.clone()).run(name, run)
    }

    fn whole_table_command(&self, command: &'static Command, args: Args) -> Step {
        let answer = self.with_table(command.name, move |cx| {
            command.call(cx.at_primary_if(command.depends_on_reads()), args)
        });
        Step::Alone(Box::pin(async move {
            Found::Answer(answer.await.unwrap_or_else(|failure| Reply::Error(failure.0)))
        }))
    }

    /// Takes over what a command has found that ran alone.
    pub fn found(&mut self, found: Found) -> Reply {
        let reply = self.take_over(found);
        self.update_record();
        self.replies.filter(reply)
    }

    fn take_over(&mut self, found: Found) -> Reply {
        match found {
            Found::Unblocked(reply) => return self.unblocked(reply),
            Found::Answer(reply) => return reply,
            Found::Executed(reply, later) => return self.executed(reply, later),
            Found::User(args, user) => return self.looked_up(args, user),
            Found::Table(Ok(table)) => {
                self.table = Some(table);
                self.follow_user_and_table();
            }
            Found::Watched(Ok(watched)) => {
                if let Err(failure) = self.keep_watched(watched) {
                    return Reply::Error(failure.0);
                }
            }
            Found::Reset => {
                self.reset();
                return Reply::Simple("RESET");
            }
            Found::Table(Err(failure)) | Found::Watched(Err(failure)) => return Reply::Error(failure.0),
        }
        Reply::OK
    }

    /// RESET keeps only the connection's identity and its count of wrong passwords.
    fn reset(&mut self) {
        (self.protocol, self.authenticated) = (Protocol::default(), !self.shared.token.is_on());
        (self.who.user, self.table, self.multi, self.stale, self.subscriber) = (None, None, None, None, None);
        self.watched.clear();
        self.replies = Replies::default();
        self.record.details.lock().name.clear();
        self.follow_user_and_table();
    }

    fn session_command(&mut self, name: &'static str, args: &[Bytes]) -> Step {
        let reply = match name {
            "ping" if args.len() > 2 => wrong_arity("ping"),
            "ping" if self.is_in_subscriber_mode() => {
                Reply::Array(vec![Reply::text("pong"), Reply::Bulk(args.get(1).cloned().unwrap_or_default())])
            }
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
            "subscribe" | "psubscribe" | "ssubscribe" => return self.subscribe(name, &args[1..]),
            "unsubscribe" | "punsubscribe" | "sunsubscribe" => return self.unsubscribe(name, &args[1..]),
            "client" => return self.client(&args[1..]),
            "info" => return self.info(&args[1..]),
            "command" => catalog::command_info(&args[1..]),
            "cluster" => self.cluster(&args[1..]),
            "config" => self.config(&args[1..]),
            "slowlog" => settings::slow_log(&args[1..]),
            "latency" => settings::latency(&args[1..]),
            "wait" => settings::wait(&args[1], &args[2]),
            "role" => settings::role(),
            "lastsave" => Reply::Int((self.shared.clock.now_ms() / 1000) as i64),
            _ => unknown(args),
        };
        Step::Answer(reply)
    }

    fn read_only(&mut self, words: &[Bytes]) -> Reply {
        let wants_whole = matches!(words, [word] if word.eq_ignore_ascii_case(b"whole"));
        let consistency = match words {
            _ if wants_whole => Ok(Consistency::Any),
            [] => Ok(Consistency::BoundedStale(STALENESS)),
            [bound] => String::from_utf8_lossy(bound).parse(),
            _ => return wrong_arity("readonly"),
        };
        match consistency {
            Ok(consistency) => (self.stale, self.wants_whole) = (Some(consistency), wants_whole),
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
        Step::Alone(Box::pin(async move { Found::Table(shared.open_whole(&who, &name).await.map(|_| name)) }))
    }

    /// FLUSHALL: every table that has a number here.
    fn flush_all(&self) -> Step {
        let (shared, who, sites) = (self.shared.clone(), self.who.clone(), self.sites.clone());
        Step::Alone(Box::pin(async move {
            for name in shared.tables.numbered() {
                let cleared = async { shared.open_for(&who, name).await?.clear().await };
                if let Err(failure) = sites.clone().scope(cleared).await {
                    return Found::Answer(Reply::Error(failure.0));
                }
            }
            shared.collections.alert_blocked();
            Found::Answer(Reply::OK)
        }))
    }

    fn selected_name(&self) -> &str {
        self.table.as_deref().unwrap_or(self.shared.tables.first())
    }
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

fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}
