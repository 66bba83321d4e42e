//! Bolt 5.1 to 5.4, the protocol of Neo4j's drivers.
//!
//! ```text
//! socket ─> inbox (chunks, bounds; sees a RESET at once) ─ queue ─> session (one message after the other) ─> socket
//! ```
//! Handshake, messages and PackStream are boltr's. Its server is not used: it does not listen while a query runs, so
//! neither a RESET nor a client that is gone ends one, and it holds whole results without a bound.

mod inbox;
mod session;
mod temporal;
mod terms;
mod values;

use crate::error::{Code, Result};
use crate::service::Service;
use boltr::chunk::ChunkWriter;
use boltr::message::ServerMessage;
use boltr::message::encode::encode_server_message;
use boltr::server::handshake::server_handshake;
use boltr::types::BoltDict;
use bytes::{Bytes, BytesMut};
use inbox::Inbox;
use session::{Reply, Session};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep_until, timeout};
use undb_runtime::listen::{Connection, Listener};

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// A socket that is closed with unread bytes takes its last answer along.
const LINGER: Duration = Duration::from_secs(1);

/// Serves until the end begins.
pub async fn serve(mut listener: Listener, service: Arc<Service>) {
    let places = Arc::new(Semaphore::new(service.config.connections_max.min(Semaphore::MAX_PERMITS)));
    let mut id = 0;
    loop {
        tokio::select! {
            stream = listener.accept() => {
                id += 1;
                service.tasks.spawn("bolt connection", talk(stream, service.clone(), places.clone(), id));
            }
            () = service.tasks.shutdown().begun() => return,
        }
    }
}

/// One of the clients that have logged in, however its connection ends.
struct Place {
    _permit: OwnedSemaphorePermit,
}

impl Place {
    fn take(places: &Arc<Semaphore>) -> Result<Self> {
        let full = "this proxy has reached its connections_max limit; try again";
        let _permit = places.clone().try_acquire_owned().map_err(|_| Code::BUSY.says(full))?;
        metrics::gauge!("undb_graph_connections").increment(1.0);
        Ok(Self { _permit })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        metrics::gauge!("undb_graph_connections").decrement(1.0);
    }
}

async fn talk(mut stream: Connection, service: Arc<Service>, places: Arc<Semaphore>, id: u64) {
    let agreed = tokio::select! {
        agreed = timeout(HANDSHAKE_WITHIN, server_handshake(&mut stream)) => agreed,
        () = service.tasks.shutdown().begun() => return,
    };
    if !matches!(agreed, Ok(Ok(_))) {
        return tracing::debug!(?agreed, "no handshake of Bolt");
    }
    let session = Session::new(service.clone(), stream.peer().clone(), places, id);
    let (from, to) = tokio::io::split(stream);
    let (inbox, filling) = inbox::open(BufReader::new(from), service.room.clone());
    let mut filling = std::pin::pin!(filling);
    tokio::select! {
        // The client is gone, and what it has asked for is dropped with `answer`.
        () = &mut filling => return,
        _ended = answer(session, inbox, BufWriter::new(to), &service) => {}
    }
    let _still_talking = timeout(LINGER, filling).await;
}

async fn answer(
    mut session: Session,
    mut inbox: Inbox,
    mut to: impl AsyncWrite + Unpin,
    service: &Service,
) -> std::io::Result<()> {
    while !session.is_over() {
        inbox.set_caller(session.caller());
        if inbox.is_empty() {
            to.flush().await?;
        }
        let message = tokio::select! {
            biased;
            () = service.tasks.shutdown().begun() => break,
            () = sleep_until(session.due()) => {
                session.expire();
                continue;
            }
            message = inbox.next() => message,
        };
        let last = match session.take(message, &mut inbox).await {
            Reply::Success(metadata) => ServerMessage::Success { metadata },
            Reply::Records(records, metadata) => {
                write_records(&mut to, records).await?;
                ServerMessage::Success { metadata }
            }
            Reply::Failure(failure) => {
                let fields = [("code", failure.code.neo4j.into()), ("message", failure.message.into())];
                ServerMessage::Failure { metadata: dict(fields) }
            }
            Reply::Ignored => ServerMessage::Ignored,
            Reply::Nothing => continue,
        };
        let mut bytes = BytesMut::new();
        encode_server_message(&mut bytes, &last);
        ChunkWriter::new(&mut to).write_message(&bytes).await.map_err(std::io::Error::other)?;
    }
    to.shutdown().await
}

async fn write_records(to: &mut (impl AsyncWrite + Unpin), mut records: Bytes) -> std::io::Result<()> {
    while let Some(record) = values::next_record(&mut records) {
        for chunk in record.chunks(u16::MAX.into()) {
            to.write_u16(chunk.len() as u16).await?;
            to.write_all(chunk).await?;
        }
        to.write_u16(0).await?;
    }
    Ok(())
}

fn dict<const N: usize>(fields: [(&str, boltr::BoltValue); N]) -> BoltDict {
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
