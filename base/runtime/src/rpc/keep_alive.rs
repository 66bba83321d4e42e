//! Tells a slow HTTP/2 connection from a dead one (docs/reference/protocol.md).
//!
//! A ping and its answer wait behind the data in every buffer on their way, and hyper's timeout ignores the bytes that arrive
//! meanwhile. Servers and patient channels therefore let hyper send the pings, but enforce the timeout here.
//!
//! On a patient connection, every byte that arrives shows that the peer is alive. A sender cannot see how far its own bytes are,
//! so their receiver sends it *receipts*, which are empty frames. A client makes its connection patient with a first receipt.
//!
//! ## Invariants
//! - The connection to a silent peer is closed after the ping interval plus the ping timeout, as hyper would do.
//! - A server sends no receipts to other clients, and gives each of their pings a fixed time.
//! - A receipt is sent only during a flush, when h2 has written whole frames and whole header blocks.

#[cfg(test)]
mod tests;

use super::CONNECTION_WINDOW_BYTES;
use super::frames::{Frame, FrameScanner, PREFACE_BYTES, PingPayload, RECEIPT_FRAME};
use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
#[cfg(feature = "server")]
use tonic::transport::server::Connected;

/// hyper's own ping timeout on a [`KeepAliveStream`]. It is longer than a full window takes on any usable network.
pub(super) const HYPER_PING_TIMEOUT: Duration = Duration::from_secs(3600);
/// A transfer is slow if its receiver spends half of this time waiting for the rest of a frame.
const SAMPLE_TIME: Duration = Duration::from_millis(250);
/// A receiver that has sent nothing for this long also sends a receipt, because small frames can be slow without being cut.
const QUIET_MAX: Duration = Duration::from_secs(3);
const SERVER_READ_AHEAD_BYTES: usize = 64 << 10;
/// A client can have responses arriving during a blocked upload. Flow control keeps them below this.
const CLIENT_READ_AHEAD_BYTES: usize = 2 * CONNECTION_WINDOW_BYTES as usize;

/// When one end of a connection sends a ping, and how long it waits for the answer.
#[derive(Clone, Copy)]
pub(super) struct Pings {
    pub interval: Duration,
    pub timeout: Duration,
}

/// Shows whether a slow transfer on a channel is advancing. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct TransferProgress(Arc<Mutex<Option<Instant>>>);

impl TransferProgress {
    /// Returns when a slow transfer in either direction last advanced. Traffic that does not wait for the network does not count.
    pub fn latest(&self) -> Option<Instant> {
        *self.0.lock()
    }

    fn record(&self, now: Instant) {
        *self.0.lock() = Some(now);
    }
}

