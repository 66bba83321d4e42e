//! S3 servers that differ from MinIO, played by a small server on loopback.

use super::endpoint_of_bucket;
use crate::Place;
use crate::format::{Done, Head};
use axum::body::Bytes;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::IntoResponse;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

const ID: &str = "20260101-000000-00000000";

#[derive(Clone, Copy, PartialEq)]
enum Server {
    Ordinary,
    HasObjectLock,
    RejectsChecksums,
    IgnoresPreconditions,
    NeverAnswers,
}

type Objects = Arc<Mutex<HashMap<String, Bytes>>>;

async fn start(server: Server, more: &[(&str, &str)]) -> (Place, Objects) {
    let objects = Objects::default();
    let stored = objects.clone();
    let handle = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| async move {
        if server == Server::NeverAnswers {
            std::future::pending::<()>().await;
        }
        let found = stored.lock().get(uri.path()).cloned();
        let about = [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
        if method != Method::PUT {
            return found.map_or(StatusCode::NOT_FOUND.into_response(), |body| (about, body).into_response());
        }
        let refusing = match headers.contains_key("x-amz-checksum-sha256") {
            true => Server::RejectsChecksums,
            false => Server::HasObjectLock,
        };
        if server == refusing {
            return (StatusCode::BAD_REQUEST, "<Error><Code>InvalidRequest</Code></Error>").into_response();
        }
        if found.is_some() && headers.contains_key("if-none-match") && server != Server::IgnoresPreconditions
        {
            return StatusCode::PRECONDITION_FAILED.into_response();
        }
        stored.lock().insert(uri.path().into(), body);
        about.into_response()
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handle)).into_future());
    let usual = [
        ("AWS_ENDPOINT", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let variables: Vec<_> = usual.iter().chain(more).map(|(k, v)| (k.to_string(), v.to_string())).collect();
    (Place::open_with("s3://bucket/undb", &variables).expect("it opens"), objects)
}

fn head() -> Head {
    Head { id: ID.into(), ..Head::default() }
}

#[tokio::test]
async fn uploads_have_a_checksum_exactly_where_the_server_demands_one() {
    for server in [Server::HasObjectLock, Server::RejectsChecksums] {
        let (place, objects) = start(server, &[]).await;
        place.write_head(&head()).await.expect("the head is written");
        place.mark(&"mark".into()).await.expect("so is the next file");
        assert_eq!(objects.lock().len(), 2);
        assert!(objects.lock().contains_key(&format!("/bucket/undb/{ID}/head")));
    }
}

#[tokio::test]
async fn a_server_that_ignores_preconditions_is_detected_and_keeps_the_first_end() {
    for server in [Server::Ordinary, Server::HasObjectLock, Server::IgnoresPreconditions] {
        let (place, objects) = start(server, &[]).await;
        place.write_head(&head()).await.expect("written");
        assert_eq!(place.ignores_preconditions(ID).await, server == Server::IgnoresPreconditions);
        place.write_done(&head(), &Done::default()).await.expect("written");
        let before = objects.lock().clone();
        let second = Done { gone: vec!["table".into()], ..Done::default() };
        place.write_done(&head(), &second).await.expect("it is not an error");
        assert_eq!(*objects.lock(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_may_take_ten_minutes_and_a_timeout_names_its_variable() {
    let (place, _) = start(Server::NeverAnswers, &[("AWS_CONNECT_TIMEOUT", "1h")]).await;
    let began = tokio::time::Instant::now();
    let error = place.mark(&"mark".into()).await.expect_err("no answer").to_string();
    assert!(error.contains("AWS_TIMEOUT"), "{error}");
    assert!(began.elapsed().as_secs() >= 600, "on the simulated clock: {:?}", began.elapsed());
}

#[test]
fn a_virtual_hosted_endpoint_names_the_bucket_once() {
    let of = |endpoint| endpoint_of_bucket(endpoint, "backups");
    assert_eq!(of("https://s3.example:9000").as_deref(), Ok("https://backups.s3.example:9000"));
    assert_eq!(of("https://backups2.example/").as_deref(), Ok("https://backups.backups2.example"));
    for named in ["https://backups.s3.example", "http://127.0.0.1:9000/backups", "http://backups"] {
        assert_eq!(of(named).as_deref(), Ok(named));
    }
    let variables = [("AWS_ENDPOINT", "http://127.0.0.1:9"), ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "TRUE")];
    let variables = variables.map(|(name, value)| (name.to_string(), value.to_string()));
    let refused = Place::open_with("s3://backups/undb", &variables).expect_err("an address has no subdomain");
    assert!(refused.to_string().contains("unset AWS_VIRTUAL_HOSTED_STYLE_REQUEST"), "{refused}");
}
