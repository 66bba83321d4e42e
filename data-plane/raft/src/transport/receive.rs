//! The receiving end of a snapshot: chunks go into the machine as they come, a few snapshots at a time and all together at
//! the host's rate. The senders' own rates say nothing of how many send to one store.

use crate::codec;
use crate::group::Group;
use crate::kinds::{LogId, SnapshotMeta, Vote, from_raft};
use crate::owner::Reason;
use crate::state_machine::SnapshotData;
use crate::storage::on_own_thread;
use crate::transport::rate::{CopyRate, CopyWork};
use crate::transport::turns::{CopyCause, CopyTurn, Turns};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use undb_proto::v1::SnapshotChunk;

/// A sender that is silent for so long is gone.
const CHUNK_WITHIN: Duration = Duration::from_secs(60);

enum Piece {
    Chunk(Bytes),
    Broken(io::Error),
    End,
}

/// Installs the snapshot that begins with `first` when it is its turn; the encoded reply.
pub(super) async fn receive(
    turns: &Turns,
    cause: CopyCause,
    group: &Group,
    vote: Vote,
    meta: SnapshotMeta,
    first: SnapshotChunk,
    rest: Streaming<SnapshotChunk>,
) -> io::Result<Bytes> {
    let known = group.inner.view.read(|metrics| metrics.vote);
    if known > vote {
        // From a leader that is none any more: it learns so before it sends everything.
        return Ok(codec::encode_snapshot_reply(&openraft::raft::SnapshotResponse::new(known)));
    }
    let raft = group.inner.owner.demand(Reason::Snapshot).await.map_err(io::Error::other)?;
    // What the peer sends meanwhile waits on its side: the stream's window is small.
    let turn = turns.take(cause).await?;
    install(turn, cause, group, meta.clone(), first, rest).await?;
    if let Some(last) = meta.last_log_id.filter(|last| is_inside_log(group, *last)) {
        // Entries were on their way when the leader gave up on them. openraft takes a snapshot for the end of the log, and would
        // count its writes backwards. One that it knows to be committed it leaves alone.
        let (prev_log_id, leader_commit) = (Some(last), Some(last));
        let commit = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
        // A rejection is repeated in the reply to the snapshot.
        let _accepted = raft.append_entries(commit).await.map_err(io::Error::other)?;
    }
    let snapshot = crate::kinds::Snapshot { meta, snapshot: SnapshotData::Installed };
    let reply = raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?;
    Ok(codec::encode_snapshot_reply(&reply))
}

/// True when the log here is whole, and has this very entry and more behind it.
fn is_inside_log(group: &Group, entry: LogId) -> bool {
    let (log, id) = (&group.inner.log, group.id());
    log.id_at(id, entry.index) == Some(from_raft(entry))
        && log.state(id).last.is_some_and(|last| last.index > entry.index)
        && !log.has_lost_entries(id)
}

async fn install(
    turn: CopyTurn,
    cause: CopyCause,
    group: &Group,
    meta: SnapshotMeta,
    first: SnapshotChunk,
    rest: Streaming<SnapshotChunk>,
) -> io::Result<()> {
    let (tx, rx) = mpsc::channel(1);
    let (shared, priority) = (group.inner.shared.clone(), cause.priority(&group.inner.log));
    // When this future is dropped, `tx` is too, and the installation ends with an error. Its turn is over only
    // then: the thread and its memory last longer than the future.
    let installing = on_own_thread("undb-install", move || {
        let _turn = turn;
        priority.run(|| shared.receive(&meta, &mut Pieces { rx, over: false }))
    });
    let rows_in = |chunk: &[u8]| group.inner.shared.rows_in_chunk(chunk);
    let pumping = pump(group.inner.peers.rate(), cause, &rows_in, first, rest, tx);
    let (installed, ()) = tokio::join!(installing, pumping);
    installed
}

async fn pump(
    rate: &CopyRate,
    cause: CopyCause,
    rows_in: &(dyn Fn(&[u8]) -> u64 + Sync),
    first: SnapshotChunk,
    mut rest: impl Stream<Item = Result<SnapshotChunk, Status>> + Unpin,
    tx: mpsc::Sender<Piece>,
) {
    let mut next = Some(first);
    loop {
        // Until there is room for it, the next chunk stays with its sender.
        if tx.reserve().await.is_err() {
            return;
        }
        let chunk = match next.take() {
            Some(chunk) => Ok(chunk),
            None => next_chunk(&mut rest).await,
        };
        let piece = match chunk {
            Ok(chunk) if chunk.crc32c != crc32c::crc32c(&chunk.data) => {
                Piece::Broken(io::Error::new(io::ErrorKind::InvalidData, "a chunk's checksum does not match"))
            }
            Ok(chunk) if chunk.last && chunk.data.is_empty() => Piece::End,
            Ok(SnapshotChunk { data, last, .. }) => {
                let (bytes, rows) = (data.len() as u64, rows_in(&data));
                rate.take_chunk(CopyWork::Receive, cause, bytes, rows).await;
                if tx.send(Piece::Chunk(data)).await.is_err() {
                    return;
                }
                if !last {
                    continue;
                }
                Piece::End
            }
            Err(e) => Piece::Broken(e),
        };
        // The installation may have ended before: it had enough.
        let _ = tx.send(piece).await;
        return;
    }
}

async fn next_chunk(
    rest: &mut (impl Stream<Item = Result<SnapshotChunk, Status>> + Unpin),
) -> io::Result<SnapshotChunk> {
    match tokio::time::timeout(CHUNK_WITHIN, rest.next()).await {
        Ok(Some(Ok(chunk))) => Ok(chunk),
        Ok(None) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(Some(Err(status))) => Err(io::Error::other(status)),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// The chunks, for a thread that may block. Ends well only after the sender's last chunk.
struct Pieces {
    rx: mpsc::Receiver<Piece>,
    over: bool,
}

impl Iterator for Pieces {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.over {
            return None;
        }
        match self.rx.blocking_recv() {
            Some(Piece::Chunk(data)) => Some(Ok(data)),
            Some(Piece::End) => {
                self.over = true;
                None
            }
            Some(Piece::Broken(e)) => {
                self.over = true;
                Some(Err(e))
            }
            None => {
                self.over = true;
                Some(Err(io::ErrorKind::UnexpectedEof.into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn snapshots_of_several_senders_share_the_rate_of_the_receiver() {
        let (rate, began) = (CopyRate::new(Some(1000), 1), tokio::time::Instant::now());
        let data = Bytes::from(vec![0; 1000]);
        let chunk =
            |last| SnapshotChunk { crc32c: crc32c::crc32c(&data), data: data.clone(), last, begin: None };
        let one = || async {
            let (tx, _rx) = mpsc::channel(8);
            pump(
                &rate,
                CopyCause::Repair,
                &|_| 0,
                chunk(false),
                futures::stream::iter([chunk(false), chunk(true)].map(Ok)),
                tx,
            )
            .await;
        };
        tokio::join!(one(), one());
        assert_eq!(began.elapsed().as_secs_f64().round(), 5.0, "the last of six chunks waits for five");
    }
}