/// The bytes of one HTTP/2 connection, above TLS. Reads and writes fail once the peer has been silent for too long.
pub(super) struct KeepAliveStream<S> {
    stream: S,
    pings: Pings,
    is_patient: bool,
    progress: TransferProgress,
    incoming: FrameScanner,
    outgoing: FrameScanner,
    read_at: Instant,
    written_at: Instant,
    /// The ping that has no answer yet, and when it was written.
    ping: Option<(PingPayload, Instant)>,
    /// A read has found no bytes since `read_at`.
    is_waiting: bool,
    /// Since when the stream has accepted no bytes. A ping cannot even be written then.
    blocked_since: Option<Instant>,
    /// The start of the current sample, and how much of it was spent waiting for the rest of a frame.
    sample: Option<(Instant, Duration)>,
    is_receipt_due: bool,
    /// The rest of a receipt, which must be written before any other byte.
    unwritten: &'static [u8],
    /// Bytes that have arrived while a write was blocked, and that h2 has yet to read.
    unread: BytesMut,
    unread_bytes_max: usize,
    timer: Pin<Box<Sleep>>,
    /// Closes a connection that is no longer wanted.
    replaced: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> KeepAliveStream<S> {
    pub fn server(stream: S, pings: Pings) -> Self {
        let now = Instant::now();
        Self {
            stream,
            pings,
            is_patient: false,
            progress: TransferProgress::default(),
            incoming: FrameScanner::new(PREFACE_BYTES),
            outgoing: FrameScanner::new(0),
            read_at: now,
            written_at: now,
            ping: None,
            is_waiting: false,
            blocked_since: None,
            sample: None,
            is_receipt_due: false,
            unwritten: &[],
            unread: BytesMut::new(),
            unread_bytes_max: SERVER_READ_AHEAD_BYTES,
            timer: Box::pin(sleep_until(now)),
            replaced: None,
        }
    }

    pub fn client(stream: S, pings: Pings, progress: TransferProgress) -> Self {
        Self {
            is_patient: true,
            progress,
            incoming: FrameScanner::new(0),
            outgoing: FrameScanner::new(PREFACE_BYTES),
            is_receipt_due: true,
            unread_bytes_max: CLIENT_READ_AHEAD_BYTES,
            ..Self::server(stream, pings)
        }
    }

    /// Makes reads fail once the token is cancelled.
    pub fn until_replaced(self, replaced: Option<CancellationToken>) -> Self {
        Self { replaced: replaced.map(|token| Box::pin(token.cancelled_owned())), ..self }
    }

    /// Returns when the connection is closed, unless the peer responds before.
    fn deadline(&self) -> Option<Instant> {
        let Pings { interval, timeout } = self.pings;
        let if_silent = |since: Instant| (since + timeout).max(self.read_at + interval + timeout);
        let ping = self.ping.map(|(_, at)| if self.is_patient { if_silent(at) } else { at + timeout });
        ping.into_iter().chain(self.blocked_since.map(if_silent)).min()
    }

    /// Fails if the deadline has passed, and otherwise wakes the task at the deadline.
    fn check_deadline(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(deadline) = self.deadline() else { return Ok(()) };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        match self.timer.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::Error::new(io::ErrorKind::TimedOut, "keep-alive timed out")),
            Poll::Pending => Ok(()),
        }
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if Pin::new(&mut self.stream).poll_read(cx, buf)?.is_pending() {
            self.is_waiting = true;
            return Poll::Pending;
        }
        if buf.filled().len() > before {
            self.note_read(&buf.filled()[before..], Instant::now());
        }
        Poll::Ready(Ok(()))
    }

    fn note_read(&mut self, bytes: &[u8], now: Instant) {
        if self.is_patient {
            let is_slow = self.sample_speed(now);
            if is_slow {
                self.progress.record(now);
            }
            self.is_receipt_due |= is_slow || now - self.written_at >= QUIET_MAX;
        }
        (self.read_at, self.is_waiting) = (now, false);
        self.incoming.scan(bytes, |frame| match frame {
            Frame::Ping(_) => {}
            Frame::Pong(payload) => self.ping = self.ping.filter(|(sent, _)| *sent != payload),
            Frame::Receipt => {
                self.is_patient = true;
                self.progress.record(now);
            }
        });
    }

    /// Returns true at the end of a sample in which the network was the bottleneck.
    fn sample_speed(&mut self, now: Instant) -> bool {
        if self.is_waiting && !self.incoming.is_between_frames() {
            self.sample.get_or_insert((self.read_at, Duration::ZERO)).1 += now - self.read_at;
        }
        let ended = self.sample.take_if(|(start, _)| now - *start >= SAMPLE_TIME);
        ended.is_some_and(|(start, waited)| 2 * waited >= now - start)
    }

    /// h2 stops reading while it cannot write a ping, so it would not see the receipts for the very bytes that block it.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let mut chunk = [0; 4096];
        while self.is_patient && self.unread.len() < self.unread_bytes_max {
            let mut buf = ReadBuf::new(&mut chunk);
            if self.poll_receive(cx, &mut buf)?.is_pending() || buf.filled().is_empty() {
                break;
            }
            self.unread.extend_from_slice(buf.filled());
            cx.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Runs a write or a flush after the rest of a receipt, and enforces the deadline while they are blocked.
    fn poll_send<T>(
        &mut self,
        cx: &mut Context<'_>,
        send: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.poll_write_receipt(cx)?.is_ready()
            && let Poll::Ready(sent) = send(Pin::new(&mut self.stream), cx)
        {
            self.blocked_since = None;
            return Poll::Ready(sent);
        }
        self.blocked_since.get_or_insert_with(Instant::now);
        self.read_ahead(cx)?;
        self.check_deadline(cx)?;
        Poll::Pending
    }

    fn poll_write_receipt(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => self.unwritten = &self.unwritten[len..],
            }
            self.written_at = Instant::now();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for KeepAliveStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.replaced.as_mut().is_some_and(|replaced| replaced.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the connection was replaced",
            )));
        }
        if !self.unread.is_empty() {
            let len = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread[..len]);
            self.unread.advance(len);
            if self.unread.is_empty() {
                self.unread = BytesMut::new();
            }
            return Poll::Ready(Ok(()));
        }
        let read = self.poll_receive(cx, buf);
        if read.is_pending() {
            self.check_deadline(cx)?;
        }
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for KeepAliveStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(this.poll_send(cx, |stream, cx| stream.poll_write_vectored(cx, bufs)))?;
        this.written_at = Instant::now();
        let mut left = written;
        for buf in bufs {
            let len = buf.len().min(left);
            left -= len;
            this.outgoing.scan(&buf[..len], |frame| {
                if let Frame::Ping(payload) = frame {
                    this.ping.get_or_insert((payload, this.written_at));
                }
            });
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_receipt_due && self.unwritten.is_empty() && self.outgoing.is_between_frames() {
            (self.is_receipt_due, self.unwritten) = (false, RECEIPT_FRAME);
        }
        ready!(self.poll_send(cx, |stream, cx| stream.poll_flush(cx)))?;
        // This starts the timer for a ping that has just been written.
        Poll::Ready(self.check_deadline(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx, |stream, cx| stream.poll_shutdown(cx))
    }
}

#[cfg(feature = "server")]
impl<S: Connected> Connected for KeepAliveStream<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}
