//! Tells a connection when its HTTP client is silent because it waits for a response.
//!
//! That silence is not idleness, so it does not end the connection. A client that owes the rest of a request's body
//! is still timed out.

use super::Peer;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};

/// Middleware that marks the peer as waiting for as long as the handler works.
pub(super) async fn track(State(peer): State<Peer>, request: Request, next: Next) -> Response {
    peer.set_awaits_response(true);
    let request = request.map(|body| Body::new(TrackedBody { body, peer: peer.clone() }));
    // The handler is cancelled only together with its connection, so the mark cannot be left behind.
    let response = next.run(request).await;
    peer.set_awaits_response(false);
    response
}

/// A request's body, which removes the mark while the handler waits for the client.
struct TrackedBody {
    body: Body,
    peer: Peer,
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        self.peer.set_awaits_response(frame.is_ready());
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
