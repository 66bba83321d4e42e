//! What a transaction has read from one table, and how that looks under its own writes. Pure.
//!
//! The first read of a key counts. If a later scan finds something else there, their checks cannot both hold.

use crate::{Error, ErrorCode, Key, Mutation, Record, Result};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use undb_proto::v1::{self, mutation::Op};
use undb_types::KeyRange;

/// All maps are by encoded key.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    read: BTreeMap<Bytes, Option<(Key, Record)>>,
    /// Keys of these ranges that `read` lacks were absent.
    scanned: Vec<KeyRange>,
    writes: BTreeMap<Bytes, Vec<Mutation>>,
}

/// Returns true if the result of the mutation does not depend on the record before it.
fn is_blind(mutation: &Mutation) -> bool {
    matches!(&mutation.op, Op::Delete(_) | Op::Put(v1::Put { keep_ttl: false, .. }))
}

fn within<'a, T>(
    map: &'a BTreeMap<Bytes, T>,
    range: &KeyRange,
) -> impl Iterator<Item = (&'a Bytes, &'a T)> + use<'a, T> {
    let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(range.end.clone()) };
    let bounds = (Bound::Included(range.start.clone()), end);
    (!range.is_empty()).then(|| map.range::<Bytes, _>(bounds)).into_iter().flatten()
}

impl Overlay {
    fn was_read(&self, key: &Bytes) -> bool {
        self.read.contains_key(key) || self.scanned.iter().any(|range| range.contains(key))
    }

    /// Returns true if [`Overlay::get`] needs no read of the key first.
    pub fn knows(&self, key: &Bytes) -> bool {
        self.writes.get(key).is_some_and(|writes| writes.iter().any(is_blind)) || self.was_read(key)
    }

    pub fn record_get(&mut self, key: Bytes, found: Option<(Key, Record)>) {
        if !self.was_read(&key) {
            self.read.insert(key, found);
        }
    }

    pub fn record_scan(&mut self, range: KeyRange, found: Vec<(Bytes, (Key, Record))>) {
        found.into_iter().for_each(|(key, entry)| self.record_get(key, Some(entry)));
        match self.scanned.last_mut() {
            Some(last) if !last.end.is_empty() && last.end == range.start => last.end = range.end,
            Some(last) if !range.end.is_empty() && range.end == last.start => last.start = range.start,
            _ => self.scanned.push(range),
        }
    }

    pub fn write(&mut self, key: Bytes, mutation: Mutation) {
        let writes = self.writes.entry(key).or_default();
        if is_blind(&mutation) {
            writes.retain(|earlier| earlier.unless_kinds != 0);
        }
        writes.push(mutation);
    }

    /// Returns the record as the transaction sees it. Lifetimes count from `now_ms`.
    pub fn get(&self, key: &Bytes, now_ms: u64) -> Result<Option<Record>> {
        let mut record = self.read.get(key).and_then(Option::as_ref).map(|(_, record)| record.clone());
        for mutation in self.writes.get(key).into_iter().flatten() {
            record = apply(record, &mutation.op, now_ms)?;
        }
        Ok(record)
    }

    /// Returns the records of a range that has been scanned, in key order.
    pub fn scan(&self, range: &KeyRange, now_ms: u64) -> Result<Vec<(Key, Record)>> {
        let read =
            within(&self.read, range).filter_map(|(encoded, found)| Some((encoded, &found.as_ref()?.0)));
        let written = within(&self.writes, range).map(|(encoded, writes)| (encoded, writes[0].key()));
        let keys: BTreeMap<&Bytes, &Key> = read.chain(written).collect();
        let mut records = Vec::with_capacity(keys.len());
        for (encoded, key) in keys {
            records.extend(self.get(encoded, now_ms)?.map(|record| (key.clone(), record)));
        }
        Ok(records)
    }

    pub fn mutations(&self) -> impl Iterator<Item = &Mutation> {
        self.writes.values().flatten()
    }

    /// Returns each key that was read or written, and whether it was written.
    pub fn keys(&self) -> impl Iterator<Item = (&Bytes, bool)> {
        self.read.keys().map(|key| (key, false)).chain(self.writes.keys().map(|key| (key, true)))
    }
}

