//! Whose token of a ServiceAccount this is, by the word of Kubernetes: TokenReview.
//!
//! One HTTP/2 request over the kind of channel that all our calls use. Answers are kept for a while, so that the API server
//! is asked about once a minute for each token, however many tables it opens.

use super::config::KubernetesConfig;
use crate::ServerError;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use undb_runtime::rpc::{self, Channel};
use undb_runtime::{Tls, TlsFiles, Unlogged};

const PATH: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const WITHIN: Duration = Duration::from_secs(4);
const AT_ONCE_MAX: usize = 8;
/// Of first reviews from one address, under way or waiting for a place: a stranger waits behind itself.
const OF_ONE_MAX: usize = 2;
const ANSWER_BYTES_MAX: usize = 256 << 10;
const KEPT_MAX: usize = 50_000;
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// While the API server does not answer its last yes holds so long: applications do not depend on it.
const KEPT_FOR: Duration = Duration::from_secs(6 * 3600);
/// A no keeps its place among those under way so long: that bounds what strangers can make us ask.
const NO_TAKES: Duration = Duration::from_millis(200);

pub(crate) struct Reviewer {
    channel: Channel,
    token_file: PathBuf,
    audience: String,
    under_way: Semaphore,
    /// For tokens that had a yes. Else strangers could keep the no away, and the yes would hold for hours.
    under_way_again: Semaphore,
    // Leaf lock. Of the addresses that wait for a first review.
    turns: Mutex<HashMap<Option<IpAddr>, Weak<Semaphore>>>,
    // Leaf lock. By the hash of the token.
    kept: Mutex<HashMap<Bytes, Yes>>,
}

#[derive(Clone)]
struct Yes {
    subject: String,
    said: Instant,
    asked: Instant,
}

impl Reviewer {
    pub fn open(config: &KubernetesConfig) -> Result<Self, ServerError> {
        let tls = Tls::open(TlsFiles { ca_file: config.ca_file.clone(), cert_file: None, key_file: None })?;
        Ok(Self::over(rpc::channel_over(&config.address()?, Some(&tls))?, config))
    }

    fn over(channel: Channel, config: &KubernetesConfig) -> Self {
        let (token_file, audience) = (config.token_file.clone(), config.audience.clone());
        let (under_way, under_way_again) = (Semaphore::new(AT_ONCE_MAX), Semaphore::new(AT_ONCE_MAX));
        Self {
            channel,
            token_file,
            audience,
            under_way,
            under_way_again,
            turns: Mutex::default(),
            kept: Mutex::default(),
        }
    }

    /// `sa:NAMESPACE/NAME`; none: the token does not count. `Err`: why nobody knows.
    pub async fn subject(
        self: &Arc<Self>,
        token: &str,
        from: Option<IpAddr>,
    ) -> Result<Option<String>, String> {
        let (hash, now) = (undb_access::token_hash(token), Instant::now());
        let last = self.last_yes(&hash, now);
        if let Some(yes) = last.as_ref().filter(|yes| now - yes.asked < ASK_AGAIN_AFTER) {
            return Ok(Some(yes.subject.clone()));
        }
        let (reviewer, token) = (self.clone(), token.to_owned());
        let turns = last.is_none().then(|| self.turns_of(from));
        // Detached: it ends within WITHIN. Clients hang up sooner, and their next call finds what came of it.
        let asked = tokio::spawn(async move { reviewer.ask(&token, turns.as_deref()).await });
        asked.await.map_err(|error| error.to_string())?
    }

