//! Which keys a verified ticket opens. Keys and ranges are encoded ones; prefixes are of the hash key.

use bytes::Bytes;
use undb_proto::v1;
use undb_types::{KeyPrefixes, KeyRange, Partitioning, hash_key_start, key_prefix, prefix_end};

/// What stands before the hash key in a hash table.
const HASH_LEN: u8 = 8;

/// What is done with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    Read,
    /// Who may write a key may read it, so conditions and previous values show nothing new.
    Write,
}

/// A ticket whose signature was right. Whether it still counts says `Verifier::check`; that it is for the table in
/// question, `is_for`.
#[derive(Clone, Debug)]
pub struct Pass {
    ticket: v1::Ticket,
    pub(crate) key_id: u64,
    read: KeyPrefixes,
    write: KeyPrefixes,
}

impl Pass {
    pub(crate) fn new(ticket: v1::Ticket, key_id: u64) -> Self {
        let offset = if ticket.partitioning() == v1::Partitioning::Hash { HASH_LEN } else { 0 };
        let read = escaped_set(offset, ticket.read_prefixes.iter().chain(&ticket.write_prefixes));
        let write = escaped_set(offset, ticket.write_prefixes.iter());
        Self { ticket, key_id, read, write }
    }

    /// For the holder of a ticket, who wants to ask only for what it will get. No `Verifier` accepts it.
    pub fn unverified(ticket: v1::Ticket) -> Self {
        Self::new(ticket, 0)
    }

    /// What it says.
    pub fn ticket(&self) -> &v1::Ticket {
        &self.ticket
    }

    pub fn is_for(&self, table_id: u64) -> bool {
        table_id != 0 && table_id == self.ticket.table_id
    }

    /// True when no prefix confines the verb.
    pub fn allows_all(&self, verb: Verb) -> bool {
        self.prefixes(verb).first().is_some_and(|prefix| prefix.is_empty())
    }

    /// For an encoded key.
    pub fn allows(&self, verb: Verb, key: &[u8]) -> bool {
        self.allows_all(verb)
            || (self.ticket.partitioning() != v1::Partitioning::Unspecified && self.keys(verb).contains(key))
    }

    /// For a hash key as the user writes it.
    pub fn allows_hash_key(&self, verb: Verb, hash_key: &[u8]) -> bool {
        let escaped = key_prefix(hash_key);
        self.prefixes(verb).iter().any(|prefix| escaped.starts_with(prefix))
    }

    /// Returns the encoded keys that are allowed, or `None` if all are.
    pub fn filter(&self, verb: Verb) -> Option<KeyPrefixes> {
        (!self.allows_all(verb)).then(|| self.keys(verb).clone())
    }

    /// True when every key that can lie in the range is allowed.
    pub fn allows_range(&self, verb: Verb, range: &KeyRange) -> bool {
        self.confine(verb, range).first() == Some(range)
    }

    /// The parts of a range in which every key is allowed, in order. In a hash table the keys of a prefix lie
    /// everywhere: there it is the range itself if that stays within one hash key, else nothing.
    pub fn confine(&self, verb: Verb, range: &KeyRange) -> Vec<KeyRange> {
        let under =
            |prefix: &[u8]| KeyRange { start: Bytes::copy_from_slice(prefix), end: prefix_end(prefix) };
        if self.allows_all(verb) {
            return vec![range.clone()];
        }
        if self.ticket.partitioning() == v1::Partitioning::Range {
            let parts = self.prefixes(verb).iter().map(|prefix| under(prefix).intersect(range));
            return parts.filter(|part| !part.is_empty()).collect();
        }
        let hash_key = hash_key_start(Partitioning::Hash, &range.start);
        let is_within = hash_key.is_some_and(|start| self.allows(verb, start) && under(start).covers(range));
        if is_within { vec![range.clone()] } else { Vec::new() }
    }

    fn keys(&self, verb: Verb) -> &KeyPrefixes {
        match verb {
            Verb::Read => &self.read,
            Verb::Write => &self.write,
        }
    }

    fn prefixes(&self, verb: Verb) -> &[Bytes] {
        self.keys(verb).prefixes()
    }
}

fn escaped_set<'a>(offset: u8, prefixes: impl Iterator<Item = &'a Bytes>) -> KeyPrefixes {
    KeyPrefixes::new(offset, prefixes.map(|prefix| key_prefix(prefix)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::encode_key;

    fn pass(partitioning: Partitioning, read: &[&'static str], write: &[&'static str]) -> Pass {
        let bytes = |all: &[&'static str]| all.iter().map(|prefix| Bytes::from(*prefix)).collect();
        let partitioning = match partitioning {
            Partitioning::Range => v1::Partitioning::Range,
            Partitioning::Hash => v1::Partitioning::Hash,
        };
        Pass::unverified(v1::Ticket {
            partitioning: partitioning.into(),
            read_prefixes: bytes(read),
            write_prefixes: bytes(write),
            ..Default::default()
        })
    }

    #[test]
    fn a_prefix_is_of_the_hash_key_and_never_reaches_into_the_sort_key() {
        for partitioning in [Partitioning::Range, Partitioning::Hash] {
            let pass = pass(partitioning, &["a\0", "pub/"], &["own/"]);
            for (key, read, write) in [
                ("own/1", true, true),
                ("pub/", true, false),
                ("a\0b", true, false),
                ("a", false, false),
                ("own", false, false),
                ("", false, false),
            ] {
                let encoded = encode_key(partitioning, key.as_bytes(), b"/");
                assert_eq!(
                    (pass.allows(Verb::Read, &encoded), pass.allows(Verb::Write, &encoded)),
                    (read, write)
                );
                assert_eq!(pass.allows_hash_key(Verb::Read, key.as_bytes()), read, "{key:?}");
            }
            assert!(!pass.allows(Verb::Read, b"") && !pass.allows_all(Verb::Read));
        }
    }

    #[test]
    fn a_range_is_cut_to_the_prefixes() {
        let range =
            |start: &'static str, end: &'static str| KeyRange { start: start.into(), end: end.into() };
        let some = pass(Partitioning::Range, &["d", "b", "bb"], &[]);
        assert_eq!(some.confine(Verb::Read, &KeyRange::all()), [range("b", "c"), range("d", "e")]);
        assert!(some.allows_range(Verb::Read, &range("b1", "c")));
        for beyond in [range("b", "c\0"), range("a", "c"), range("d", ""), range("b", "e")] {
            assert!(!some.allows_range(Verb::Read, &beyond), "{beyond:?}");
        }
        assert!(some.confine(Verb::Write, &KeyRange::all()).is_empty());
        assert!(pass(Partitioning::Range, &["x"], &[""]).allows_range(Verb::Read, &KeyRange::all()));
    }

    #[test]
    fn in_a_hash_table_a_confined_range_stays_within_one_hash_key() {
        let pass = pass(Partitioning::Hash, &["own/"], &[]);
        let of = |key: &[u8]| {
            let start = encode_key(Partitioning::Hash, key, b"");
            KeyRange { end: prefix_end(&start), start }
        };
        assert!(pass.allows_range(Verb::Read, &of(b"own/1")));
        assert!(!pass.allows_range(Verb::Read, &of(b"other")));
        assert!(!pass.allows_range(Verb::Read, &KeyRange { end: Bytes::new(), ..of(b"own/1") }));
        assert!(!pass.allows_range(Verb::Read, &KeyRange::all()));
    }
}
