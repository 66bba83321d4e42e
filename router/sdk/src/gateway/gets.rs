//! Single gets share one stream to their gateway, because a unary call costs several times as much as the read itself.

use super::{Failure, Stub};
use crate::route::LiveRoute;
use crate::{Key, Table};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;
use undb_gateway::STREAM_GETS_MAX;
use undb_gateway::v1::{self as gw, stream_gets_request::Get, stream_gets_response::Result as GetResult};
use undb_runtime::Waiters;

const QUEUE_LEN_MAX: usize = 1024;

type Answer = Result<GetResult, Failure>;

/// The stream to one gateway. The first get after a failure opens a new one.
#[derive(Debug, Default)]
pub(super) struct Gets {
    // Leaf lock.
    open: Mutex<Option<Arc<Open>>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct Open {
    queue: mpsc::Sender<Queued>,
    waiting: Arc<Waiters<Answer>>,
}

#[derive(Debug)]
struct Queued {
    table: Arc<LiveRoute>,
    options: gw::ReadOptions,
    get: Get,
}

/// Stops waiting for an answer when its caller gives up.
struct Forget<'a>(&'a Waiters<Answer>, u64);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.0.forget(self.1);
    }
}

/// Fails the waiting gets when the task that reads their answers ends, even if its runtime drops it.
struct EndAll(Arc<Waiters<Answer>>, Failure);

impl Drop for EndAll {
    fn drop(&mut self) {
        self.0.end(|| Err(self.1.clone()));
    }
}

fn ended() -> Failure {
    Failure::Lost { sent: true, reason: "the stream of gets has ended".into() }
}

impl Gets {
    pub async fn get(&self, stub: &Stub, table: &Table, options: gw::ReadOptions, key: &Key) -> Answer {
        let (open, id) = (self.open(stub), self.next_id.fetch_add(1, Ordering::Relaxed));
        let answer = open.waiting.wait(id).ok_or_else(ended)?;
        let _forget = Forget(&open.waiting, id);
        let get = Get { id, key: key.hash.clone(), sort_key: key.sort.clone() };
        // If the stream has ended, the answer says why.
        let _queued = open.queue.send(Queued { table: table.route.clone(), options, get }).await;
        let mut result = answer.await.map_err(|_| ended())??;
        result.error.take().map_or(Ok(result), |error| Err(Failure::Refused(Box::new(error))))
    }

    fn open(&self, stub: &Stub) -> Arc<Open> {
        let mut slot = self.open.lock();
        if let Some(open) = slot.as_ref().filter(|open| !open.waiting.has_ended()) {
            return open.clone();
        }
        let ((queue, queued), waiting) = (mpsc::channel(QUEUE_LEN_MAX), Arc::new(Waiters::default()));
        let (stub, mut end) = (stub.clone(), EndAll(waiting.clone(), ended()));
        // Detached: it ends with the stream, which ends when the client drops its queue.
        tokio::spawn(async move {
            if let Err(failure) = receive(stub, queued, &end.0).await {
                end.1 = failure;
            }
            drop(end);
        });
        slot.insert(Arc::new(Open { queue, waiting })).clone()
    }
}

async fn receive(
    mut stub: Stub,
    queued: mpsc::Receiver<Queued>,
    waiting: &Waiters<Answer>,
) -> Result<(), Failure> {
    let mut responses = stub.stream_gets(requests(queued)).await?.into_inner();
    while let Some(response) = responses.message().await? {
        for result in response.results {
            waiting.answer(result.id, Ok(result));
        }
    }
    Ok(())
}

/// Sends whatever is queued, with one message for each run of gets that have the same table and options.
fn requests(queued: mpsc::Receiver<Queued>) -> impl Stream<Item = gw::StreamGetsRequest> + Send {
    let batches = futures::stream::unfold(queued, |mut queued| async move {
        let was_idle = queued.is_empty();
        let mut gets = vec![queued.recv().await?];
        // Callers that are ready to run add their gets first.
        if was_idle {
            tokio::task::yield_now().await;
        }
        gets.extend(std::iter::from_fn(|| queued.try_recv().ok()).take(STREAM_GETS_MAX - 1));
        let runs = gets.chunk_by_mut(|a, b| Arc::ptr_eq(&a.table, &b.table) && a.options == b.options);
        let request = |run: &mut [Queued]| gw::StreamGetsRequest {
            table: run[0].table.name.clone(),
            options: Some(run[0].options),
            gets: run.iter_mut().map(|queued| std::mem::take(&mut queued.get)).collect(),
        };
        Some((runs.map(request).collect::<Vec<_>>(), queued))
    });
    batches.flat_map(futures::stream::iter)
}
