//! The link of a table to other sites: its stages, its terms, and the role that follows from them (docs/internals/links.md).
//!
//! ```text
//! PENDING --accept--> SEALING --> COPYING --join--> READY <--join-- REPAIRING <-- NEEDS_REPAIR <-- a forced failover elsewhere
//!    `-------accept, at the site with the data------^
//! ```
//! ## Invariants
//! - After `accept`, the term never goes down, and a site serves as the primary only in a term that it has opened.
//! - Removing a link never makes a site writable that was not the primary.

use super::table::table_result;
use super::{Done, unchanged};
use crate::{Feature, Reject, State};
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::{self, ErrorCode, LinkRecord, LinkStage, TableState};
use undb_types::{LinkRole, SiteAccess, site_of};

impl State {
    pub(super) fn change_link(&mut self, op: v1::ChangeLinkRequest) -> Done {
        self.require(Feature::Changes, "a TableLink")?;
        let known = self.tables.get(&op.table_id).filter(|table| table.state() != TableState::TableDeleted);
        let missing =
            || Reject::new(ErrorCode::TableNotFound, format!("there is no table with id {}", op.table_id));
        let known = known.cloned().ok_or_else(missing)?;
        let change = op.change.ok_or_else(|| Reject::invalid("the request names no change"))?;
        if matches!(change, Change::Put(_)) && crate::migration::mutable_options(&known).1 == 0 {
            return Err(Reject::invalid(format!(
                "spec.table: table {} does not record its changes; set `spec.changes: {{}}` in its Table first",
                known.name
            )));
        }
        if matches!(change, Change::Put(_)) && crate::restore_fence(&known) != 0 {
            return Err(Reject::conflict(format!(
                "table {} cannot be linked until its restore has ended",
                known.name
            )));
        }
        let revision = self.next_revision();
        let mut table = v1::TableRecord {
            link: changed(known.link.clone(), change, op.fence, revision)?,
            ..known.clone()
        };
        if let Some((before, link)) = known.link.as_ref().zip(table.link.as_mut())
            && link.stage() == LinkStage::Removed
            && !matches!(before.stage(), LinkStage::Ready | LinkStage::Removed)
            && self.allows(Feature::LinkMarks)
        {
            // The removal hides the stage, so this is what shows that the copy is incomplete.
            link.joined_ms = 0;
        }
        table.link.iter_mut().for_each(|link| self.omit_unsupported_recoveries(link));
        let stage = |table: &v1::TableRecord| table.link.as_ref().map(LinkRecord::stage);
        if stage(&table) == Some(LinkStage::Sealing) && stage(&known) != stage(&table) {
            // The table is empty, and is filled from a site that may be at a lower level.
            table.format = None;
        }
        if role_of(&table) != role_of(&known) {
            table.options_revision = revision;
        }
        if table == known { unchanged(table_result(known)) } else { self.finish_table(table) }
    }

    /// Older metadata members do not know these fields, and all members must have the same state.
    pub(super) fn omit_unsupported_recoveries(&self, link: &mut LinkRecord) {
        if !self.allows(Feature::LinkRecoveries) {
            (link.own_recovery, link.inherited_recovery) = (0, None);
        }
    }
}

/// Returns what the shards of a table are told about its link.
pub(crate) fn role_of(table: &v1::TableRecord) -> Option<v1::LinkRole> {
    table.link.as_ref()?.role
}

/// Refuses to stop recording the changes of a table that needs them for its link, or to stay read-only.
pub(super) fn check_tracked(table: &v1::TableRecord) -> Result<(), Reject> {
    let is_needed = |link: &LinkRecord| link.stage() != LinkStage::Removed || !access(link).is_primary();
    match table.link.as_ref().is_some_and(is_needed) && crate::migration::mutable_options(table).1 == 0 {
        true => Err(Reject::invalid(format!(
            "spec.changes: it cannot be removed while the table is linked or a standby; see `undb link remove {}`",
            table.name
        ))),
        false => Ok(()),
    }
}

fn access(link: &LinkRecord) -> SiteAccess {
    LinkRole::from(link.role.unwrap_or_default()).access
}

