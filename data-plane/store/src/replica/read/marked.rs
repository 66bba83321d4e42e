//! The check that makes a linearizable read part of a snapshot: nothing that it has passed may have changed since the client's mark.

use crate::protocol::Answer;
use crate::protocol::wire::snapshot_expired;
use crate::replica::Open;
use undb_engine::shard::ChangedKeys;
use undb_proto::v1::Consistency;

/// The mark of a request, if its consistency is `MARKED`.
#[derive(Clone, Copy)]
pub(crate) struct Mark(Option<u64>);

impl Mark {
    pub fn of(consistency: Consistency, moment: u64) -> Self {
        Self((consistency == Consistency::Marked).then_some(moment))
    }

    /// Refuses a marked read whose answer may have been another at the mark. It must be called after the read.
    pub fn check(
        self,
        open: &Open,
        met_expired: bool,
        has_passed: impl FnOnce(&ChangedKeys) -> bool,
    ) -> Answer {
        let Some(mark) = self.0 else { return Ok(()) };
        match open.machine.shard().changed_since(mark) {
            Some(changed) if !met_expired && !has_passed(&changed) => Ok(()),
            _ => Err(snapshot_expired("the keys of this read may have changed since its snapshot began")),
        }
    }
}
