//! One accepted connection: bytes in both directions, and the time that its peer has for them.

use super::http::HEAD_BYTES_MAX;
use super::slots::{Slot, Standing};
use super::{Peer, Reason, Speaks, count};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::server::Connected;

/// A client that connects has something to say.
const FIRST_BYTE_WITHIN: Duration = Duration::from_secs(10);
/// For a Redis client that has yet to authenticate. Pools open connections before they need them.
const FIRST_COMMAND_WITHIN: Duration = Duration::from_secs(60);
/// More than load balancers keep an idle connection (60 s), so that it is they who close it.
const HTTP_IDLE: Duration = Duration::from_secs(75);
/// Bytes that the peer does not take for this long are never taken.
const STALLED: Duration = Duration::from_secs(60);
/// In so long a stranger may say `stranger_bytes_max`.
const STRANGER_TIME: Duration = Duration::from_secs(1);

pub(super) enum Io {
    Plain(TcpStream),
    Tls(Box<tokio_rustls::server::TlsStream<TcpStream>>),
}

trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Duplex for S {}

impl Io {
    fn pinned(&mut self) -> Pin<&mut dyn Duplex> {
        match self {
            Self::Plain(tcp) => Pin::new(tcp),
            Self::Tls(tls) => Pin::new(tls),
        }
    }
}

/// A server's end of a connection, after its handshake. Reading and writing fail when the peer takes too
/// long, or has to make room before it was let in.
pub struct Connection {
    io: Io,
    peer: Peer,
    has_spoken: bool,
    /// When bytes last went in either direction.
    moved: Instant,
    /// Since when the peer takes nothing of what we write.
    stalled_since: Option<Instant>,
    reading: Waiting,
    writing: Waiting,
    read_limit: ReadLimit,
    // IMPORTANT: last, so that the place is free only when the socket is closed.
    _slot: Slot,
}

/// What ends a wait for the peer; made when there is one to end.
#[derive(Default)]
struct Waiting {
    over: Option<Pin<Box<Sleep>>>,
    out: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

/// As much as it takes to be let in. A refused call has a few bytes and costs us a thousand times the work, so a
/// connection full of them would slow down everybody.
fn stranger_bytes_max(speaks: Speaks) -> usize {
    match speaks {
        Speaks::Rpc | Speaks::Bolt => 16 << 10,
        Speaks::Http => HEAD_BYTES_MAX,
        // The first whole command lets a client in, and may be a large one.
        Speaks::Resp => usize::MAX,
    }
}

/// Counts the memory that `len` bytes of a stranger may take. Buffers never shrink, so it stays counted.
fn weigh(peer: &Peer, len: usize) {
    let each = match peer.speaks {
        // h2 keeps 256 bytes for a frame of 10.
        Speaks::Rpc => 26,
        Speaks::Http => 1,
        // The proxies read these themselves, with a bound for each stranger.
        Speaks::Resp | Speaks::Bolt => return,
    };
    // The read that passes the limit may fill a whole buffer.
    peer.held.heard(len * each, (stranger_bytes_max(peer.speaks) + len) * each);
}

/// How much a stranger has said since when, and what wakes us to go on listening.
#[derive(Default)]
struct ReadLimit {
    bytes: usize,
    since: Option<Instant>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl ReadLimit {
    fn count(&mut self, len: usize, now: Instant) {
        if self.since.is_none_or(|since| now - since >= STRANGER_TIME) {
            (self.bytes, self.since) = (0, Some(now));
        }
        self.bytes += len;
    }

    /// Pending while it has to wait. Being let in ends that at once: what a client sends with its first call may be
    /// large, and here before anybody has looked at the token.
    fn poll(&mut self, cx: &mut Context<'_>, peer: &Peer) -> Poll<()> {
        if self.bytes < stranger_bytes_max(peer.speaks) {
            return Poll::Ready(());
        }
        // IMPORTANT: before the look at the standing, or what changes between the two wakes nobody.
        peer.held.entered.register(cx.waker());
        if peer.held.standing() == Standing::New {
            let end = self.since.map_or_else(Instant::now, |since| since + STRANGER_TIME);
            ready!(self.pause.get_or_insert_with(|| Box::pin(sleep_until(end))).as_mut().poll(cx));
        }
        *self = Self::default();
        Poll::Ready(())
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Connection({})", self.peer.address)
    }
}

impl Connection {
    pub(super) fn new(io: Io, address: SocketAddr, speaks: Speaks, slot: Slot) -> Self {
        // The verifier has checked what was shown, else the handshake had failed.
        let certificate = match &io {
            Io::Plain(_) => None,
            Io::Tls(tls) => tls.get_ref().1.peer_certificates().and_then(|chain| chain.first()),
        };
        let has_certificate = certificate.is_some();
        let certificate_name = certificate.and_then(|der| crate::tls::common_name(der)).map(Arc::from);
        let peer = Peer {
            address,
            has_certificate,
            certificate_name,
            speaks,
            held: slot.held().clone(),
            kept: Arc::default(),
            awaits_response: Arc::default(),
        };
        Self {
            io,
            peer,
            has_spoken: false,
            moved: Instant::now(),
            stalled_since: None,
            reading: Waiting::default(),
            writing: Waiting::default(),
            read_limit: ReadLimit::default(),
            _slot: slot,
        }
    }

