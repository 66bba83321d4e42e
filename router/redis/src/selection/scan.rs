//! Scans a selection: first the span's own range, and then the keys that a hash tag has put elsewhere.

use super::Selection;
use std::collections::VecDeque;
use undb_sdk::{ErrorCode, Key, Record, Result, Scan, ScanOptions, Span};

const SEARCH_PAGE_LEN: u32 = 10_000;
const PAGE_BYTES: usize = 1 << 20;

/// A scan of a selection. It returns stored keys.
pub struct SelectionScan {
    selection: Selection,
    own_range: Scan,
    /// Reads no values, because few of its keys match.
    search: Option<Scan>,
    /// The matches of the search that have not been returned.
    matches: VecDeque<(Key, Record)>,
    keys_only: bool,
    page_len: usize,
    /// How many keys the search has read.
    pub searched: u64,
    /// The client may not read all tags that could match, so the search has ended early.
    pub is_search_denied: bool,
}

impl Selection {
    /// Begins a scan whose pages have at most `page_len` records.
    pub fn scan(&self, reverse: bool, keys_only: bool, page_len: u32) -> Result<SelectionScan> {
        let open = |span: Span, keys_only: bool, page_len: u32| {
            let options = ScanOptions::over(span).page_len(page_len);
            let options = if reverse { options.reverse() } else { options };
            self.table.scan(if keys_only { options.keys_only() } else { options })
        };
        Ok(SelectionScan {
            selection: self.clone(),
            own_range: open(self.span.clone(), keys_only, page_len)?,
            search: self.search_span().map(|span| open(span, true, SEARCH_PAGE_LEN)).transpose()?,
            matches: VecDeque::new(),
            keys_only,
            page_len: page_len.max(1) as usize,
            searched: 0,
            is_search_denied: false,
        })
    }
}

impl SelectionScan {
    /// Returns the next page, which can be empty, or `None` at the end.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(Key, Record)>>> {
        if let Some(mut page) = self.own_range.next_page().await? {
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
        let records = self.selection.table.get_many(keys.clone()).await?;
        Ok(Some(keys.into_iter().zip(records).filter_map(|(key, record)| Some((key, record?))).collect()))
    }

    /// Reads one page of the search. Returns false at its end.
    async fn search_further(&mut self) -> Result<bool> {
        let Some(search) = &mut self.search else { return Ok(false) };
        let page = match search.next_page().await {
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
