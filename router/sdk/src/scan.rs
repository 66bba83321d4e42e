//! Scans: in key order, over as many shards as the span has, a page at a time.

use bytes::Bytes;
use futures::Stream;
use std::collections::VecDeque;
use undb_proto::v1::{self, kv_request, kv_response};
use undb_types::{KeyPrefixes, KeyRange, Partitioning, decode_key, encode_key, key_prefix, prefix_end};

use crate::invoke::{Anchor, Unanswered};
use crate::own_writes::{Touched, explained};
use crate::redis_values::RecordView;
use crate::table::{smaller_end, unfit};
use crate::{Check, Error, ErrorCode, Key, Record, Result, Table};

/// A stretch of a table's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Span {
    /// All of them. A hash table's come in the order of their hashes.
    All,
    /// Those whose hash key begins so. Only range tables are in that order.
    Prefix(Bytes),
    /// From one key, inclusive, to another, exclusive; `None`: the end. Only range tables.
    Between(Key, Option<Key>),
    /// Those of one hash key whose sort key begins so.
    Within(Bytes, Bytes),
    /// Those of one hash key from one sort key, inclusive, to another, exclusive; `None`: the end.
    SortBetween(Bytes, Bytes, Option<Bytes>),
}

impl Span {
    /// Returns true if the span covers the whole table only because its prefix or its bounds are empty.
    #[doc(hidden)] // For gateways.
    pub fn lacks_bounds(&self) -> bool {
        match self {
            Span::Prefix(prefix) => prefix.is_empty(),
            Span::Between(from, None) => from.hash.is_empty() && from.sort.is_empty(),
            _ => false,
        }
    }

    /// The range of encoded keys that it is.
    pub fn encode(&self, partitioning: Partitioning) -> Result<KeyRange> {
        let begins = |prefix: Bytes| KeyRange { end: prefix_end(&prefix), start: prefix };
        match self {
            Span::All => Ok(KeyRange::all()),
            Span::Prefix(prefix) if prefix.is_empty() => Ok(KeyRange::all()),
            Span::Prefix(_) | Span::Between(..) if partitioning == Partitioning::Hash => {
                Err(Error::Rejected {
                    code: ErrorCode::NotSupported,
                    message:
                        "a hash table has no order between hash keys: scan the whole table, or use a range \
                         table"
                            .into(),
                })
            }
            Span::Prefix(prefix) => Ok(begins(key_prefix(prefix))),
            Span::Between(from, to) => Ok(KeyRange {
                start: from.encode(partitioning)?,
                end: to.as_ref().map(|k| k.encode(partitioning)).transpose()?.unwrap_or_default(),
            }),
            Span::Within(hash, prefix) => Ok(begins(encode_key(partitioning, hash, prefix))),
            Span::SortBetween(hash, from, to) => Ok(KeyRange {
                start: encode_key(partitioning, hash, from),
                end: match to {
                    Some(to) => encode_key(partitioning, hash, to),
                    None => prefix_end(&encode_key(partitioning, hash, b"")),
                },
            }),
        }
    }
}

/// What to scan and how.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    pub(crate) span: Span,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    pub(crate) page_len: u32,
    pub(crate) page_bytes: u32,
    /// How many more records the scan may return.
    pub(crate) limit: usize,
    resume: Option<Bytes>,
    check_filter: Option<KeyPrefixes>,
    name_pattern: Option<Bytes>,
    pub(crate) only_tagged: bool,
}

impl ScanOptions {
    /// Over a span.
    pub fn over(span: Span) -> Self {
        Self {
            span,
            reverse: false,
            keys_only: false,
            page_len: 1000,
            page_bytes: 1 << 20,
            limit: usize::MAX,
            resume: None,
            check_filter: None,
            name_pattern: None,
            only_tagged: false,
        }
    }

    /// Makes the checks of a direct scan ignore changes of all other keys.
    #[doc(hidden)] // For proxies.
    pub fn check_only(self, check_filter: Option<KeyPrefixes>) -> Self {
        Self { check_filter, ..self }
    }

    /// Lets the stores of a direct scan leave out all but the Redis keys that match a pattern. The caller must still filter.
    #[doc(hidden)] // For proxies.
    pub fn names_like(self, name_pattern: Option<Bytes>) -> Self {
        Self { name_pattern, ..self }
    }

    /// Over everything.
    pub fn all() -> Self {
        Self::over(Span::All)
    }

