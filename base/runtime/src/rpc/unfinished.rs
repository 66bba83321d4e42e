//! What messages hold that have begun to come in and are not whole yet.
//!
//! ```text
//! head of a large message ──> room for all of it ── the rest ──> whole: its service counts it from now on
//!                              `── none within a minute, or too many wait for it: ended
//!                                                     `── is slow while others wait: ended
//! part of a small message ── the rest ──> whole
//!                             `── is the oldest of too many that are missing: ended (`halves`)
//! ```
//! Each lies in a buffer of its call, up to `MESSAGE_BYTES_MAX`, before any service sees it. A caller may have a
//! hundred calls under way, and no budget of a service knows of them.
//!
//! **Invariants.** All large ones together hold no more than there is room for. Processes of the cluster have room of
//! their own, so that no client stops replication. Small ones never wait. What clients hold in small ones, and in the
//! windows of large ones that wait, is bounded for the whole process; peers are few, and are never ended for either.
//!
//! Not counted here: the window of a call that its service does not read for the moment. A store counts those of its sessions.

use super::halves::Halves;
use super::{MESSAGE_BYTES_MAX, STREAM_WINDOW_BYTES};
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
/// For the windows of clients that wait for room, and as much again for their small messages; `ROOM_BYTES` at most.
const WAITING_PARTS: u64 = 16;
const WAITING_BYTES_MIN: usize = 16 << 20;
/// tonic gives every call a buffer of this size, so what fits into it costs nothing more.
const UNCOUNTED_BYTES: usize = 8 << 10;
/// Up to here a message waits for no room.
const SMALL_BYTES: usize = 256 << 10;
/// Longer than one that is slow may hold up others.
const WAITS_FOR: Duration = Duration::from_secs(60);
/// Room is counted in KiB: a semaphore takes at most `u32::MAX` at a time.
const UNIT_BYTES: usize = 1 << 10;
/// Whether it is compressed, and its length.
const HEAD_BYTES: usize = 5;

const REFUSED: &str = "undb_rpc_messages_refused_total";
const NO_ROOM: &str = "too many large messages are being received at once; try again";
const TOO_SLOW: &str = "a large message arrived too slowly while others were waiting; try again";
const PUSHED_OUT: &str = "too many messages were only partly received, and this was the oldest; try again";

/// Room for the messages of a process.
struct Rooms {
    clients: Semaphore,
    peers: Semaphore,
    /// Places of clients that wait for room. Each may fill the window of its call meanwhile, however long its message is.
    queue: Semaphore,
    halves: Halves,
}

struct Sizes {
    room_bytes: usize,
    waiting_bytes: usize,
}

static ROOMS: LazyLock<Rooms> = LazyLock::new(|| {
    let part = |parts| usize::try_from(memory_bytes() / parts).unwrap_or(usize::MAX);
    Rooms::new(Sizes {
        room_bytes: part(ROOM_PARTS).clamp(MESSAGE_BYTES_MAX, ROOM_BYTES),
        waiting_bytes: part(WAITING_PARTS).clamp(WAITING_BYTES_MIN, ROOM_BYTES),
    })
});

/// Bounds what the messages of a call hold while they come in.
pub(super) fn bounded(request: Request<Body>) -> Request<Body> {
    ROOMS.bound(request)
}

/// A metric that is never counted is not shown.
pub(super) fn show_metrics() {
    for reason in ["no_room", "slow", "pushed_out"] {
        metrics::counter!(REFUSED, "reason" => reason).increment(0);
    }
}

impl Rooms {
    const fn new(Sizes { room_bytes, waiting_bytes }: Sizes) -> Self {
        Self {
            clients: Semaphore::const_new(room_bytes / UNIT_BYTES),
            peers: Semaphore::const_new(room_bytes / UNIT_BYTES),
            queue: Semaphore::const_new(waiting_bytes / STREAM_WINDOW_BYTES as usize),
            halves: Halves::new(waiting_bytes),
        }
    }

