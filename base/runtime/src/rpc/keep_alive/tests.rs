//! A real client and a real server with the product's settings, on a simulated line and in simulated time.

use super::{KeepAliveStream, TransferProgress};
use crate::rpc::{Channel, Routes, channel, serve};
use axum::body::{Body, to_bytes};
use axum::http::Request;
use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

const VALUE_BYTES: usize = 2 << 20;
/// A value needs about 50 seconds.
const SLOW: Duration = Duration::from_millis(100);
const FAST: Duration = Duration::ZERO;
/// With the small buffer, writes block. The large buffer takes a whole value.
const BUFFERS: [usize; 2] = [4 << 10, 8 << 20];

struct Line {
    channel: Channel,
    progress: TransferProgress,
    frozen: CancellationToken,
    /// It ends when the server closes its connection, or when the line freezes.
    downstream: JoinHandle<(ReadHalf<DuplexStream>, WriteHalf<DuplexStream>)>,
}

impl Line {
    /// The line passes up to 4,000 bytes at a time, each time followed by `pause`.
    fn new(buffer_bytes: usize, pause: Duration, is_patient: bool) -> Self {
        let ((client, near), (far, server)) = (duplex(buffer_bytes), duplex(buffer_bytes));
        let ((from_client, to_client), (from_server, to_server)) = (split(near), split(far));
        let (frozen, progress) = (CancellationToken::new(), TransferProgress::default());
        let upstream = pump(from_client, to_server, pause, frozen.clone());
        tokio::spawn(async move {
            let _still_open = upstream.await;
            std::future::pending::<()>().await;
        });
        let downstream = tokio::spawn(pump(from_server, to_client, pause, frozen.clone()));

        let answer = async |request: Request<Body>| {
            let len = request.uri().path()[1..].parse().expect("a length");
            to_bytes(request.into_body(), usize::MAX).await.map(|_| message(len)).unwrap_or_default()
        };
        let routes = Routes::from(axum::Router::new().fallback(answer));
        let accepted = stream::iter([Ok::<_, io::Error>(KeepAliveStream::server(server, serve::PINGS))]);
        tokio::spawn(
            serve::builder().add_routes(routes).serve_with_incoming(accepted.chain(stream::pending())),
        );

        let endpoint = channel::endpoint("server:1", None).expect("an address").0;
        let channel = if is_patient {
            let mut client = Some(KeepAliveStream::client(client, channel::PINGS, progress.clone()));
            let connect = tower::service_fn(move |_| once(&mut client));
            endpoint.keep_alive_timeout(super::HYPER_PING_TIMEOUT).connect_with_connector_lazy(connect)
        } else {
            let mut client = Some(client);
            endpoint.connect_with_connector_lazy(tower::service_fn(move |_| once(&mut client)))
        };
        Self { channel, progress, frozen, downstream }
    }

    /// Returns the unread response.
    async fn send(&self, request_bytes: usize, response_bytes: usize) -> Option<Body> {
        let body = tonic::body::Body::new(Body::from(message(request_bytes)));
        let request = Request::post(format!("/{response_bytes}")).body(body).expect("a request");
        Some(Body::new(self.channel.clone().oneshot(request).await.ok()?.into_body()))
    }

    async fn succeeds(&self, request_bytes: usize, response_bytes: usize) -> bool {
        let Some(body) = self.send(request_bytes, response_bytes).await else { return false };
        to_bytes(body, usize::MAX).await.is_ok_and(|bytes| bytes == message(response_bytes))
    }
}

fn message(len: usize) -> Bytes {
    [&[0][..], &(len as u32).to_be_bytes(), &vec![7; len]].concat().into()
}

fn once<S>(stream: &mut Option<S>) -> std::future::Ready<io::Result<TokioIo<S>>> {
    std::future::ready(stream.take().map(TokioIo::new).ok_or(io::ErrorKind::ConnectionRefused.into()))
}

