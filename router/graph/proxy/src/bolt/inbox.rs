//! The messages of a client on their way to its session. They are read while a query runs, so that a RESET or the end of the
//! connection is seen at once.

use crate::error::{Code, Result};
use crate::room::Held;
use crate::service::Caller;
use boltr::message::ClientMessage;
use boltr::message::decode::decode_client_message;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use undb_front::MemoryPool;

const MESSAGE_BYTES_MAX: usize = 16 << 20;
const MESSAGE_WITHIN: Duration = Duration::from_secs(60);
/// Of all messages until the client has logged in; more of them wait for that.
const STRANGER_BYTES_MAX: usize = 16 << 10;
pub const STRANGER_VALUES_MAX: usize = 256;
pub const VALUES_MAX: usize = 1 << 20;
/// What one byte of a message may come to: a decoded value, in a list that doubles as it grows.
const VALUE_BYTES: usize = 2 * size_of::<boltr::BoltValue>();
/// With more, the client is not heard until one is answered.
const QUEUE_LEN_MAX: usize = 32;
const RESET: [u8; 2] = [0xB0, boltr::message::sig::RESET];

/// As it came.
pub struct Message {
    bytes: Vec<u8>,
    _held: Held,
}

impl Message {
    pub fn is_reset(&self) -> bool {
        self.bytes == RESET
    }

    /// `held` gets what the decoded message needs, before there is one.
    pub fn decode(self, values_max: usize, held: &mut Held) -> Result<ClientMessage> {
        let count = values_in(&self.bytes);
        if count > values_max {
            return Err(Code::TOO_LARGE
                .says(format!("a message can have at most {values_max} values; send them in parts")));
        }
        held.set(self.bytes.len() + count * VALUE_BYTES)?;
        decode_client_message(&self.bytes)
            .map_err(|error| Code::REQUEST.says(format!("this is not a valid Bolt message: {error}")))
    }
}

/// How many values the lists, maps and structures of a message say that they have. The decoder finds out whether they do.
fn values_in(mut bytes: &[u8]) -> usize {
    let mut count = 0usize;
    while let Some((&marker, rest)) = bytes.split_first() {
        let width = if matches!(marker, 0xCC..=0xDA) { 1 << (marker & 3) } else { 0 };
        let (size, rest) = rest.split_at_checked(width).unwrap_or_default();
        let size = size.iter().fold(0usize, |size, byte| size << 8 | usize::from(*byte));
        let tiny = usize::from(marker & 0x0F);
        let (values, skipped) = match marker {
            0x80..=0x8F => (0, tiny),
            0x90..=0x9F => (tiny, 0),
            0xA0..=0xAF => (2 * tiny, 0),
            0xB0..=0xBF => (tiny, 1),
            0xC1 => (0, 8),
            0xC8..=0xCB => (0, 1 << (marker & 3)),
            0xCC..=0xD2 => (0, size),
            0xD4..=0xD6 => (size, 0),
            0xD8..=0xDA => (size.saturating_mul(2), 0),
            _ => (0, 0),
        };
        count = count.saturating_add(values);
        bytes = rest.get(skipped..).unwrap_or_default();
    }
    count
}

/// The session's end.
pub struct Inbox {
    queue: mpsc::Receiver<Result<Message>>,
    /// How many have come, and how many of them were taken.
    resets: watch::Receiver<u64>,
    resets_taken: u64,
    caller: watch::Sender<Option<Caller>>,
}

impl Inbox {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whose messages come now; none: a stranger's.
    pub fn set_caller(&self, caller: Option<Caller>) {
        self.caller.send_replace(caller);
    }

    /// After an error nothing more comes.
    pub async fn next(&mut self) -> Result<Message> {
        let message =
            self.queue.recv().await.unwrap_or_else(|| Err(Code::REQUEST.says("the connection has ended")))?;
        self.resets_taken += u64::from(message.is_reset());
        Ok(message)
    }

    /// A RESET waits in the queue: nothing before it is wanted any more.
    pub fn is_interrupted(&self) -> bool {
        *self.resets.borrow() > self.resets_taken
    }

