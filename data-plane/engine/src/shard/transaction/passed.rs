//! A reader that notes which keys its caller has passed, so that their locks can be looked up afterwards.

use super::LockWatch;
use crate::command::LockHolder;
use crate::error::Result;
use crate::tree::{Caching, Entries, Found, TreeReader};
use bytes::Bytes;
use std::cell::RefCell;
use std::rc::Rc;
use undb_types::KeyRange;

pub(crate) struct NotingReader<'a> {
    reader: &'a dyn TreeReader,
    passed: Rc<RefCell<Passed>>,
}

#[derive(Default)]
struct Passed {
    now_ms: u64,
    keys: Vec<Bytes>,
    ranges: Vec<(KeyRange, Reach)>,
    expired: Vec<Bytes>,
}

/// How far a range has been read.
enum Reach {
    Nothing,
    Through(Bytes),
    End,
}

impl Passed {
    fn note_expiry(&mut self, (key, entry): &Found) {
        if entry.meta.has_expired(self.now_ms) {
            self.expired.push(key.clone());
        }
    }
}

impl<'a> NotingReader<'a> {
    pub fn new(reader: &'a dyn TreeReader, now_ms: u64) -> Self {
        Self { reader, passed: Rc::new(RefCell::new(Passed { now_ms, ..Passed::default() })) }
    }

    /// Returns a lock that the reads so far must wait for.
    pub fn blocker(self, watch: &LockWatch<'_>) -> Option<LockHolder> {
        let Passed { keys, ranges, expired, .. } = self.passed.take();
        let passed = |(range, reach): (KeyRange, Reach)| match reach {
            Reach::Nothing => None,
            Reach::Through(last) => Some(KeyRange { end: [&last[..], &[0]].concat().into(), ..range }),
            Reach::End => Some(range),
        };
        watch.blocker(&keys, &ranges.into_iter().filter_map(passed).collect::<Vec<_>>(), &expired)
    }
}

impl TreeReader for NotingReader<'_> {
    fn find(&self, key: &Bytes) -> Result<Option<Found>> {
        let (found, mut passed) = (self.reader.find(key)?, self.passed.borrow_mut());
        passed.keys.push(key.clone());
        found.iter().for_each(|found| passed.note_expiry(found));
        Ok(found)
    }

    fn range(&self, range: &KeyRange) -> Result<Entries> {
        let (mut entries, passed) = (self.reader.range(range)?, Rc::clone(&self.passed));
        let nth = passed.borrow().ranges.len();
        passed.borrow_mut().ranges.push((range.clone(), Reach::Nothing));
        Ok(Box::new(std::iter::from_fn(move || {
            let (next, mut passed) = (entries.next(), passed.borrow_mut());
            match &next {
                Some(Ok(found)) => {
                    passed.note_expiry(found);
                    passed.ranges[nth].1 = Reach::Through(found.0.clone());
                }
                Some(Err(_)) | None => passed.ranges[nth].1 = Reach::End,
            }
            next
        })))
    }

    fn values(&self, found: &[Found], caching: Caching) -> Result<Vec<Bytes>> {
        self.reader.values(found, caching)
    }
}
