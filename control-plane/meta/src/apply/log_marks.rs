//! How far the log of each store has been written. A store that starts with less has an older copy of its disk.
//!
//! The marks are kept apart from the stores' records, whose changes reach every store and invalidate decisions of the gate.

use super::Done;
use crate::{Feature, State};
use undb_proto::v1;

/// Returns true if `mark` is later than `known`.
pub fn is_later_mark(mark: &v1::LogMark, known: Option<&v1::LogMark>) -> bool {
    known.is_none_or(|known| (mark.run, mark.frame) > (known.run, known.frame))
}

impl State {
    /// Returns the latest mark that was recorded for a store.
    pub fn log_mark(&self, store_id: u64) -> Option<&v1::LogMark> {
        self.log_marks.get(&store_id)?.mark.as_ref()
    }

    pub(super) fn record_log_marks(&mut self, op: v1::RecordLogMarks) -> Done {
        self.require(Feature::LogMarks, "recording the log positions of stores")?;
        let mut log_marks = op.marks;
        log_marks.retain(|new| {
            let is_later = new.mark.is_some_and(|mark| is_later_mark(&mark, self.log_mark(new.store_id)));
            is_later && self.store(new.store_id).is_some()
        });
        for new in &log_marks {
            self.log_marks.insert(new.store_id, *new);
        }
        Ok((v1::MetaResult::default(), v1::MetaChange { log_marks, ..Default::default() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_only_advance_and_reach_mirrors_and_images() {
        let mut state = State::default();
        state.stores.insert(4, v1::StoreRecord { store_id: 4, ..Default::default() });
        let mark = |run, frame| v1::LogMark { run, run_id: 1, frame };
        let op = |mark| v1::RecordLogMarks {
            marks: [4, 5].map(|store_id| v1::StoreLogMark { store_id, mark: Some(mark) }).into(),
        };
        assert!(state.record_log_marks(op(mark(2, 9))).is_err(), "an older member could not apply it");
        state.cluster.level = Feature::LogMarks.level();
        let mut mirror = state.clone();
        for (sent, kept) in [(mark(2, 9), mark(2, 9)), (mark(1, 50), mark(2, 9)), (mark(3, 1), mark(3, 1))] {
            mirror.absorb(0, state.record_log_marks(op(sent)).expect("accepted").1);
            assert_eq!((state.log_mark(4), state.log_mark(5)), (Some(&kept), None));
        }
        assert_eq!((&mirror, State::decode(&state.encode()).expect("an image")), (&state, state.clone()));
    }
}
