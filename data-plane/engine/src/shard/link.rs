//! The rules of a shard whose table is linked to other sites: which commands run here, and which version of a record wins.
//!
//! ## Invariants
//! - A key's version never goes down, except in a repair. So sites that have seen the same writes have the same records,
//!   whatever the order and however often a write arrives.
//! - The clock is at least every version that the shard holds, so a local write beats everything that its site has seen.

use super::Tracking;
use super::overlay::{Current, SlotId, Value};
use super::run::{Run, Stop, reject};
use crate::command::{Expiry, Foreign, Mutation, MutationResult, Op, RejectCode};
use crate::tree::{Presence, RecordMeta};
use bytes::Bytes;
use undb_log::LogOffset;
use undb_types::redis_kind::is_composite;
use undb_types::{MarkUpdate, Replicated, Replication, SiteAccess};

impl Run<'_> {
    /// Refuses a command that must not run at this site.
    pub(super) fn check_site(&mut self, mutations: &[Mutation]) -> Result<(), Stop> {
        let link = self.state.tracking.unwrap_or_default().link;
        for mutation in mutations {
            let may_run = match (&mutation.op, link.access) {
                (Op::Replicate(foreign), _) if link.site == 0 || foreign.fence != link.fence => {
                    return reject(RejectCode::Fenced, "the shard is in another state of the table's link");
                }
                (Op::Mark(update), _) if link.site == 0 || update.fence != link.fence => {
                    return reject(RejectCode::Fenced, "the shard is in another state of the table's link");
                }
                (Op::Mark(update), _) if !self.state.marks.get().admits(update) => {
                    return reject(
                        RejectCode::Fenced,
                        "the shard was recovered, or another link process has taken over",
                    );
                }
                (Op::Replicate(_) | Op::Mark(_), _)
                | (_, SiteAccess::Primary | SiteAccess::ActivePrimary) => true,
                (_, SiteAccess::Standby) => false,
                (_, SiteAccess::ActiveSecondary) => mutation.is_local || self.is_plain(mutation)?,
            };
            if !may_run {
                let code =
                    if link.is_named_primary() { RejectCode::NotPrimaryYet } else { RejectCode::NotPrimary };
                return reject(code, link.refusal());
            }
        }
        Ok(())
    }

    /// Returns true if the effect of a mutation does not depend on the current record.
    pub(super) fn is_plain(&mut self, mutation: &Mutation) -> Result<bool, Stop> {
        let replaces_all = match mutation.op {
            Op::Put { kind, expiry, .. } => expiry != Expiry::Keep && !is_composite(kind),
            Op::Delete => true,
            _ => false,
        };
        if !replaces_all || mutation.condition.is_some() {
            return Ok(false);
        }
        let slot = self.overlay.load(self.tree, &mutation.key)?;
        Ok(self.overlay.live(slot, self.state.now_ms).is_none_or(|live| !is_composite(live.meta.kind)))
    }

    /// Deletes a key for a client. While other sites write too, this leaves a tombstone even where it finds nothing, because
    /// an older write may be on its way. So does every shard with link marks, or a replay would bring back a lost write of the key.
    pub(super) fn delete(&mut self, slot: SlotId) {
        let Some(tracking) = self.state.tracking.filter(|_| self.marks_every_delete()) else {
            return self.remove(slot);
        };
        let record = self.overlay.slot(slot).current.as_ref().map(|current| current.meta).unwrap_or_default();
        let meta = tracking.tombstone(&record, false, self.version, self.state.now_ms);
        self.overlay.set(slot, Some(Current { meta, value: Value::New(Bytes::new(), None) }));
    }

    /// Returns true if a delete leaves a tombstone even where it finds nothing.
    pub(super) fn marks_every_delete(&self) -> bool {
        // Only replicas of level 4 have marks, so older ones never apply the same entry differently.
        self.state
            .tracking
            .is_some_and(|tracking| !self.state.marks.is_empty() || tracking.link.access.is_active())
    }

    /// Updates a link mark, after the records of its command have been applied with these results.
    pub(super) fn mark(&mut self, update: &MarkUpdate, results: &[MutationResult]) {
        let has_refused = results.iter().any(|result| result.number == Replicated::TooOld as i64);
        self.state.marks.change(|marks| marks.apply(update, has_refused));
    }

    /// Applies a record or a tombstone from another site.
    pub(super) fn replicate(&mut self, slot: SlotId, foreign: &Foreign, at: Option<LogOffset>) -> Replicated {
        let Foreign { version, kind, presence, rule, .. } = *foreign;
        let Some(tracking): Option<&mut Tracking> = self.state.tracking.as_mut() else {
            return Replicated::TooOld;
        };
        let is_live = presence == Presence::Live;
        let may_revive = is_live && rule == Replication::Follow && version <= tracking.discarded;
        match self.overlay.slot(slot).current.as_ref().map(|current| current.meta) {
            _ if rule == Replication::Force => {}
            Some(own) if own.version == version => return Replicated::Known,
            Some(own) if own.version > version => return Replicated::Superseded,
            // A tombstone that is there may have arrived after a newer one was discarded.
            own if may_revive && own.is_none_or(|own| own.is_tombstone()) => return Replicated::TooOld,
            _ => {}
        }
        tracking.clock = tracking.clock.max(version);
        let meta = RecordMeta {
            version,
            expire_at_ms: if is_live {
                foreign.expire_at_ms
            } else {
                self.state.now_ms.saturating_add(tracking.retention_ms)
            },
            kind,
            value_len: foreign.value.len() as u32,
            presence,
            later_position: if self.version > version { self.version } else { 0 },
            is_transactional: false,
            joint_position: 0,
        };
        self.overlay.set(slot, Some(Current { meta, value: Value::New(foreign.value.clone(), at) }));
        Replicated::Applied
    }
}
