//! Aggregates and top vertices of a lookup, which the stores compute in a scan of the whole table.
//!
//! Label entries can be stale, so they serve only to estimate whether the scan pays. The result comes from the vertices' own
//! records. Each method returns `None` if the caller must find the vertices and compute the result itself.

use bytes::Bytes;
use futures::future::try_join;
use undb_graph_model::{Filter, Limit, Lookup, Name, Result, Value, Vertex, VertexId, fields_bytes};
use undb_rows::{Aggregate, Goal, Layout, Selection, Sibling, Summary, Top, Wanted, encode_summary};
use undb_sdk::{Cut, Keys, NoSummary, Span, SummaryAnswer, SummaryQuery, Table};
use undb_types::{Partitioning, encode_key};

use super::Reader;
use super::find::filter_of;
use crate::error::from_sdk;
use crate::layout::{self, LABELS, PROPERTIES};

/// A label is scanned for if at least one in this many vertices has it.
const RARITY_MAX: i64 = 8;
const PAGE_BYTES: u64 = 1 << 20;
const PAGE_BYTES_PER_TOP_ROW: u64 = 2 << 10;
/// The summary may keep this fraction of a page. The rest is for the partial results of the stores.
const PAGE_DIVISOR: u64 = 4;

impl Reader {
    /// Returns one value for each aggregate. The sum of no values is 0, and their minimum and maximum are null.
    pub(super) async fn aggregate_in_stores(
        &self,
        lookup: &Lookup,
        aggregates: &[Aggregate],
    ) -> Result<Option<Vec<Value>>> {
        let reads_properties = aggregates.iter().any(|aggregate| *aggregate != Aggregate::Count);
        let selection = selection_of(lookup, reads_properties);
        if !self.should_scan(lookup, &selection, Goal::Aggregates(aggregates.to_vec())).await? {
            return Ok(None);
        }
        let Some(values) = self.aggregate_span(selection, Span::All, aggregates).await? else {
            return Ok(None);
        };
        self.meter
            .keep(values.iter().map(|value| fields_bytes(&[("".into(), value.clone())].into())).sum())?;
        Ok(Some(values))
    }

    /// Returns the first vertices in their order, with their labels and the properties that the lookup wants.
    pub(super) async fn top_in_stores(&self, lookup: &Lookup, top: &Top) -> Result<Option<Vec<Vertex>>> {
        let selection = selection_of(lookup, true);
        if !self.should_scan(lookup, &selection, Goal::Top(top.clone(), Wanted::Keys)).await? {
            return Ok(None);
        }
        let page = self.meter.page(PAGE_BYTES + PAGE_BYTES_PER_TOP_ROW * u64::from(top.len))?;
        let query = self.summary_query(selection, Span::All, page.bytes);
        let Some(rows) = self.summarize(|table| table.top(&query, top, Wanted::Keys)).await? else {
            return Ok(None);
        };
        let ids = rows.into_iter().map(|row| layout::vertex_of(&row.key.hash)).collect::<Result<Vec<_>>>()?;
        drop(page);
        // Without a snapshot, a vertex may have stopped matching since the scan, and its successor is not known.
        Ok(self.matches(lookup, &ids).await?.into_iter().collect())
    }

    async fn should_scan(&self, lookup: &Lookup, selection: &Selection, goal: Goal) -> Result<bool> {
        let is_within_limits =
            Summary::new(selection.clone(), goal).is_ok_and(|it| encode_summary(&it).is_ok());
        if !is_within_limits || self.graph.checks.is_some() || self.has_index(lookup).await? {
            return Ok(false);
        }
        if let Some(run) = &self.run {
            run.expect_long();
        }
        // The alternative reads the entries of the first label.
        let Some(label) = lookup.labels.first() else { return Ok(true) };
        let counts =
            try_join(self.entries_in_one_bucket(Some(label)), self.entries_in_one_bucket(None)).await?;
        Ok(matches!(counts, (Some(labeled), Some(all)) if labeled.saturating_mul(RARITY_MAX) >= all))
    }

    async fn entries_in_one_bucket(&self, label: Option<&str>) -> Result<Option<i64>> {
        let bucket = layout::label_spans(label).swap_remove(0);
        let values = self.aggregate_span(Selection::default(), bucket, &[Aggregate::Count]).await?;
        Ok(if let Some([Value::Int(count)]) = values.as_deref() { Some(*count) } else { None })
    }

    async fn aggregate_span(
        &self,
        selection: Selection,
        span: Span,
        aggregates: &[Aggregate],
    ) -> Result<Option<Vec<Value>>> {
        let page = self.meter.page(PAGE_BYTES)?;
        let query = self.summary_query(selection, span, page.bytes);
        self.summarize(|table| table.aggregate(&query, aggregates)).await
    }

    fn summary_query(&self, selection: Selection, span: Span, page_bytes: u64) -> SummaryQuery {
        SummaryQuery {
            selection,
            keys: vec![Keys::Span(span)],
            bytes_max: Some(page_bytes / PAGE_DIVISOR),
            until: Some(self.meter.until),
            // `summarize` reports them as damage to the graph.
            accepts_misfits: true,
            ..SummaryQuery::default()
        }
    }

    /// Asks the stores in the run's snapshot, if there is one.
    async fn summarize<'a, T: Send + 'a, F>(
        &'a self,
        ask: impl FnOnce(&'a Table) -> F + Send + 'a,
    ) -> Result<Option<T>>
    where
        F: Future<Output = undb_sdk::Result<SummaryAnswer<T>>> + Send + 'a,
    {
        let answer = match &self.run {
            Some(run) => self.in_time(run.read(ask)).await?,
            None => ask(&self.graph.table).await.map_err(from_sdk)?,
        };
        self.meter.count(|statistics| {
            statistics.requests += u64::from(answer.requests);
            statistics.rows_read += answer.examined;
        });
        match answer.result {
            _ if answer.misfits > 0 => Err(self.damaged()),
            Err(NoSummary::Cut(Cut::Time)) => Err(self.meter.spent(Limit::Time)),
            result => Ok(result.ok()),
        }
    }
}

/// The stores break ties by the encoded key, which is this hash followed by the vertex's ID.
pub(super) fn tie_rank(id: &VertexId) -> u64 {
    let key = encode_key(Partitioning::Hash, &layout::home(id), &[]);
    u64::from_be_bytes(*key.first_chunk().expect("the key of a hash table begins with a hash of 8 bytes"))
}

/// Selects one record of each vertex that the lookup finds: its properties if any are needed, and otherwise its labels.
fn selection_of(lookup: &Lookup, reads_properties: bool) -> Selection {
    let has_label = |label: &Name| Filter::Not(Box::new(Filter::IsNull(label.clone())));
    let labels =
        (!lookup.labels.is_empty()).then(|| Filter::All(lookup.labels.iter().map(has_label).collect()));
    let properties = filter_of(lookup);
    let (kind, filter, sibling) = if reads_properties || properties.is_some() {
        let sibling =
            labels.map(|labels| Sibling { sort: Bytes::from_static(&[LABELS]), filter: Some(labels) });
        (PROPERTIES, properties, sibling)
    } else {
        (LABELS, labels, None)
    };
    let layout = Layout { kind: vec![kind].into(), ..Layout::default() };
    Selection { layout, filter, hash_prefix: Bytes::from_static(&[layout::HOME]), sibling }
}