/// Returns the record after a change. `revision` becomes the fence where a new one is needed.
fn changed(
    known: Option<LinkRecord>,
    change: Change,
    fence: u64,
    revision: u64,
) -> Result<Option<LinkRecord>, Reject> {
    let is_gone = known.as_ref().is_none_or(|link| link.stage() == LinkStage::Removed);
    let mut link = known.clone().unwrap_or_default();
    match change {
        Change::Put(wanted) if is_gone || link.stage() == LinkStage::Pending => {
            let LinkRecord { name, spec_json, site, is_active, term, .. } = wanted;
            let fence = if is_gone { revision } else { link.fence };
            link = LinkRecord {
                name,
                spec_json,
                site,
                is_active,
                term,
                fence,
                role: link.role,
                ..Default::default()
            };
        }
        Change::Put(wanted) => {
            if (wanted.site, wanted.is_active) != (link.site, link.is_active) {
                let message =
                    "spec: the mode and the id of this site cannot change; remove the link and add it again";
                return Err(Reject::invalid(message));
            }
            link.spec_json = wanted.spec_json;
            raise_term(&mut link, wanted.term);
        }
        Change::Release(_) if is_gone => return Ok(None),
        Change::Release(_) => {
            return Err(Reject::conflict("the table is still linked; remove the link first"));
        }
        Change::Remove(_) if is_gone => return Ok(known),
        Change::Remove(_) if link.role.is_none() => return Ok(None),
        Change::Remove(_) => {
            let access = if access(&link).is_primary() { SiteAccess::Primary } else { SiteAccess::Standby };
            link.role = link.role.map(|role| LinkRole { access, fence: revision, ..role.into() }.into());
            link.set_stage(LinkStage::Removed);
        }
        _ if is_gone || fence != link.fence => {
            return Err(Reject::conflict("the link has changed meanwhile"));
        }
        step => take_step(&mut link, step, revision)?,
    }
    if !matches!(link.stage(), LinkStage::Pending | LinkStage::Removed) {
        link.role = Some(role(&link).into());
    }
    Ok(Some(link))
}

fn take_step(link: &mut LinkRecord, step: Change, revision: u64) -> Result<(), Reject> {
    let own = link.site as u8;
    match (step, link.stage()) {
        (Change::Accept(first), LinkStage::Pending) if first.joined_ms > 0 && site_of(link.term) == own => {
            (link.origin, link.joined_ms, link.opened_term) = (first.origin, first.joined_ms, link.term);
            link.inherited_recovery = Some(0);
            link.set_stage(LinkStage::Ready);
        }
        (Change::Accept(source), LinkStage::Pending) if source.joined_ms == 0 => {
            adopt(link, &source);
            link.set_stage(LinkStage::Sealing);
        }
        (Change::Enter(stage), now) => match (LinkStage::try_from(stage), now) {
            (Ok(next @ (LinkStage::Copying | LinkStage::NeedsRepair)), LinkStage::Sealing) => {
                link.set_stage(next)
            }
            (Ok(LinkStage::Repairing), _) => {
                (link.fence, link.opened_term) = (revision, 0);
                link.set_stage(LinkStage::Repairing);
            }
            _ => return Err(Reject::conflict("the link is past that stage")),
        },
        (Change::Join(source), LinkStage::Copying | LinkStage::Repairing) => {
            (link.joined_ms, link.read_from_ms) = (source.joined_ms, source.read_from_ms);
            link.set_stage(LinkStage::Ready);
            adopt(link, &source);
            check_history(link, revision);
        }
        (Change::Rejoin(source), LinkStage::NeedsRepair)
            if link.is_active && source.origin == link.origin =>
        {
            link.set_stage(LinkStage::Ready);
            adopt(link, &source);
            check_history(link, revision);
        }
        (Change::RecoveredMs(time_ms), stage) => {
            note_recovery(link, time_ms);
            if stage == LinkStage::Repairing {
                // The recovery may undo a part of the repair, which must therefore start again.
                link.fence = revision;
            }
        }
        (Change::RefusedTerm(term), _) => link.refused_term = term,
        (Change::Hear(other), _) if other.origin != link.origin || link.origin == 0 => {}
        (Change::Hear(other), _) => {
            raise_term(link, other.term);
            link.forced_term = link.forced_term.max(other.forced_term);
            if other.opened_term == link.term {
                link.former_primaries = 0;
            }
            check_history(link, revision);
        }
        (Change::Open(open), LinkStage::Ready) if open.term == link.term && site_of(open.term) == own => {
            if link.opened_term == open.term {
                return Ok(());
            }
            link.failover_watermark_ms = if open.is_forced { open.watermark_ms.max(1) } else { 0 };
            if open.is_forced && (!link.is_active || open.starts_data_term) {
                (link.forced_term, link.data_term, link.fence) = (open.term, open.term, revision);
            }
            (link.opened_term, link.former_primaries) = (open.term, 0);
        }
        _ => return Err(Reject::conflict("the link is in another stage or term")),
    }
    Ok(())
}

