//! The requests that travel together, as the bytes of a `RaftBatch`. Written by hand: generated code would copy each command into
//! its append, and that into the batch, for each follower.

use super::body_len;
use crate::codec::Append;
use prost::Message;
use undb_proto::v1::{LogMarks, RaftBatch, RaftMessage, StoreNews};
use undb_runtime::rpc::framing::Pieces;

/// Numbers of fields in raft.proto.
const MESSAGES: usize = 1;
const APPEND: usize = 3;
/// What a message takes beside its body, about.
const HEAD_BYTES: usize = 128;

pub(crate) struct Request {
    pub message: RaftMessage,
    /// The body of a message that has none.
    pub append: Option<Append>,
}

impl Request {
    pub fn body_len(&self) -> usize {
        self.append.as_ref().map_or_else(|| body_len(&self.message), Append::encoded_len)
    }
}

pub(super) fn encode(requests: Vec<Request>, news: StoreNews, marks: Option<LogMarks>) -> Pieces {
    let copied_bytes = |request: &Request| {
        HEAD_BYTES + request.body_len() - request.append.as_ref().map_or(0, Append::shared_len)
    };
    let mut out = Pieces::with_capacity(requests.iter().map(copied_bytes).sum());
    // First, so that no small frame follows the last large command.
    out.fields(&RaftBatch { messages: Vec::new(), news: Some(news), marks });
    for Request { message, append } in requests {
        let append = append.map(|append| (append.encoded_len(), append));
        let field_len = append.as_ref().map_or(0, |(len, _)| Pieces::field_len(APPEND, *len));
        out.begin_field(MESSAGES, message.encoded_len() + field_len);
        out.fields(&message);
        if let Some((len, append)) = append {
            out.begin_field(APPEND, len);
            append.put(&mut out);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{SHARED_BYTES_MIN, encode_append};
    use crate::kinds::{Command, Entry, Vote, to_raft};
    use bytes::Bytes;
    use openraft::EntryPayload;
    use openraft::raft::AppendEntriesRequest;
    use undb_proto::v1::raft_message::Body;

    #[test]
    fn a_batch_reads_as_a_generated_one_and_its_large_commands_are_not_copied() {
        let commands = [0, 1, SHARED_BYTES_MIN, 200, 3 << 20].map(|len| Bytes::from(vec![7; len]));
        let entry = |(index, command)| Entry {
            log_id: to_raft(undb_types::LogId { term: 3, leader: 2, index }),
            payload: EntryPayload::Normal(Command(command)),
        };
        let (vote, entries) = (Vote::new_committed(3, 2), (0..).zip(commands.clone()).map(entry).collect());
        let append = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
        let message = |id, body| RaftMessage { id, group: Some(Default::default()), body };
        let (news, other) =
            (StoreNews { store: 4, ..Default::default() }, message(2, Some(Body::Ask("?".into()))));
        let requests = vec![
            Request { message: message(1, None), append: Some(Append::of(&append)) },
            Request { message: other.clone(), append: None },
        ];
        let marks = LogMarks { sender: Some(Default::default()), receiver: None };
        let pieces = encode(requests, news, Some(marks)).framed();
        let is_shared = |command: Bytes| pieces.iter().any(|piece| piece.as_ptr() == command.as_ptr());
        assert_eq!(commands.map(is_shared), [false, false, true, false, true]);
        let bytes = pieces.concat();
        assert_eq!(bytes[1..5], (bytes.len() as u32 - 5).to_be_bytes());
        let messages = vec![message(1, Some(Body::Append(encode_append(&append)))), other];
        assert!(
            RaftBatch::decode(&bytes[5..])
                == Ok(RaftBatch { messages, news: Some(news), marks: Some(marks) })
        );
    }
}