    /// Who is at the other end.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the address of this machine to which the peer has connected.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        match &self.io {
            Io::Plain(tcp) => tcp.local_addr(),
            Io::Tls(tls) => tls.get_ref().0.local_addr(),
        }
    }

    /// How long it may say nothing now, and what it is called when it does.
    fn silence(&self) -> Option<(Duration, Reason)> {
        match (self.has_spoken, self.peer.speaks) {
            // A port that needs no password lets its clients in before they speak.
            (false, Speaks::Resp) if self.peer.held.standing() != Standing::New => None,
            (false, Speaks::Resp) => Some((FIRST_COMMAND_WITHIN, Reason::Silent)),
            (false, _) => Some((FIRST_BYTE_WITHIN, Reason::Silent)),
            (true, Speaks::Http) => Some((HTTP_IDLE, Reason::Idle)),
            // gRPC has pings of its own, and Redis and Bolt clients may be idle; keep-alive finds those that are gone.
            (true, Speaks::Rpc | Speaks::Resp | Speaks::Bolt) => None,
        }
    }

    /// Writes, for as long as the peer takes something.
    fn poll_out<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut dyn Duplex>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let written = write(self.io.pinned(), cx);
        if written.is_ready() {
            self.moved = Instant::now();
            self.stalled_since = None;
            return written;
        }
        let since = *self.stalled_since.get_or_insert_with(Instant::now);
        self.writing.poll(cx, &self.peer, Some((since + STALLED, Reason::Stalled))).map(Err)
    }
}

impl Waiting {
    /// Pending, until the peer has taken too long or has to go.
    fn poll(&mut self, cx: &mut Context<'_>, peer: &Peer, end: Option<(Instant, Reason)>) -> Poll<io::Error> {
        let out = self.out.get_or_insert_with(|| Box::pin(peer.held.out().clone().cancelled_owned()));
        if out.as_mut().poll(cx).is_ready() {
            let is_new = peer.held.standing() == Standing::New;
            return refuse(peer, if is_new { Reason::PushedOut } else { Reason::Stalled });
        }
        let Some((end, reason)) = end else {
            self.over = None;
            return Poll::Pending;
        };
        let over = self.over.get_or_insert_with(|| Box::pin(sleep_until(end)));
        // It sleeps until an earlier end and looks again, so that bytes that move cost no timer.
        while over.as_mut().poll(cx).is_ready() {
            if Instant::now() >= end {
                return refuse(peer, reason);
            }
            over.as_mut().reset(end);
        }
        Poll::Pending
    }
}

fn refuse(peer: &Peer, reason: Reason) -> Poll<io::Error> {
    count(peer.speaks, reason, 1);
    tracing::debug!(from = %peer.address, reason = reason.name(), "connection ended by us");
    Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, reason.name()))
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.read_limit.poll(cx, &this.peer).is_pending() {
            return this.reading.poll(cx, &this.peer, None).map(Err);
        }
        let before = buf.filled().len();
        let read = this.io.pinned().poll_read(cx, buf);
        if read.is_ready() {
            if buf.filled().len() > before {
                // Not before it says more, so that it is told about the last token too.
                if this.peer.is_guessing() {
                    return refuse(&this.peer, Reason::Guessing).map(Err);
                }
                this.has_spoken = true;
                this.moved = Instant::now();
                this.read_limit.count(buf.filled().len() - before, this.moved);
                weigh(&this.peer, buf.filled().len() - before);
            }
            return read;
        }
        if this.peer.awaits_response.load(Ordering::Relaxed) {
            // The deadline moves instead of going away, so that a timer still fires after the mark is removed.
            this.moved = Instant::now();
        }
        let end = this.silence().map(|(within, reason)| (this.moved + within, reason));
        this.reading.poll(cx, &this.peer, end).map(Err)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_out(cx, |io, cx| io.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_out(cx, |io, cx| io.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        match &self.io {
            Io::Plain(tcp) => tcp.is_write_vectored(),
            Io::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.io {
            // Nothing is held back here, so this says nothing of what the peer takes.
            Io::Plain(_) => Poll::Ready(Ok(())),
            Io::Tls(_) => self.poll_out(cx, |io, cx| io.poll_flush(cx)),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_out(cx, |io, cx| io.poll_shutdown(cx))
    }
}
