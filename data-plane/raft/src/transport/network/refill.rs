//! A follower that lost what it had acknowledged gets it back from the leader that it acknowledged it to.
//!
//! openraft never sends below what a peer has acknowledged, unless it is told that the peer's log may go back. Its
//! `allow_log_reversion` says that of every peer, also of one that does not know of its loss and votes. Its
//! `Trigger::allow_next_revert` says it of one, but for one conflict only, and there come as many as heartbeats and
//! appends were on their way. openraft cannot tell old answers from new ones: a conflict that is late undoes what has
//! been sent since, or breaks an invariant once the switch is used up, and an answer to a search from before the loss
//! counts after it. So openraft sees no such conflict. What was lost is sent here, and its next attempt finds it.
//!
//! ## Why this is safe
//! - These are messages that a leader of this term may send at any time: entries of its own log, behind one that both
//!   have. They are read before the vote is looked at, so no later leader has changed them.
//! - Their answers count for nothing. What the follower had acknowledged goes on to count in the leader's quorum, as it
//!   would had it been lost a moment after the commit. So until the follower has all of it again, it must not help to
//!   elect a leader without it. `doubt.rs` sees to that, and only a replica in doubt is helped. One that does not
//!   know of its loss is told what it has acknowledged, and is in doubt at the next attempt (`doubt/evidence.rs`).
//! - With entries, nothing is said of what is committed.
//!
//! The fast path sends the same messages to a follower that needs a truncation or a snapshot, if its leader cannot be re-elected.
//!
//! If the follower's last entry has been replaced, the entries begin after the last one that both logs have. If that is purged, a
//! snapshot is sent first. openraft would never send one to a follower that it takes for complete.

use super::{Client, Own, RpcError, unreachable};
use crate::codec::{self, AppendReply};
use crate::doubt::{Answer, Position};
use crate::kinds::{Entry, LogId, Vote};
use crate::storage::{GroupLog, REPLICATE_BYTES_MAX};
use crate::transport::Traffic;
use openraft::RPCTypes;
use openraft::raft::AppendEntriesRequest;
use undb_proto::v1::raft_message::Body;

impl Client {
    /// Sends the peer again what it has acknowledged to the leader with this vote, unless that is under way.
    pub(super) fn refill(&self, vote: Vote) {
        let acked = self.acked.lock().filter(|(by, _)| *by == vote);
        let (Some((_, acked)), Ok(alone)) = (acked, self.refilling.clone().try_lock_owned()) else { return };
        let (client, ended) = (self.clone(), self.peers.ended());
        // Detached: it ends with the host.
        tokio::spawn(async move {
            let _alone = alone;
            tokio::select! {
                () = ended.cancelled() => {}
                () = client.refill_alone(vote, acked) => {}
            }
        });
    }

    async fn refill_alone(&self, vote: Vote, acked: LogId) {
        let (group, to) = (self.from, self.to);
        let refilling = async { self.send_again(vote, self.end_of_log(vote, acked).await?, acked).await };
        match refilling.await {
            Ok(()) => {
                tracing::warn!(%group, to, "restored the entries that a replica had acknowledged and lost")
            }
            Err(error) => {
                tracing::warn!(%group, to, %error, "a replica has lost entries that it acknowledged");
                // The next heartbeat finds the same. Once in a while is enough.
                tokio::time::sleep(self.timing.election_max).await;
            }
        }
    }

    /// Brings the log of a peer from its last entry, `prev`, up to `acked`.
    pub async fn send_again(
        &self,
        vote: Vote,
        mut prev: Option<LogId>,
        acked: LogId,
    ) -> Result<(), RpcError> {
        let own = self.own()?;
        let log = own.log.clone();
        if !log.goes_on_behind(prev) {
            prev = match self.last_common_entry(vote, &log, prev).await? {
                None => self.send_state(vote, &own).await?,
                common => common,
            };
        }
        while prev < Some(acked) {
            let next = prev.map_or(0, |id| id.index + 1);
            let entries = log.read(next, acked.index + 1, REPLICATE_BYTES_MAX).await.map_err(unreachable)?;
            // The log hands out what is left of a range. A gap would stop the follower.
            let follows = entries.first().is_some_and(|entry| entry.log_id.index == next);
            let Some(last) = entries.last().map(|entry| entry.log_id).filter(|_| follows) else {
                return Err(unreachable("the missing entries have been purged"));
            };
            if !self.offer(vote, &log, prev, entries).await? {
                return Err(unreachable("it rejected the missing entries"));
            }
            prev = Some(last);
        }
        Ok(())
    }