    fn turns_of(&self, from: Option<IpAddr>) -> Arc<Semaphore> {
        let mut all = self.turns.lock();
        all.get(&from).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(Semaphore::new(OF_ONE_MAX));
            all.retain(|_, turns| turns.strong_count() > 0);
            all.insert(from, Arc::downgrade(&turns));
            turns
        })
    }

    fn last_yes(&self, hash: &Bytes, now: Instant) -> Option<Yes> {
        self.kept.lock().get(hash).filter(|yes| now - yes.said < KEPT_FOR).cloned()
    }

    /// `turns`: those of its address; none: the token has had a yes.
    async fn ask(&self, token: &str, turns: Option<&Semaphore>) -> Result<Option<String>, String> {
        static UNLOGGED: Unlogged = Unlogged::new();
        let answer = tokio::time::timeout(WITHIN, self.review(token, turns)).await;
        let (hash, now) = (undb_access::token_hash(token), Instant::now());
        let answer = answer.unwrap_or_else(|_| Err("no answer in time".into()));
        let outcome =
            answer.as_ref().map_or("failed", |yes| if yes.is_some() { "accepted" } else { "refused" });
        metrics::counter!("undb_access_token_reviews_total", "outcome" => outcome).increment(1);
        let yes = match answer {
            Ok(subject) => subject.map(|subject| Yes { subject, said: now, asked: now }),
            Err(problem) => {
                if let Some(count) = UNLOGGED.due() {
                    tracing::warn!(count, problem, "Kubernetes TokenReview failed");
                }
                let unknown = || format!("Kubernetes could not verify the token: {problem}");
                // IMPORTANT: as it is now. Another call may have heard a no meanwhile.
                Some(Yes { asked: now, ..self.last_yes(&hash, now).ok_or_else(unknown)? })
            }
        };
        self.keep(hash, yes.clone(), now);
        Ok(yes.map(|yes| yes.subject))
    }

    fn keep(&self, hash: Bytes, yes: Option<Yes>, now: Instant) {
        let mut kept = self.kept.lock();
        kept.remove(&hash);
        if kept.len() >= KEPT_MAX {
            kept.retain(|_, yes| now - yes.asked < ASK_AGAIN_AFTER);
        }
        if let Some(yes) = yes.filter(|_| kept.len() < KEPT_MAX) {
            kept.insert(hash, yes);
        }
    }

    async fn review(&self, token: &str, turns: Option<&Semaphore>) -> Result<Option<String>, String> {
        let (places, turn) = match turns {
            Some(turns) => (&self.under_way, Some(turns.acquire().await.map_err(|e| e.to_string())?)),
            None => (&self.under_way_again, None),
        };
        let _place = places.acquire().await.map_err(|e| e.to_string())?;
        let review = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
            "spec": {"token": token, "audiences": [self.audience]},
        });
        let subject = subject_in(&self.post(review.to_string()).await?, &self.audience);
        if subject.is_none() && turn.is_some() {
            tokio::time::sleep(NO_TAKES).await;
        }
        Ok(subject)
    }

    async fn post(&self, body: String) -> Result<Value, String> {
        // Each time: the kubelet replaces it.
        let own = tokio::fs::read_to_string(&self.token_file).await;
        let own = own.map_err(|error| format!("{}: {error}", self.token_file.display()))?;
        let mut bearer =
            http::HeaderValue::try_from(format!("Bearer {}", own.trim())).map_err(|e| e.to_string())?;
        bearer.set_sensitive(true);
        let request = http::Request::post(PATH)
            .header(http::header::AUTHORIZATION, bearer)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(Body::new(Full::new(Bytes::from(body))))
            .map_err(|e| e.to_string())?;
        let mut channel = self.channel.clone();
        std::future::poll_fn(|context| channel.poll_ready(context)).await.map_err(|e| cause(&e))?;
        let response = channel.call(request).await.map_err(|e| cause(&e))?;
        let status = response.status();
        if !status.is_success() {
            return Err(format!(
                "the API server returned {status}; the ServiceAccount of the access service must be allowed \
                 to create tokenreviews"
            ));
        }
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX)
            .collect()
            .await
            .map_err(|e| e.to_string())?;
        serde_json::from_slice(&body.to_bytes()).map_err(|_| "the API server's response is not JSON".into())
    }
}

/// The outermost error of a channel says only "transport error".
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

