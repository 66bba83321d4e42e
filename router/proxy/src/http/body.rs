//! Values that come in and answers that go out. A client may take its time over both, so they count like the commands
//! and the unread answers of Redis clients.

use super::{Refused, bad, problem};
use crate::Failure;
use crate::room::{Incoming, Unwritten, too_slow_for_others};
use axum::body::{Body, BodyDataStream};
use axum::http::StatusCode;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use undb_runtime::listen::Pace;
use undb_sdk::ErrorCode;
use undb_types::VALUE_BYTES_MAX;

/// For a value to come; a large one has a second more for each of its parts of this size.
const WITHIN: Duration = Duration::from_secs(30);
const BYTES_A_SECOND: usize = 64 << 10;
/// Without a byte.
const SILENCE: Duration = Duration::from_secs(30);
/// For other values to be written, when many come at once.
const ROOM_WITHIN: Duration = Duration::from_secs(60);
/// For the rest of a value that is refused.
const REST_WITHIN: Duration = Duration::from_secs(10);

/// All of a value that a client sends.
pub async fn received(body: Body, counted: &mut Incoming) -> Result<Bytes, Refused> {
    let (mut parts, mut value, mut began) = (body.into_data_stream(), BytesMut::new(), Instant::now());
    let mut pace = Pace::begin();
    loop {
        let more = Duration::from_secs((value.len() / BYTES_A_SECOND) as u64);
        let until = (began + WITHIN + more).min(Instant::now() + SILENCE);
        let next = pace.wait(timeout_at(until, parts.next()), || counted.holds_up_others()).await;
        let part = match next.ok_or_else(|| timed_out(&too_slow_for_others()))? {
            Ok(Some(Ok(part))) => part,
            Ok(Some(Err(error))) => {
                return Err(bad(&format!("the value could not be read completely: {error}")));
            }
            Ok(None) => return Ok(value.freeze()),
            Err(_) => return Err(too_slow()),
        };
        if value.len() + part.len() > VALUE_BYTES_MAX {
            drop(value);
            discard(parts).await;
            return Err(too_large());
        }
        value.extend_from_slice(&part);
        pace.received(part.len());
        let waited = Instant::now();
        if timeout(ROOM_WITHIN, counted.grow_to(value.len())).await.is_err() {
            drop(value);
            discard(parts).await;
            return Err(no_room());
        }
        // Its client cannot send meanwhile.
        began += waited.elapsed();
        pace.excuse(waited.elapsed());
    }
}

/// Takes the rest before a refusal: a client that still sends would find its connection reset, and not the answer.
pub async fn discard(mut rest: BodyDataStream) {
    let all = async { while let Some(Ok(_)) = rest.next().await {} };
    let _long_ones_are_cut = timeout(REST_WITHIN, all).await;
}

/// A value above what one may hold.
pub fn too_large() -> Refused {
    let message = format!(
        "the request body is too large; a value, a batch or a commit can have at most {VALUE_BYTES_MAX} bytes"
    );
    Refused(Box::new(problem(StatusCode::PAYLOAD_TOO_LARGE, "TOO_LARGE", &message)))
}

fn no_room() -> Refused {
    let message = "BUSY this proxy has no memory left for receiving large values; try again later";
    Failure(message.into(), ErrorCode::ServerBusy, None).into()
}

fn too_slow() -> Refused {
    let message = format!(
        "the value must arrive within {} s, plus one second for each {} KiB, with no pause of {} s; \
         nothing was changed",
        WITHIN.as_secs(),
        BYTES_A_SECOND >> 10,
        SILENCE.as_secs()
    );
    timed_out(&message)
}

fn timed_out(message: &str) -> Refused {
    Refused(Box::new(problem(StatusCode::REQUEST_TIMEOUT, "DEADLINE_EXCEEDED", message)))
}

/// An answer that counts until its client has taken it.
pub fn sent(answer: Bytes, counted: &Arc<Unwritten>) -> Result<Bytes, Failure> {
    counted.grow_to(answer.len())?;
    Ok(Bytes::from_owner(Sent { answer, _counted: counted.clone() }))
}

struct Sent {
    answer: Bytes,
    _counted: Arc<Unwritten>,
}

impl AsRef<[u8]> for Sent {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Client;
    use axum::Router;
    use axum::extract::Request;
    use futures::{FutureExt, stream};
    use tower::ServiceExt;

    const K: &str = "/v1/tables/default/kv/k";
    const LARGE: usize = 2 << 20;

    fn request(method: &str, body: Body) -> Request {
        Request::builder().method(method).uri(K).body(body).expect("valid")
    }

    #[tokio::test(start_paused = true)]
    async fn half_an_upload_counts_and_is_not_waited_for_for_ever() {
        let shared = Client::new(None).shared;
        let half = stream::iter([Ok::<_, std::io::Error>(vec![0u8; LARGE])]).chain(stream::pending());
        let router = super::super::router(shared.clone(), Router::new());
        let mut asking = Box::pin(router.oneshot(request("PUT", Body::from_stream(half))));
        assert!((&mut asking).now_or_never().is_none());
        assert_eq!(shared.room.bytes(), LARGE);
        let (began, answer) = (Instant::now(), asking.await.expect("it always answers"));
        assert_eq!(answer.status(), 408);
        assert!(began.elapsed() < Duration::from_secs(120));
        assert_eq!(shared.room.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn many_large_values_come_in_one_after_the_other_while_room_is_short() {
        let shared = Client::new(None).shared;
        let _others = shared.room.reserve_commands(3 << 30);
        let router = super::super::router(shared.clone(), Router::new());
        let half = stream::iter([Ok::<_, std::io::Error>(vec![0u8; LARGE])]).chain(stream::pending());
        let silent = router.clone().oneshot(request("PUT", Body::from_stream(half)));
        let whole = |_| {
            let parts = (0..LARGE >> 18).map(|_| Ok::<_, std::io::Error>(vec![0u8; 1 << 18]));
            router.clone().oneshot(request("PUT", Body::from_stream(stream::iter(parts))))
        };
        let began = Instant::now();
        let (silent, answers) = tokio::join!(silent, futures::future::join_all((0..16).map(whole)));
        assert_eq!(silent.expect("it always answers").status(), 408);
        assert!(began.elapsed() < Duration::from_secs(5), "the silent one holds up nobody for long");
        for answer in answers {
            assert_eq!(answer.expect("it always answers").status(), 204);
        }
        assert_eq!(shared.room.bytes(), 3 << 30);
    }

    #[tokio::test]
    async fn an_answer_counts_until_it_is_taken() {
        let mut client = Client::new(None);
        client.ask_args(vec!["SET".into(), "k".into(), vec![0; LARGE].into()]).await;
        let router = super::super::router(client.shared.clone(), Router::new());
        for path in [K, "/v1/tables/default/scan"] {
            let request = Request::builder().uri(path).body(Body::empty()).expect("valid");
            let answer = router.clone().oneshot(request).await.expect("it always answers");
            assert!(client.shared.room.bytes() >= LARGE, "{path}");
            drop(answer);
            assert_eq!(client.shared.room.bytes(), 0, "{path}");
        }
    }
}
