//! What an operator's tools ask a process: /metrics, /healthz, /readyz.
//!
//! healthz: the process runs. readyz: every named check passes, else 503 with one line a check that
//! says why. The body is text, for people first.
//!
//! Nobody needs a token for them. Invariant: however many ask, a page that costs something is made by one thread
//! at a time, a few times a second, and never by those that serve.

use crate::listen::{Listener, Speaks, http};
use crate::{RuntimeError, Shutdown};
use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::Instant;

pub use crate::recorder::{Metrics, install_metrics};

/// Long, and scraped every few seconds at most.
const METRICS_FRESH_FOR: Duration = Duration::from_secs(1);
/// Probes and tests look for changes.
const PAGE_FRESH_FOR: Duration = Duration::from_millis(250);
const TEXT: &str = "text/plain; charset=utf-8";

type Check = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Named readiness checks. Clones share them.
#[derive(Clone, Default)]
pub struct Readiness {
    // Leaf lock; checks run outside it.
    checks: Arc<Mutex<BTreeMap<String, Check>>>,
}

impl std::fmt::Debug for Readiness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.checks.lock().keys()).finish()
    }
}

impl Readiness {
    /// Adds or replaces a check: `Err` carries why not, in a person's words. It must be quick.
    pub fn register(
        &self,
        name: impl Into<String>,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.checks.lock().insert(name.into(), Arc::new(check));
    }

    /// The checks that do not pass, with their reasons.
    pub fn not_ready(&self) -> Vec<(String, String)> {
        self.report().into_iter().filter_map(|(name, result)| Some((name, result.err()?))).collect()
    }

    /// All checks as one: `Err` has the reason of the first that does not pass.
    pub fn check(&self) -> Result<(), String> {
        self.report().into_iter().try_for_each(|(_, result)| result)
    }

    fn report(&self) -> Vec<(String, Result<(), String>)> {
        let checks: Vec<(String, Check)> =
            self.checks.lock().iter().map(|(name, check)| (name.clone(), check.clone())).collect();
        checks.into_iter().map(|(name, check)| (name, check())).collect()
    }

    fn page(&self) -> (StatusCode, String) {
        let report = self.report();
        let ready = report.iter().all(|(_, result)| result.is_ok());
        let lines = report.iter().map(|(name, result)| match result {
            Ok(()) => format!("ok     {name}\n"),
            Err(reason) => format!("not ok {name}: {reason}\n"),
        });
        let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let head = if ready { "ready\n" } else { "not ready\n" };
        (status, std::iter::once(head.to_owned()).chain(lines).collect())
    }
}

/// A text that costs something to make; all who ask while it is fresh get the same. Clones share it.
#[derive(Clone)]
struct Page {
    make: Arc<dyn Fn() -> (StatusCode, String) + Send + Sync>,
    content_type: &'static str,
    fresh_for: Duration,
    /// Held while it is made.
    made: Arc<tokio::sync::Mutex<Option<(Instant, StatusCode, Bytes)>>>,
}

impl Page {
    fn new(
        content_type: &'static str,
        fresh_for: Duration,
        make: impl Fn() -> (StatusCode, String) + Send + Sync + 'static,
    ) -> Self {
        Self { make: Arc::new(make), content_type, fresh_for, made: Arc::default() }
    }

    async fn answer(self) -> Response {
        let (status, text) = self.text().await;
        // One a connection: who sends a thousand requests at once is not sent a thousand pages.
        let headers = [(header::CONTENT_TYPE, self.content_type), (header::CONNECTION, "close")];
        (status, headers, text).into_response()
    }

    async fn text(&self) -> (StatusCode, Bytes) {
        let mut made = self.made.clone().lock_owned().await;
        if let Some((at, status, text)) = &*made
            && at.elapsed() < self.fresh_for
        {
            return (*status, text.clone());
        }
        let make = self.make.clone();
        // IMPORTANT: the lock goes along, or callers that hang up at once would each begin another one.
        let making = tokio::task::spawn_blocking(move || {
            let (status, text) = make();
            let text = Bytes::from(text);
            *made = Some((Instant::now(), status, text.clone()));
            (status, text)
        });
        let broken = Bytes::from_static(b"cannot generate this page; see the log for the cause\n");
        making.await.unwrap_or((StatusCode::INTERNAL_SERVER_ERROR, broken))
    }
}

/// Pages of JSON that a role adds once it runs. Read only, and about the process alone. Clones share them.
#[derive(Clone, Default)]
pub struct Pages {
    // Leaf lock; pages are made outside it.
    pages: Arc<Mutex<BTreeMap<String, Page>>>,
}

impl Pages {
    /// Adds or replaces the page at a path that begins with `/`.
    pub fn register(&self, path: impl Into<String>, page: impl Fn() -> String + Send + Sync + 'static) {
        let page = Page::new("application/json", PAGE_FRESH_FOR, move || (StatusCode::OK, page()));
        self.pages.lock().insert(path.into(), page);
    }