    /// Over the hash keys that begin so; only on range tables.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::over(Span::Prefix(Bytes::copy_from_slice(prefix.as_ref())))
    }

    /// From the last key to the first.
    pub fn reverse(mut self) -> Self {
        self.reverse = true;
        self
    }

    /// Without values.
    pub fn keys_only(mut self) -> Self {
        self.keys_only = true;
        self
    }

    /// Ends the scan after this many records. [`Scan::cursor`] then continues after them. A limit of 0 returns nothing.
    pub fn limit(mut self, records: usize) -> Self {
        self.limit = records;
        self
    }

    /// At most so many records a page, up to 10,000.
    pub fn page_len(mut self, len: u32) -> Self {
        self.page_len = len.clamp(1, 10_000);
        self
    }

    /// About so many bytes a page, up to 8 MiB.
    pub fn page_bytes(mut self, bytes: u32) -> Self {
        self.page_bytes = bytes.clamp(1, 8 << 20);
        self
    }

    /// Go on where a scan with the same span and direction was; see [`Scan::cursor`].
    pub fn resume(mut self, cursor: Bytes) -> Self {
        self.resume = Some(cursor);
        self
    }
}

/// A scan under way. Each page is read at one moment; different pages at different ones.
///
/// It fails with the code `TABLE_NOT_FOUND` if its table is deleted, even if another table has taken the name. So does a scan that
/// resumes from its cursor.
#[derive(Clone, Debug)]
pub struct Scan {
    table: Table,
    pub(crate) options: ScanOptions,
    /// What is left; `None`: nothing.
    pub(crate) left: Option<KeyRange>,
    /// The range comes from the span of `options`, so that a gateway can serve it.
    is_of_span: bool,
    buffer: VecDeque<(Key, Record)>,
}

impl Scan {
    pub(crate) fn new(table: Table, options: ScanOptions) -> Result<Self> {
        let table = table.pinned();
        let mut range = options.span.encode(table.partitioning())?;
        if let Some(cursor) = options.resume.clone().filter(|cursor| !cursor.is_empty()) {
            let position = table.accept_cursor(cursor)?;
            // It replaces one end of the range, so one outside the span would widen the scan. Proxies check their own positions.
            if table.records == RecordView::Values && !range.contains(&position) && position != range.end {
                return Err(Error::invalid(
                    "the cursor belongs to a scan of other keys; give the same span as before",
                ));
            }
            *(if options.reverse { &mut range.end } else { &mut range.start }) = position;
        }
        Ok(Self { is_of_span: true, ..Self::within(table, options, range) })
    }

    /// Over these encoded keys, whatever the span of `options`.
    pub(crate) fn within(table: Table, options: ScanOptions, range: KeyRange) -> Self {
        let left = (!range.is_empty()).then_some(range);
        Self { table: table.pinned(), options, left, is_of_span: false, buffer: VecDeque::new() }
    }

    /// Returns the cursor after the last record that was returned, for [`ScanOptions::resume`], or `None` at the end of the span.
    pub fn cursor(&self) -> Option<Bytes> {
        self.position().map(|position| self.table.cursor_at(position))
    }

    /// Like [`Scan::cursor`], but returns an encoded key, which does not name the table.
    #[doc(hidden)] // For proxies.
    pub fn position(&self) -> Option<Bytes> {
        if let Some((Key { hash, sort }, _)) = self.buffer.front() {
            let key = encode_key(self.table.partitioning(), hash, sort);
            // The position of a reverse scan is an exclusive end.
            return Some(if self.options.reverse { [&key[..], &[0]].concat().into() } else { key });
        }
        let left = self.left.as_ref()?;
        Some(if self.options.reverse { left.end.clone() } else { left.start.clone() })
    }

