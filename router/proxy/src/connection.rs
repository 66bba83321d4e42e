//! Moves bytes between a Redis client and its session.
//!
//! ```text
//! client ─> input ─ parser ─ session ─> backlog ─ step ─> output ─> client
//! ```
//! All of it goes on at once: clients send a whole pipeline before they read the first answer, so whoever
//! waits for them to read must still take what they send.
//!
//! **Invariants.** Commands take effect, and are answered, in their order: one step of the backlog runs at a time (see
//! `command::pipeline`). A command that changes the session waits until the backlog is empty. `input` and `output` are bounded:
//! while one is full, nothing is added to it. How long a client may be silent or not read is the listener's business. A
//! large command that has begun comes in at last, however many others do, if its client sends it: while room is short, at the
//! `Pace` that all ports demand.

mod backlog;

use crate::Failure;
use crate::command::pipeline::Progress;
use crate::resp::{Args, Parser, Protocol, Reply, bytes_of};
use crate::room::{Precedence, Room, SMALL_BYTES_MAX, too_slow_for_others};
use crate::seat::{Seat, rate_of};
use crate::server::{Counted, Shared};
use crate::session::{Found, Session, Step};
use backlog::{Backlog, Ready, STEP_BYTES_MAX, STEP_LEN_MAX};
use bytes::{Buf, BufMut, BytesMut};
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use futures::stream::{self, BoxStream, SelectAll, StreamExt};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use undb_front::Reservation;
use undb_runtime::Shutdown;
use undb_runtime::listen::{Pace, Peer, Standing};
use undb_types::VALUE_BYTES_MAX;

/// The backlog has room for the next step while one runs, with the replies of MULTI between its commands.
const BACKLOG_LEN_MAX: usize = 4 * STEP_LEN_MAX;
const BACKLOG_BYTES_MAX: usize = 2 * STEP_BYTES_MAX;
/// Read at a time, so that many who find room at the same moment do not take much more than there is.
const READ_BYTES: usize = 16 * 1024;
/// The input gets a new buffer only when less than this is free, because the commands that run still share the old one.
const READ_BYTES_MIN: usize = 2 * 1024;
/// A busy connection keeps an output buffer that has held up to this much.
const KEPT_OUTPUT_BYTES_MAX: usize = 32 * 1024;
/// Bytes that wait for a client, and bytes of it that wait for a command's end.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The same before it has given the token; a command may have half of it.
const STRANGER_BYTES_MAX: usize = 128 * 1024;
/// How large an answer is thought to be before there was one: the first commands of a pipeline may all ask
/// for the largest values.
const ANSWER_BYTES_GUESS: usize = VALUE_BYTES_MAX;
/// Shorter than the words that would refuse it.
const SMALL_ANSWER_BYTES: usize = 256;
/// Published messages wait in the subscriber's inbox while the output has this much.
const MESSAGES_OUTPUT_BYTES: usize = 64 << 10;
/// Commands taken before others of this thread have their turn.
const TURN: usize = 256;
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Of silence in a large command, though nobody waits for its room.
const PATIENCE: Duration = Duration::from_secs(30);
const HALF_COMMANDS: &str = "undb_proxy_half_commands_total";

/// First byte of a client that tries TLS; no command begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
const NO_TLS: &str = "ERR this port does not use TLS: connect with redis://, or give the proxy a certificate and set resp_tls = true";

/// A connection's two ways.
pub trait Stream: AsyncRead + AsyncWrite + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + 'static> Stream for S {}

/// The result of what was running.
enum Done {
    Step(Progress),
    Alone(Found),
}

