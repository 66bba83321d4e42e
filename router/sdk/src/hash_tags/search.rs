//! Keeps a scan, a query or a snapshot from missing the names whose records are still in the tagged form.
//!
//! Such a call waits until every tagged record has moved. Meanwhile it moves them itself, so that a small table does not wait for
//! its turn at the proxies. The client remembers how far it has come, because a record never returns to the tagged form.

use super::{POLL_INTERVAL, TAGGED, has_tag, name_of};
use crate::{ErrorCode, Key, Keys, Query, Record, Result, Scan, ScanOptions, Span, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use tokio::time::{sleep, timeout_at};
use undb_proto::v1::{KeySearch, conversion_step::Step};
use undb_types::KeyRange;

const PAGE_LEN: u32 = 1000;
/// The stores send only the tagged keys of these pages.
const FILTERED_PAGE_LEN: u32 = 10_000;
const SHARDS_AT_ONCE: usize = 64;

/// One client's search of one table for tagged records.
#[derive(Debug, Default)]
pub(crate) struct Search(tokio::sync::Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    conversion: u64,
    position: Bytes,
    is_complete: bool,
    /// The names that could not be moved, because they have two values.
    conflicts: BTreeSet<Bytes>,
}

impl Table {
    /// Finds out whether this site has any tagged record, and records the answer, so that the scans of a table without one need not wait
    /// for the sweep. The fence keeps the answer true.
    #[doc(hidden)] // For proxies.
    pub async fn search_for_tagged_keys(&self) -> Result<()> {
        let table = self.for_converter().at_this_site();
        let (key_conversion, link_term) =
            (table.key_conversion().ok_or_else(|| self.still_converting())?, table.link_term());
        let has_tagged = |range: KeyRange| {
            let mut options = ScanOptions::all().keys_only().page_len(FILTERED_PAGE_LEN);
            options.only_tagged = true;
            let mut scan = Scan::within(table.clone(), options, range);
            async move { scan.next().await.map(|found| found.is_some()) }
        };
        let found = stream::iter(table.shard_ranges()).map(has_tagged).buffer_unordered(SHARDS_AT_ONCE);
        let has_found = found.try_any(std::future::ready).await?;
        self.step_conversion(Step::Searched(KeySearch { key_conversion, link_term, has_found })).await
    }

    /// Returns once the records of a span are stored under their names, except for names with two values.
    pub(crate) async fn prepare_span(&self, span: &Span) -> Result<()> {
        if !self.is_converting() || self.is_at_snapshot() {
            return Ok(());
        }
        match span {
            Span::Within(name, _) | Span::SortBetween(name, ..)
                if !has_tag(name) || !self.reads_link_copy() =>
            {
                self.move_keys(&[Key::new(name.clone(), Bytes::new())]).await.map(drop)
            }
            _ => self.await_conversion().await,
        }
    }

    /// Returns the name of a span that [`Table::read_name_page`] must read, because this site cannot move its records.
    pub(crate) fn unmovable_name<'a>(&self, span: &'a Span) -> Option<&'a Bytes> {
        let (Span::Within(name, _) | Span::SortBetween(name, ..)) = span else { return None };
        (self.is_converting() && has_tag(name) && !self.is_at_snapshot() && self.reads_link_copy())
            .then_some(name)
    }

    pub(super) fn await_conversion(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let search = async {
                while self.key_conversion().is_some() && self.serving_routes().expects_tagged_keys {
                    if self.reads_link_copy() {
                        sleep(POLL_INTERVAL).await;
                        continue;
                    }
                    match self.search_page().await {
                        Ok(true) => break,
                        Ok(false) => {}
                        Err(error) if error.code() == ErrorCode::PermissionDenied || error.is_ambiguous() => {
                            sleep(POLL_INTERVAL).await;
                        }
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            };
            timeout_at(self.conversion_deadline(), search)
                .await
                .unwrap_or_else(|_| Err(self.still_converting()))
        })
    }

    /// Moves the tagged records of the next page of the table. Returns true once there is no further page.
    async fn search_page(&self) -> Result<bool> {
        let (mut progress, conversion) =
            (self.route.tagged_search.0.lock().await, self.key_conversion().unwrap_or(0));
        if progress.conversion != conversion {
            *progress = Progress { conversion, ..Progress::default() };
        }
        if !progress.is_complete && conversion != 0 {
            let options = ScanOptions::all().keys_only().page_len(PAGE_LEN).resume(progress.position.clone());
            let mut scan =
                self.for_converter().at_primary().reading(crate::Consistency::Linearizable).scan(options)?;
            let page = scan.next_page().await?.unwrap_or_default();
            progress.conflicts.extend(self.move_page(&page).await?.conflicts);
            (progress.is_complete, progress.position) =
                (scan.position().is_none(), scan.position().unwrap_or_default());
        }
        Ok(progress.is_complete || conversion == 0)
    }

    /// Like [`Table::prepare_span`], for all ranges of a query.
    pub(crate) async fn prepare_query(&self, query: &Query) -> Result<()> {
        for range in query.ranges.iter().take(if self.is_converting() { usize::MAX } else { 0 }) {
            match &range.keys {
                Keys::One(key) => self.prepare_span(&Span::Within(key.hash.clone(), Bytes::new())).await?,
                Keys::Span(span) => self.prepare_span(span).await?,
            }
        }
        Ok(())
    }

    /// Fails if the search has found two values for one of these names, and that is still so.
    pub(super) async fn refuse_conflicts(&self, names: &BTreeSet<Bytes>) -> Result<()> {
        let live =
            if self.route.is_frozen { self.core.open_table(self.name()) } else { Some(self.route.clone()) };
        let Some(route) = live else { return Ok(()) };
        let conflicts: Vec<Key> = {
            let progress = route.tagged_search.0.lock().await;
            progress.conflicts.intersection(names).map(|name| Key::new(name.clone(), Bytes::new())).collect()
        };
        Self { route, moment: None, ..self.clone() }.move_keys(&conflicts).await.map(drop)
    }

    /// Removes the tagged records from a page of a scan. A scan of values fails if the page has a name with two values.
    pub(crate) async fn finish_page(
        &self,
        options: &ScanOptions,
        page: &mut Vec<(Key, Record)>,
    ) -> Result<()> {
        // A proxy that has not yet noticed the conversion asks for tagged records deliberately.
        let is_of_tag = matches!(&options.span, Span::Within(_, sort) | Span::SortBetween(_, sort, _) if sort.starts_with(&[TAGGED]));
        if !self.is_converting() || is_of_tag {
            return Ok(());
        }
        page.retain(|(key, _)| name_of(key).is_none());
        if !options.keys_only {
            let names = page.iter().map(|(key, _)| key.hash.clone()).collect();
            Box::pin(self.refuse_conflicts(&names)).await?;
        }
        Ok(())
    }
}