    /// Finds by bisection the last entry that both logs have before the peer's `last`. Returns `None` if it is purged here.
    async fn last_common_entry(
        &self,
        vote: Vote,
        log: &GroupLog,
        last: Option<LogId>,
    ) -> Result<Option<LogId>, RpcError> {
        let (mut low, mut high) = (log.purged_index().unwrap_or(0), last.map_or(0, |id| id.index));
        let mut common = None;
        while low < high {
            let middle = low.midpoint(high);
            match log.id_at(middle) {
                Some(id) if self.offer(vote, log, Some(id), Vec::new()).await? => {
                    (common, low) = (Some(id), middle + 1);
                }
                _ => high = middle,
            }
        }
        Ok(common)
    }

    /// Sends an append whose answer counts for no quorum. Returns false if the peer lacks `prev`.
    async fn offer(
        &self,
        vote: Vote,
        log: &GroupLog,
        prev: Option<LogId>,
        entries: Vec<Entry>,
    ) -> Result<bool, RpcError> {
        // IMPORTANT: after the read, see above.
        if !log.follows(&vote) {
            return Err(unreachable("another replica has become the leader"));
        }
        let request = AppendEntriesRequest { vote, prev_log_id: prev, entries, leader_commit: None };
        let body = Body::Append(codec::encode_append(&request));
        let within = self.peers.append_timeout();
        let answer = self.ask(Traffic::Entries, RPCTypes::AppendEntries, body, within).await?;
        let Body::AppendReply(reply) = answer else {
            return Err(unreachable("unexpected response type"));
        };
        match codec::decode_append_reply(reply)? {
            AppendReply::Success => Ok(true),
            AppendReply::Conflict => Ok(false),
            _ => Err(unreachable("it rejected the missing entries")),
        }
    }

    /// Sends a snapshot; the last entry that is in it.
    async fn send_state(&self, vote: Vote, own: &Own) -> Result<Option<LogId>, RpcError> {
        let snapshot = own.machine.snapshot().await.map_err(unreachable)?;
        // Nothing is durable, so nothing is purged: it gets the log from its first entry.
        let Some(snapshot) = snapshot else { return Ok(None) };
        // IMPORTANT: after it was taken. One with entries of a later leader, sent as this one's, is a panic there.
        if !own.log.follows(&vote) {
            return Err(unreachable("another replica has become the leader"));
        }
        let last = snapshot.meta.last_log_id;
        match self.send_snapshot(vote, snapshot).await?.vote == vote {
            true => Ok(last),
            false => Err(unreachable("it now follows another leader")),
        }
    }

    /// Asks the peer how far its log is. If it has less than `acknowledged`, it records that as a loss.
    pub async fn ask_position(&self, acknowledged: Option<Position>) -> Result<Answer, RpcError> {
        let encode = |position| codec::encode_position(&Answer { position, ..Answer::default() });
        let (body, within) =
            (Body::Position(acknowledged.map(encode).unwrap_or_default()), self.timing.election_max);
        match self.ask(Traffic::Control, RPCTypes::AppendEntries, body, within).await? {
            Body::PositionReply(position) => Ok(codec::decode_position(position)?),
            _ => Err(unreachable("unexpected response type")),
        }
    }

    /// The last entry of the peer, if it knows that it has lost some.
    async fn end_of_log(&self, vote: Vote, acked: LogId) -> Result<Option<LogId>, RpcError> {
        let position = Position { term: vote.leader_id().term, last: Some(acked), in_doubt: false };
        let position = self.ask_position(Some(position)).await?.position;
        match position.in_doubt {
            true => Ok(position.last),
            false => Err(unreachable("it has not recorded its data loss yet")),
        }
    }
}