/// One client.
pub struct Connection<S> {
    reader: ReadHalf<S>,
    writer: WriteHalf<S>,
    /// To be told once the client has shown who it is; then none.
    peer: Option<Peer>,
    shared: Arc<Shared>,
    session: Session,
    seat: Seat,
    parser: Parser,
    input: BytesMut,
    output: BytesMut,
    /// Written, but perhaps still in a buffer of TLS.
    is_flushed: bool,
    backlog: Backlog,
    /// A step of the backlog, or a command that runs alone.
    running: Option<BoxFuture<'static, Done>>,
    /// The size of the command that runs alone.
    alone_bytes: usize,
    /// A command that waits until the backlog is empty.
    next: Option<Args>,
    /// What runs decides about what follows.
    is_alone: bool,
    /// Nothing more is taken: what runs is answered, and then it ends.
    is_ending: bool,
    is_read_to_end: bool,
    /// Whole commands may still be in the input.
    has_more: bool,
    answer_bytes: usize,
    /// What the output has taken since it was empty: the client may read all but the last byte.
    output_bytes: usize,
    /// Commands that come in or run.
    held_commands: Reservation,
    /// Answers that were not read, what is watched, and what waits for EXEC.
    held_kept: Reservation,
    /// The most bytes of replies that may wait for this client.
    replies_max: usize,
    /// The next step waits until the output is empty, because its first reply did not fit.
    is_crowded: bool,
    /// Among the clients, once it has shown who it is.
    counted: Option<Counted>,
    /// Of the large command that comes in or runs.
    precedence: Option<Precedence>,
    /// Its place in the queue for that, which is lost when this is dropped.
    entering: Option<BoxFuture<'static, Option<Precedence>>>,
    /// Of the large command that comes in.
    pace: Option<Pace>,
    /// Why nobody will read the answers any more.
    lost: Option<io::Error>,
    last_read: Instant,
    /// So much is read although there is no room. Clients that trickle are found out by it all at once, and not each in
    /// its turn.
    sip_bytes: usize,
}