fn subject_in(review: &Value, audience: &str) -> Option<String> {
    let status = &review["status"];
    // IMPORTANT: an authenticator that knows no audiences says yes without naming ours.
    let is_for_us = status["audiences"].as_array()?.iter().any(|named| named.as_str() == Some(audience));
    let account = status["user"]["username"].as_str()?.strip_prefix("system:serviceaccount:")?;
    let (namespace, name) = account.split_once(':')?;
    (is_for_us && status["authenticated"].as_bool()?).then(|| format!("sa:{namespace}/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Json;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// An API server that reads a token as `AUDIENCE USERNAME`, and how often it was asked.
    async fn api_server() -> (Channel, Arc<AtomicUsize>) {
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = asked.clone();
        let answer = move |headers: http::HeaderMap, Json(review): Json<Value>| async move {
            counted.fetch_add(1, Ordering::SeqCst);
            if headers["authorization"] != "Bearer of-access"
                || review["spec"]["audiences"] != json!(["undb"])
            {
                return Err(http::StatusCode::FORBIDDEN);
            }
            let said = review["spec"]["token"].as_str().and_then(|token| token.split_once(' '));
            let yes = |(audience, name): (&str, &str)| json!({"authenticated": true, "audiences": [audience], "user": {"username": name}});
            Ok(Json(json!({"status": said.map_or(json!({"error": "invalid"}), yes)})))
        };
        let listener = rpc::bind("127.0.0.1:0", "listen").await.expect("a port");
        let channel = rpc::channel(&listener.local_addr().expect("bound").to_string()).expect("an address");
        let routes = rpc::Routes::from(axum::Router::new().route(PATH, axum::routing::post(answer)));
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        tokio::spawn(tonic::transport::Server::builder().add_routes(routes).serve_with_incoming(incoming));
        (channel, asked)
    }

    #[tokio::test]
    async fn only_a_service_account_for_our_audience_counts_and_a_yes_outlasts_the_api_server() {
        let dir = tempfile::tempdir().expect("temp dir");
        let config = KubernetesConfig { token_file: dir.path().join("token"), ..KubernetesConfig::default() };
        std::fs::write(&config.token_file, "of-access\n").expect("written");
        let (channel, asked) = api_server().await;
        let reviewer = Arc::new(Reviewer::over(channel, &config));
        let (good, app) = ("undb system:serviceaccount:shop:app", Ok(Some("sa:shop/app".to_owned())));
        for _ in 0..3 {
            assert_eq!(reviewer.subject(good, None).await, app);
        }
        assert_eq!(asked.load(Ordering::SeqCst), 1);
        for bad in ["other system:serviceaccount:shop:app", "undb kubernetes-admin", "nonsense"] {
            assert_eq!(reviewer.subject(bad, None).await, Ok(None), "{bad}");
        }
        std::fs::write(&config.token_file, "expired").expect("written");
        reviewer.kept.lock().values_mut().for_each(|yes| yes.asked -= ASK_AGAIN_AFTER);
        assert_eq!((reviewer.subject(good, None).await, asked.load(Ordering::SeqCst)), (app, 5));
        let unknown =
            reviewer.subject("undb system:serviceaccount:shop:new", None).await.expect_err("nobody knows");
        assert!(unknown.contains("403") && unknown.contains("tokenreviews"), "{unknown}");
    }

    #[tokio::test]
    async fn neither_strangers_nor_hanging_up_keep_a_yes_that_has_become_a_no() {
        let dir = tempfile::tempdir().expect("temp dir");
        let config = KubernetesConfig { token_file: dir.path().join("token"), ..KubernetesConfig::default() };
        std::fs::write(&config.token_file, "of-access").expect("written");
        let reviewer = Arc::new(Reviewer::over(api_server().await.0, &config));
        let then = Instant::now() - ASK_AGAIN_AFTER;
        let yes = Yes { subject: "sa:shop/app".into(), said: then, asked: then };
        reviewer.keep(undb_access::token_hash("deleted"), Some(yes), then);
        let _strangers = reviewer.under_way.acquire_many(AT_ONCE_MAX as u32).await.expect("open");
        assert!(futures::FutureExt::now_or_never(reviewer.subject("deleted", None)).is_none());
        let deadline = Instant::now() + Duration::from_secs(30);
        while !reviewer.kept.lock().is_empty() {
            assert!(Instant::now() < deadline, "the yes is still kept");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn a_stranger_does_not_keep_another_address_from_its_first_review() {
        let dir = tempfile::tempdir().expect("temp dir");
        let config = KubernetesConfig { token_file: dir.path().join("token"), ..KubernetesConfig::default() };
        std::fs::write(&config.token_file, "of-access").expect("written");
        let reviewer = Arc::new(Reviewer::over(api_server().await.0, &config));
        let (stranger, app) = (Some([10, 0, 0, 1].into()), Some([10, 0, 0, 2].into()));
        // In one queue they would take many times as long as anybody waits.
        for _ in 0..1000 {
            assert!(futures::FutureExt::now_or_never(reviewer.subject("nonsense", stranger)).is_none());
        }
        let found = reviewer.subject("undb system:serviceaccount:shop:app", app).await;
        assert_eq!(found, Ok(Some("sa:shop/app".to_owned())));
        assert!(reviewer.under_way.available_permits() >= AT_ONCE_MAX - OF_ONE_MAX);
    }
}