    /// The next page, which may be empty in the middle of a scan; `None`: the span is exhausted, or the limit is reached.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(Key, Record)>>> {
        if !self.buffer.is_empty() {
            return Ok(Some(std::mem::take(&mut self.buffer).into()));
        }
        let Some(left) = self.left.clone().filter(|_| self.options.limit > 0) else { return Ok(None) };
        let options = self.page_options();
        let (page, left_after) = match self.table.through_gateway().filter(|_| self.is_of_span) {
            Some(gateway) => {
                let (records, next) = gateway.scan_page(&options, self.cursor().unwrap_or_default()).await?;
                (records, after(&left, &KeyRange::all(), &next, options.reverse))
            }
            None if let Some(name) = self.table.unmovable_name(&options.span) => {
                self.table.read_name_page(name, &options, &left).await?
            }
            None => {
                self.prepare().await?;
                let (page, left_after) = Self::read_page(&self.table, &options, &left, false).await?;
                (self.records_of(page.records).await?, left_after)
            }
        };
        self.table.refuse_scanned_paged_strings(&page)?;
        self.advance(page.len(), left_after);
        Ok(Some(page))
    }

    /// Like [`Scan::next_page`], with a check of all keys that the page has passed, even if it has no records. The read is
    /// linearizable and at the primary site, whatever the table's handle says.
    pub async fn next_page_checked(&mut self) -> Result<Option<(Vec<(Key, Record)>, Check)>> {
        if !self.buffer.is_empty() {
            return Err(Error::invalid(
                "`next` has read records without a check; use only `next_page_checked` on this scan",
            ));
        }
        let Some(left) = self.left.clone().filter(|_| self.options.limit > 0) else { return Ok(None) };
        let (table, options) = (self.table.for_transaction(), self.page_options());
        let (page, left_after, check) = match table.through_gateway().filter(|_| self.is_of_span) {
            Some(gateway) => {
                let cursor = self.position().unwrap_or_default();
                let (records, next, check) = gateway.scan_page_checked(&options, cursor).await?;
                table.confirm_id(check.table_id())?;
                (records, after(&left, &KeyRange::all(), &next, options.reverse), check)
            }
            None => {
                table.prepare_span(&options.span).await?;
                let link_term = table.link_term();
                let (page, left_after) = Self::read_page(&table, &options, &left, true).await?;
                let table_id = table.pinned_id().unwrap_or_else(|| table.id());
                let check = Check::new(table_id, link_term, page.check.ok_or_else(unfit)?);
                (self.records_of(page.records).await?, left_after, check)
            }
        };
        self.table.refuse_scanned_paged_strings(&page)?;
        self.advance(page.len(), left_after);
        Ok(Some((page, check)))
    }

    async fn prepare(&self) -> Result<()> {
        if self.is_of_span { self.table.prepare_span(&self.options.span).await } else { Ok(()) }
    }

    async fn records_of(&self, records: Vec<v1::Record>) -> Result<Vec<(Key, Record)>> {
        let mut page = keyed(self.table.partitioning(), records);
        if self.is_of_span {
            self.table.finish_page(&self.options, &mut page).await?;
        }
        Ok(page)
    }

    /// Returns the options of the next request.
    fn page_options(&self) -> ScanOptions {
        self.options.clone().page_len(self.options.limit.min(self.options.page_len as usize) as u32)
    }

    fn advance(&mut self, records: usize, left: Option<KeyRange>) {
        (self.options.limit, self.left) = (self.options.limit.saturating_sub(records), left);
    }

    /// Reads the first page of `left` from a store, and also returns what is left after it.
    pub(crate) async fn read_page(
        table: &Table,
        options: &ScanOptions,
        left: &KeyRange,
        wants_check: bool,
    ) -> Result<(v1::ScanResponse, Option<KeyRange>)> {
        let anchor = match options.reverse {
            false => Anchor::At(left.start.clone()),
            true => Anchor::Before(left.end.clone()),
        };
        // The site is chosen for the keys of one local shard, so the page must not go beyond them.
        let mut window = KeyRange::all();
        let touched = || {
            window = anchor.locate(&table.route.current()).range.clone();
            vec![Touched::Range(left.intersect(&window))]
        };
        let redirect = table.redirect_read(touched).await?;
        let op = |shard: &crate::route::ShardRoute| {
            let range = left.intersect(&shard.range).intersect(&window);
            Some(kv_request::Op::Scan(v1::ScanRequest {
                range: Some(range.into()),
                reverse: options.reverse,
                limit: options.page_len,
                max_bytes: options.page_bytes,
                keys_only: options.keys_only,
                wants_check,
                check_filter: options.check_filter.as_ref().map(Into::into),
                name_pattern: options.name_pattern.clone(),
                only_tagged: options.only_tagged,
                ..Default::default()
            }))
        };
        let answer = redirect.as_ref().unwrap_or(table).read("scan").run(&anchor, &op).await;
        let answer = explained(&redirect, answer.map_err(Unanswered::into_error))?;
        let (kv_response::Result::Scan(page), shard) = answer else { return Err(unfit()) };
        // By the shard that answered: after a split it is not the one that was asked first.
        let left = after(left, &shard.range.intersect(&window), &page.next, options.reverse);
        Ok((page, left))
    }

    /// The next record.
    pub async fn next(&mut self) -> Result<Option<(Key, Record)>> {
        loop {
            if let Some(record) = self.buffer.pop_front() {
                return Ok(Some(record));
            }
            match self.next_page().await? {
                Some(page) => self.buffer.extend(page),
                None => return Ok(None),
            }
        }
    }

    /// Returns the remaining records as a stream, which ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<(Key, Record)>> + Send {
        futures::stream::unfold(Some(self), |scan| async move {
            let mut scan = scan?;
            match scan.next().await {
                Ok(Some(record)) => Some((Ok(record), Some(scan))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        })
    }
}

