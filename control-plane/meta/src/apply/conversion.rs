//! Records the steps of a table's conversion (see [`crate::conversion`]). They need no control lease.

use super::table::table_result;
use super::{Done, unchanged};
use crate::conversion::{is_converted, is_linked, is_primary, restart};
use crate::{Feature, Reject, State};
use undb_proto::v1::conversion_step::Step;
use undb_proto::v1::{self, ErrorCode, SweepProgress, TableFormat, TableState};
use undb_types::FORMAT_LEVEL;

/// Writers hear of the new level within this time, so that the sweep need not miss their last records in the old forms.
const ROUTES_WITHIN_MS: u64 = 5_000;
/// Another process takes over a sweep that has not advanced for this long.
const CLAIM_MS: u64 = 30_000;
/// A sweep that has left a value unconverted is repeated after this time.
const RETRY_MS: u64 = 600_000;

impl State {
    /// Returns the format of a new table, which has no records yet.
    pub(super) fn first_format(&self) -> Option<TableFormat> {
        self.allows(Feature::Conversions).then(|| TableFormat {
            level: FORMAT_LEVEL,
            converted_level: FORMAT_LEVEL,
            sweep_from_ms: 1,
            ..Default::default()
        })
    }

    /// Makes clients use the names of keys, and has the shards refuse the tagged form.
    fn raise_key_fence(&self, table: &mut v1::TableRecord, format: &mut TableFormat) {
        if !table.hash_tags || format.has_key_fence {
            return;
        }
        (format.has_key_fence, format.key_conversion) = (true, self.next_revision());
        (format.searched_term, format.lacks_tagged_keys) = (None, false);
        if format.key_fence_ms == 0 {
            format.key_fence_ms = self.now_ms.max(1);
        }
        table.options_revision = self.next_revision();
        // Versions become stamps, so a record that moves to another shard never gets a version that it has had before.
        table.version_floor = table.version_floor.max(1);
    }

    pub(super) fn step_conversion(&mut self, op: v1::ConversionStep) -> Done {
        self.require(Feature::Conversions, "converting a table")?;
        let known = self.table(op.table_id).filter(|table| table.state() != TableState::TableDeleted);
        let missing =
            || Reject::new(ErrorCode::TableNotFound, format!("there is no table with id {}", op.table_id));
        let mut known = known.cloned().ok_or_else(missing)?;
        let mut format = known.format.clone().unwrap_or_default();
        let has_begun = format.level >= FORMAT_LEVEL;
        let owner = format.progress.as_ref().map(|progress| progress.process);
        match op.step.ok_or_else(|| Reject::invalid("the request names no step"))? {
            Step::Begin(_) if !has_begun => {
                format.level = FORMAT_LEVEL;
                format.sweep_from_ms = if is_linked(&known) { 0 } else { self.now_ms + ROUTES_WITHIN_MS };
                crate::splits::convert_hold(&mut known);
                // The other sites must read both forms of a key before the primary moves any record.
                if !is_linked(&known) || !is_primary(&known) {
                    self.raise_key_fence(&mut known, &mut format);
                }
            }
            Step::AllowSweep(_) if has_begun && format.sweep_from_ms == 0 => {
                format.sweep_from_ms = self.now_ms + ROUTES_WITHIN_MS;
                self.raise_key_fence(&mut known, &mut format);
            }
            Step::Restart(_) if has_begun => {
                restart(&mut format);
                format.sweep_from_ms = format.sweep_from_ms.min(self.now_ms);
            }
            Step::Searched(search)
                if format.has_key_fence && search.key_conversion == format.key_conversion =>
            {
                (format.searched_term, format.lacks_tagged_keys) =
                    (Some(search.link_term), !search.has_found);
            }
            Step::RestoreTags(_) if has_begun && crate::restore_fence(&known) != 0 => {
                (known.hash_tags, format.has_key_fence) = (true, false);
                self.raise_key_fence(&mut known, &mut format);
            }
            Step::RestoreTags(_) => {
                return Err(Reject::conflict(format!("table {} is not being restored", known.name)));
            }
            Step::FollowPrimary(_) if format.has_key_fence && !is_primary(&known) => known.hash_tags = false,
            Step::Begin(_)
            | Step::AllowSweep(_)
            | Step::Restart(_)
            | Step::Searched(_)
            | Step::FollowPrimary(_) => return unchanged(table_result(known)),
            Step::Claim(process) => {
                let is_due = (1..=self.now_ms).contains(&format.sweep_from_ms) && !is_converted(&known);
                if !is_due || (format.claimed_until_ms > self.now_ms && owner != Some(process)) {
                    return Err(Reject::conflict(format!(
                        "the sweep of table {} cannot be claimed now",
                        known.name
                    )));
                }
                format.progress.get_or_insert_default().process = process;
                format.claimed_until_ms = self.now_ms + CLAIM_MS;
            }
            Step::Advance(progress) | Step::Finish(progress) if owner != Some(progress.process) => {
                return Err(Reject::conflict(format!(
                    "the sweep of table {} was taken over or restarted",
                    known.name
                )));
            }
            Step::Advance(progress) => {
                (format.progress, format.claimed_until_ms) = (Some(progress), self.now_ms + CLAIM_MS);
            }
            Step::Finish(SweepProgress { problem, .. }) => {
                restart(&mut format);
                if problem.is_empty() {
                    (format.converted_level, known.hash_tags) = (format.level, false);
                } else {
                    format.sweep_from_ms = self.now_ms + RETRY_MS;
                }
                format.last_problem = problem;
            }
        }
        self.finish_table(v1::TableRecord { format: Some(format), ..known })
    }
}
