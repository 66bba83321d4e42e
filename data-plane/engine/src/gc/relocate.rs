//! Moving live values out of victims.
//!
//! ```text
//! survivors ─▶ copies, sorted by group and key, in new data files ─▶ sync files, directory, manifest
//!   ─▶ swap of pointers where the old one is still current ─▶ flush ─▶ victims are dead
//! ```
//! A crash anywhere leaves the old pointers with the old files, or the new with the new: victims go only after the
//! flush. A file whose pointers never got in is dead and goes in a later step.

use super::codec::{Codec, GAIN_MIN};
use super::output::Output;
use super::survivors::Survivors;
use super::victim::Candidate;
use super::{GcReport, GcState};
use crate::engine::{Engine, Handle, unless_lost};
use crate::error::{EngineError, Result};
use crate::tree::entry::Entry;
use crate::tree::separated::Move;
use bytes::Bytes;
use std::collections::BTreeMap;
use undb_types::GroupId;

/// Classes of data files: 0 received or loaded, then one more per survived collection. Only people look at them.
const CLASS_MAX: u8 = 4;
/// Victims share their output while the oldest is at most so many times as old as the youngest.
const AGE_RATIO_MAX: u64 = 4;
/// Of a job; the last takes all that is older. Each costs a sync.
const OUTPUTS_MAX: usize = 4;
/// Ages below it count as the same.
const AGE_MS_MIN: u64 = 250;
const GLANCE_BYTES: usize = 128 << 10;
const SAMPLE_BYTES: usize = 1 << 20;
const SAMPLE_VALUE_BYTES_MAX: usize = 32 << 10;
/// Values that are read together. Each request of a commit may wait behind them at the disk. Twice as many add 7 % to the p99
/// of large writes, and nothing to their rate.
const BATCH_BYTES: usize = 256 << 10;

/// A job under way.
struct Job<'a> {
    state: &'a mut GcState,
    report: &'a mut GcReport,
    moves: BTreeMap<GroupId, Vec<Move>>,
}

impl Engine {
    /// Moves everything alive out of the victims.
    pub(super) fn relocate(
        &self,
        state: &mut GcState,
        victims: &[Candidate],
        now_ms: u64,
        report: &mut GcReport,
    ) -> Result<()> {
        let survivors = self.survivors(victims, &mut state.notes, report)?;
        let with_codec = |(class, survivors)| (class, self.choose_codec(&survivors, GAIN_MIN), survivors);
        self.move_values(
            state,
            by_age(victims, survivors).into_iter().map(with_codec).collect(),
            now_ms,
            report,
        )
    }

    /// Moves each set of values into data files of its own, with the given class and codec.
    pub(super) fn move_values(
        &self,
        state: &mut GcState,
        sets: Vec<(u8, Codec, Survivors)>,
        now_ms: u64,
        report: &mut GcReport,
    ) -> Result<()> {
        let mut job = Job { state, report, moves: BTreeMap::new() };
        let (mut outputs, mut files) = (Vec::new(), Vec::new());
        for (class, codec, survivors) in sets {
            let mut output = Output::for_moved_values(&self.shared, class, now_ms, codec);
            for (group, rows) in &survivors {
                batches(rows).try_for_each(|batch| self.copy(*group, batch, &mut output, &mut job))?;
            }
            files.extend_from_slice(output.sync()?);
            outputs.push(output);
        }
        self.shared.commit_data(&files, |_| {})?;
        for (group, moves) in job.moves {
            let Some(Handle::Index(tree, _)) = self.handle(group) else { continue };
            let swapped = unless_lost(tree.swap(&moves))?.unwrap_or(0);
            job.report.moved_values += swapped as u64;
            job.report.outdated_values += (moves.len() - swapped) as u64;
        }
        // IMPORTANT: behind the swaps. Before them the new files have no live bytes.
        drop(outputs);
        self.shared.flush()
    }

    /// zstd if that saves more than the share `gain_min` of a sample.
    pub(super) fn choose_codec(&self, survivors: &Survivors, gain_min: f64) -> Codec {
        let all = || survivors.values().flatten();
        let total_bytes: usize = all().map(|(_, entry)| entry.meta.value_len as usize).sum();
        let sampled =
            |(_, entry): &(Bytes, Entry)| (entry.meta.value_len as usize).min(SAMPLE_VALUE_BYTES_MAX);
        // From all over the job, which may have values of many tables.
        let sample = |bytes: usize| -> Vec<Vec<u8>> {
            let step = (all().map(sampled).sum::<usize>() / bytes).max(all().count() / 4096).max(1);
            let mut taken = 0;
            let fits = |row: &&(Bytes, Entry)| {
                taken += sampled(row);
                taken <= 2 * bytes
            };
            let rows: Vec<_> = all().step_by(step).take_while(fits).cloned().collect();
            // What cannot be read is met again, and reported, when it is copied.
            let values = batches(&rows).flat_map(|rows| self.shared.values.read_all_uncached(rows)).flatten();
            values.map(|value| value[..value.len().min(SAMPLE_VALUE_BYTES_MAX)].to_vec()).collect()
        };
        // Values that are compressed already are not worth the large sample that a dictionary needs.
        match Codec::may_gain(&sample(GLANCE_BYTES)) {
            true => Codec::choose(&sample(SAMPLE_BYTES), total_bytes as u64, gain_min),
            false => Codec::Raw,
        }
    }

