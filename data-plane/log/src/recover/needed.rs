//! Chooses the older segments that an open must replay.
//!
//! Most segments of a large store hold only values: all their entries were purged long ago. A footer has a row for each group
//! that wrote to its segment, so reading every footer would cost groups times segments. The search therefore goes from the
//! newest footer backwards, keeps none of them, and stops when it has passed the first live entry of every group.
//!
//! Stopping there is safe because an append at some index removes the group's entries from that index on. If a segment has an
//! entry at or below a group's first live index, then all live entries of that group were written in that segment or later.

use std::collections::BTreeMap;
use std::path::Path;

use undb_types::GroupId;
use undb_vfs::Fs;

use super::{Known, read_footer};
use crate::LogError;
use crate::format::FooterGroup;
use crate::replay::Replay;
use crate::scan::SegmentFile;

/// How far back footers are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Search {
    UntilComplete,
    /// For a damaged log, where every older copy of an entry and every bad frame may matter.
    Everything,
}

/// What the footers say of the older segments.
#[derive(Default)]
pub(super) struct Needed {
    /// The positions of the segments to replay, ascending.
    pub positions: Vec<usize>,
    /// The ids of segments that never held an entry.
    pub empty: Vec<u64>,
    /// Some footers were not read.
    pub has_stopped_early: bool,
}

/// Searches all segments but the last. `newest` is the replay of the segments from position `from` on, which are always needed.
pub(super) fn find(
    fs: &dyn Fs,
    dir: &Path,
    known: &[Known],
    from: usize,
    newest: &Replay,
    search: Search,
) -> Result<Needed, LogError> {
    let floors = newest.floors();
    let is_above_floor = |(group, range): &(GroupId, FooterGroup)| {
        floors.get(group).is_some_and(|floor| floor.is_none_or(|floor| range.last > floor))
    };
    let mut sought: BTreeMap<GroupId, u64> = newest.missing_first_entries();
    let mut needed = Needed::default();
    // Each open that was interrupted leaves an empty segment at the end, so the search also passes those.
    let mut follows_empty = true;
    for position in (0..known.len().saturating_sub(1)).rev() {
        if search == Search::UntilComplete && position < from && sought.is_empty() && !follows_empty {
            needed.has_stopped_early = true;
            break;
        }
        let file = SegmentFile::open_to_salvage(fs, dir, known[position].id)?;
        let groups = read_footer(&file, known, position)?.map(|footer| footer.groups);
        if position >= from || groups.as_ref().is_none_or(|groups| groups.iter().any(is_above_floor)) {
            needed.positions.push(position);
        }
        follows_empty = groups.as_ref().is_some_and(Vec::is_empty);
        needed.empty.extend(follows_empty.then_some(file.id));
        for (group, range) in groups.into_iter().flatten() {
            if sought.get(&group).is_some_and(|first| range.first <= *first) {
                sought.remove(&group);
            }
        }
    }
    needed.positions.reverse();
    Ok(needed)
}
