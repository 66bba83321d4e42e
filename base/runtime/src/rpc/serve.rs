//! Listening and serving.

use super::keep_alive::{HYPER_PING_TIMEOUT, KeepAliveStream, Pings};
use super::{CONNECTION_WINDOW_BYTES, Routes, STREAM_WINDOW_BYTES, unfinished};
use crate::listen::{Listener, Speaks};
use crate::{RuntimeError, Shutdown, Tls};
use futures::future::BoxFuture;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tower::util::MapRequestLayer;

pub(super) const PINGS: Pings = Pings { interval: Duration::from_secs(10), timeout: Duration::from_secs(5) };
/// A refused call still takes 2 KiB until its answer has left, and it never leaves for a peer that does not read. Our
/// own callers have a few under way; further ones wait at the caller.
const STREAMS_MAX_PER_CONNECTION: u32 = 100;
/// A frame is held until it is whole, also that of a stranger.
const FRAME_BYTES_MAX: u32 = 32 << 10;
/// How long calls that are under way may still take after the end has begun. Streams that live for
/// ever are cut then; a server that wants to drain them does so before it begins the end here.
const DRAIN: Duration = Duration::from_secs(1);

/// Listens on HOST:PORT; port 0 takes any free one. `what` names the setting in errors, for example
/// `--api` or `listen`.
pub async fn bind(address: &str, what: &str) -> Result<TcpListener, RuntimeError> {
    TcpListener::bind(address).await.map_err(|source| match source.kind() {
        ErrorKind::AddrInUse => RuntimeError::PortInUse { what: what.into(), address: address.into() },
        _ => RuntimeError::Bind { what: what.into(), address: address.into(), source },
    })
}

/// Serves until the end begins; then takes no more calls, and returns when those under way are done
/// or a short time is over.
pub async fn serve(listener: TcpListener, routes: Routes, shutdown: Shutdown) -> Result<(), RuntimeError> {
    serve_over(listener, None, routes, shutdown).await
}

/// The same over TLS, if there is one: then only connections with it reach the services.
pub fn serve_over(
    listener: TcpListener,
    tls: Option<Tls>,
    routes: Routes,
    shutdown: Shutdown,
) -> BoxFuture<'static, Result<(), RuntimeError>> {
    Box::pin(async move {
        unfinished::show_metrics();
        let mut server = builder().layer(MapRequestLayer::new(unfinished::bounded));
        let begun = shutdown.token().cancelled_owned();
        let server = server.add_routes(routes);
        let listener = Listener::new(listener, tls, Speaks::Rpc);
        let incoming = futures::stream::unfold(listener, |mut listener| async move {
            let connection = KeepAliveStream::server(listener.accept().await, PINGS);
            Some((Ok::<_, std::io::Error>(connection), listener))
        });
        let serving = server.serve_with_incoming_shutdown(incoming, begun);
        let drained = async {
            shutdown.begun().await;
            tokio::time::sleep(DRAIN.min(shutdown.remaining())).await;
        };
        tokio::select! {
            result = serving => result.map_err(|e| RuntimeError::Serve(e.to_string())),
            () = drained => Ok(()),
        }
    })
}

/// Its connections must be [`KeepAliveStream`]s, which enforce the ping timeout.
pub(super) fn builder() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX_PER_CONNECTION)
        .http2_keepalive_interval(Some(PINGS.interval))
        .http2_keepalive_timeout(Some(HYPER_PING_TIMEOUT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_taken_port_says_so_and_what_to_do() {
        let first = bind("127.0.0.1:0", "--api").await.expect("a free port");
        let address = first.local_addr().expect("bound").to_string();
        let error = bind(&address, "--api").await.expect_err("taken").to_string();
        assert!(
            error.contains("port is in use") && error.contains("--api") && error.contains(&address),
            "{error}"
        );
    }

    #[tokio::test]
    async fn an_address_that_is_none_is_refused() {
        let error = bind("nonsense", "--api").await.expect_err("no address").to_string();
        assert!(error.contains("--api must be HOST:PORT"), "{error}");
    }

    #[tokio::test]
    async fn a_stranger_may_have_little_under_way() {
        let listener = bind("127.0.0.1:0", "listen").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        tokio::spawn(serve(listener, Routes::default(), Shutdown::new(Duration::from_secs(1))));
        let mut stream = tokio::net::TcpStream::connect(address).await.expect("connected");
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.expect("sent");
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.expect("a frame");
        assert_eq!(head[3], 4, "the server's settings come first");
        let mut settings = vec![0; usize::from(head[2])];
        stream.read_exact(&mut settings).await.expect("settings");
        let setting = |id: u8| {
            let found = settings.chunks(6).find(|setting| setting[..2] == [0, id]).expect("it is set");
            u32::from_be_bytes([found[2], found[3], found[4], found[5]])
        };
        let (streams, frame_bytes) = (setting(3), setting(5));
        assert!(streams <= 100 && frame_bytes <= 64 << 10, "{streams} calls, frames of {frame_bytes} bytes");
    }

    #[tokio::test]
    async fn serving_ends_when_the_end_begins() {
        let listener = bind("127.0.0.1:0", "listen").await.expect("a free port");
        let shutdown = Shutdown::new(Duration::from_secs(1));
        shutdown.begin();
        serve(listener, Routes::default(), shutdown).await.expect("ends well");
    }
}
