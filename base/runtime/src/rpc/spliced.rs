//! Answers with a large field that is encoded once and sent to many.
//!
//! tonic encodes each answer into a buffer of its own, so a thousand callers of the same megabyte cost a gigabyte. The fields of
//! a protobuf message may come in any order: here the shared one follows the others, and is never copied. Callers see no
//! difference.
//!
//! A method answers with [`respond`], and its generated server is wrapped in [`Splicing`].

use super::framing::Pieces;
use bytes::Bytes;
use futures::future::MapOk;
use futures::{Stream, StreamExt, TryFutureExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

/// One message.
#[derive(Debug)]
pub struct Spliced(Pieces);

impl Spliced {
    /// With nothing shared.
    pub fn plain(message: &impl Message) -> Self {
        let mut pieces = Pieces::with_capacity(message.encoded_len());
        pieces.fields(message);
        Self(pieces)
    }

    /// `message`, which lacks the field of this number, with that field.
    pub fn with_field(message: &impl Message, number: usize, encoded: Bytes) -> Self {
        let Self(mut pieces) = Self::plain(message);
        pieces.begin_field(number, encoded.len());
        pieces.share(encoded);
        Self(pieces)
    }
}

/// Travels with a response from its method to [`Splicing`].
#[derive(Clone)]
struct Instead(Arc<Mutex<Option<Body>>>);

/// The response that carries these messages, and behind them the first error or OK. `unsent` is for the method's type only.
pub fn respond<T>(
    unsent: T,
    messages: impl Stream<Item = Result<Spliced, Status>> + Send + 'static,
) -> tonic::Response<T> {
    let frames = stream::unfold(Some(Box::pin(messages)), |messages| async move {
        let mut messages = messages?;
        let status = match messages.next().await {
            Some(Ok(Spliced(message))) => {
                let pieces = message.framed().into_iter();
                let frames: Vec<Result<_, Status>> = pieces.map(|piece| Ok(Frame::data(piece))).collect();
                return Some((frames, Some(messages)));
            }
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = http::HeaderMap::new();
        Some((vec![status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))], None))
    });
    let body = Body::new(StreamBody::new(frames.flat_map(stream::iter)));
    let mut response = tonic::Response::new(unsent);
    response.extensions_mut().insert(Instead(Arc::new(Mutex::new(Some(body)))));
    response
}

/// A generated server whose methods may answer with [`respond`].
#[derive(Clone, Debug)]
pub struct Splicing<S>(pub S);

impl<S: NamedService> NamedService for Splicing<S> {
    const NAME: &'static str = S::NAME;
}

type Response = http::Response<Body>;

impl<S: Service<Request, Response = Response>, Request> Service<Request> for Splicing<S> {
    type Response = Response;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(Response) -> Response>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.0.call(request).map_ok(splice as fn(Response) -> Response)
    }
}

fn splice(mut response: Response) -> Response {
    let instead = response.extensions_mut().remove::<Instead>();
    if let Some(body) = instead.and_then(|instead| instead.0.lock().take()) {
        *response.body_mut() = body;
    }
    response
}