    async fn answer(&self, path: &str) -> Response {
        let page = self.pages.lock().get(path).cloned();
        match page {
            Some(page) => page.answer().await,
            None => (StatusCode::NOT_FOUND, "there is no such page\n").into_response(),
        }
    }
}

/// The three endpoints, and the pages that a role adds.
pub fn router_with(readiness: Readiness, pages: Pages) -> Router {
    let page = move |uri: axum::http::Uri| async move { pages.answer(uri.path()).await };
    router(readiness).fallback(get(page))
}

/// The three endpoints of an admin port.
pub fn router(readiness: Readiness) -> Router {
    let metrics = install_metrics();
    let metrics = Page::new(TEXT, METRICS_FRESH_FOR, move || {
        let mut page = metrics.render();
        crate::process::render(&mut page);
        (StatusCode::OK, page)
    });
    probes(readiness).route("/metrics", get(move || metrics.answer()))
}

/// Returns /healthz and /readyz, for a port that clients reach. Metrics name tables and tenants, so they are left out.
pub fn probes(readiness: Readiness) -> Router {
    let ready = Page::new(TEXT, PAGE_FRESH_FOR, move || readiness.page());
    Router::new().route("/healthz", get(|| async { "ok\n" })).route("/readyz", get(move || ready.answer()))
}

/// Serves HTTP until the end begins; calls under way have a moment more. Where only this machine reaches it,
/// web pages do not.
pub async fn serve(listener: TcpListener, router: Router, shutdown: Shutdown) -> Result<(), RuntimeError> {
    let local = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
    let router = if local { http::for_this_machine_only(router) } else { router };
    http::serve(Listener::new(listener, None, Speaks::Http), router, shutdown).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tower::ServiceExt;

    #[test]
    fn every_histogram_has_buckets_for_its_unit() {
        let handle = install_metrics();
        for (name, bound) in
            [("test_batch_commands", "64"), ("test_call_seconds", "0.25"), ("test_call_bytes", "4096")]
        {
            metrics::histogram!(name).record(1.0);
            let page = handle.render();
            assert!(page.contains(&format!("# TYPE {name} histogram")), "{page}");
            assert!(page.contains(&format!("{name}_bucket{{le=\"{bound}\"}}")), "{page}");
        }
    }

    async fn ask(router: &Router, path: &str) -> (StatusCode, String) {
        let request = axum::http::Request::get(path).body(axum::body::Body::empty()).expect("request");
        let response = router.clone().oneshot(request).await.expect("infallible");
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("body");
        (status, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test]
    async fn a_page_is_there_once_its_role_has_added_it() {
        let pages = Pages::default();
        let router = router_with(Readiness::default(), pages.clone());
        assert_eq!(ask(&router, "/replicas").await.0, StatusCode::NOT_FOUND);
        pages.register("/replicas", || "[]".into());
        assert_eq!(ask(&router, "/replicas").await, (StatusCode::OK, "[]".into()));
        assert_eq!(ask(&router, "/healthz").await.0, StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_is_made_once_however_many_ask_and_hang_up() {
        let (go, wait) = std::sync::mpsc::channel::<()>();
        let (wait, times) = (Mutex::new(wait), Arc::new(AtomicU32::new(0)));
        let pages = Pages::default();
        let counted = times.clone();
        pages.register("/replicas", move || {
            let time = counted.fetch_add(1, Ordering::Relaxed) + 1;
            let _ended = wait.lock().recv();
            time.to_string()
        });
        let router = router_with(Readiness::default(), pages);
        for _ in 0..100 {
            let mut hangs_up = std::pin::pin!(ask(&router, "/replicas"));
            assert!(futures::poll!(hangs_up.as_mut()).is_pending());
        }
        drop(go);
        let answers = futures::future::join_all((0..100).map(|_| ask(&router, "/replicas"))).await;
        assert!(answers.iter().all(|(_, text)| text == "1"));
        tokio::time::advance(PAGE_FRESH_FOR).await;
        assert_eq!(ask(&router, "/replicas").await.1, "2");
    }

    #[tokio::test(start_paused = true)]
    async fn readyz_names_each_check_and_its_reason() {
        let readiness = Readiness::default();
        readiness.register("log", || Ok(()));
        readiness.register("shards", || Err("2 of 3 are caught up".into()));
        let router = router(readiness.clone());
        let (status, body) = ask(&router, "/readyz").await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(body, "not ready\nok     log\nnot ok shards: 2 of 3 are caught up\n");
        assert_eq!(readiness.not_ready().len(), 1);
        readiness.register("shards", || Ok(()));
        tokio::time::advance(PAGE_FRESH_FOR).await;
        assert_eq!(ask(&router, "/readyz").await.0, StatusCode::OK);
        assert_eq!(ask(&router, "/healthz").await.0, StatusCode::OK);
    }

    #[tokio::test]
    async fn metrics_are_rendered_from_the_one_recorder() {
        let router = router(Readiness::default());
        metrics::counter!("undb_runtime_test_total").increment(3);
        let (status, body) = ask(&router, "/metrics").await;
        assert_eq!(status, StatusCode::OK);
        assert!(body.contains("undb_runtime_test_total 3"), "{body}");
    }
}
