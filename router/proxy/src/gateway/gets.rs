//! The stream of gets. Each get runs by itself, so an unavailable shard delays only its own keys.
//!
//! Single gets share a stream, and are not merged into a multi-get, in which one unavailable shard would delay unrelated
//! reads.

use super::{CallError, Caller, Responses, Result, invalid, reads, wire};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use undb_gateway::v1::{self as gw, stream_gets_response::Result as GetResult};
use undb_gateway::{STREAM_GETS_MAX, STREAM_VALUE_BYTES_MAX};
use undb_sdk::{Error, Key, Table};

/// No further request is read while this many gets are running or waiting to be sent.
const UNFINISHED_MAX: usize = 1024;
/// A response ends with the first result that takes it past this size.
const RESPONSE_BYTES_MAX: usize = 128 << 10;

type Sender = mpsc::Sender<Result<gw::StreamGetsResponse, Status>>;

pub(super) fn stream(
    caller: Arc<Caller>,
    requests: Streaming<gw::StreamGetsRequest>,
) -> Responses<gw::StreamGetsResponse> {
    let (sender, responses) = mpsc::channel(1);
    // Detached: results must be collected and counted even while the client does not read. It ends with the call.
    tokio::spawn(async move {
        if let Err(status) = serve(&caller, requests, &sender).await {
            let _closed = sender.send(Err(status)).await;
        }
    });
    ReceiverStream::new(responses).boxed()
}

fn value_bytes(result: &GetResult) -> usize {
    result.record.as_ref().map_or(0, |record| record.value.len())
}

async fn serve(
    caller: &Caller,
    mut requests: Streaming<gw::StreamGetsRequest>,
    sender: &Sender,
) -> Result<(), Status> {
    let (mut running, mut ready) = (FuturesUnordered::new(), VecDeque::<GetResult>::new());
    let (counted, mut ready_bytes, mut is_open) = (caller.shared.room.unwritten(0), 0, true);
    // Opening a table, and a tenant's turn, can take a while. Running gets must not wait for that.
    let mut admitting = FuturesUnordered::<BoxFuture<'_, _>>::new();
    while is_open || !admitting.is_empty() || !running.is_empty() || !ready.is_empty() {
        let has_room = admitting.is_empty() && running.len() + ready.len() < UNFINISHED_MAX;
        tokio::select! {
            biased;
            Some(admitted) = admitting.next() => {
                let (table, gw::StreamGetsRequest { options, gets, .. }) = admitted?;
                let no_value = options.is_some_and(|options| options.no_value);
                running.extend(gets.into_iter().map(|request| get(caller, Arc::clone(&table), request, no_value)));
            }
            Some(first) = running.next() => {
                for result in [first].into_iter().chain(std::iter::from_fn(|| running.next().now_or_never().flatten())) {
                    ready_bytes += value_bytes(&result);
                    ready.push_back(result);
                }
                counted.grow_to(ready_bytes).map_err(CallError::from)?;
                caller.hold(ready_bytes)?;
            }
            place = sender.reserve(), if !ready.is_empty() => {
                let Ok(place) = place else { break };
                let (mut results, mut bytes) = (Vec::with_capacity(ready.len()), 0);
                while bytes < RESPONSE_BYTES_MAX && let Some(result) = ready.pop_front() {
                    bytes += value_bytes(&result);
                    results.push(result);
                }
                ready_bytes -= bytes;
                let _less = (counted.grow_to(ready_bytes), caller.hold(ready_bytes));
                place.send(Ok(gw::StreamGetsResponse { results }));
            }
            request = requests.message(), if is_open && has_room => match request? {
                Some(request) => admitting.push(admit(caller, request).boxed()),
                None => is_open = false,
            },
            () = sender.closed() => break,
        }
    }
    Ok(())
}

/// A table that cannot be opened fails only the gets of this request.
async fn admit(
    caller: &Caller,
    request: gw::StreamGetsRequest,
) -> Result<(Arc<Result<Table>>, gw::StreamGetsRequest)> {
    let size = request.gets.len();
    if size > STREAM_GETS_MAX {
        return Err(Error::TooLarge { what: "gets in one message", size, max: STREAM_GETS_MAX }.into());
    }
    if request.options.is_some_and(|options| options.with_checks) {
        return Err(invalid("with_checks: StreamGets returns no checks; use Get or MultiGet"));
    }
    caller.charge(size).await?;
    metrics::counter!("undb_gateway_streamed_gets_total").increment(size as u64);
    let table = caller.open(&request.table).await;
    let table = table.and_then(|table| Ok(wire::reading(table, request.options.unwrap_or_default())?));
    Ok((Arc::new(table), request))
}

async fn get(
    caller: &Caller,
    table: Arc<Result<Table>>,
    request: gw::stream_gets_request::Get,
    no_value: bool,
) -> GetResult {
    let read = match &*table {
        Ok(table) => reads::record(caller, table, Key::new(request.key, request.sort_key), no_value).await,
        Err(error) => Err(error.clone()),
    };
    let result = GetResult { id: request.id, ..Default::default() };
    match read {
        Ok(Some(record)) if record.value.len() > STREAM_VALUE_BYTES_MAX => {
            GetResult { too_large: true, ..result }
        }
        Ok(record) => GetResult { record: record.map(wire::record_to_wire), ..result },
        Err(CallError(error)) => GetResult { error: Some(*error), ..result },
    }
}
