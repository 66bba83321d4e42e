//! The audit log: acts and refusals, each with a bound of its own.
//!
//! Invariant: when it is full, the oldest entry of whoever has the most goes. So nobody can push out what others did.

use crate::apply::{Done, unchanged};
use crate::{Feature, IdMap, Reject, State};
use std::collections::BTreeMap;
use undb_proto::v1;

pub(super) const ACTS_MAX: usize = 5000;
pub(super) const REFUSALS_MAX: usize = 1000;
/// Of one command.
const ENTRIES_MAX: usize = 64;
/// For so long what is alike is counted in one entry.
const ALIKE_MS: u64 = 3_600_000;
const READ_DEFAULT: usize = 100;

impl State {
    /// The newest entries that are asked for, oldest first.
    pub fn audit(&self, asked: &v1::ReadAuditRequest) -> Vec<v1::AuditEntry> {
        let fits = |wanted: &str, found: &str| wanted.is_empty() || wanted == found;
        let all = self.rights.acts.values().chain(self.rights.refusals.values());
        let mut found: Vec<&v1::AuditEntry> = all
            .filter(|entry| if entry.is_refusal { !asked.only_acts } else { !asked.only_refusals })
            .filter(|entry| fits(&asked.tenant, &entry.tenant) && fits(&asked.who, &entry.who))
            .collect();
        found.sort_by_key(|entry| (entry.last_ms, entry.number));
        let limit = if asked.limit == 0 { READ_DEFAULT } else { asked.limit as usize };
        found.split_off(found.len().saturating_sub(limit)).into_iter().cloned().collect()
    }

    pub(crate) fn note_audit(&mut self, op: v1::NoteAudit) -> Done {
        self.require(Feature::Access, "the audit log")?;
        if op.entries.len() > ENTRIES_MAX {
            return Err(Reject::invalid(format!("at most {ENTRIES_MAX} entries can be written at a time")));
        }
        if op.entries.is_empty() {
            return unchanged(v1::MetaResult::default());
        }
        let mut whole = v1::Rights::default();
        for entry in op.entries {
            let change = self.with_entry(undb_access::cut(entry));
            whole.audit.extend(change.audit.iter().cloned());
            whole.deleted_audit.extend(&change.deleted_audit);
            self.rights.absorb(change);
        }
        Ok((v1::MetaResult::default(), v1::MetaChange { rights: Some(whole), ..Default::default() }))
    }

    fn with_entry(&self, entry: v1::AuditEntry) -> v1::Rights {
        let (rights, now_ms, count) = (&self.rights, self.now_ms, entry.count.max(1));
        let is_alike = |known: &&v1::AuditEntry| {
            kind(known) == kind(&entry) && now_ms < known.first_ms.saturating_add(ALIKE_MS)
        };
        // The order of acts matters: only a repeat of the last one is counted.
        let (log, len_max, alike) = match entry.is_refusal {
            true => (&rights.refusals, REFUSALS_MAX, rights.refusals.values().find(is_alike)),
            false => (&rights.acts, ACTS_MAX, rights.acts.values().last().filter(is_alike)),
        };
        if let Some(known) = alike {
            let counted =
                v1::AuditEntry { count: known.count.saturating_add(count), last_ms: now_ms, ..known.clone() };
            return v1::Rights { audit: vec![counted], ..Default::default() };
        }
        let number = rights.audit_number + 1;
        v1::Rights {
            audit: vec![v1::AuditEntry { number, count, first_ms: now_ms, last_ms: now_ms, ..entry }],
            deleted_audit: Vec::from_iter(if log.len() >= len_max { oldest_of_busiest(log) } else { None }),
            ..Default::default()
        }
    }
}

fn kind(entry: &v1::AuditEntry) -> [&String; 6] {
    [&entry.what, &entry.who, &entry.from, &entry.place, &entry.tenant, &entry.result]
}

fn oldest_of_busiest(log: &IdMap<v1::AuditEntry>) -> Option<u64> {
    let mut by_who: BTreeMap<&str, (usize, u64)> = BTreeMap::new();
    for entry in log.values() {
        by_who.entry(&entry.who).or_insert((0, entry.number)).0 += 1;
    }
    by_who.into_values().max_by_key(|(count, oldest)| (*count, u64::MAX - oldest)).map(|(_, oldest)| oldest)
}