/// Predicts what a store makes of a mutation. The version and a table's default lifetime are unknown until the commit.
fn apply(before: Option<Record>, op: &Op, now_ms: u64) -> Result<Option<Record>> {
    let expiry = |ttl_ms: u64, at_ms: u64| if ttl_ms == 0 { at_ms } else { now_ms.saturating_add(ttl_ms) };
    let written = |value: Bytes, kind, expire_at_ms| Record {
        value_len: value.len() as u32,
        value,
        version: 0,
        expire_at_ms,
        kind,
    };
    let after = match op {
        Op::Delete(_) => return Ok(None),
        Op::Put(put) if put.keep_ttl => {
            return Ok(Some(written(put.value.clone(), put.kind, before.map_or(0, |old| old.expire_at_ms))));
        }
        Op::Put(put) => Some(written(put.value.clone(), put.kind, expiry(put.ttl_ms, put.expire_at_ms))),
        Op::SetExpiry(set) => {
            before.map(|old| Record { version: 0, expire_at_ms: expiry(set.ttl_ms, set.expire_at_ms), ..old })
        }
        Op::Increment(increment) => {
            let (number, expire_at_ms) = match &before {
                Some(old) => (number_in(old)?, old.expire_at_ms),
                None => (increment.initial, expiry(increment.ttl_ms, 0)),
            };
            let sum = number
                .checked_add(increment.by)
                .ok_or_else(|| rejected(ErrorCode::Overflow, "the sum does not fit an integer of 64 bits"))?;
            return Ok(Some(written(sum.to_string().into(), 0, expire_at_ms)));
        }
        Op::Check(_) | Op::DeleteRange(_) | Op::Replicate(_) => return Ok(before),
    };
    // An expiry in the past removes the record.
    Ok(after.filter(|record| record.expire_at_ms == 0 || record.expire_at_ms > now_ms))
}

fn number_in(record: &Record) -> Result<i64> {
    if record.kind != 0 {
        return Err(rejected(ErrorCode::WrongKind, "the record is not a plain value"));
    }
    let number = std::str::from_utf8(&record.value).ok().and_then(|text| text.parse::<i64>().ok());
    number
        .filter(|number| number.to_string().as_bytes() == &record.value[..])
        .ok_or_else(|| rejected(ErrorCode::NotAnInteger, "the value is not an integer of 64 bits in decimal"))
}

fn rejected(code: ErrorCode, message: &str) -> Error {
    Error::Rejected { code, message: message.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, PutOptions};
    use std::time::Duration;

    const NOW_MS: u64 = 1000;

    fn stored(key: &'static str, value: &'static str) -> (Bytes, (Key, Record)) {
        let record = Record { value: value.into(), version: 5, expire_at_ms: 9000, ..Default::default() };
        (key.into(), (key.into(), record))
    }

    fn write(overlay: &mut Overlay, mutation: Mutation) {
        overlay.write(mutation.key().hash.clone(), mutation);
    }

    fn seen(overlay: &Overlay, start: &'static str, end: &'static str) -> String {
        let records =
            overlay.scan(&KeyRange { start: start.into(), end: end.into() }, NOW_MS).expect("valid");
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let pairs: Vec<_> =
            records.iter().map(|(key, record)| text(&key.hash) + &text(&record.value)).collect();
        pairs.join(" ")
    }

    #[test]
    fn a_scan_shows_own_writes_and_what_was_read_first() {
        let mut overlay = Overlay::default();
        overlay.record_get("a".into(), Some(stored("a", "1").1));
        overlay.record_get("b".into(), None);
        overlay.record_scan(KeyRange { start: "c".into(), end: "e".into() }, vec![stored("c", "3")]);
        let later =
            vec![stored("b", "9"), stored("c", "9"), stored("d", "9"), stored("e", "5"), stored("f", "6")];
        overlay.record_scan(KeyRange::all(), later);
        assert_eq!(seen(&overlay, "", ""), "a1 c3 e5 f6");

        write(&mut overlay, Mutation::delete("c"));
        write(&mut overlay, Mutation::put("d", "4"));
        write(&mut overlay, Mutation::increment("e", 2));
        write(&mut overlay, Mutation::increment("g", 8));
        write(&mut overlay, Mutation::set_expiry("f", Expiry::AtMs(NOW_MS - 1)));
        assert_eq!(seen(&overlay, "", ""), "a1 d4 e7 g8");
        assert_eq!(seen(&overlay, "b", "g"), "d4 e7");
        assert_eq!(seen(&overlay, "g", "b"), "");
    }

    #[test]
    fn only_a_write_that_depends_on_its_record_needs_a_read() {
        let (mut overlay, key) = (Overlay::default(), Bytes::from("k"));
        write(&mut overlay, Mutation::put_with("k", "1", PutOptions::new().expiry(Expiry::Keep)));
        write(&mut overlay, Mutation::increment("k", 1));
        assert!(!overlay.knows(&key));
        overlay.record_get(key.clone(), Some(stored("k", "7").1));
        let record = overlay.get(&key, NOW_MS).expect("a number").expect("written");
        assert_eq!((&record.value[..], record.version, record.expire_at_ms), (&b"2"[..], 0, 9000));

        let mut overlay = Overlay::default();
        write(&mut overlay, Mutation::increment("k", 1));
        write(&mut overlay, Mutation::put("k", "01"));
        write(&mut overlay, Mutation::set_expiry("k", Expiry::After(Duration::from_secs(1))));
        assert!(overlay.knows(&key));
        assert_eq!(overlay.mutations().count(), 2, "the put replaces the increment");
        assert_eq!(overlay.get(&key, NOW_MS).expect("valid").map(|record| record.expire_at_ms), Some(2000));
        write(&mut overlay, Mutation::increment("k", 1));
        assert_eq!(overlay.get(&key, NOW_MS).expect_err("not a number").code(), ErrorCode::NotAnInteger);
    }
}
