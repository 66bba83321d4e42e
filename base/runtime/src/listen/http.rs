//! HTTP/1.1 on a listener, with bounds on time and memory for peers that nobody knows yet.

use super::unread::Explained;
use super::{Connection, Listener, in_progress};
use crate::{RuntimeError, Shutdown};
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures::future::BoxFuture;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;

/// For the head of a request, from the moment it is waited for: an idle connection ends by it too. More than
/// load balancers keep one (60 s), so that it is they who close it.
const HEAD_WITHIN: Duration = Duration::from_secs(75);
/// An address has up to 64 KiB; headers come on top. So much a peer can make us hold without a token.
pub(super) const HEAD_BYTES_MAX: usize = 96 << 10;
/// Idle connections do not hold up the end.
const DRAIN: Duration = Duration::from_secs(1);

/// Serves until the end begins; calls under way have a moment more. Each call has its `Peer` in its
/// extensions.
pub fn serve(
    mut listener: Listener,
    router: Router,
    shutdown: Shutdown,
) -> BoxFuture<'static, Result<(), RuntimeError>> {
    Box::pin(async move {
        let mut connections = JoinSet::new();
        loop {
            let busy = !connections.is_empty();
            tokio::select! {
                connection = listener.accept() => {
                    connections.spawn(answer(connection, router.clone(), shutdown.clone()));
                }
                Some(_ended) = connections.join_next(), if busy => {}
                () = shutdown.begun() => break,
            }
        }
        drop(listener);
        let all = async { while connections.join_next().await.is_some() {} };
        let _late_ones_are_cut = tokio::time::timeout(DRAIN.min(shutdown.remaining()), all).await;
        Ok(())
    })
}

async fn answer(connection: Connection, router: Router, shutdown: Shutdown) {
    let peer = connection.peer().clone();
    let router = router.layer(from_fn_with_state(peer.clone(), in_progress::track)).layer(Extension(peer));
    serve_connection(connection, router, shutdown).await;
}

/// Serves one connection, whoever accepted it, until it is over; when the end begins, what is under way is
/// answered first.
pub async fn serve_connection(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    shutdown: Shutdown,
) {
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_WITHIN).max_buf_size(HEAD_BYTES_MAX);
    let connection = TokioIo::new(Explained::new(connection));
    let serving = builder.serve_connection(connection, TowerToHyperService::new(router.into_service()));
    let mut serving = std::pin::pin!(serving);
    let ended = tokio::select! {
        ended = serving.as_mut() => ended,
        () = shutdown.begun() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(error, "connection ended");
    }
}

/// For a port that asks for no token because only this machine reaches it: a web page that somebody looks at
/// here reaches it too, once its name leads to 127.0.0.1 (DNS rebinding). Such a call names the page's host,
/// and is refused.
pub fn for_this_machine_only(router: Router) -> Router {
    router.layer(from_fn(refuse_other_hosts))
}

async fn refuse_other_hosts(request: Request, next: Next) -> Response {
    if is_for_this_machine(request.headers()) {
        return next.run(request).await;
    }
    (StatusCode::MISDIRECTED_REQUEST, format!("{OTHER_HOST}\n")).into_response()
}

/// What such a call is told.
pub const OTHER_HOST: &str = "without a token, this port accepts only requests addressed to an IP address \
                              or to localhost, and no cross-site requests from web pages; configure a \
                              token to accept other requests";

/// True for a call that no web page's name has led here, and that no page of another site makes.
pub fn is_for_this_machine(headers: &HeaderMap) -> bool {
    // Without a host it is no browser.
    let is_meant = headers.get(header::HOST).is_none_or(|host| host.to_str().is_ok_and(is_this_machine));
    is_meant && !is_of_other_site(headers)
}

/// Such a page cannot read the answer, but it learns whether there is one, and it can ask for much. Browsers say who asks.
/// Following a link is no such call.
fn is_of_other_site(headers: &HeaderMap) -> bool {
    let has_header = |name: &str, value: &str| headers.get(name).is_some_and(|sent| sent == value);
    has_header("sec-fetch-site", "cross-site") && !has_header("sec-fetch-dest", "document")
}