impl<S: Stream> Connection<S> {
    /// A client that has just come.
    pub fn new(stream: S, peer: Option<Peer>, session: Session, shared: Arc<Shared>) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (held_commands, held_kept) = (shared.room.reserve_commands(0), shared.room.reserve_kept(0));
        let replies_max = shared.room.answers_max().min(WAITING_BYTES_MAX);
        Self {
            reader,
            writer,
            peer,
            shared,
            session,
            seat: Seat::default(),
            parser: Parser::default(),
            input: BytesMut::new(),
            output: BytesMut::new(),
            is_flushed: true,
            backlog: Backlog::default(),
            running: None,
            alone_bytes: 0,
            next: None,
            is_alone: false,
            is_ending: false,
            is_read_to_end: false,
            has_more: false,
            answer_bytes: ANSWER_BYTES_GUESS,
            output_bytes: 0,
            held_commands,
            held_kept,
            replies_max,
            is_crowded: false,
            counted: None,
            precedence: None,
            entering: None,
            pace: None,
            lost: None,
            last_read: Instant::now(),
            sip_bytes: 0,
        }
    }

    /// Serves it to its end.
    pub async fn run(mut self, shutdown: Shutdown) -> io::Result<()> {
        let mut events = events(self.session.killed(), shutdown);
        // Without a password a client is let in at once, so that a pool's unused connection is neither closed nor pushed out.
        if !self.is_let_in() {
            self.end_with(Reply::error("ERR max number of clients reached"));
        }
        loop {
            self.take_commands();
            self.follow_blocking_command();
            self.count_held();
            self.keep_to_tenants_memory();
            self.follow_large_command();
            if self.is_over() {
                return match self.lost.take() {
                    Some(error) => Err(error),
                    None => self.writer.shutdown().await,
                };
            }
            let may_read = self.may_read();
            if may_read {
                self.make_room_to_read();
            }
            let must_write = !self.output.is_empty() || !self.is_flushed;
            let held_back = self.pace.filter(|_| !may_read).map(|_| Instant::now());
            let goes_on = self.has_more && self.may_take();
            let is_paused = self.seat.is_paused();
            let takes_messages = self.takes_messages();
            let reading = read_some(&mut self.reader, &mut self.input, self.pace, &self.shared.room);
            tokio::select! {
                read = reading, if may_read => match read {
                    Some(read) => self.read(read),
                    None => self.end_as_too_slow(),
                },
                Some(precedence) = OptionFuture::from(self.entering.as_mut()) => {
                    (self.precedence, self.entering) = (precedence, None);
                }
                written = write_some(&mut self.writer, &self.output), if must_write => self.wrote(written),
                Some(done) = OptionFuture::from(self.running.as_mut()) => self.finish(done),
                messages = self.session.messages(), if takes_messages => self.send_messages(messages),
                () = tokio::task::yield_now(), if goes_on => {}
                () = self.seat.rest(), if is_paused => {}
                Some(event) = events.next() => match event {
                    Event::Killed => self.kill(),
                    Event::Shutdown => self.is_ending = true,
                    Event::Check if self.is_given_up() => return Ok(()),
                    Event::Check => self.check(),
                },
            }
            if let (Some(pace), Some(since)) = (&mut self.pace, held_back) {
                pace.excuse(since.elapsed());
            }
        }
    }

    fn check(&mut self) {
        self.sip_bytes = READ_BYTES;
        if self.output.is_empty() {
            self.output = BytesMut::new();
        }
        self.backlog.shrink();
        // An idle connection of a tenant whose grace is over goes too.
        if !self.is_ending
            && let Err(last) = self.follow_tenant()
        {
            self.turn_away(last);
        }
    }

    fn follow_blocking_command(&mut self) {
        if !self.session.is_blocking() {
            return;
        }
        if self.is_read_to_end || self.is_ending || self.lost.is_some() {
            self.session.abandon_blocking();
        }
        if self.is_alone {
            // The command may wait for ever, and the large commands of others must not wait for it.
            self.precedence = None;
        }
    }

    /// Messages wait while a command runs that may change the subscriptions, the protocol or the user.
    fn takes_messages(&self) -> bool {
        let is_settled = !self.is_alone || self.session.is_blocking();
        is_settled && !self.is_ending && !self.is_read_to_end && self.output.len() < MESSAGES_OUTPUT_BYTES
    }

    fn send_messages(&mut self, messages: Result<Vec<Reply>, Failure>) {
        match messages {
            Ok(messages) => {
                messages.iter().for_each(|message| self.send(self.session.protocol, message, true))
            }
            Err(failure) => self.turn_away(Reply::Error(failure.0)),
        }
    }

    /// Closes the connection as soon as the commands that have begun are done. Nothing more is sent.
    fn kill(&mut self) {
        (self.input, self.next, self.is_ending) = (BytesMut::new(), None, true);
        self.backlog = Backlog::default();
        self.lose(io::ErrorKind::ConnectionAborted.into());
    }

    fn is_over(&self) -> bool {
        if self.lost.is_some() && !self.session.is_authenticated() {
            // Another stranger waits for its place.
            return true;
        }
        let is_served = self.is_idle() && self.next.is_none();
        let no_more = self.is_ending || (self.is_read_to_end && !self.has_more);
        no_more && is_served && self.output.is_empty() && self.is_flushed
    }

    fn is_idle(&self) -> bool {
        self.running.is_none() && self.backlog.is_empty()
    }

    /// What the client may let wait on either way.
    fn waiting_max(&self) -> usize {
        match () {
            () if !self.session.is_authenticated() => STRANGER_BYTES_MAX,
            () if self.precedence.is_none() && self.shared.room.is_short() => SMALL_BYTES_MAX,
            () => WAITING_BYTES_MAX,
        }
    }

    fn may_read(&self) -> bool {
        let may_go_on = self.precedence.is_some() || self.sip_bytes > 0 || !self.shared.room.is_short();
        let room = self.input.len() < self.waiting_max() || (self.is_partial() && may_go_on);
        room && !self.is_ending && !self.is_read_to_end
    }

    /// Half of a command is here, and the parser knows how long the rest may be.
    fn is_partial(&self) -> bool {
        !self.has_more && self.session.is_authenticated()
    }

    /// A large command has a pace while it comes in, and a place in the queue while its rest waits for room.
    fn follow_large_command(&mut self) {
        let is_large = self.is_partial() && self.input.len() >= SMALL_BYTES_MAX;
        let comes = is_large && !self.is_ending && !self.is_read_to_end;
        self.pace = comes.then(|| self.pace.unwrap_or_else(Pace::begin));
        if !comes && self.running.is_none() {
            // Also where it only waits for its client to read earlier answers: that takes as long as the client likes.
            self.precedence = None;
        }
        if !comes || self.precedence.is_some() || !self.shared.room.is_short() {
            self.entering = None;
        } else if self.entering.is_none() {
            let room = self.shared.room.clone();
            self.entering = Some(Box::pin(async move { room.enter().await }));
        }
    }

    fn end_as_too_slow(&mut self) {
        metrics::counter!(HALF_COMMANDS).increment(1);
        // At once: the client may be as slow to take its last answers.
        self.input = BytesMut::new();
        self.end_with(Reply::error(format!("ERR {}", too_slow_for_others())));
    }

    fn follow_tenant(&mut self) -> Result<(), Reply> {
        self.seat.follow(&self.shared.door, self.session.tenant())
    }

    fn keep_to_tenants_memory(&mut self) {
        let bytes = self.held_commands.bytes() + self.held_kept.bytes() + self.session.message_bytes();
        if let Err(last) = self.seat.hold(bytes)
            && !self.is_ending
        {
            self.turn_away(last);
        }
    }

    /// What has begun is answered; `last` is the answer to the first command that has not.
    fn turn_away(&mut self, last: Reply) {
        (self.input, self.next) = (BytesMut::new(), None);
        self.end_with(last);
    }

    fn may_take(&self) -> bool {
        self.backlog.len() < BACKLOG_LEN_MAX
            && self.backlog.bytes() < BACKLOG_BYTES_MAX.min(self.waiting_max())
            && !self.is_ending
            && !self.is_alone
            && !self.seat.is_paused()
            && self.next.is_none()
            && self.output.len() < self.waiting_max()
    }

    fn read(&mut self, read: io::Result<usize>) {
        (self.has_more, self.last_read) = (true, Instant::now());
        match read {
            Ok(len) => {
                self.is_read_to_end = len == 0;
                self.shared.statistics.input_bytes.add(len as u64);
                self.sip_bytes = self.sip_bytes.saturating_sub(len);
                self.pace.iter_mut().for_each(|pace| pace.received(len));
            }
            Err(error) => {
                self.is_read_to_end = true;
                self.lose(error);
            }
        }
    }

    /// The answers are for nobody. The commands are not: a client may send its writes and go.
    fn lose(&mut self, error: io::Error) {
        // This one is still there, and has taken nothing for too long. It could go on sending for ever.
        self.is_read_to_end |= error.kind() == io::ErrorKind::TimedOut;
        (self.output, self.output_bytes, self.is_flushed) = (BytesMut::new(), 0, true);
        self.lost.get_or_insert(error);
    }

    /// Takes the whole commands that have come in, and starts the next step if there is room for its answers.
    fn take_commands(&mut self) {
        if self.is_idle()
            && let Some(args) = self.next.take()
        {
            self.take(args);
        }
        self.take_turn();
        while !self.has_more && self.may_step_grow() && self.read_rest_of_pipeline() {
            self.take_turn();
        }
        if !(self.has_more && self.may_step_grow()) {
            self.start_step();
        }
    }

    fn may_step_grow(&self) -> bool {
        self.may_take() && self.backlog.len() < STEP_LEN_MAX
    }

    /// Reads what has already arrived, so that the end of a read does not divide a pipeline into two steps. Returns false if it
    /// would have to wait.
    fn read_rest_of_pipeline(&mut self) -> bool {
        let is_pipeline = self.running.is_none() && self.backlog.len() > 1;
        if !is_pipeline || self.input.len() >= READ_BYTES || !self.may_read() {
            return false;
        }
        self.make_room_to_read();
        let reading = read_some(&mut self.reader, &mut self.input, None, &self.shared.room);
        let Some(Some(read)) = reading.now_or_never() else { return false };
        self.read(read);
        true
    }

    fn make_room_to_read(&mut self) {
        if self.input.capacity() - self.input.len() < READ_BYTES_MIN {
            self.input.reserve(READ_BYTES);
        }
    }

    fn take_turn(&mut self) {
        for _ in 0..TURN {
            if !self.has_more || !self.may_take() {
                return;
            }
            if self.input.first() == Some(&TLS_HANDSHAKE) {
                return self.end_with(Reply::error(NO_TLS));
            }
            match self.parser.next(&mut self.input, self.session.limits()) {
                Ok(Some(args)) if args.is_empty() => {}
                Ok(Some(args)) if !self.is_idle() && self.session.must_wait(&args) => self.next = Some(args),
                Ok(Some(args)) => self.take(args),
                Ok(None) => self.has_more = false,
                Err(error) => return self.end_with(Reply::error(format!("ERR {error}"))),
            }
        }
    }

    /// False: there are as many clients as may be. Strangers are no clients: they have a bound of their own, and
    /// make room for others.
    fn is_let_in(&mut self) -> bool {
        if !self.session.is_authenticated() || self.counted.is_some() {
            return true;
        }
        self.counted = Counted::new(&self.shared);
        let let_in = |peer: Peer| peer.let_in(Standing::Client).is_ok();
        self.counted.is_some() && self.peer.take().is_none_or(let_in)
    }

    fn take(&mut self, args: Args) {
        let bytes = bytes_of(&args);
        if let Err(last) = self.follow_tenant() {
            return self.end_with(last);
        }
        self.seat.count(rate_of(&args[0]));
        let step = self.session.step(args);
        if !self.is_let_in() {
            return self.end_with(Reply::error("ERR max number of clients reached"));
        }
        match step {
            Step::Answer(reply) => self.answer(reply),
            Step::Close(reply) => self.end_with(reply),
            Step::HangUp => {
                self.shared.logins.browser();
                self.is_ending = true;
            }
            // Nobody reads what it would answer.
            Step::Call(call) if self.lost.is_some() && !call.may_have_effect() => {}
            Step::Call(call) => self.backlog.push_call(call, self.session.is_muted(), bytes),
            Step::Alone(future) => {
                debug_assert!(self.is_idle(), "such a command has waited");
                (self.is_alone, self.alone_bytes) = (true, bytes);
                self.running = Some(future.map(Done::Alone).boxed());
            }
        }
    }

    fn start_step(&mut self) {
        let room = self.replies_max.saturating_sub(self.output.len());
        // A pipeline's own answers must not be why the next one is refused.
        let fits = self.output.is_empty() || (!self.is_crowded && self.answer_bytes <= room);
        if fits && self.running.is_none() && !self.backlog.is_empty() {
            let step = self.session.run(self.backlog.next_calls(), room, self.answer_bytes);
            self.running = Some(step.map(Done::Step).boxed());
        }
    }

    fn end_with(&mut self, reply: Reply) {
        self.answer(reply);
        self.is_ending = true;
    }

    fn answer(&mut self, reply: Reply) {
        if self.is_idle() {
            self.send(self.session.protocol, &reply, false)
        } else {
            self.backlog.push_reply(reply)
        }
    }

    fn finish(&mut self, done: Done) {
        self.running = None;
        match done {
            Done::Step(progress) => {
                self.is_crowded = progress.is_crowded;
                self.backlog.record(progress);
            }
            Done::Alone(found) => self.finish_alone(found),
        }
        while let Some(Ready { reply, has_effect }) = self.backlog.pop_ready() {
            self.send(self.session.protocol, &reply, has_effect);
        }
        if self.backlog.is_empty() {
            // Whatever has come behind it: others wait.
            self.precedence = None;
        }
    }

    fn finish_alone(&mut self, found: Found) {
        (self.is_alone, self.alone_bytes) = (false, 0);
        if self.session.has_given_up(&found) {
            self.session.found(found);
            self.is_ending = true;
            return;
        }
        // A blocking command may have taken an element, and a transaction has committed, so their replies are never refused.
        let has_effect = matches!(found, Found::Unblocked(_) | Found::Executed(..));
        // In this order: HELLO is answered in the protocol that it has chosen.
        let (mut reply, protocol) = (self.session.found(found), self.session.protocol);
        // A pool's connection may say nothing more for long, and must not wait among the strangers.
        if !self.is_let_in() {
            (reply, self.is_ending) = (Reply::error("ERR max number of clients reached"), true);
        }
        // A login that the tenant has no room for is answered so, and nothing stays of it.
        let is_login = self.seat.tenant() != self.session.tenant();
        let refused = if is_login { self.follow_tenant().err() } else { None };
        self.is_ending |= refused.is_some() || self.session.has_killed_itself();
        self.send(protocol, &refused.unwrap_or(reply), has_effect);
    }

    /// Puts an answer into the output; `write`: of something that has happened.
    fn send(&mut self, protocol: Protocol, reply: &Reply, write: bool) {
        if self.lost.is_some() {
            return;
        }
        if matches!(reply, Reply::Error(_)) {
            self.shared.statistics.error_replies.add(1);
        }
        let bytes = reply.bytes();
        if bytes > SMALL_BYTES_MAX {
            self.count_held();
        }
        let refused = if write { None } else { self.shared.room.check(bytes).err() };
        let before = self.output.len();
        let mut refused = refused.map(|failure| Reply::Error(failure.0));
        if !write && refused.is_none() && bytes > SMALL_ANSWER_BYTES {
            refused = self.seat.refuse(self.held_commands.bytes() + before, bytes);
        }
        match refused {
            Some(refusal) => refusal.write(protocol, &mut self.output),
            None => {
                // At once: a buffer that grows takes up to twice as much.
                self.output.reserve(bytes);
                reply.write(protocol, &mut self.output);
            }
        }
        self.output_bytes = self.output_bytes.max(self.output.len());
        // Large ones count at once and are forgotten slowly.
        self.answer_bytes = (self.answer_bytes - self.answer_bytes / 8).max(self.output.len() - before);
    }

    fn wrote(&mut self, written: io::Result<usize>) {
        let len = match written {
            Ok(len) => len,
            Err(error) => return self.lose(error),
        };
        self.is_flushed = len == 0;
        self.output.advance(len);
        self.shared.statistics.output_bytes.add(len as u64);
        if self.output.is_empty() {
            if std::mem::take(&mut self.output_bytes) > KEPT_OUTPUT_BYTES_MAX || self.shared.room.is_short() {
                // A large answer's buffer is not kept for the small ones behind it.
                self.output = BytesMut::new();
            }
            // A flush rarely waits. If it does or fails, the next `write_some` repeats it.
            self.is_flushed |= matches!(self.writer.flush().now_or_never(), Some(Ok(())));
        }
    }

    fn count_held(&mut self) {
        let next_bytes = self.next.as_deref().map_or(0, bytes_of);
        self.held_commands.resize(self.input.len() + self.backlog.bytes() + self.alone_bytes + next_bytes);
        self.held_kept.resize(self.output_bytes + self.session.kept_bytes());
    }

    /// Checked now and then: half of a large command takes room that others wait for.
    fn is_given_up(&self) -> bool {
        let waits = self.is_idle() && !self.has_more && self.last_read.elapsed() > PATIENCE;
        let is_half = self.input.len() >= SMALL_BYTES_MAX;
        let given_up = waits && (is_half || self.lost.is_some());
        if given_up && is_half {
            metrics::counter!(HALF_COMMANDS).increment(1);
        }
        given_up
    }
}

