//! Decides which tables must be converted to the stored forms of this build (docs/internals/conversions.md).
//!
//! ```text
//! no format --begin--> writers use the new forms --claim, advance--> sweeping --finish--> converted
//!                                 ^------------------------ restart, or a restore ------------'
//! ```
//! A linked table begins only when its link process has heard that every site has the level.

use crate::{Feature, State, restore_fence};
use undb_proto::v1::{self, LinkStage, TableFormat, TableState};
use undb_types::{FORMAT_LEVEL, LinkRole};

/// What a table's conversion needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The step `begin`, which cluster control takes.
    Begin,
    /// The step `begin` or `allow_sweep`, which its link process takes.
    Link,
    /// The step `allow_sweep`, because its link has been removed.
    AllowSweep,
    /// A sweep, once this time has come.
    Sweep { from_ms: u64 },
}

/// Returns the tables that this site must convert. Another site converts a table of which it is the primary.
pub fn unconverted(state: &State) -> impl Iterator<Item = (&v1::TableRecord, Need)> {
    let is_allowed = state.allows(Feature::Conversions);
    state.tables().take_while(move |_| is_allowed).filter_map(|table| Some((table, need_of(table)?)))
}

fn need_of(table: &v1::TableRecord) -> Option<Need> {
    let is_idle = table.state() == TableState::TableReady && restore_fence(table) == 0;
    if is_converted(table) || !is_idle || !is_primary(table) {
        return None;
    }
    Some(match table.format.as_ref().filter(|format| format.level >= FORMAT_LEVEL) {
        Some(format) if format.sweep_from_ms > 0 => {
            Need::Sweep { from_ms: format.sweep_from_ms.max(format.claimed_until_ms) }
        }
        _ if is_linked(table) => Need::Link,
        Some(_) => Need::AllowSweep,
        None => Need::Begin,
    })
}

/// Returns true while proxies store the table's keys under their hash tags.
pub fn uses_hash_tags(table: &v1::TableRecord) -> bool {
    table.hash_tags && key_conversion(table).is_none()
}

/// Returns the table's format while its tagged records are being moved to their names.
pub fn key_conversion(table: &v1::TableRecord) -> Option<&TableFormat> {
    table.format.as_ref().filter(|format| table.hash_tags && format.has_key_fence)
}

/// Returns true if a table that is being converted has not been searched for tagged records behind its fence. A secondary site can
/// still receive such records, so a search counts only for one term of the link.
pub fn needs_key_search(table: &v1::TableRecord) -> bool {
    let term = table.link.as_ref().and_then(|link| link.role).map_or(0, |role| role.term);
    key_conversion(table).is_some_and(|format| format.searched_term != Some(term))
}

/// Returns true if the scans of a table could miss a record that has not been moved to its name yet.
pub fn expects_tagged_keys(table: &v1::TableRecord) -> bool {
    needs_key_search(table) || key_conversion(table).is_some_and(|format| !format.lacks_tagged_keys)
}

pub(crate) fn is_primary(table: &v1::TableRecord) -> bool {
    LinkRole::from(table.link.as_ref().and_then(|link| link.role).unwrap_or_default()).access.is_primary()
}

pub(crate) fn is_converted(table: &v1::TableRecord) -> bool {
    table.format.as_ref().is_some_and(|format| format.converted_level >= FORMAT_LEVEL)
}

pub(crate) fn is_linked(table: &v1::TableRecord) -> bool {
    table.link.as_ref().is_some_and(|link| link.stage() != LinkStage::Removed)
}

/// Makes the next sweep begin at the first key, and refuses the further steps of the one that runs.
pub(crate) fn restart(format: &mut TableFormat) {
    (format.converted_level, format.progress, format.claimed_until_ms) = (0, None, 0);
}

/// A backup can have records in any older form.
pub(crate) fn restart_if_restoring(table: &mut v1::TableRecord) {
    if restore_fence(table) != 0 {
        table.format.iter_mut().for_each(restart);
    }
}
