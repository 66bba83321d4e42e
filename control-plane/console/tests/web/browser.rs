//! A console with its simulated cluster, and the requests that a browser would send to it.

use super::cluster::{Client, Cluster, START_MS};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Request};
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;
use undb_console::usage::Usage;
use undb_console::web::{self, AdminCalls, Connect, Settings};
use undb_proto::v1;

pub const HOST: (&str, &str) = ("host", "localhost:7383");
pub const ORIGIN: (&str, &str) = ("origin", "http://localhost:7383");

pub struct Console {
    pub cluster: Arc<Mutex<Cluster>>,
    pub usage: Usage,
    router: Router,
}

pub struct Response {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
}

impl Response {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("ASCII"))
    }

    #[track_caller]
    pub fn assert_has(&self, status: u16, texts: &[&str]) {
        assert_eq!(self.status, status, "{}", self.body);
        for text in texts {
            assert!(self.body.contains(text), "`{text}` is missing from {}", self.body);
        }
    }
}

pub fn encoded(text: &str) -> String {
    text.bytes()
        .map(|byte| {
            if byte.is_ascii_alphanumeric() || byte == b'-' {
                char::from(byte).into()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

pub fn as_json(path: &str) -> String {
    format!("{path}{}format=json", if path.contains('?') { '&' } else { '?' })
}

/// Returns the address of every page, with `table` (whose id is 1) and `store_cluster` as the subjects.
pub fn pages(table: &str, store_cluster: &str) -> Vec<String> {
    let (table, store_cluster) = (encoded(table), encoded(store_cluster));
    let all = format!(
        "/ /storeclusters /storeclusters/{store_cluster} /stores /stores/1 /tables /tables/{table} /heatmap \
         /heatmap?table={table} /shards /shards?table={table} /shards?store=1 /shards/1000 /shards?id=1000 \
         /shards/1000?table={table} /links /forecasts /plans /plans/plan-1 /activity /activity?view=migrations /activity?view=moves \
         /activity?view=leases /activity?view=audit /requests /requests?view=tables /processes /events /backups \
         /tenants /keys?table={table}"
    );
    all.split(' ').map(str::to_owned).collect()
}

impl Console {
    /// Returns a console that has sampled the cluster once.
    pub async fn new(cluster: Cluster, requires_login: bool) -> Self {
        let sample = cluster.sample(START_MS);
        Self::with_history(cluster, requires_login, vec![sample]).await
    }

    pub async fn with_history(
        cluster: Cluster,
        requires_login: bool,
        samples: Vec<v1::ReadUsageResponse>,
    ) -> Self {
        let usage = Usage::generated(Duration::from_secs(60), samples).await;
        let cluster = Arc::new(Mutex::new(cluster));
        let shared = cluster.clone();
        let connect: Connect = Arc::new(move |token: Option<&str>| {
            Ok(Arc::new(Client { cluster: shared.clone(), token: token.map(str::to_owned) })
                as Arc<dyn AdminCalls>)
        });
        let settings = Settings { sdk: undb_sdk::Options::new([""; 0]), requires_login, is_https: false };
        Self { router: web::router_with(&settings, usage.clone(), connect), cluster, usage }
    }

    /// Sends a POST if there is a form, and otherwise a GET.
    pub async fn send(&self, path: &str, headers: &[(&str, &str)], form: Option<&str>) -> Response {
        let request = Request::builder().uri(path).method(if form.is_some() { "POST" } else { "GET" });
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(Body::from(form.unwrap_or_default().to_owned())).expect("a valid request");
        let (head, body) = self.router.clone().oneshot(request).await.expect("infallible").into_parts();
        let body =
            String::from_utf8(to_bytes(body, usize::MAX).await.expect("a body").into()).expect("UTF-8");
        Response { status: head.status.as_u16(), headers: head.headers, body }
    }

    pub async fn get(&self, path: &str, cookie: &str) -> Response {
        self.send(path, &[HOST, ("cookie", cookie)], None).await
    }

    pub async fn json(&self, path: &str, cookie: &str) -> Value {
        let response = self.get(&as_json(path), cookie).await;
        response.assert_has(200, &[]);
        serde_json::from_str(&response.body).expect("JSON")
    }

    /// Returns the session's cookie.
    pub async fn log_in(&self, token: &str) -> String {
        let response = self.send("/login", &[HOST, ORIGIN], Some(&format!("token={token}"))).await;
        response.assert_has(303, &[]);
        response.header("set-cookie").split(';').next().expect("a cookie").to_owned()
    }
}