    pub async fn interrupted(&mut self) {
        let taken = self.resets_taken;
        let _gone_is_as_good = self.resets.wait_for(|come| *come > taken).await.map(drop);
    }
}

/// An inbox, and what fills it until the connection ends.
pub fn open(mut from: impl AsyncRead + Unpin, room: Arc<MemoryPool>) -> (Inbox, impl Future<Output = ()>) {
    let (sender, queue) = mpsc::channel(QUEUE_LEN_MAX);
    let (count_reset, resets) = watch::channel(0);
    let (caller, known) = watch::channel(None);
    let filling = async move {
        let mut speaker = Speaker { known, stranger_bytes: 0 };
        loop {
            let Ok(message) = read(&mut from, &room, &mut speaker).await else { return };
            if message.as_ref().is_ok_and(Message::is_reset) {
                count_reset.send_modify(|count| *count += 1);
            }
            let is_last = message.is_err();
            if sender.send(message).await.is_err() || is_last {
                break;
            }
        }
        let _ended = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
    };
    (Inbox { queue, resets, resets_taken: 0, caller }, filling)
}

struct Speaker {
    known: watch::Receiver<Option<Caller>>,
    stranger_bytes: usize,
}

impl Speaker {
    /// Drivers send their first query behind the login, without waiting. If that fails, the session ends.
    async fn may_say(&mut self, len: usize) -> bool {
        self.stranger_bytes = if self.known.borrow().is_some() { 0 } else { self.stranger_bytes + len };
        self.stranger_bytes <= STRANGER_BYTES_MAX || self.known.wait_for(Option::is_some).await.is_ok()
    }
}

/// The outer error ends the connection; the inner one is told to the client first.
async fn read(
    from: &mut (impl AsyncRead + Unpin),
    room: &Arc<MemoryPool>,
    speaker: &mut Speaker,
) -> std::io::Result<Result<Message>> {
    let mut len = 0;
    // Empty chunks between messages keep a connection alive.
    while len == 0 {
        len = usize::from(from.read_u16().await?);
    }
    let mut held = Held::new(room, None);
    let (mut bytes, deadline) = (Vec::new(), Instant::now() + MESSAGE_WITHIN);
    while len > 0 {
        let at = bytes.len();
        if at + len > MESSAGE_BYTES_MAX || !speaker.may_say(len).await {
            return Ok(Err(Code::TOO_LARGE.says("a message can have at most 16 MiB; send it in parts")));
        }
        // Anew for each chunk: a message may begin before the login that says whose it is.
        held = Held::new(room, speaker.known.borrow().as_ref().and_then(|caller| caller.seat.clone()));
        bytes.resize(at + len, 0);
        if let Err(failure) = held.set(bytes.capacity()) {
            return Ok(Err(failure));
        }
        timeout_at(deadline, from.read_exact(&mut bytes[at..])).await??;
        len = usize::from(timeout_at(deadline, from.read_u16()).await??);
    }
    Ok(Ok(Message { bytes, _held: held }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use boltr::BoltValue;

    #[test]
    fn values_are_counted_before_any_is_made() {
        for len in [0, 15, 16, 255, 256, 70_000] {
            // Their bytes look like markers of long lists.
            let scalars =
                [f64::from_bits(0xD6D6_D6D6_D6D6_D6D6).into(), (-0x2929_2929_2929i64).into(), (-42).into()];
            let mut items: Vec<BoltValue> = vec!["\u{590}".repeat(len).into(), vec![0xD6u8; len].into()];
            items.extend(scalars);
            items.push(vec![BoltValue::Null; len].into());
            items.push(BoltValue::Dict((0..len).map(|n| (n.to_string(), true.into())).collect()));
            let mut bytes = bytes::BytesMut::new();
            boltr::packstream::encode_value(&mut bytes, &items.into());
            assert_eq!(values_in(&bytes), 7 + 3 * len);
        }
        assert_eq!(values_in(&[0xD6, 0xFF, 0xFF, 0xFF, 0xFF, 0xD6, 1]), u32::MAX as usize);
    }
}