/// An address cannot be made to lead elsewhere, so any is right.
fn is_this_machine(host: &str) -> bool {
    let v6 = host.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let name = v6.map_or_else(|| host.split(':').next().unwrap_or_default(), |(address, _port)| address);
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    name == "localhost" || name.ends_with(".localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn only_names_that_lead_here_whoever_asks_are_this_machine() {
        for here in ["localhost", "LOCALHOST:7381", "127.0.0.1:7381", "[::1]:7381", "a.localhost", "10.0.0.1"]
        {
            assert!(is_this_machine(here), "{here}");
        }
        for elsewhere in
            ["evil.example", "evil.example:7381", "localhost.evil.example", "", ":7381", "127.0.0.1.evil"]
        {
            assert!(!is_this_machine(elsewhere), "{elsewhere}");
        }
    }

    async fn served() -> (std::net::SocketAddr, Shutdown) {
        let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = tcp.local_addr().expect("bound");
        let router = Router::new().fallback(async || "hello");
        let shutdown = Shutdown::new(Duration::from_secs(5));
        tokio::spawn(crate::admin::serve(tcp, router, shutdown.clone()));
        (address, shutdown)
    }

    async fn ask(address: std::net::SocketAddr, request: &str) -> String {
        let mut stream = tokio::net::TcpStream::connect(address).await.expect("connected");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer, and the end");
        answer
    }

    #[tokio::test]
    async fn a_web_page_whose_name_leads_here_reads_nothing() {
        let (address, _shutdown) = served().await;
        let get = |host| format!("GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        let refused = ask(address, &get("evil.example:7381")).await;
        assert!(refused.starts_with("HTTP/1.1 421") && !refused.contains("hello"), "{refused}");
        assert!(ask(address, &get("127.0.0.1:7381")).await.ends_with("hello"));
        let image = get("127.0.0.1:7381\r\nsec-fetch-site: cross-site\r\nsec-fetch-dest: image");
        assert!(ask(address, &image).await.starts_with("HTTP/1.1 421"), "nor does one by its images");
        let link = get("127.0.0.1:7381\r\nsec-fetch-site: cross-site\r\nsec-fetch-dest: document");
        assert!(ask(address, &link).await.ends_with("hello"));
    }

    #[tokio::test]
    async fn a_request_that_cannot_be_read_is_told_why_in_json() {
        let (address, _shutdown) = served().await;
        let long = format!("GET /{} HTTP/1.1\r\nhost: localhost\r\n\r\n", "x".repeat(70_000));
        for (request, status) in [("hello\r\n\r\n", "400"), (long.as_str(), "414")] {
            let answer = ask(address, request).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
            assert!(answer.contains(r#"{"code":"INVALID_ARGUMENT","message":"#), "{answer}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_is_answered_but_a_stalled_body_is_cut_off() {
        let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = tcp.local_addr().expect("bound");
        let router = Router::new().fallback(async |_body: String| {
            tokio::time::sleep(Duration::from_secs(600)).await;
            "done"
        });
        let listener = Listener::new(tcp, None, crate::listen::Speaks::Http);
        tokio::spawn(serve(listener, router, Shutdown::new(Duration::from_secs(5))));
        let post = |body| format!("POST / HTTP/1.1\r\nconnection: close\r\ncontent-length: 4\r\n\r\n{body}");
        let answer = ask(address, &post("full")).await;
        assert!(answer.ends_with("done"), "{answer}");
        let answer = ask(address, &post("fu")).await;
        assert!(!answer.contains("done"), "{answer}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_head_that_never_ends_and_a_connection_that_is_not_used_are_closed() {
        let (address, shutdown) = served().await;
        for begun in ["GET / HTTP/1.1\r\nx: ", "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n"] {
            // It returns, so the other side has closed.
            let _answer = ask(address, begun).await;
        }
        shutdown.begin();
    }
}
