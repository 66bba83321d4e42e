//! Sorts changes by key in bounded memory, and merges them with the records of a backup.
//!
//! Sorted runs lie in one temporary file without a name. Its blocks are encrypted with a key that is never stored.

use super::segment::{Change, Effect};
use crate::cipher::DataKey;
use crate::format::Body;
use crate::{Error, Result};
use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};
use prost::Message;
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use undb_sdk::BulkRecord;
use undb_types::KeyRange;

/// A merge holds one block of each run in memory.
const BLOCK_BYTES: usize = 64 << 10;
const PAGE_BYTES: usize = 1 << 20;
const FILE_NAME: &str = "the temporary file of changes";

#[derive(Clone, PartialEq, Message)]
struct Block {
    #[prost(message, repeated, tag = "1")]
    changes: Vec<Change>,
}

/// Where a block lies.
struct Extent {
    last_key: Bytes,
    offset: u64,
    len: usize,
}

/// Changes in sorted runs, oldest run first.
pub(crate) struct Sorted {
    file: Option<File>,
    key: DataKey,
    runs: Vec<Vec<Extent>>,
}

pub(super) struct Sorter {
    sorted: Sorted,
    file_bytes: u64,
    changes: BTreeMap<Bytes, Change>,
    bytes: usize,
    bytes_max: usize,
}

fn failed(error: std::io::Error) -> Error {
    let place = std::env::temp_dir().display().to_string();
    Error::Storage {
        place,
        why: format!("{error}; the changes are sorted there, and TMPDIR names another directory"),
    }
}

impl Sorter {
    pub fn new(bytes_max: usize) -> Self {
        let sorted = Sorted { file: None, key: DataKey::generate(), runs: Vec::new() };
        Self { sorted, file_bytes: 0, changes: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Adds the next change of the stream.
    pub fn add(&mut self, mut change: Change) -> Result<()> {
        // Copied, because they share the buffer of a whole segment.
        (change.key, change.value) =
            (Bytes::copy_from_slice(&change.key), Bytes::copy_from_slice(&change.value));
        self.bytes += change.bytes();
        match self.changes.entry(change.key.clone()) {
            Entry::Vacant(entry) => drop(entry.insert(change)),
            Entry::Occupied(mut entry) => {
                self.bytes -= entry.get().bytes().min(change.bytes());
                entry.get_mut().absorb(change);
            }
        }
        if self.bytes >= self.bytes_max { self.write_run() } else { Ok(()) }
    }

    pub fn finish(mut self) -> Result<Sorted> {
        self.write_run()?;
        Ok(self.sorted)
    }

    fn write_run(&mut self) -> Result<()> {
        let (mut run, mut block, mut bytes) = (Vec::new(), Block::default(), 0);
        while let Some((last_key, change)) = self.changes.pop_first() {
            bytes += change.bytes();
            block.changes.push(change);
            if bytes >= BLOCK_BYTES || self.changes.is_empty() {
                let data = self.sorted.key.encrypt("", FILE_NAME, &Body::of(&block).seal()?);
                let file = self.sorted.file.take().map_or_else(tempfile::tempfile, Ok).map_err(failed)?;
                self.sorted.file.insert(file).write_all_at(&data, self.file_bytes).map_err(failed)?;
                run.push(Extent { last_key, offset: self.file_bytes, len: data.len() });
                self.file_bytes += data.len() as u64;
                (block, bytes) = (Block::default(), 0);
            }
        }
        self.sorted.runs.push(run);
        self.bytes = 0;
        Ok(())
    }
}

impl Sorted {
    /// Returns the records of a range after the changes, in pages. `base` gives those before the changes, in key order.
    pub fn apply<'a>(
        &'a self,
        range: KeyRange,
        base: impl Stream<Item = Result<Vec<BulkRecord>>> + 'a,
    ) -> Result<impl Stream<Item = Result<Vec<BulkRecord>>> + 'a> {
        let run = |extents: &'a Vec<Extent>| Run {
            extents: &extents[extents.partition_point(|extent| extent.last_key < range.start)..],
            block: VecDeque::new(),
        };
        let runs = self.runs.iter().map(run).collect();
        let (base, page) = (Some(Box::pin(base)), VecDeque::new());
        let mut merge = Merge { sorted: self, range, runs, heads: BinaryHeap::new(), base, page };
        (0..self.runs.len()).try_for_each(|run| merge.refill(run))?;
        Ok(stream::try_unfold(merge, Merge::next_page))
    }

    /// Returns true if any key of a range has changed.
    pub fn touches(&self, range: &KeyRange) -> Result<bool> {
        for extents in &self.runs {
            let first = extents.get(extents.partition_point(|extent| extent.last_key < range.start));
            let Some(first) = first else { continue };
            if range.contains(&first.last_key)
                || self.read(first)?.iter().any(|change| range.contains(&change.key))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read(&self, extent: &Extent) -> Result<Vec<Change>> {
        let mut data = vec![0; extent.len];
        self.file.iter().try_for_each(|file| file.read_exact_at(&mut data, extent.offset)).map_err(failed)?;
        let body = Body::unseal(FILE_NAME, &self.key.decrypt(FILE_NAME, &data)?)?;
        Ok(body.decode::<Block>(FILE_NAME)?.changes)
    }
}

/// What is left of a run.
struct Run<'a> {
    extents: &'a [Extent],
    block: VecDeque<Change>,
}

struct Merge<'a, S> {
    sorted: &'a Sorted,
    range: KeyRange,
    runs: Vec<Run<'a>>,
    /// The next key of each run that has one in the range. Of equal keys, that of the oldest run comes first.
    heads: BinaryHeap<Reverse<(Bytes, usize)>>,
    /// `None` after its end.
    base: Option<Pin<Box<S>>>,
    page: VecDeque<BulkRecord>,
}