async fn pump(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    pause: Duration,
    frozen: CancellationToken,
) -> (ReadHalf<DuplexStream>, WriteHalf<DuplexStream>) {
    let copy = async {
        let mut chunk = [0; 4000];
        while let Ok(len @ 1..) = from.read(&mut chunk).await {
            let _closed = to.write_all(&chunk[..len]).await;
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    };
    frozen.run_until_cancelled(copy).await;
    (from, to)
}

#[tokio::test(start_paused = true)]
async fn a_slow_transfer_outlasts_the_pings_of_both_ends_and_shows_its_progress() {
    for buffer_bytes in BUFFERS {
        let line = Line::new(buffer_bytes, SLOW, true);
        assert!(line.succeeds(0, 0).await);
        for (up, down) in [(VALUE_BYTES, 0), (0, VALUE_BYTES)] {
            let progress_stops = async {
                sleep(Duration::from_secs(1)).await;
                while line.progress.latest().is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
                    sleep(Duration::from_millis(100)).await;
                }
            };
            tokio::select! {
                succeeded = line.succeeds(up, down) => assert!(succeeded, "{buffer_bytes} {up} {down}"),
                () = progress_stops => panic!("no progress: {buffer_bytes} {up} {down}"),
            }
            assert!(line.succeeds(0, 0).await, "the connection has ended: {buffer_bytes} {up} {down}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn receipts_count_while_a_write_is_blocked() {
    // Nothing reads during this write, as when h2 has a ping to send.
    let (client, mut far) = duplex(1 << 10);
    let mut client = KeepAliveStream::client(client, channel::PINGS, TransferProgress::default());
    let acknowledge = async {
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            far.write_all(super::RECEIPT_FRAME).await.expect("written");
        }
        far.read_exact(&mut [0; 2 << 10]).await.expect("read");
    };
    tokio::join!(client.write_all(&[0; 2 << 10]), acknowledge).0.expect("the peer is alive");
    let mut receipts = vec![1; 30 * super::RECEIPT_FRAME.len()];
    client.read_exact(&mut receipts).await.expect("read");
    assert_eq!(receipts, super::RECEIPT_FRAME.repeat(30));
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_channel_keeps_its_fixed_ping_timeout() {
    for (up, down) in [(VALUE_BYTES, 0), (0, VALUE_BYTES)] {
        let line = Line::new(8 << 20, SLOW, false);
        assert!(line.succeeds(0, 0).await);
        assert!(!(line.succeeds(up, down).await && line.succeeds(0, 0).await), "{up} {down}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_line_shows_no_progress_and_survives_idleness_and_a_slow_reader() {
    let line = Line::new(8 << 20, FAST, true);
    assert!(line.succeeds(VALUE_BYTES, VALUE_BYTES).await);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(line.progress.latest(), None);
    // hyper sends no pings while its caller takes buffered frames, so the line is silent.
    let mut frames = line.send(0, VALUE_BYTES).await.expect("a response").into_data_stream();
    while let Some(frame) = frames.next().await {
        frame.expect("the connection is open");
        sleep(Duration::from_secs(1)).await;
    }
    assert!(line.succeeds(0, 0).await);
}

#[tokio::test(start_paused = true)]
async fn a_client_gives_up_a_frozen_server_after_four_seconds() {
    for buffer_bytes in BUFFERS {
        for (up, down) in [(VALUE_BYTES, 0), (0, VALUE_BYTES)] {
            let line = Line::new(buffer_bytes, SLOW, true);
            let freeze = async {
                sleep(Duration::from_secs(20)).await;
                line.frozen.cancel();
                Instant::now()
            };
            let (succeeded, frozen_at) = tokio::join!(line.succeeds(up, down), freeze);
            let waited = frozen_at.elapsed();
            assert!(
                !succeeded && (3500..=4100).contains(&waited.as_millis()),
                "{buffer_bytes} {up}: {waited:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_gives_up_a_frozen_client_within_fifteen_seconds() {
    for is_patient in [false, true] {
        for (buffer_bytes, down) in [(4 << 10, 0), (4 << 10, VALUE_BYTES), (8 << 20, VALUE_BYTES)] {
            let line = Line::new(buffer_bytes, SLOW, is_patient);
            let _response = line.send(0, down).await.expect("a response");
            line.frozen.cancel();
            let (mut from_server, _still_open) = line.downstream.await.expect("it ends");
            sleep(Duration::from_millis(15_100)).await;
            let began = Instant::now();
            from_server.read_to_end(&mut Vec::new()).await.expect("closed");
            assert_eq!(began.elapsed(), Duration::ZERO, "{is_patient} {buffer_bytes} {down}");
        }
    }
}
