//! Reads and changes strings, whether they are one record or stored in pages.
//!
//! A string becomes paged when a command changes a part of it, and it is then longer than `FLAT_BYTES_MAX`.

use super::model::{Item, is_paged_string, put_text, top};
use super::number::rewrite;
use super::{Contender, Context};
use crate::Failure;
use crate::collection::{CHUNK_BYTES, PagedString};
use crate::staged::PageSource;
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use undb_sdk::{Batch, Consistency, Expiry, Mutation, Record};
use undb_types::redis_kind::FLAT_BYTES_MAX;

/// The longest paged string, which is also Redis's limit.
pub const STRING_BYTES_MAX: usize = 512 << 20;
/// The longest part of a string that one command reads. With the keys of its chunks, it stays below `ANSWER_BYTES_MAX`.
pub const READ_BYTES_MAX: usize = 60 << 20;

/// Returns the ranges of bytes that a command needs of a string, given its length.
pub type Wanted<'a> = &'a (dyn Fn(usize) -> Vec<Range<usize>> + Sync);

/// Refuses a length that no string can have.
pub fn check_len(len: usize, max: usize) -> Result<(), Failure> {
    if len > max {
        return Err(Failure::new("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    Ok(())
}

/// The parts of a string that were read. The default stands for a missing key.
#[derive(Default)]
pub struct Excerpt {
    /// The top record without its value, with the kind that the string would have as one record.
    top: Record,
    /// The length of the whole string.
    pub len: usize,
    /// Runs of bytes by their offsets. Within the ranges that were read, all other bytes are zero.
    pieces: BTreeMap<usize, Bytes>,
}

impl Excerpt {
    /// Returns the runs of bytes within a range that need not be zero, each with its offset.
    pub fn pieces(&self, range: Range<usize>) -> impl Iterator<Item = (usize, Bytes)> {
        let first = self.pieces.range(..=range.start).next_back().map_or(range.start, |(start, _)| *start);
        self.pieces.range(first..range.end.max(first)).filter_map(move |(start, piece)| {
            let (from, to) = (range.start.max(*start), range.end.min(start + piece.len()));
            (from < to).then(|| (from, piece.slice(from - start..to - start)))
        })
    }

    /// Returns a range that was read. Bytes beyond the end of the string are zero.
    pub fn bytes(&self, range: Range<usize>) -> Result<Bytes, Failure> {
        if range.len() > READ_BYTES_MAX {
            let max = READ_BYTES_MAX >> 20;
            return Err(Failure::new(format!(
                "ERR one command reads at most {max} MiB of a string; read a longer one in parts with GETRANGE"
            )));
        }
        if let Some((_, whole)) =
            self.pieces(range.clone()).next().filter(|(_, piece)| piece.len() == range.len())
        {
            return Ok(whole);
        }
        let mut bytes = vec![0; range.len()];
        for (start, piece) in self.pieces(range.clone()) {
            bytes[start - range.start..][..piece.len()].copy_from_slice(&piece);
        }
        Ok(bytes.into())
    }

    /// Returns the string as one record. All of it must have been read.
    pub fn into_record(self) -> Result<Record, Failure> {
        Ok(Record { value: self.bytes(0..self.len)?, value_len: self.len as u32, ..self.top })
    }
}

/// Returns the range of a whole string, unless it is longer than `max`.
pub fn whole(len: usize, max: usize) -> Vec<Range<usize>> {
    Vec::from_iter((len <= max).then_some(0..len))
}

fn chunks_of(value: &Bytes) -> BTreeMap<usize, Bytes> {
    value
        .chunks(CHUNK_BYTES)
        .enumerate()
        .map(|(index, chunk)| (index * CHUNK_BYTES, value.slice_ref(chunk)))
        .collect()
}

/// Reads parts of the string that `item` describes. A paged string needs a transaction.
async fn open(
    cx: &Context,
    key: &Bytes,
    item: Item,
    wanted: Wanted<'_>,
) -> Result<Option<(Excerpt, Option<PagedString>)>, Failure> {
    match item {
        Item::Collection(record) if is_paged_string(&record) => {
            let mut paged = Box::pin(PagedString::open(cx, key)).await?;
            let ranges = wanted(paged.len);
            let pieces = Box::pin(paged.chunks(ranges)).await?;
            let top = Record { value: Bytes::new(), kind: paged.flat_kind, ..record };
            Ok(Some((Excerpt { top, len: paged.len, pieces }, Some(paged))))
        }
        item => Ok(item.text()?.map(|mut top| {
            let value = std::mem::take(&mut top.value);
            (Excerpt { top, len: value.len(), pieces: BTreeMap::from([(0, value)]) }, None)
        })),
    }
}

impl Context {
    /// Reads parts of a string as they were at one moment. Another type is an error.
    pub async fn excerpt(&self, key: &Bytes, wanted: Wanted<'_>) -> Result<Option<Excerpt>, Failure> {
        match self.item(key).await? {
            Item::Collection(record) if is_paged_string(&record) => {
                Box::pin(self.paged_excerpt(key, record, wanted)).await
            }
            item => Ok(open(self, key, item, wanted).await?.map(|(excerpt, _)| excerpt)),
        }
    }

    /// `record` is the top record that this context has just read.
    async fn paged_excerpt(
        &self,
        key: &Bytes,
        record: Record,
        wanted: Wanted<'_>,
    ) -> Result<Option<Excerpt>, Failure> {
        // A stale read could get the top record and its pages from different times.
        let current = self.clone().reading(Some(Consistency::Linearizable));
        let (source, mut contender) = (PageSource::new(&current), Contender::reader());
        let mut known = (!self.is_stale && !self.is_staged()).then_some(record);
        loop {
            let staged = self
                .staged
                .clone()
                .unwrap_or_else(|| contender.context(&current).begin(Arc::default(), source.clone()));
            if let Some(record) = known.take() {
                staged.assume_read(top(key), Some(record));
            }
            let cx = current.inside(&staged);
            let opened = match cx.item(key).await {
                Ok(item) => open(&cx, key, item, wanted).await,
                Err(failure) => Err(failure),
            };
            // One top record and the immutable pages that it refers to need no commit.
            if !staged.is_torn()
                && let Some(opened) = contender.unless_expired(opened.map(Some))?
            {
                return Ok(opened.map(|(excerpt, _)| excerpt));
            }
            contender.lost(&current, std::slice::from_ref(key)).await?;
        }
    }

    /// Reads a whole string as if it were one record. Another type is an error.
    pub async fn text(&self, key: &Bytes) -> Result<Option<Record>, Failure> {
        match self.item(key).await? {
            Item::Collection(record) if is_paged_string(&record) => {
                Box::pin(self.paged_text(key, record)).await
            }
            item => item.text(),
        }
    }

    /// Reads the whole paged string whose top record this context has just read.
    pub(super) async fn paged_text(&self, key: &Bytes, record: Record) -> Result<Option<Record>, Failure> {
        let Some(excerpt) = self.paged_excerpt(key, record, &|len| whole(len, READ_BYTES_MAX)).await? else {
            return Ok(None);
        };
        self.unwritten.grow_to(excerpt.len.min(READ_BYTES_MAX))?;
        excerpt.into_record().map(Some)
    }

    /// Replaces the top records of paged strings among those of some keys by the whole strings.
    pub async fn with_whole_strings(
        &self,
        keys: &[Bytes],
        mut records: Vec<Option<Record>>,
    ) -> Result<Vec<Option<Record>>, Failure> {
        let mut bytes: usize = records.iter().flatten().map(|record| record.value.len()).sum();
        for (key, record) in keys.iter().zip(&mut records) {
            if let Some(paged) = record.take_if(|record| is_paged_string(record)) {
                *record = match Box::pin(self.paged_text(key, paged)).await {
                    // The key has got another type since it was read.
                    Err(failure) if failure == Failure::WRONG_TYPE => None,
                    text => text?,
                };
                bytes += record.as_ref().map_or(0, |record| record.value.len());
                self.count(bytes)?;
            }
        }
        Ok(records)
    }

    /// Returns the whole strings under some keys. Another type is an error.
    pub async fn texts(&self, keys: &[Bytes]) -> Result<Vec<Option<Record>>, Failure> {
        let records = self.with_whole_strings(keys, self.records(keys, top, true).await?).await?;
        records.into_iter().map(|record| Item::from_record(record)?.text()).collect()
    }

    /// Replaces whatever a key holds by a string, inside a transaction. A value above `flat_max` bytes is stored in pages.
    pub async fn put_string(
        &self,
        key: &Bytes,
        value: Bytes,
        expiry: Expiry,
        flat_max: usize,
    ) -> Result<(), Failure> {
        if value.len() <= flat_max {
            return self.overwrite(vec![put_text(key, value, expiry)]).await.map(drop);
        }
        check_len(value.len(), STRING_BYTES_MAX)?;
        self.remove(key).await?;
        let mut paged = PagedString::new(self, key, 0)?;
        paged.len = value.len();
        paged.save(self, chunks_of(&value).into_iter().collect()).await?;
        if expiry != Expiry::Never {
            self.keys.write(Batch::new().and(Mutation::set_expiry(top(key), expiry))).await?;
        }
        Ok(())
    }
}

/// Changes parts of a string inside a transaction. The string keeps its expiry and its content type.
pub struct StringEditor {
    key: Bytes,
    /// The ranges that were opened, with the changes so far.
    pub text: Excerpt,
    paged: Option<PagedString>,
    /// The offsets of the pieces that must be written if anything changes.
    unsaved: BTreeSet<usize>,
    is_changed: bool,
}

impl StringEditor {
    /// Opens the ranges that a command reads or writes, and pads the string with zeros to `min_len`, which is not 0.
    pub async fn open(
        cx: &Context,
        key: &Bytes,
        ranges: Vec<Range<usize>>,
        min_len: usize,
    ) -> Result<Self, Failure> {
        let opened = open(cx, key, cx.item(key).await?, &|_| ranges.clone()).await?;
        let ((mut text, mut paged), mut unsaved) = (opened.unwrap_or_default(), BTreeSet::new());
        let is_changed = min_len > text.len;
        text.len = text.len.max(min_len);
        if paged.is_none() && text.len > FLAT_BYTES_MAX {
            paged = Some(PagedString::new(cx, key, text.top.kind)?);
            text.pieces = chunks_of(&text.pieces.remove(&0).unwrap_or_default());
            unsaved.extend(text.pieces.keys().copied());
        }
        check_len(text.len, STRING_BYTES_MAX)?;
        Ok(Self { key: key.clone(), text, paged, unsaved, is_changed })
    }

    /// Overwrites bytes within the ranges that were opened.
    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        let piece_len = if self.paged.is_some() { CHUNK_BYTES } else { usize::MAX };
        self.is_changed = true;
        while !bytes.is_empty() {
            let within = offset % piece_len;
            let (part, rest) = bytes.split_at(bytes.len().min(piece_len - within));
            let piece = self.text.pieces.entry(offset - within).or_default();
            let mut changed = BytesMut::from(std::mem::take(piece));
            changed.resize(changed.len().max(within + part.len()), 0);
            changed[within..within + part.len()].copy_from_slice(part);
            *piece = changed.freeze();
            self.unsaved.insert(offset - within);
            (offset, bytes) = (offset + part.len(), rest);
        }
    }

    /// Stages the changes, if there are any.
    pub async fn save(self, cx: &Context) -> Result<(), Failure> {
        let Self { key, mut text, paged, unsaved, is_changed } = self;
        match paged {
            _ if !is_changed => Ok(()),
            Some(mut paged) => {
                paged.len = text.len;
                text.pieces.retain(|offset, _| unsaved.contains(offset));
                Box::pin(paged.save(cx, text.pieces.into_iter().collect())).await
            }
            None => {
                let put = rewrite(&key, Some(&text.top), text.bytes(0..text.len)?);
                cx.keys.write(Batch::new().and(put)).await.map(drop)
            }
        }
    }
}
