//! Moves bytes between a Redis client and its session.
//!
//! ```text
//! client ─> input ─ parser ─ session ─> running ─> output ─> client
//! ```
//! All of it goes on at once: clients send a whole pipeline before they read the first answer, so whoever
//! waits for them to read must still take what they send.
//!
//! **Invariants.** Answers go out in the order of the commands. A write waits for the reads that were sent before it,
//! and a read for the writes; how writes wait for each other is said in `writes`. `input` and `output` are bounded:
//! while one is full, nothing is added to it. How long a client may be silent or not read is the listener's business. A
//! large command that has begun comes in at last, however many others do, if its client sends it: while room is short, at the
//! `Pace` that all ports demand.

mod repeat;

use crate::Failure;
use crate::resp::{Parser, Protocol, Reply, bytes_of};
use crate::room::{Precedence, Room, SMALL_BYTES_MAX, Unwritten, too_slow_for_others};
use crate::seat::{Seat, rate_of};
use crate::server::{Counted, Shared};
use crate::session::{Found, Reads, Session, Step};
use crate::writes::Write;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use futures::stream::{self, BoxStream, FuturesOrdered, SelectAll, StreamExt};
use repeat::{ALWAYS_KEPT_BYTES, Unanswered};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use undb_front::{MemoryPool, Reservation};
use undb_runtime::Shutdown;
use undb_runtime::listen::{Pace, Peer, Standing};
use undb_types::VALUE_BYTES_MAX;

const IN_FLIGHT_MAX: usize = 256;
/// Of writes that go together, so that log entries stay small.
const WRITES_BYTES_MAX: usize = 1024 * 1024;
/// The most GETs that go together. Their replies leave together, and count against the proxy's memory only then.
const GETS_MAX: usize = 32;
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

/// A command that has run, or several that went together.
struct Done {
    answers: Result<(Protocol, Vec<Reply>), Found>,
    /// What it answers has happened, so the answer cannot be refused any more.
    write: bool,
    /// How many commands it counts as among those in flight.
    count: usize,
    /// What its words took.
    bytes: usize,
    /// Of a large answer, which may have to wait for those before it.
    unwritten: Option<(Unwritten, Reservation)>,
    /// The reads whose replies must follow these. It is boxed, because it is rare.
    unanswered: Option<Box<Unanswered>>,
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
    running: FuturesOrdered<BoxFuture<'static, Done>>,
    running_bytes: usize,
    /// The commands that run, and the GETs that were collected. Writes that go together count as one.
    in_flight: usize,
    /// What runs writes.
    is_writing: bool,
    /// They start together, when something else comes or nothing more is here.
    writes: Vec<Write>,
    /// The keys of GETs that start together, like `writes`.
    gets: Vec<Bytes>,
    /// The size of those commands.
    gets_bytes: usize,
    /// What must wait for what is in flight.
    next: Option<(Step, usize)>,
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
    /// The replies that wait for this client, in the output or behind other commands.
    replies: Arc<MemoryPool>,
    /// The output's part of `replies`.
    held_output: Reservation,
    /// It is set while a repeated read waits for the output to empty. Dropping it starts that read.
    repeat_gate: Option<oneshot::Sender<()>>,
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
        let replies = MemoryPool::new(shared.room.answers_max().min(WAITING_BYTES_MAX));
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
            running: FuturesOrdered::new(),
            running_bytes: 0,
            in_flight: 0,
            is_writing: false,
            writes: Vec::new(),
            gets: Vec::new(),
            gets_bytes: 0,
            next: None,
            is_alone: false,
            is_ending: false,
            is_read_to_end: false,
            has_more: false,
            answer_bytes: ANSWER_BYTES_GUESS,
            output_bytes: 0,
            held_commands,
            held_kept,
            held_output: replies.reserve(0),
            replies,
            repeat_gate: None,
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
            if may_read && self.input.capacity() - self.input.len() < READ_BYTES_MIN {
                self.input.reserve(READ_BYTES);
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
                Some(done) = self.running.next(), if !self.running.is_empty() => self.finish(done),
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
        self.lose(io::ErrorKind::ConnectionAborted.into());
    }

