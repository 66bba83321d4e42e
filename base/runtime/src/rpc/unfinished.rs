//! What messages hold that have begun to come in and are not whole yet.
//!
//! ```text
//! head of a large message ──> room for all of it ── the rest ──> whole: its service counts it from now on
//!                              `── none within a minute: ended
//!                                                     `── is slow while others wait: ended
//! ```
//! Each lies in a buffer of its call, up to `MESSAGE_BYTES_MAX`, before any service sees it. A caller may have a
//! hundred calls under way, and no budget of a service knows of them.
//!
//! **Invariants.** All large ones together hold no more than there is room for. Processes of the cluster have room of
//! their own, so that no client stops replication. Small ones never wait: their number is bounded by calls.

use super::MESSAGE_BYTES_MAX;
use crate::listen::{Pace, Peer, Standing};
use crate::memory_bytes;
use axum::Error;
use axum::body::BodyDataStream;
use axum::http::Request;
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

/// Of clients: a few of the largest values, or many of those that are written every day. As much again for the cluster's
/// own processes.
const ROOM_BYTES: usize = 128 << 20;
/// In a small container it is less, but enough for the largest message.
const ROOM_PARTS: u64 = 8;
/// Up to here a message is not counted.
const SMALL_BYTES: usize = 256 << 10;
/// Longer than one that is slow may hold up others.
const WAITS_FOR: Duration = Duration::from_secs(60);
/// Room is counted in KiB: a semaphore takes at most `u32::MAX` at a time.
const UNIT_BYTES: usize = 1 << 10;
/// Whether it is compressed, and its length.
const HEAD_BYTES: usize = 5;

const REFUSED: &str = "undb_rpc_messages_refused_total";
const NO_ROOM: &str = "too many large messages come in at once; try again";
const TOO_SLOW: &str = "a large message came in too slowly while others waited; try again";

/// Room for the messages of a process.
struct Rooms {
    clients: Semaphore,
    peers: Semaphore,
}

static ROOMS: LazyLock<Rooms> = LazyLock::new(|| {
    let part = usize::try_from(memory_bytes() / ROOM_PARTS).unwrap_or(usize::MAX);
    let room = part.clamp(MESSAGE_BYTES_MAX, ROOM_BYTES);
    Rooms::new(room, room)
});

/// Bounds what the messages of a call hold while they come in.
pub(super) fn bounded(request: Request<Body>) -> Request<Body> {
    ROOMS.bound(request)
}

/// A metric that is never counted is not shown.
pub(super) fn show_metrics() {
    for reason in ["no_room", "slow"] {
        metrics::counter!(REFUSED, "reason" => reason).increment(0);
    }
}

impl Rooms {
    const fn new(clients_bytes: usize, peers_bytes: usize) -> Self {
        Self {
            clients: Semaphore::const_new(clients_bytes / UNIT_BYTES),
            peers: Semaphore::const_new(peers_bytes / UNIT_BYTES),
        }
    }

    fn bound(&'static self, request: Request<Body>) -> Request<Body> {
        let peer = request.extensions().get::<Peer>().cloned();
        request.map(|body| {
            let pieces = axum::body::Body::new(body).into_data_stream();
            let place = Place::default();
            let incoming = Incoming { rooms: self, peer, pieces, place, begun: None, held: None };
            // The state goes with an error, and with it all that was held.
            let bounded = stream::unfold(Some(incoming), |incoming| async move {
                let mut incoming = incoming?;
                let piece = incoming.next().await?;
                let incoming = piece.is_ok().then_some(incoming);
                Some((piece, incoming))
            });
            // Callers ask once more behind the end, for trailers.
            Body::new(axum::body::Body::from_stream(bounded.fuse()))
        })
    }

    /// Whoever has called as a client is one. That is known by now: checks come before the first byte is read.
    fn of(&'static self, peer: Option<&Peer>) -> &'static Semaphore {
        if peer.is_some_and(Peer::is_of_cluster) { &self.peers } else { &self.clients }
    }
}

/// The bytes of one call.
struct Incoming {
    rooms: &'static Rooms,
    peer: Option<Peer>,
    pieces: BodyDataStream,
    place: Place,
    /// Length of a large message of which only the first piece was handed on.
    begun: Option<usize>,
    held: Option<Held>,
}

/// Room for one message.
struct Held {
    room: &'static Semaphore,
    _permit: SemaphorePermit<'static>,
    pace: Pace,
}

impl Held {
    /// None: there was no room for too long.
    async fn take(room: &'static Semaphore, len: usize) -> Option<Self> {
        let units = u32::try_from(len.div_ceil(UNIT_BYTES)).ok()?;
        let permit = timeout(WAITS_FOR, room.acquire_many(units)).await.ok()?.ok()?;
        Some(Self { room, _permit: permit, pace: Pace::begin() })
    }
}

impl Incoming {
    async fn next(&mut self) -> Option<Result<Bytes, Error>> {
        if let Some(peer) = &self.peer {
            // A service reads what its check has let through. Where it has none, nobody else says so.
            let _full = peer.let_in(Standing::Client);
        }
        // Only now, so that messages which came in with its head have not waited for it.
        if let Some(len) = self.begun.take() {
            self.held = Held::take(self.rooms.of(self.peer.as_ref()), len).await;
            if self.held.is_none() {
                return Some(Err(refuse("no_room", NO_ROOM)));
            }
        }
        let piece = match self.piece().await? {
            Ok(piece) => piece,
            Err(error) => return Some(Err(error)),
        };
        match self.place.pass(&piece) {
            After::Same => self.held.iter_mut().for_each(|held| held.pace.received(piece.len())),
            After::Whole => self.held = None,
            After::Begun(len) => {
                self.held = None;
                // Of what is larger than any service takes nothing is kept: its head is refused.
                self.begun = Some(len).filter(|len| (SMALL_BYTES + 1..=MESSAGE_BYTES_MAX).contains(len));
            }
        }
        Some(Ok(piece))
    }