/// Records that shards of the table lose their latest writes. If this site was the primary, other sites may still have those.
pub(super) fn note_recovery(link: &mut LinkRecord, time_ms: u64) {
    link.recovered_ms = link.recovered_ms.max(time_ms);
    let was_primary = link.opened_term == link.term || link.former_primaries & 1 << link.site != 0;
    if was_primary && link.stage() == LinkStage::Ready {
        link.own_recovery = time_ms.max(link.last_recovery() + 1);
    }
}

/// Takes over the history of the site from which this one is filled.
fn adopt(link: &mut LinkRecord, source: &LinkRecord) {
    if link.origin != source.origin {
        link.forced_term = 0;
    }
    (link.origin, link.data_term) = (source.origin, source.data_term);
    link.own_recovery = 0;
    link.inherited_recovery = Some(source.own_recovery).filter(|own| *own > 0).or(source.inherited_recovery);
    link.forced_term = link.forced_term.max(source.forced_term);
    raise_term(link, source.term);
}

fn raise_term(link: &mut LinkRecord, term: u64) {
    if term <= link.term {
        return;
    }
    if link.opened_term == link.term && site_of(term) == site_of(link.term) {
        // No other site can have opened in between, because that needs this site's seal.
        link.opened_term = term;
    } else {
        link.former_primaries |= 1 << site_of(link.term);
    }
    link.term = term;
}

/// After a forced failover to another site, this one may have writes that the new primary never saw.
fn check_history(link: &mut LinkRecord, revision: u64) {
    let has_data = matches!(link.stage(), LinkStage::Sealing | LinkStage::Copying | LinkStage::Ready);
    if has_data && link.data_term < link.forced_term {
        (link.fence, link.opened_term) = (revision, 0);
        link.set_stage(LinkStage::NeedsRepair);
    }
}

