//! Scans a selection: first the span's own range, and then the keys that a hash tag has put elsewhere.
//!
//! A cursor is one byte that names the part, followed by the SDK's cursor in that part.

use super::Selection;
use crate::{Check, Error, ErrorCode, Key, Record, Result, Scan, ScanOptions, Span};
use bytes::Bytes;
use std::collections::VecDeque;
use undb_types::encode_key;

const SEARCH_PAGE_LEN: u32 = 10_000;
const PAGE_BYTES: usize = 1 << 20;
const IN_OWN_RANGE: u8 = SelectionScan::IN_OWN_RANGE;
const IN_SEARCH: u8 = SelectionScan::IN_SEARCH;

/// A scan of a selection. It returns stored keys.
pub struct SelectionScan {
    selection: Selection,
    /// It is absent if the scan was resumed in its search.
    own_range: Option<Scan>,
    /// Reads no values, because few of its keys match.
    search: Option<Scan>,
    /// The matches of the search that have not been returned.
    matches: VecDeque<(Key, Record)>,
    keys_only: bool,
    page_len: usize,
    began_among_tags: bool,
    /// How many keys the search has read.
    pub searched: u64,
    /// The client may not read all tags that could match, so the search has ended early.
    pub is_search_denied: bool,
    /// The records of the last page were read at one moment.
    pub is_page_of_one_moment: bool,
    /// If it is set, the scan adds a check for each range that it has read.
    pub checks: Option<Vec<Check>>,
}

async fn read_page(scan: &mut Scan, checks: &mut Option<Vec<Check>>) -> Result<Option<Vec<(Key, Record)>>> {
    let Some(checks) = checks else { return scan.next_page().await };
    let Some((page, check)) = scan.next_page_checked().await? else { return Ok(None) };
    checks.push(check);
    Ok(Some(page))
}

impl Selection {
    /// Begins a scan whose pages have at most `page_len` records.
    pub fn scan(&self, reverse: bool, keys_only: bool, page_len: u32) -> Result<SelectionScan> {
        self.open_scan(reverse, keys_only, page_len, None, None)
    }

    /// Continues a forward scan at a [`SelectionScan::cursor`].
    pub fn resume_scan(&self, cursor: &Bytes, keys_only: bool, page_len: u32) -> Result<SelectionScan> {
        let invalid = |why: &str| {
            Err(Error::Rejected {
                code: ErrorCode::InvalidArgument,
                message: format!("{why}; start again without it"),
            })
        };
        match cursor.first() {
            Some(&IN_OWN_RANGE) => self.open_scan(false, keys_only, page_len, Some(cursor.slice(1..)), None),
            Some(&IN_SEARCH) if self.table.hash_tags() => {
                let scan = self.open_scan(false, keys_only, page_len, None, Some(cursor.slice(1..)))?;
                Ok(SelectionScan { own_range: None, ..scan })
            }
            Some(&IN_SEARCH) => invalid("the table's keys have been converted since this cursor was made"),
            _ => invalid("the cursor is invalid"),
        }
    }

    fn open_scan(
        &self,
        reverse: bool,
        keys_only: bool,
        page_len: u32,
        own_range_from: Option<Bytes>,
        search_from: Option<Bytes>,
    ) -> Result<SelectionScan> {
        let table = self.table.pinned();
        let open = |span: Span, keys_only: bool, page_len: u32, from: Option<Bytes>| {
            let options = ScanOptions::over(span).page_len(page_len);
            let options = if let Some(from) = from { options.resume(from) } else { options };
            let options = if reverse { options.reverse() } else { options };
            table.scan(if keys_only { options.keys_only() } else { options })
        };
        Ok(SelectionScan {
            selection: Selection { table: table.clone(), ..self.clone() },
            own_range: Some(open(self.span.clone(), keys_only, page_len, own_range_from)?),
            search: self
                .search_span()
                .map(|span| open(span, true, SEARCH_PAGE_LEN, search_from))
                .transpose()?,
            matches: VecDeque::new(),
            keys_only,
            page_len: page_len.max(1) as usize,
            began_among_tags: table.hash_tags(),
            searched: 0,
            is_search_denied: false,
            is_page_of_one_moment: true,
            checks: None,
        })
    }
}

impl SelectionScan {
    /// The first byte of a cursor in the span's own range.
    pub const IN_OWN_RANGE: u8 = b'r';
    /// The first byte of a cursor in the search for tagged keys.
    pub const IN_SEARCH: u8 = b's';

    /// Returns where the next page of a forward scan begins, or `None` at its end.
    pub fn cursor(&self) -> Option<Bytes> {
        let (part, position) = match (self.own_range.as_ref().and_then(Scan::cursor), self.matches.front()) {
            (Some(position), _) => (IN_OWN_RANGE, position),
            (None, Some((key, _))) => {
                (IN_SEARCH, encode_key(self.selection.table.partitioning(), &key.hash, &key.sort))
            }
            (None, None) if self.is_search_denied => return None,
            (None, None) => (IN_SEARCH, self.search.as_ref()?.cursor()?),
        };
        Some([&[part], &position[..]].concat().into())
    }

    /// Returns the next page, which can be empty, or `None` at the end. Fails if the table has been replaced.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(Key, Record)>>> {
        let page = match &mut self.own_range {
            Some(own_range) => read_page(own_range, &mut self.checks).await?,
            None => None,
        };
        // The conversion can move a key from ahead of the scan to behind it.
        if self.began_among_tags && !self.selection.table.hash_tags() {
            return Err(self.selection.table.still_converting());
        }
        if let Some(mut page) = page {
            page.retain(|(key, _)| self.selection.contains(key));
            return Ok(Some(page));
        }
        if self.matches.is_empty() && !self.search_further().await? {
            return Ok(None);
        }
        let mut bytes = 0;
        let fits = |(_, record): &&(Key, Record)| {
            let has_room = self.keys_only || bytes < PAGE_BYTES;
            bytes += record.value_len as usize;
            has_room
        };
        let len = self.matches.iter().take(self.page_len).take_while(fits).count();
        let page: Vec<_> = self.matches.drain(..len).collect();
        if self.keys_only || page.is_empty() {
            return Ok(Some(page));
        }
        let keys: Vec<Key> = page.into_iter().map(|(key, _)| key).collect();
        let (records, is_one_view) = self.selection.table.view_large(keys.clone()).await?;
        self.is_page_of_one_moment = is_one_view || self.selection.table.is_at_snapshot();
        Ok(Some(keys.into_iter().zip(records).filter_map(|(key, record)| Some((key, record?))).collect()))
    }

    /// Reads one page of the search. Returns false at its end.
    async fn search_further(&mut self) -> Result<bool> {
        let Some(search) = &mut self.search else { return Ok(false) };
        let page = match read_page(search, &mut self.checks).await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => {
                self.is_search_denied = true;
                None
            }
            page => page?,
        };
        let (Some(page), selection) = (page, &self.selection) else { return Ok(false) };
        self.searched += page.len() as u64;
        self.matches.extend(
            page.into_iter().filter(|(key, _)| selection.contains(key) && !selection.is_in_range(key)),
        );
        Ok(true)
    }
}
