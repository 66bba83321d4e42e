//! Refuses a condition on the value of a paged Redis string, of which a shard can compare only the top record.
//!
//! Such a condition fails and nothing is written, so only the answer changes. The answer has the kind and the length of the record but
//! not its value. A top record is short, unlike an application's own record of that kind which could have matched.

use super::audience::Audience;
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::condition::Want;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::redis_kind::{FLAT_BYTES_MAX, PAGED_STRING};

/// The indexes of a request's mutations that expect a value which a paged string could have. A shorter value differs from every
/// paged string, so the failure of its condition is the right answer.
#[derive(Default)]
pub(crate) struct LongComparisons(Box<[u32]>);

impl LongComparisons {
    pub(crate) fn of(audience: Audience, op: &Op) -> Self {
        match op {
            _ if audience == Audience::Raw => Self::default(),
            Op::Write(write) | Op::GuardedWrite(write) => Self::among(write.mutations.iter().zip(0..)),
            Op::Commit(commit) => Self::among(
                commit.parts.iter().flat_map(|part| part.mutations.iter().zip(part.indexes.iter().copied())),
            ),
            _ => Self::default(),
        }
    }

    fn among<'a>(mutations: impl Iterator<Item = (&'a v1::Mutation, u32)>) -> Self {
        let long = mutations.filter(|(mutation, _)| {
            let want = mutation.condition.as_ref().and_then(|condition| condition.want.as_ref());
            matches!(want, Some(Want::Value(value)) if value.len() > FLAT_BYTES_MAX)
        });
        Self(long.map(|(_, index)| index).collect())
    }

    /// Refuses an answer which says that one of these conditions has failed on a paged string.
    pub(crate) fn check(&self, answer: Answer) -> Result<Answer, v1::Error> {
        let (failed, results) = match &answer {
            Answer::Write(write) if !write.applied => (write.failed, &write.results),
            Answer::Commit(commit) if commit.outcome() == Outcome::ConditionFailed => {
                (commit.failed, &commit.results)
            }
            _ => return Ok(answer),
        };
        let current = results.first().and_then(|result| result.previous.as_ref());
        let is_top =
            |record: &v1::Record| record.kind == PAGED_STRING && record.value_len as usize <= FLAT_BYTES_MAX;
        if self.0.contains(&failed) && current.is_some_and(is_top) {
            let message = format!(
                "the record of mutation {failed} is a Redis string that is stored in pages, which a condition cannot compare \
                 with a value; nothing was written, so use a condition on its version"
            );
            return Err(wire_error(ErrorCode::WrongKind, message));
        }
        Ok(answer)
    }
}