    fn bound(&'static self, request: Request<Body>) -> Request<Body> {
        let peer = request.extensions().get::<Peer>().cloned();
        request.map(|body| {
            let pieces = axum::body::Body::new(body).into_data_stream();
            let place = Place::default();
            let incoming = Incoming { rooms: self, peer, pieces, place, message: Message::Uncounted };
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
}

/// The bytes of one call.
struct Incoming {
    rooms: &'static Rooms,
    peer: Option<Peer>,
    pieces: BodyDataStream,
    place: Place,
    message: Message,
}

/// What is under way in a call.
enum Message {
    Uncounted,
    /// A small one of a client.
    Small {
        len: usize,
        ticket: Option<u64>,
    },
    /// A large one of this length, of which only the first piece was handed on.
    Begun(usize),
    Large(Held),
}

/// Room for one message.
struct Held {
    room: &'static Semaphore,
    _permit: SemaphorePermit<'static>,
    pace: Pace,
}

impl Incoming {
    async fn next(&mut self) -> Option<Result<Bytes, Error>> {
        if let Some(peer) = &self.peer {
            // A service reads what its check has let through. Where it has none, nobody else says so.
            let _full = peer.let_in(Standing::Client);
        }
        // Only now, so that messages which came in with its head have not waited for it.
        if let Message::Begun(len) = self.message {
            let Some(held) = self.take_room(len).await else { return Some(Err(refuse("no_room", NO_ROOM))) };
            self.message = Message::Large(held);
        }
        let piece = match self.piece().await? {
            Ok(piece) => piece,
            Err(error) => return Some(Err(error)),
        };
        match self.place.pass(&piece) {
            After::Same => {
                if let Message::Large(held) = &mut self.message {
                    held.pace.received(piece.len());
                }
            }
            After::Begun(len) if len <= SMALL_BYTES && !self.is_of_cluster() => {
                self.message = Message::Small { len, ticket: None };
            }
            After::Begun(len) if (SMALL_BYTES + 1..=MESSAGE_BYTES_MAX).contains(&len) => {
                self.message = Message::Begun(len);
            }
            // Of what is larger than any service takes nothing is kept: its head is refused.
            After::Begun(_) | After::Whole => self.message = Message::Uncounted,
        }
        Some(Ok(piece))
    }

    /// Whoever has called as a client is one. That is known by now: checks come before the first byte is read.
    fn is_of_cluster(&self) -> bool {
        self.peer.as_ref().is_some_and(Peer::is_of_cluster)
    }

    /// None: there was no room for too long, or no place to wait for it.
    async fn take_room(&mut self, len: usize) -> Option<Held> {
        let Rooms { clients, peers, queue, .. } = self.rooms;
        let (room, queue) = if self.is_of_cluster() { (peers, None) } else { (clients, Some(queue)) };
        let units = u32::try_from(len.div_ceil(UNIT_BYTES)).ok()?;
        // This overtakes nobody: while somebody waits, nothing is left.
        let permit = match room.try_acquire_many(units) {
            Ok(permit) => permit,
            Err(_) => {
                let _place = queue.map(Semaphore::try_acquire).transpose().ok()?;
                timeout(WAITS_FOR, room.acquire_many(units)).await.ok()?.ok()?
            }
        };
        Some(Held { room, _permit: permit, pace: Pace::begin() })
    }

    async fn piece(&mut self) -> Option<Result<Bytes, Error>> {
        let next = self.pieces.next();
        match &mut self.message {
            Message::Large(Held { room, pace, .. }) => {
                // Who waits for more than there is takes all there is: so nothing is left exactly when it is short.
                let piece = pace.wait(next, || room.available_permits() == 0).await;
                piece.unwrap_or_else(|| Some(Err(refuse("slow", TOO_SLOW))))
            }
            Message::Small { len, ticket } if *len - self.place.left > UNCOUNTED_BYTES => {
                // What has come, not what its head says: else heads alone would push others out.
                let pushed_out = self.rooms.halves.hold(ticket, *len - self.place.left);
                tokio::select! {
                    // Mostly the rest is here already, and then nothing is counted or locked.
                    biased;
                    piece = next => piece,
                    () = pushed_out => Some(Err(refuse("pushed_out", PUSHED_OUT))),
                }
            }
            Message::Small { .. } | Message::Begun(_) | Message::Uncounted => next.await,
        }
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
    use futures::FutureExt;
    use futures::channel::mpsc::{UnboundedSender, unbounded};
    use tokio::time::Instant;

    const ONE_WAITS: Sizes = Sizes { room_bytes: 1 << 20, waiting_bytes: STREAM_WINDOW_BYTES as usize };

    fn of_cluster() -> Option<Peer> {
        let peer = Peer::for_test(([127, 0, 0, 1], 1).into(), true);
        peer.let_in(Standing::Peer).expect("always");
        Some(peer)
    }

    fn head(len: usize) -> Vec<u8> {
        [&[0][..], &(len as u32).to_be_bytes()].concat()
    }

    /// A call that has sent the head of a message and one byte more, and then nothing.
    fn half(rooms: &'static Rooms, len: usize, peer: Option<Peer>) -> BodyDataStream {
        let (tx, call) = call(rooms, peer);
        for piece in [head(len), vec![0]] {
            tx.unbounded_send(piece).expect("open");
        }
        call
    }

    /// A call that never ends, and what sends its pieces.
    fn call(rooms: &'static Rooms, peer: Option<Peer>) -> (UnboundedSender<Vec<u8>>, BodyDataStream) {
        let (tx, rx) = unbounded::<Vec<u8>>();
        let body = Body::new(axum::body::Body::from_stream(rx.map(Ok::<_, Error>).chain(stream::pending())));
        let mut request = Request::new(body);
        if let Some(peer) = peer {
            request.extensions_mut().insert(peer);
        }
        (tx, axum::body::Body::new(rooms.bound(request).into_body()).into_data_stream())
    }

    /// Reads all that is here. None: the call goes on.
    fn refusal(call: &mut BodyDataStream) -> Option<String> {
        std::iter::from_fn(|| comes(call).now_or_never()).find_map(Result::err)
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
        static ROOMS: Rooms = Rooms::new(ONE_WAITS);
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
        static ROOMS: Rooms = Rooms::new(ONE_WAITS);
        let mut client = half(&ROOMS, 1 << 20, None);
        assert_eq!((comes(&mut client).await, comes(&mut client).await), (Ok(5), Ok(1)));
        let began = Instant::now();
        for mut call in [half(&ROOMS, 1 << 20, of_cluster()), half(&ROOMS, SMALL_BYTES, None)] {
            assert_eq!((comes(&mut call).await, comes(&mut call).await), (Ok(5), Ok(1)));
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn only_so_many_clients_wait_for_room_and_peers_always_may() {
        static ROOMS: Rooms = Rooms::new(ONE_WAITS);
        let mut clients = [(); 3].map(|()| half(&ROOMS, 1 << 20, None));
        let [holds, waits, third] = clients.each_mut().map(refusal);
        assert_eq!((holds, waits), (None, None));
        assert!(third.is_some_and(|error| error.contains(NO_ROOM)));
        let mut peers = [(); 3].map(|()| half(&ROOMS, 1 << 20, of_cluster()));
        assert_eq!(peers.each_mut().map(refusal), [None, None, None]);
        drop(clients);
        assert_eq!(ROOMS.queue.available_permits(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn of_too_many_unfinished_small_messages_the_oldest_of_a_client_is_ended() {
        const SENT: usize = 200 << 10;
        static ROOMS: Rooms = Rooms::new(Sizes { room_bytes: 0, waiting_bytes: 2 * SMALL_BYTES });
        let begin = |peer| {
            let (tx, mut call) = call(&ROOMS, peer);
            tx.unbounded_send([head(SMALL_BYTES), vec![0; SENT]].concat()).expect("open");
            assert_eq!(refusal(&mut call), None);
            (tx, call)
        };
        let [(_, mut peer), (trickle, mut oldest), (rest, mut whole)] = [of_cluster(), None, None].map(begin);
        // Those that are whole or gone count no more.
        rest.unbounded_send(vec![0; SMALL_BYTES - SENT]).expect("open");
        assert_eq!(refusal(&mut whole), None);
        drop(begin(None));
        let (_, mut second) = begin(None);
        assert_eq!(refusal(&mut oldest), None);
        trickle.unbounded_send(vec![0]).expect("open");
        assert_eq!(refusal(&mut oldest), None);

        let (_, mut third) = begin(None);
        assert!(refusal(&mut oldest).is_some_and(|error| error.contains(PUSHED_OUT)));
        assert_eq!([&mut peer, &mut whole, &mut second, &mut third].map(refusal), [None, None, None, None]);
    }
}