    fn is_over(&self) -> bool {
        if self.lost.is_some() && !self.session.is_authenticated() {
            // Another stranger waits for its place.
            return true;
        }
        let is_served = self.running.is_empty() && self.next.is_none();
        let no_more = self.is_ending || (self.is_read_to_end && !self.has_more);
        no_more && is_served && self.output.is_empty() && self.is_flushed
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
        if !comes && (self.running.is_empty() || self.repeat_gate.is_some()) {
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
        // A pipeline's own answers must not be why the next one is refused.
        let answers_bytes = self.output.len() + (self.in_flight + 1) * self.answer_bytes;
        let is_first = self.output.is_empty() && self.in_flight == 0;
        let fits = is_first || answers_bytes <= self.replies.limit();
        let room = fits && self.in_flight < IN_FLIGHT_MAX && self.running_bytes < self.waiting_max();
        room && !self.is_ending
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

    /// Starts the whole commands that have come in, as far as there is room for their answers.
    fn take_commands(&mut self) {
        if self.output.is_empty() {
            self.repeat_gate = None;
        }
        self.start_next();
        self.take_turn();
        self.start_gets();
        self.start_writes();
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
                Ok(Some(args)) => {
                    // IMPORTANT: before the session sees the command, which may change its user, protocol or consistency.
                    if !args[0].eq_ignore_ascii_case(b"get") {
                        self.start_gets();
                    }
                    let bytes = bytes_of(&args);
                    if let Err(last) = self.follow_tenant() {
                        return self.end_with(last);
                    }
                    self.seat.count(rate_of(&args[0]));
                    let step = self.session.step(args);
                    if !self.is_let_in() {
                        return self.end_with(Reply::error("ERR max number of clients reached"));
                    }
                    self.next = Some((step, bytes));
                    self.start_next();
                }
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

    /// Starts the command that is next, unless it must wait for others.
    fn start_next(&mut self) {
        if !matches!(self.next, None | Some((Step::Write(_), _))) {
            self.start_writes();
        }
        if !matches!(self.next, None | Some((Step::Get(_), _))) {
            self.start_gets();
        }
        let must_wait = match &self.next {
            None => return,
            // IMPORTANT: before a write is begun, all that runs has ended. Else a value could be gone before it was
            // read, or a SET be lost and the DEL behind it done. Writes that follow one another begin together.
            Some((Step::Alone(_) | Step::Write(_) | Step::Run { write: true, .. }, _)) => true,
            Some((Step::Run { .. } | Step::Get(_) | Step::Read(_), _)) => self.is_writing,
            Some(_) => false,
        };
        if must_wait && !self.running.is_empty() {
            return;
        }
        let Some((step, bytes)) = self.next.take() else { return };
        match step {
            Step::Answer(reply) => self.answer(reply),
            Step::Close(reply) => self.end_with(reply),
            Step::HangUp => {
                self.shared.logins.browser();
                self.is_ending = true;
            }
            Step::Write(write) => {
                self.writes.push(write);
                self.running_bytes += bytes;
                if self.running_bytes > WRITES_BYTES_MAX {
                    self.start_writes();
                }
            }
            // Nobody reads what it would answer.
            Step::Run { write: false, .. } | Step::Get(_) | Step::Read(_) if self.lost.is_some() => {}
            Step::Get(key) => {
                self.gets.push(key);
                self.gets_bytes += bytes;
                self.in_flight += 1;
                if self.gets.len() == GETS_MAX {
                    self.start_gets();
                }
            }
            Step::Read(reads) => self.start_reads(reads, bytes),
            Step::Run { future, write } => {
                self.start(write, bytes, 1, None, async move { vec![future.await] });
            }
            Step::Alone(future) => {
                // A blocking command may have taken an element, so its reply is never refused.
                let write = self.session.is_blocking();
                self.is_alone = true;
                self.running_bytes += bytes;
                self.in_flight += 1;
                self.running.push_back(Box::pin(async move {
                    Done {
                        answers: Err(future.await),
                        write,
                        count: 1,
                        bytes,
                        unwritten: None,
                        unanswered: None,
                    }
                }));
            }
        }
    }

    fn start(
        &mut self,
        write: bool,
        bytes: usize,
        count: usize,
        reads: Option<Unanswered>,
        run: impl Future<Output = Vec<Reply>> + Send + 'static,
    ) {
        let (protocol, shared, own) = (self.session.protocol, self.shared.clone(), self.replies.clone());
        self.is_writing = write;
        self.in_flight += count;
        self.running_bytes += bytes;
        self.running.push_back(Box::pin(async move {
            let mut replies = run.await;
            let unanswered =
                reads.and_then(|reads| reads.keep_fitting(&mut replies, &own, &shared.room)).map(Box::new);
            let size: usize = replies.iter().map(Reply::bytes).sum();
            let unwritten =
                (size > ALWAYS_KEPT_BYTES).then(|| (shared.room.unwritten(size), own.reserve(size)));
            Done { answers: Ok((protocol, replies)), write, count, bytes, unwritten, unanswered }
        }));
    }

    fn start_reads(&mut self, reads: Reads, bytes: usize) {
        let count = reads.count();
        // A read that waits for nothing would gain nothing from a repetition.
        let is_first = count == 1 && self.running.is_empty() && self.output.is_empty();
        let repeatable = (!is_first).then(|| Unanswered::new(self.session.caller(), reads.clone()));
        self.start(false, bytes, count, repeatable, self.session.read(reads));
    }

    /// Puts reads back before all that runs. They count as they did before, until the last one has its reply.
    fn repeat(&mut self, reads: Unanswered, protocol: Protocol, count: usize, bytes: usize) {
        let (gate, opened) = oneshot::channel();
        self.repeat_gate = Some(gate);
        self.in_flight += count;
        self.running_bytes += bytes;
        let (first, rest) = reads.split_first();
        self.running.push_front(Box::pin(async move {
            let _is_dropped = opened.await;
            let (answers, unanswered) = (Ok((protocol, first.await)), rest.map(Box::new));
            Done { answers, write: false, count, bytes, unwritten: None, unanswered }
        }));
    }

    /// Starts the writes that were collected.
    fn start_writes(&mut self) {
        if !self.writes.is_empty() {
            // They were collected while nothing else ran.
            let bytes = std::mem::take(&mut self.running_bytes);
            let writes = self.session.write_all(std::mem::take(&mut self.writes));
            self.start(true, bytes, 1, None, writes);
        }
    }

    /// Starts the GETs that were collected.
    fn start_gets(&mut self) {
        if !self.gets.is_empty() {
            self.in_flight -= self.gets.len();
            let (keys, bytes) = (self.gets.drain(..).collect(), std::mem::take(&mut self.gets_bytes));
            self.start_reads(Reads::Gets(keys), bytes);
        }
    }

    fn end_with(&mut self, reply: Reply) {
        self.start_gets();
        self.start_writes();
        self.answer(reply);
        self.is_ending = true;
    }

    fn answer(&mut self, reply: Reply) {
        let protocol = self.session.protocol;
        if self.running.is_empty() {
            self.send(protocol, &reply, false);
        } else {
            let answers = Ok((protocol, vec![reply]));
            let done = Done { answers, write: false, count: 1, bytes: 0, unwritten: None, unanswered: None };
            self.in_flight += 1;
            self.running.push_back(Box::pin(std::future::ready(done)));
        }
    }

    /// Writes an answer, and those behind it that are there too.
    fn finish(&mut self, first: Done) {
        let mut done = Some(first);
        while let Some(Done { answers, write, count, bytes, unwritten, unanswered }) = done {
            self.in_flight -= count;
            self.running_bytes -= bytes;
            // It is about to count as a part of the output.
            drop(unwritten);
            let (protocol, replies) = answers.unwrap_or_else(|found| {
                self.is_alone = false;
                if self.session.has_given_up(&found) {
                    self.session.found(found);
                    self.is_ending = true;
                    return (self.session.protocol, Vec::new());
                }
                // In this order: HELLO is answered in the protocol that it has chosen.
                let (mut reply, protocol) = (self.session.found(found), self.session.protocol);
                // A pool's connection may say nothing more for long, and must not wait among the strangers.
                if !self.is_let_in() {
                    (reply, self.is_ending) = (Reply::error("ERR max number of clients reached"), true);
                }
                // A login that the tenant has no room for is answered so, and nothing stays of it.
                let is_login = self.seat.tenant() != self.session.tenant();
                let refused = if is_login { self.follow_tenant().err() } else { None };
                self.is_ending |= refused.is_some();
                (protocol, vec![refused.unwrap_or(reply)])
            });
            replies.iter().for_each(|reply| self.send(protocol, reply, write));
            self.held_output.resize(self.output.len());
            if let Some(reads) = unanswered.filter(|_| self.lost.is_none()) {
                self.repeat(*reads, protocol, count, bytes);
            }
            done = self.running.next().now_or_never().flatten();
        }
        if self.running.is_empty() {
            // Whatever has come behind it: others wait.
            self.precedence = None;
        }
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
        self.held_commands.resize(self.input.len() + self.running_bytes);
        self.held_output.resize(self.output.len());
        self.held_kept.resize(self.output_bytes + self.session.kept_bytes());
    }

    /// Checked now and then: half of a large command takes room that others wait for.
    fn is_given_up(&self) -> bool {
        let waits = self.running.is_empty() && !self.has_more && self.last_read.elapsed() > PATIENCE;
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
