//! Moving live values out of victims.
//!
//! ```text
//! survivors ─▶ copies, sorted by group and key, in new data files ─▶ sync files, directory, manifest
//!   ─▶ swap of pointers where the old one is still current ─▶ flush ─▶ victims are dead
//! ```
//! A crash anywhere leaves the old pointers with the old files, or the new with the new: victims go only after the
//! flush. A file whose pointers never got in is dead and goes in a later step.

use super::codec::Codec;
use super::output::Output;
use super::survivors::Survivors;
use super::victim::Candidate;
use super::{GcReport, GcState};
use crate::engine::{Engine, Handle, unless_lost};
use crate::error::{EngineError, Result};
use crate::tree::SegmentRef;
use crate::tree::entry::Entry;
use crate::tree::separated::Move;
use bytes::Bytes;
use std::collections::BTreeMap;
use undb_types::GroupId;

/// Age classes of data files: 0 received or loaded, then one more per survived collection.
const CLASS_MAX: u8 = 4;
const GLANCE_BYTES: usize = 128 << 10;
const SAMPLE_BYTES: usize = 1 << 20;
const SAMPLE_VALUE_BYTES_MAX: usize = 32 << 10;
/// Values that are read together. Each request of a commit may wait behind them at the disk. With fewer, collection falls behind
/// writers that fill the disk's bandwidth.
const BATCH_BYTES: usize = 512 << 10;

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
        let survivors = self.survivors(victims, report)?;
        let mut job = Job { state, report, moves: BTreeMap::new() };
        let (mut outputs, mut files) = (Vec::new(), Vec::new());
        for (class, survivors) in by_class(victims, survivors) {
            let mut output = Output::new(&self.shared, class, now_ms, self.choose_codec(&survivors));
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

    fn choose_codec(&self, survivors: &Survivors) -> Codec {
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
            true => Codec::choose(&sample(SAMPLE_BYTES), total_bytes as u64),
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

/// Values that have survived equally often go into the same files: they are likely to die at about the same time.
fn by_class(victims: &[Candidate], survivors: Survivors) -> BTreeMap<u8, Survivors> {
    let next: BTreeMap<SegmentRef, u8> = victims
        .iter()
        .map(|victim| (victim.segment, victim.class.saturating_add(1).min(CLASS_MAX)))
        .collect();
    let mut classes = BTreeMap::<u8, Survivors>::new();
    for (group, rows) in survivors {
        for (key, entry) in rows {
            let Some(class) = entry.pointer().and_then(|old| next.get(&old.segment)) else { continue };
            classes.entry(*class).or_default().entry(group).or_default().push((key, entry));
        }
    }
    classes
}

fn batches(rows: &[(Bytes, Entry)]) -> impl Iterator<Item = &[(Bytes, Entry)]> {
    let bytes_max = if undb_vfs::is_in_background() { BATCH_BYTES / 2 } else { BATCH_BYTES };
    let mut bytes = 0;
    rows.split_inclusive(move |(_, entry)| {
        bytes += entry.meta.value_len as usize;
        let is_full = bytes >= bytes_max;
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
    use crate::tree::{Origin, RecordMeta};
    use undb_types::{ReplicaId, ShardId};

    #[test]
    fn values_go_with_those_that_have_survived_as_often() {
        let victims = [(1, 0), (2, 1), (3, 0), (4, CLASS_MAX)].map(|(id, class)| {
            let segment = SegmentRef { origin: Origin::Data, id };
            Candidate { segment, bytes: 9, record_bytes: 9, live_bytes: 1, age_ms: 0, class }
        });
        let row = |Candidate { segment, .. }| {
            let meta = RecordMeta { version: 1, expire_at_ms: 0, kind: 0, value_len: 1 };
            (Bytes::new(), Entry { meta, place: Place::At(Pointer { segment, offset: 0, record_len: 1 }) })
        };
        let group = GroupId { shard: ShardId(1), replica: ReplicaId(1) };
        let classes = by_class(&victims, Survivors::from([(group, victims.map(row).into())]));
        let counts: Vec<_> = classes.iter().map(|(class, rows)| (*class, rows[&group].len())).collect();
        assert_eq!(counts, [(1, 2), (2, 1), (CLASS_MAX, 1)]);
    }
}