    fn copy(
        &self,
        group: GroupId,
        rows: &[(Bytes, Entry)],
        output: &mut Output<'_>,
        job: &mut Job<'_>,
    ) -> Result<()> {
        undb_vfs::yield_disk();
        for ((key, entry), value) in rows.iter().zip(self.shared.values.read_all(group, rows)) {
            undb_vfs::yield_cpu();
            let Some(old) = entry.pointer() else { continue };
            match value {
                Ok(value) => {
                    let new = output.append(group, key, &value)?;
                    job.report.moved_bytes += u64::from(new.record_len);
                    job.moves.entry(group).or_default().push(Move { key: key.clone(), old, new });
                }
                Err(error @ (EngineError::Corrupt { .. } | EngineError::NewerFormat { .. })) => {
                    // Its file stays, for repair; it is not chosen again.
                    if job.state.unreadable.insert(old.segment) {
                        tracing::error!(segment = ?old.segment, %error, "file with unreadable values");
                    }
                    job.report.unreadable_values += 1;
                    job.report.unreadable.push((group, key.clone()));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Values of files of about the same age go into the same files: they are likely to die at about the same time. Gives them with
/// the class of their new files.
fn by_age(victims: &[Candidate], survivors: Survivors) -> Vec<(u8, Survivors)> {
    let mut victims = victims.to_vec();
    victims.sort_by_key(|victim| victim.age_ms);
    let (mut outputs, mut output_of, mut age_ms_max) = (Vec::new(), BTreeMap::new(), None);
    for victim in victims {
        if Some(victim.age_ms) > age_ms_max && outputs.len() < OUTPUTS_MAX {
            age_ms_max = Some(victim.age_ms.max(AGE_MS_MIN).saturating_mul(AGE_RATIO_MAX));
            outputs.push((0, Survivors::new()));
        }
        let last = outputs.len() - 1;
        outputs[last].0 = victim.class.saturating_add(1).clamp(outputs[last].0, CLASS_MAX);
        output_of.insert(victim.segment, last);
    }
    for (group, rows) in survivors {
        for (key, entry) in rows {
            let Some(nth) = entry.pointer().and_then(|old| output_of.get(&old.segment)) else { continue };
            outputs[*nth].1.entry(group).or_default().push((key, entry));
        }
    }
    outputs.retain(|(_, survivors)| !survivors.is_empty());
    outputs
}

fn batches(rows: &[(Bytes, Entry)]) -> impl Iterator<Item = &[(Bytes, Entry)]> {
    let mut bytes = 0;
    rows.split_inclusive(move |(_, entry)| {
        bytes += entry.meta.value_len as usize;
        let is_full = bytes >= BATCH_BYTES;
        if is_full {
            bytes = 0;
        }
        is_full
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::entry::{Place, Pointer};
    use crate::tree::{Origin, RecordMeta, SegmentRef};
    use undb_types::{ReplicaId, ShardId};

    #[test]
    fn values_go_with_those_of_files_that_are_about_as_old() {
        let victims =
            [(1, 9_000, 0), (2, 2_000, 1), (3, 8_000, 0), (4, 0, CLASS_MAX)].map(|(id, age_ms, class)| {
                let segment = SegmentRef { origin: Origin::Data, id };
                Candidate { segment, bytes: 9, record_bytes: 9, live_bytes: 1, age_ms, class }
            });
        let row = |Candidate { segment, .. }| {
            let meta = RecordMeta { version: 1, value_len: 1, ..RecordMeta::default() };
            (Bytes::new(), Entry { meta, place: Place::At(Pointer { segment, offset: 0, record_len: 1 }) })
        };
        let group = GroupId { shard: ShardId(1), replica: ReplicaId(1) };
        let classes = by_age(&victims, Survivors::from([(group, victims.map(row).into())]));
        let counts: Vec<_> = classes.iter().map(|(class, rows)| (*class, rows[&group].len())).collect();
        assert_eq!(counts, [(CLASS_MAX, 1), (2, 2), (1, 1)]);
    }
}
