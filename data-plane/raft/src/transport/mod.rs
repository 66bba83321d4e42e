//! How messages get from a replica to its peer.
//!
//! A store keeps two connections to each other store: one for entries, one for what must never wait
//! behind them (heartbeats, votes, handing over). On each runs one stream for all groups; messages
//! that are ready together travel together, and an answer carries its question's id. A snapshot has
//! a connection of its own. When a connection breaks, whoever waits on it learns at once, and so does
//! everybody who asks before the next attempt is due.
//!
//! Up to 16 appends of a group are on their way at once, and 32 MiB of messages on a link; more wait. The
//! address book is asked at every connect. The first requests of a stream name the cluster and the store that they are
//! for; where that does not match they are refused, and the caller dials again. Later requests omit the names, unless the
//! peer is an older build.
//!
//! Snapshots are a position and a pin, so they cost nothing to take. They are sent at the host's rate, with a
//! checksum a chunk. Up to four are received at once, each on a thread of its own; the others wait their turn.
//! Both ends of a planned copy work in background mode, and those of a repair do not.

mod batch;
mod link;
mod log_holds;
mod network;
mod peers;
mod rate;
mod receive;
mod service;
mod turns;

pub(crate) use link::LinkError;
pub(crate) use network::{Client, Network, PIPELINE_LEN, PendingAppend, RpcError};
pub(crate) use peers::{Peers, Traffic};
pub use rate::{CopyRate, CopyWork, Foreground};
pub use service::Service;
pub(crate) use turns::{CopyCause, Turns};

use undb_proto::v1;

/// Most bytes of requests of one link that wait for their answer.
const LINK_BYTES_MAX: usize = 32 << 20;
/// Most messages in one batch, and bytes after which a batch is closed.
const BATCH_LEN_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Most bytes of large requests of all peers that a store works on. Links bound that too, but only until their senders give up.
pub(crate) fn received_bytes_max() -> usize {
    ((undb_runtime::memory_bytes() / 8).min(1 << 30) as usize).max(undb_runtime::rpc::MESSAGE_BYTES_MAX)
}

/// Bytes of a message's body.
fn body_len(message: &v1::RaftMessage) -> usize {
    use v1::raft_message::Body::*;
    match &message.body {
        Some(
            Append(b)
            | AppendReply(b)
            | Vote(b)
            | VoteReply(b)
            | PreVote(b)
            | PreVoteReply(b)
            | TransferLeader(b)
            | TransferLeaderReply(b)
            | Ask(b)
            | AskReply(b)
            | Position(b)
            | PositionReply(b)
            | Leads(b)
            | HeartbeatsReply(b),
        ) => b.len(),
        Some(Heartbeats(list)) => prost::Message::encoded_len(list),
        Some(Error(_) | Ping(_) | PingReply(_) | LeadsReply(_) | ReadIndex(_) | ReadIndexReply(_)) | None => {
            0
        }
    }
}