/// Reads a little. Nothing is lost when it is dropped. None: the client does not keep its pace, and room is short.
async fn read_some(
    reader: &mut (impl AsyncRead + Unpin),
    input: &mut BytesMut,
    pace: Option<Pace>,
    room: &Room,
) -> Option<io::Result<usize>> {
    let mut input = input.limit(READ_BYTES);
    let reading = reader.read_buf(&mut input);
    match pace {
        Some(pace) => pace.wait(reading, || room.is_short()).await,
        None => Some(reading.await),
    }
}

/// Writes what it can of the output, or flushes when there is none. Nothing is lost when it is dropped.
async fn write_some(writer: &mut (impl AsyncWrite + Unpin), output: &[u8]) -> io::Result<usize> {
    if output.is_empty() {
        return writer.flush().await.map(|()| 0);
    }
    match writer.write(output).await? {
        0 => Err(io::ErrorKind::WriteZero.into()),
        len => Ok(len),
    }
}

/// What interrupts a connection's work.
enum Event {
    Killed,
    Shutdown,
    /// It is time for the periodic checks.
    Check,
}

/// Unlike the branches of a `select!`, each source is polled only after it was woken, and so costs a command nothing.
fn events(killed: CancellationToken, shutdown: Shutdown) -> SelectAll<BoxStream<'static, Event>> {
    let once =
        |token: CancellationToken, event| token.cancelled_owned().map(|()| event).into_stream().boxed();
    let checks = stream::repeat(()).then(|()| tokio::time::sleep(CHECK_EVERY).map(|()| Event::Check));
    stream::select_all([once(killed, Event::Killed), once(shutdown.token(), Event::Shutdown), checks.boxed()])
}

#[cfg(test)]
mod tests;