    async fn piece(&mut self) -> Option<Result<Bytes, Error>> {
        let Some(Held { room, pace, .. }) = self.held else { return self.pieces.next().await };
        // Who waits for more than there is takes all there is: so nothing is left exactly when it is short.
        let piece = pace.wait(self.pieces.next(), || room.available_permits() == 0).await;
        piece.unwrap_or_else(|| Some(Err(refuse("slow", TOO_SLOW))))
    }
}

fn refuse(reason: &'static str, message: &'static str) -> Error {
    metrics::counter!(REFUSED, "reason" => reason).increment(1);
    Error::new(Status::unavailable(message))
}

/// Where in its messages a call is.
#[derive(Default)]
struct Place {
    /// Of the next message, as far as it has come.
    head: Vec<u8>,
    /// Bytes of the message under way that are still to come.
    left: usize,
}

/// What is under way behind a piece.
#[derive(Debug, PartialEq, Eq)]
enum After {
    /// The same message as before it.
    Same,
    /// Nothing but perhaps a part of a head.
    Whole,
    /// A message of this length that began in it.
    Begun(usize),
}

impl Place {
    fn pass(&mut self, mut piece: &[u8]) -> After {
        if piece.len() < self.left {
            self.left -= piece.len();
            return After::Same;
        }
        piece = &piece[self.left..];
        self.left = 0;
        loop {
            let (head, rest) = piece.split_at(piece.len().min(HEAD_BYTES - self.head.len()));
            self.head.extend_from_slice(head);
            let &[_, a, b, c, d] = &self.head[..] else { return After::Whole };
            self.head.clear();
            let len = u32::from_be_bytes([a, b, c, d]) as usize;
            if rest.len() < len {
                self.left = len - rest.len();
                return After::Begun(len);
            }
            piece = &rest[len..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    fn head(len: usize) -> Vec<u8> {
        [&[0][..], &(len as u32).to_be_bytes()].concat()
    }

    /// A call that has sent the head of a message and one byte more, and then nothing.
    fn half(rooms: &'static Rooms, len: usize, peer: Option<Peer>) -> BodyDataStream {
        let sent = stream::iter([head(len), vec![0]]).map(|piece| Ok::<_, Error>(Bytes::from(piece)));
        let body = Body::new(axum::body::Body::from_stream(sent.chain(stream::pending())));
        let mut request = Request::new(body);
        if let Some(peer) = peer {
            request.extensions_mut().insert(peer);
        }
        axum::body::Body::new(rooms.bound(request).into_body()).into_data_stream()
    }

    async fn comes(call: &mut BodyDataStream) -> Result<usize, String> {
        let piece = call.next().await.expect("more, or an error");
        piece.map(|piece| piece.len()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_end_of_a_message_is_found_however_it_is_cut() {
        let sent = [head(3), vec![1; 3], head(0), head(7), vec![1; 7], head(2), vec![1]].concat();
        for size in 1..=sent.len() {
            let mut place = Place::default();
            let mut after = After::Whole;
            for piece in sent.chunks(size) {
                after = place.pass(piece);
            }
            assert!(matches!(after, After::Same | After::Begun(2)), "{size}: {after:?}");
            assert_eq!((place.left, place.pass(&[1]), place.left), (1, After::Whole, 0), "{size}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_wait_for_room_and_slow_ones_make_it() {
        static ROOMS: Rooms = Rooms::new(1 << 20, 1 << 20);
        let (mut slow, mut next) = (half(&ROOMS, 700 << 10, None), half(&ROOMS, 700 << 10, None));
        for call in [&mut slow, &mut next] {
            assert_eq!(comes(call).await, Ok(5), "a head needs no room");
        }
        assert_eq!(comes(&mut slow).await, Ok(1));
        let began = Instant::now();
        // Alone it may take as long as it likes.
        assert!(timeout(Duration::from_secs(3600), slow.next()).await.is_err());
        let (slow, next) = tokio::join!(comes(&mut slow), comes(&mut next));
        assert!(slow.is_err_and(|error| error.contains(TOO_SLOW)));
        assert_eq!(next, Ok(1));
        assert!(began.elapsed() < Duration::from_secs(3600) + WAITS_FOR);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_leave_peers_and_small_messages_their_room() {
        static ROOMS: Rooms = Rooms::new(1 << 20, 1 << 20);
        let mut client = half(&ROOMS, 1 << 20, None);
        assert_eq!((comes(&mut client).await, comes(&mut client).await), (Ok(5), Ok(1)));
        let peer = Peer::for_test(([127, 0, 0, 1], 1).into(), true);
        peer.let_in(Standing::Peer).expect("always");
        let began = Instant::now();
        for mut call in [half(&ROOMS, 1 << 20, Some(peer)), half(&ROOMS, SMALL_BYTES, None)] {
            assert_eq!((comes(&mut call).await, comes(&mut call).await), (Ok(5), Ok(1)));
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