/// Records with their keys. Older stores took any bytes as a key: one such record must not hide all others.
pub(crate) fn keyed(partitioning: Partitioning, records: Vec<v1::Record>) -> Vec<(Key, Record)> {
    let known = records.into_iter().filter_map(|record| match decode_key(partitioning, &record.key) {
        Ok((hash, sort)) => Some((Key { hash, sort }, record.into())),
        Err(error) => {
            metrics::counter!("undb_sdk_malformed_keys_total").increment(1);
            tracing::debug!(%error, "a record was passed over in a scan: its key cannot be one");
            None
        }
    });
    known.collect()
}

/// What is left of `left` after a page of a shard that ended with `next` (empty: the shard is done).
fn after(left: &KeyRange, shard: &KeyRange, next: &Bytes, reverse: bool) -> Option<KeyRange> {
    let mut rest = left.clone();
    if reverse {
        rest.end = if next.is_empty() { shard.start.clone() } else { next.clone() };
        // An empty end would mean "no upper bound", but here nothing is left below.
        (!rest.end.is_empty() && !rest.is_empty()).then_some(rest)
    } else {
        let behind_shard = smaller_end(&left.end, &shard.end);
        if next.is_empty() && behind_shard == left.end {
            return None;
        }
        rest.start = if next.is_empty() { behind_shard } else { next.clone() };
        (!rest.is_empty()).then_some(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn r(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange { start: start.into(), end: end.into() }
    }

    #[test]
    fn a_page_moves_on_within_the_shard_then_to_the_next_then_ends() {
        let none = Bytes::new();
        assert_eq!(after(&r("a", "z"), &r("", "m"), &"c".into(), false), Some(r("c", "z")));
        assert_eq!(after(&r("c", "z"), &r("", "m"), &none, false), Some(r("m", "z")));
        assert_eq!(after(&r("m", "z"), &r("m", ""), &none, false), None);
        assert_eq!(after(&r("m", ""), &r("m", ""), &none, false), None);
        assert_eq!(after(&r("a", "m"), &r("", "m"), &none, false), None);

        assert_eq!(after(&r("a", "z"), &r("m", ""), &"p".into(), true), Some(r("a", "p")));
        assert_eq!(after(&r("a", "p"), &r("m", ""), &none, true), Some(r("a", "m")));
        assert_eq!(after(&r("a", "m"), &r("", "m"), &none, true), None);
        assert_eq!(after(&r("m", "z"), &r("m", ""), &none, true), None);
    }

    #[test]
    fn a_key_that_cannot_be_one_hides_no_other_record() {
        let key = |hash: &[u8]| encode_key(Partitioning::Range, hash, b"");
        let keys = [key(b"a"), Bytes::from_static(b"m"), key(b"z")];
        let records = keys.map(|key| v1::Record { key, ..Default::default() }).into();
        let found = keyed(Partitioning::Range, records);
        assert_eq!(found.iter().map(|(key, _)| &key.hash[..]).collect::<Vec<_>>(), [b"a", b"z"]);
    }

    #[test]
    fn spans_become_ranges_and_hash_tables_refuse_what_they_cannot_do() {
        let within = Span::Within("h".into(), "s".into());
        for partitioning in [Partitioning::Range, Partitioning::Hash] {
            let range = within.encode(partitioning).expect("one hash key");
            assert!(range.contains(&encode_key(partitioning, b"h", b"sx")));
            assert!(!range.contains(&encode_key(partitioning, b"h", b"t")));
            assert!(!range.contains(&encode_key(partitioning, b"hs", b"s")));
        }
        let prefix = Span::Prefix("ab".into());
        let range = prefix.encode(Partitioning::Range).expect("ordered");
        assert!(range.contains(&encode_key(Partitioning::Range, b"abc", b"")));
        assert!(!range.contains(&encode_key(Partitioning::Range, b"ac", b"")));
        let refused = prefix.encode(Partitioning::Hash).expect_err("no order");
        assert_eq!(refused.code(), ErrorCode::NotSupported);
        let to_the_end = Span::SortBetween("h".into(), "b".into(), None).encode(Partitioning::Hash);
        let range = to_the_end.expect("one hash key");
        assert!(range.contains(&encode_key(Partitioning::Hash, b"h", b"\xff\xff")));
        assert!(!range.contains(&encode_key(Partitioning::Hash, b"h", b"a")));
    }
}
