//! Scans a table that still stores keys under their hash tags, because its upgrade is not finalized.
//!
//! A prefix needs a search for the keys that a tag has put elsewhere. As in the proxies of the previous release, that search ends with
//! a warning after 100,000 keys, and the parameter `tagged` changes this.

use super::scan::{Page, may_read};
use super::{Refused, bad};
use crate::Failure;
use crate::keyspace::Found;
use crate::users::Who;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use undb_sdk::hash_tags::{Selection, SelectionScan, has_tag};
use undb_sdk::{ScanOptions, Span, Table};

/// Begins the cursors of the search. The dot is not part of the base64 alphabet.
pub(super) const SEARCH_CURSOR: &str = "t.";
/// Begins the cursors of a table that has stopped using hash tags, so that they differ from its earlier ones.
pub(super) const NAMES_CURSOR: &str = "n.";
pub(super) const CONVERTED: &str =
    "the table's keys have been converted since this cursor was made; start again without it";
const KEYS_MAX: u64 = 100_000;
const SKIP_FOR: Duration = Duration::from_secs(600);
const INCOMPLETE: &str = "keys with a hash tag may be missing, because the table is too large to search for them; finalize \
                          the upgrade, or add tagged=all until then";

/// How far a scan searches. It has no effect on a table without hash tags.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum TaggedKeys {
    #[default]
    Auto,
    All,
    None,
}

/// The tables in which a search of the whole table has lately reached its bound. Leaf lock.
#[derive(Default)]
pub(super) struct LargeTables(Mutex<HashMap<String, Instant>>);

impl LargeTables {
    fn contains(&self, table: &str) -> bool {
        self.0.lock().get(table).is_some_and(|since| since.elapsed() < SKIP_FOR)
    }

    fn insert(&self, table: &str) {
        let mut tables = self.0.lock();
        tables.retain(|_, since| since.elapsed() < SKIP_FOR);
        tables.insert(table.to_owned(), Instant::now());
    }
}

/// Refuses a position from before the table's conversion if a key can have moved from ahead of it to behind it.
pub(super) async fn check_earlier_position(
    table: &Table,
    prefix: &Bytes,
    position: &Bytes,
) -> Result<(), Refused> {
    let has_passed_tag = async {
        // A reverse scan begins before its position.
        let options = ScanOptions::prefix(prefix).reverse().resume(position.clone()).keys_only();
        let mut passed = table.scan(options.page_len(10_000).names_like(Some("*{?*}*".into())))?;
        while let Some((key, _)) = passed.next().await? {
            if has_tag(&key.hash) {
                return Ok(true);
            }
        }
        Ok::<_, undb_sdk::Error>(false)
    };
    if has_passed_tag.await.map_err(Failure::from)? { Err(bad(CONVERTED)) } else { Ok(()) }
}

/// One request of a scan, whose prefix the client may read.
pub(super) struct TaggedScan<'a> {
    pub table: Table,
    pub prefix: Bytes,
    /// The decoded cursor, and whether it belongs to the search.
    pub cursor: Option<(Bytes, bool)>,
    pub limit: usize,
    pub values: bool,
    pub with_checks: bool,
    pub extent: TaggedKeys,
    pub large_tables: &'a LargeTables,
}

impl TaggedScan<'_> {
    pub async fn page(self, who: &Who) -> Result<Page, Refused> {
        let selection =
            Selection::new(self.table.clone(), Span::Prefix(self.prefix.clone())).map_err(Failure::from)?;
        let (name, search) = (self.table.name(), selection.search_span());
        let reads_whole_table = search == Some(Span::Prefix(Bytes::new()));
        let may_search = match &search {
            Some(Span::Prefix(tag) | Span::Within(tag, _)) => {
                self.extent != TaggedKeys::None && may_read(who, name, tag).await?
            }
            _ => false,
        };
        let part = |is_search| if is_search { SelectionScan::IN_SEARCH } else { SelectionScan::IN_OWN_RANGE };
        let mut cursor = self
            .cursor
            .as_ref()
            .map(|(cursor, is_search)| Bytes::from([&[part(*is_search)], &cursor[..]].concat()));
        let (mut page, mut searched, is_bounded) = (Page::default(), 0, self.extent == TaggedKeys::Auto);
        let is_searching =
            |cursor: &Option<Bytes>| cursor.as_ref().is_some_and(|at| at[0] == SelectionScan::IN_SEARCH);
        let mut is_incomplete = false;
        while may_search || !is_searching(&cursor) {
            // A page that is already full gets one more record, so that a scan without tagged keys needs no further page.
            let len = self.limit.saturating_sub(page.found.len()).max(1) as u32;
            let scan = match &cursor {
                Some(cursor) => selection.resume_scan(cursor, !self.values, len),
                None => selection.scan(false, !self.values, len),
            };
            let mut scan = scan.map_err(Failure::from)?;
            scan.checks = self.with_checks.then(Vec::new);
            let found = scan.next_page().await.map_err(Failure::from)?.unwrap_or_default();
            let (was_searching, has_found) = (is_searching(&cursor), !found.is_empty());
            page.found
                .extend(found.into_iter().map(|(key, record)| Found { key: selection.name(&key), record }));
            (cursor, searched) = (scan.cursor(), searched + scan.searched);
            page.checks.extend(scan.checks.into_iter().flatten());
            if !is_searching(&cursor) || !may_search || (was_searching && has_found) {
                break;
            }
            let is_known_as_large = !was_searching && reads_whole_table && self.large_tables.contains(name);
            if searched >= KEYS_MAX || (is_bounded && is_known_as_large) {
                is_incomplete = is_bounded;
                break;
            }
        }
        if is_incomplete && reads_whole_table && searched > 0 {
            self.large_tables.insert(name);
        }
        if is_incomplete && self.with_checks {
            return Err(bad(INCOMPLETE));
        }
        let has_ended = is_searching(&cursor) && (is_incomplete || !may_search);
        let mark = if is_searching(&cursor) { SEARCH_CURSOR } else { "" };
        page.cursor =
            cursor.filter(|_| !has_ended).map(|at| format!("{mark}{}", URL_SAFE_NO_PAD.encode(&at[1..])));
        Ok(Page { warning: is_incomplete.then_some(INCOMPLETE), ..page })
    }
}