impl<S: Stream<Item = Result<Vec<BulkRecord>>>> Merge<'_, S> {
    fn refill(&mut self, index: usize) -> Result<()> {
        let run = &mut self.runs[index];
        if let (true, Some((extent, rest))) = (run.block.is_empty(), run.extents.split_first()) {
            run.block = self
                .sorted
                .read(extent)?
                .into_iter()
                .filter(|change| change.key >= self.range.start)
                .collect();
            run.extents = rest;
        }
        let next = run.block.front().filter(|change| self.range.contains(&change.key));
        self.heads.extend(next.map(|change| Reverse((change.key.clone(), index))));
        Ok(())
    }

    /// Takes all changes of a key, and returns its record after them.
    fn changed(&mut self, key: Bytes, record: Option<BulkRecord>) -> Result<Option<BulkRecord>> {
        let mut state = match record {
            Some(BulkRecord { value, kind, expire_at_ms, .. }) => {
                Change { value, kind, expire_at_ms, ..Change::default() }
            }
            None => Change { effect: Effect::Remove.into(), ..Change::default() },
        };
        while let Some(&Reverse((_, index))) = self.heads.peek().filter(|Reverse((next, _))| *next == key) {
            self.heads.pop();
            self.runs[index].block.pop_front().into_iter().for_each(|change| state.absorb(change));
            self.refill(index)?;
        }
        let is_there = state.effect() == Effect::Put;
        Ok(is_there.then_some(BulkRecord {
            key,
            value: state.value,
            kind: state.kind,
            expire_at_ms: state.expire_at_ms,
        }))
    }

    async fn next_page(mut self) -> Result<Option<(Vec<BulkRecord>, Self)>> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES {
            if let (true, Some(base)) = (self.page.is_empty(), &mut self.base) {
                match base.try_next().await? {
                    Some(page) => self.page = page.into(),
                    None => self.base = None,
                }
                continue;
            }
            let changed = self.heads.peek().map(|Reverse((key, _))| key);
            let Some(key) =
                changed.into_iter().chain(self.page.front().map(|record| &record.key)).min().cloned()
            else {
                break;
            };
            let before = self.page.pop_front_if(|record| record.key == key);
            if let Some(record) = self.changed(key, before)? {
                bytes += size_of::<BulkRecord>() + record.key.len() + record.value.len();
                records.push(record);
            }
        }
        Ok((!records.is_empty()).then_some((records, self)))
    }
}

/// Sorts the new values of some keys, in several runs. `None` is a delete.
#[cfg(test)]
pub(crate) fn sorted_of(values: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) -> Sorted {
    let mut sorter = Sorter::new(2000);
    for (position, (key, value)) in (1..).zip(values) {
        let effect = if value.is_some() { Effect::Put } else { Effect::Remove };
        let change = Change {
            key,
            position,
            effect: effect.into(),
            value: value.unwrap_or_default(),
            ..Change::default()
        };
        sorter.add(change).expect("added");
    }
    sorter.finish().expect("sorted")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn a_merge_equals_applying_the_changes_in_order() {
        let key = |n: u32| Bytes::from(format!("{n:04}"));
        for (seed, bytes_max) in [(1, 2_000), (2, 200_000), (3, usize::MAX)] {
            let mut random = StdRng::seed_from_u64(seed);
            let record = |n: u32| BulkRecord { key: key(n), value: "base".into(), kind: 1, expire_at_ms: 0 };
            let base: Vec<BulkRecord> = (0..1000).step_by(3).map(record).collect();
            let mut model: BTreeMap<_, _> =
                base.iter().map(|record| (record.key.clone(), record.clone())).collect();
            let (mut sorter, mut sent) = (Sorter::new(bytes_max), Vec::new());
            for position in 1..5000 {
                let key = key(random.random_range(0..1000));
                let mut change =
                    Change { key: key.clone(), position, expire_at_ms: position, ..Change::default() };
                match (random.random_range(0..3), model.get_mut(&key)) {
                    (0, Some(record)) => {
                        (record.expire_at_ms, change.effect) = (position, Effect::SetExpiry.into())
                    }
                    (1, _) => {
                        model.remove(&key);
                        change.effect = Effect::Remove.into();
                    }
                    _ => {
                        change.value = position.to_string().repeat(40).into();
                        let value = change.value.clone();
                        model.insert(key.clone(), BulkRecord { key, value, kind: 0, expire_at_ms: position });
                    }
                }
                sent.push(change.clone());
                sorter.add(change).expect("added");
                // A stream that is resumed from an older cursor repeats its changes.
                for repeat in sent.iter().skip(sent.len().saturating_sub(50)).filter(|_| position % 700 == 0)
                {
                    sorter.add(repeat.clone()).expect("added");
                }
            }
            let sorted = sorter.finish().expect("sorted");
            for range in [KeyRange::all(), KeyRange { start: key(333), end: key(500) }] {
                let inside: Vec<_> =
                    base.iter().filter(|record| range.contains(&record.key)).cloned().collect();
                let pages = stream::iter(inside.chunks(7).map(|page| Ok(page.to_vec())));
                let merged = sorted.apply(range.clone(), pages).expect("a merge").try_concat();
                let expected: Vec<_> =
                    model.values().filter(|record| range.contains(&record.key)).cloned().collect();
                assert_eq!(futures::executor::block_on(merged).expect("merged"), expected, "seed {seed}");
            }
        }
    }
}
