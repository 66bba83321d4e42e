//! The messages of a long call as gRPC frames them: a flag, a length, the bytes.
//!
//! tonic does the same with one buffer for each direction, which stays as large as the largest message was. So an idle session
//! that had once carried a large value cost its store 16 MiB. Here each message has a buffer of its own, which goes with it.

use bytes::{BufMut, Bytes};
use futures::{Stream, StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;

const HEAD_BYTES: usize = 5;

/// The messages in a request, none longer than `bytes_max`. Ends with the first error.
pub fn messages(request: Body, bytes_max: usize) -> impl Stream<Item = Result<Bytes, Status>> {
    messages_in(request.into_data_stream(), bytes_max)
}

fn messages_in(
    pieces: impl Stream<Item = Result<Bytes, Status>> + Unpin,
    bytes_max: usize,
) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::try_unfold(Reader { pieces, rest: Bytes::new() }, move |mut reader| async move {
        let Some(head) = reader.take(HEAD_BYTES).await? else { return Ok(None) };
        if head[0] != 0 {
            return Err(Status::unimplemented("compressed messages are not supported"));
        }
        let len = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        if len > bytes_max {
            return Err(Status::out_of_range(format!(
                "a message of {len} bytes is too large; the limit is {bytes_max}"
            )));
        }
        Ok(Some((reader.take(len).await?.ok_or_else(cut_off)?, reader)))
    })
}

struct Reader<S> {
    pieces: S,
    rest: Bytes,
}

impl<S: Stream<Item = Result<Bytes, Status>> + Unpin> Reader<S> {
    /// The next `len` bytes. None: the request has ended before the first of them.
    async fn take(&mut self, len: usize) -> Result<Option<Bytes>, Status> {
        // It grows with what comes: a head alone must not make us allocate what it announces.
        let mut taken = Vec::new();
        loop {
            let piece = self.rest.split_to(self.rest.len().min(len - taken.len()));
            let needed = taken.len() + piece.len();
            if needed > taken.capacity() {
                // Never beyond its length, by which those count it who keep it.
                taken.reserve_exact(len.min(4 * needed) - taken.len());
            }
            taken.extend_from_slice(&piece);
            if taken.len() == len {
                return Ok(Some(taken.into()));
            }
            self.rest = match self.pieces.next().await {
                Some(piece) => piece?,
                None if taken.is_empty() => return Ok(None),
                None => return Err(cut_off()),
            };
        }
    }
}

fn cut_off() -> Status {
    Status::invalid_argument("the request ends in the middle of a message")
}

/// A message that is written field by field, so that what is large in it goes to the socket from where it lies.
#[derive(Debug)]
pub struct Pieces {
    /// Begins with room for the head.
    own: Vec<u8>,
    /// Each with the place in `own` where it belongs.
    shared: Vec<(usize, Bytes)>,
}

impl Pieces {
    /// With room for so many bytes that are copied.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut own = Vec::with_capacity(HEAD_BYTES + bytes);
        own.put_bytes(0, HEAD_BYTES);
        Self { own, shared: Vec::new() }
    }

    /// Adds all fields of a message.
    pub fn fields(&mut self, message: &impl Message) {
        message.encode(&mut self.own).expect("a vector has room");
    }

    /// Begins a field that is a message or bytes: the next `len` bytes that are added.
    pub fn begin_field(&mut self, number: usize, len: usize) {
        const LENGTH_DELIMITED: usize = 2;
        for varint in [(number << 3) | LENGTH_DELIMITED, len] {
            prost::encode_length_delimiter(varint, &mut self.own).expect("a vector has room");
        }
    }

    /// What such a field takes as a whole.
    pub fn field_len(number: usize, len: usize) -> usize {
        prost::length_delimiter_len(number << 3) + prost::length_delimiter_len(len) + len
    }

    /// Adds bytes as they are.
    pub fn copy(&mut self, bytes: &[u8]) {
        self.own.extend_from_slice(bytes);
    }

    /// The same without a copy. It costs a frame.
    pub fn share(&mut self, bytes: Bytes) {
        self.shared.push((self.own.len(), bytes));
    }

    /// The message behind its head. No piece is empty.
    pub fn framed(mut self) -> Vec<Bytes> {
        let len =
            self.own.len() - HEAD_BYTES + self.shared.iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
        let len = u32::try_from(len).expect("messages are bounded far below 4 GiB");
        self.own[1..HEAD_BYTES].copy_from_slice(&len.to_be_bytes());
        let (own, mut from, mut pieces) = (Bytes::from(self.own), 0, Vec::new());
        for (at, shared) in self.shared {
            pieces.extend([own.slice(from..at), shared]);
            from = at;
        }
        pieces.push(own.slice(from..));
        pieces.retain(|piece| !piece.is_empty());
        pieces
    }
}