fn role(link: &LinkRecord) -> LinkRole {
    let access = match (link.stage(), link.opened_term == link.term, link.is_active) {
        (LinkStage::Ready, true, false) => SiteAccess::Primary,
        (LinkStage::Ready, true, true) => SiteAccess::ActivePrimary,
        (LinkStage::Ready, false, true) => SiteAccess::ActiveSecondary,
        _ => SiteAccess::Standby,
    };
    LinkRole { site: link.site as u8, access, term: link.term, fence: link.fence }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::link_term;

    fn after(link: &LinkRecord, change: Change) -> LinkRecord {
        changed(Some(link.clone()), change, link.fence, link.fence + 1).expect("accepted").expect("a link")
    }

    fn put(site: u32, epoch: u32, primary: u8) -> Change {
        Change::Put(LinkRecord { site, term: link_term(epoch, primary), ..Default::default() })
    }

    fn open(term: u64, is_forced: bool) -> Change {
        Change::Open(v1::OpenLink { term, is_forced, watermark_ms: 5, starts_data_term: true })
    }

    /// Returns a primary and its standby.
    fn pair() -> (LinkRecord, LinkRecord) {
        let pending = |site| changed(None, put(site, 1, 1), 0, 1).expect("accepted").expect("a link");
        assert_eq!(pending(2).role, None, "a pending link changes nothing");
        let east =
            after(&pending(1), Change::Accept(LinkRecord { origin: 9, joined_ms: 1, ..Default::default() }));
        let west = after(&pending(2), Change::Accept(LinkRecord { joined_ms: 0, ..east.clone() }));
        let west = after(&west, Change::Enter(LinkStage::Copying.into()));
        let west = after(&west, Change::Join(east.clone()));
        assert_eq!((access(&east), access(&west)), (SiteAccess::Primary, SiteAccess::Standby));
        (east, west)
    }

    #[test]
    fn a_newer_term_seals_the_primary_and_an_old_manifest_changes_nothing() {
        let (east, west) = pair();
        let west = after(&west, put(2, 2, 2));
        let east = after(&east, Change::Hear(west.clone()));
        assert_eq!((access(&east), access(&west)), (SiteAccess::Standby, SiteAccess::Standby));
        assert_eq!(after(&east, put(1, 1, 1)), east);
        assert!(changed(Some(east.clone()), open(link_term(1, 1), true), east.fence, 9).is_err());
        assert_eq!(access(&after(&west, open(west.term, false))), SiteAccess::Primary);
        assert_eq!(access(&after(&east, Change::Remove(v1::Empty {}))), SiteAccess::Standby);
    }

    #[test]
    fn after_a_forced_failover_the_old_primary_opens_only_after_a_repair() {
        let (east, west) = pair();
        let west = after(&after(&west, put(2, 2, 2)), open(link_term(2, 2), true));
        // The isolated primary has even raised its own epoch.
        let east = after(&after(&east, put(1, 5, 1)), Change::Hear(west.clone()));
        assert_eq!((east.stage(), access(&east)), (LinkStage::NeedsRepair, SiteAccess::Standby));
        assert!(changed(Some(east.clone()), open(east.term, true), east.fence, 9).is_err());
        let repairing = after(&east, Change::Enter(LinkStage::Repairing.into()));
        assert!(changed(Some(repairing.clone()), Change::Join(west.clone()), east.fence, 9).is_err());
        let east = after(&repairing, Change::Join(west));
        assert_eq!((east.stage(), access(&east)), (LinkStage::Ready, SiteAccess::Standby));
    }

    fn repaired(link: &LinkRecord, source: &LinkRecord, joined_ms: u64) -> LinkRecord {
        let repairing = after(link, Change::Enter(LinkStage::Repairing.into()));
        after(&repairing, Change::Join(LinkRecord { joined_ms, ..source.clone() }))
    }

    #[test]
    fn a_site_passes_a_recovery_at_the_primary_only_by_a_repair_from_a_site_that_has_passed_it() {
        let (mut east, mut west) = pair();
        // The clock of the primary is wrong in both directions, and each repair has the time 500.
        for time_ms in [100, 9_000, 50, 50] {
            east = after(&east, Change::RecoveredMs(time_ms));
            let (recovery, south) = (east.last_recovery(), west.clone());
            west = repaired(&after(&west, Change::Hear(east.clone())), &south, 500);
            assert!(east.has_passed(recovery) && !west.has_passed(recovery), "at {time_ms}");
            west = repaired(&west, &east, 500);
            assert_eq!(
                (west.last_recovery(), repaired(&south, &west, 500).last_recovery()),
                (recovery, recovery)
            );
        }
        let recovered_standby = after(&west, Change::RecoveredMs(10_000));
        assert!(east.has_passed(recovered_standby.last_recovery()));
    }

    #[test]
    fn a_repair_by_an_older_version_passes_the_recoveries_before_its_time() {
        let (east, west) = pair();
        let east = after(&east, Change::RecoveredMs(100));
        let source = LinkRecord { own_recovery: 0, inherited_recovery: None, ..east.clone() };
        let passed = [50, 150].map(|ms| repaired(&west, &source, ms).has_passed(east.last_recovery()));
        assert_eq!(passed, [false, true]);
    }
}
