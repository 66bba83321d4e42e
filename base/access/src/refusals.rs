//! Refusals on their way to the audit log: those that are alike are counted, and the rest is bounded.

use std::net::IpAddr;
use undb_proto::v1;

/// Who has the administrators' token. No subject is written with brackets.
pub const ADMINISTRATOR: &str = "(administrator)";
/// Who has the clients' token.
pub const CLIENT: &str = "(client)";
/// Who has shown nothing that counts.
pub const UNKNOWN: &str = "(unknown)";

/// Of one report.
pub const REFUSALS_MAX: usize = 32;
/// So many of them may be of one `who`: a stranger leaves room for the others.
const OF_ONE_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 200;

/// One refusal. Never a key or a secret.
#[derive(Clone, Copy, Debug)]
pub struct Refusal<'a> {
    /// Empty: not known.
    pub tenant: &'a str,
    /// A subject that has proven who it is, or [`UNKNOWN`].
    pub who: &'a str,
    pub from: Option<IpAddr>,
    /// For example `write table orders`.
    pub what: &'a str,
    pub why: &'a str,
}

/// What a process has refused since it last told.
#[derive(Debug, Default)]
pub struct Refusals {
    entries: Vec<v1::AuditEntry>,
    /// Those that found no room.
    others: u64,
}

impl Refusals {
    pub fn note(&mut self, refusal: Refusal<'_>) {
        self.add(v1::AuditEntry {
            count: 1,
            tenant: refusal.tenant.into(),
            who: refusal.who.into(),
            from: refusal.from.map(|address| address.to_string()).unwrap_or_default(),
            what: refusal.what.into(),
            result: refusal.why.into(),
            ..Default::default()
        });
    }

    /// One that another process has told, or that was taken and could not be told.
    pub fn add(&mut self, entry: v1::AuditEntry) {
        let count = entry.count.max(1);
        let entry = v1::AuditEntry { number: 0, first_ms: 0, last_ms: 0, is_refusal: true, ..cut(entry) };
        let of_same = self.entries.iter().filter(|known| known.who == entry.who).count();
        let has_room = of_same < OF_ONE_MAX && self.entries.len() + 1 < REFUSALS_MAX;
        match self.entries.iter().position(|known| kind(known) == kind(&entry)) {
            Some(at) => self.entries[at].count = self.entries[at].count.saturating_add(count),
            None if has_room => self.entries.push(v1::AuditEntry { count, ..entry }),
            None => self.others = self.others.saturating_add(count),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// All, at most [`REFUSALS_MAX`]. Whoever receives them fills in the place.
    pub fn take(&mut self) -> Vec<v1::AuditEntry> {
        let Self { mut entries, others } = std::mem::take(self);
        entries.extend((others > 0).then(|| v1::AuditEntry {
            count: others,
            is_refusal: true,
            who: UNKNOWN.into(),
            what: "other requests".into(),
            result: "too many different refusals to list individually".into(),
            ..Default::default()
        }));
        entries
    }
}

fn kind(entry: &v1::AuditEntry) -> [&String; 6] {
    [&entry.place, &entry.tenant, &entry.who, &entry.from, &entry.what, &entry.result]
}

/// The entry with texts that are short, and that do nothing to a terminal.
pub fn cut(mut entry: v1::AuditEntry) -> v1::AuditEntry {
    let v1::AuditEntry { place, tenant, who, from, what, result, .. } = &mut entry;
    for text in [place, tenant, who, from, what, result] {
        let kept = text.char_indices().take_while(|(at, _)| *at < TEXT_BYTES_MAX);
        *text = kept.map(|(_, c)| if c.is_control() { ' ' } else { c }).collect();
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranger_is_counted_and_leaves_room_for_others() {
        let mut refusals = Refusals::default();
        let refusal = Refusal { tenant: "", who: UNKNOWN, from: None, what: "log in", why: "no" };
        for n in 0..1000 {
            refusals.note(refusal);
            refusals.note(Refusal { what: &format!("read {n}\n{}", "x".repeat(500)), ..refusal });
        }
        refusals.note(Refusal { who: "ann", ..refusal });
        let entries = refusals.take();
        assert_eq!(entries.iter().map(|entry| entry.count).sum::<u64>(), 2001);
        assert_eq!((entries.len(), entries[0].count), (OF_ONE_MAX + 2, 1000));
        assert!(entries.iter().any(|entry| entry.who == "ann"));
        assert!(entries.iter().all(|entry| entry.what.len() <= TEXT_BYTES_MAX && !entry.what.contains('\n')));
        assert!(refusals.take().is_empty());
    }
}