/// The body of a request that carries these messages.
pub fn request(messages: impl Stream<Item = Pieces> + Send + 'static) -> Body {
    let pieces = messages.flat_map(|message| stream::iter(message.framed()));
    Body::new(StreamBody::new(pieces.map(|piece| Ok::<_, Status>(Frame::data(piece)))))
}

/// The response that carries these messages, and behind them the first error or OK. What comes with a message is dropped when
/// the last of its bytes has left the process.
pub fn response<M: Message, G: Send + 'static>(
    messages: impl Stream<Item = Result<(M, G), Status>> + Send + 'static,
) -> http::Response<Body> {
    let frames = stream::try_unfold(Some(Box::pin(messages)), |messages| async move {
        let Some(mut messages) = messages else { return Ok::<_, Status>(None) };
        let status = match messages.next().await {
            Some(Ok((message, guard))) => {
                let bytes = Bytes::from_owner(Guarded { bytes: encode(&message), _guard: guard });
                return Ok(Some((Frame::data(bytes), Some(messages))));
            }
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = http::HeaderMap::new();
        status.add_header(&mut trailers)?;
        Ok(Some((Frame::trailers(trailers), None)))
    });
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(http::header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
    response
}

struct Guarded<G> {
    bytes: Vec<u8>,
    _guard: G,
}

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn encode(message: &impl Message) -> Vec<u8> {
    let len = message.encoded_len();
    let mut bytes = Vec::with_capacity(HEAD_BYTES + len);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(len).expect("messages are bounded far below 4 GiB"));
    message.encode(&mut bytes).expect("a vector has room");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tonic::Code;

    fn read(bytes: &[u8], piece_len: usize) -> impl Stream<Item = Result<Bytes, Status>> {
        messages_in(stream::iter(bytes.chunks(piece_len).map(|piece| Ok(Bytes::copy_from_slice(piece)))), 10)
    }

    #[tokio::test]
    async fn messages_are_the_same_wherever_their_pieces_end() {
        let sent = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x01d";
        for piece_len in 1..=sent.len() {
            let found: Vec<_> = read(sent, piece_len).map(|message| message.expect("good")).collect().await;
            assert_eq!(found, ["abc", "", "d"]);
        }
    }

    #[tokio::test]
    async fn what_is_cut_off_compressed_or_too_large_ends_the_request() {
        for (sent, code) in [
            (&b"\0\0"[..], Code::InvalidArgument),
            (b"\0\0\0\0\x03", Code::InvalidArgument),
            (b"\x01\0\0\0\0", Code::Unimplemented),
            (b"\0\0\0\0\x0b", Code::OutOfRange),
        ] {
            let found: Vec<_> = read(sent, 3).map(|message| message.map_err(|e| e.code())).collect().await;
            assert_eq!(found, [Err(code)]);
        }
    }

    #[tokio::test]
    async fn a_session_that_goes_on_keeps_no_memory_of_its_last_message() {
        let mut requests = Box::pin(read(b"\0\0\0\0\x03abc\0", 9));
        assert!(requests.next().await.expect("one").expect("good").is_unique());
    }

    #[tokio::test]
    async fn an_answer_counts_until_its_bytes_are_gone_and_no_longer() {
        let guard = Arc::new(());
        let messages = [Ok((vec![7u8; 100], guard.clone())), Ok((vec![8], Arc::default()))];
        let mut answers = response(stream::iter(messages)).into_body();
        let unsent = answers.frame().await;
        assert!(answers.frame().await.is_some());
        assert_eq!(Arc::strong_count(&guard), 2);
        drop(unsent);
        assert_eq!(Arc::strong_count(&guard), 1);
    }
}
