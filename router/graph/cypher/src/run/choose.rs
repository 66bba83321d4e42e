//! A scan with conditions that name finite sets of values, such as `n.id IN $ids`.
//!
//! If indexes serve all properties of one such condition, each of its distinct values is looked up, page by page.
//! Otherwise the scan runs as usual, and the conditions filter its rows.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::try_join_all;
use undb_graph_model::{self as model, Cursor, Graph, Lookup, Name, Properties};

use super::charge::{Charge, released_after};
use super::context::Context;
use super::gather;
use super::pipeline::Stage;
use super::row::{self, BATCH_ROWS, ELEMENT_BYTES, Row};
use super::scan::{self, LOOKUPS_AT_ONCE, Scanning};
use crate::expr::Expr;
use crate::plan::{Choice, Pushed, Scan, widen};
use crate::{Error, Kind, Result, Value};

/// Lookups start this wide and grow while each fits one page, so that few large pages are held at once.
const LOOKUPS_AT_FIRST: usize = 2;

/// What one row asks for.
#[derive(Default)]
struct Request {
    /// The values of `Scan::equal`.
    equal: Arc<[Value]>,
    /// The properties and values to look up, sorted and distinct.
    values: Vec<(Name, Value)>,
}

/// Identifies one lookup: `Request::equal`, and one of `Request::values`.
type LookupKey = (Arc<[Value]>, (Name, Value));

#[derive(Clone)]
struct Page {
    vertices: Arc<[Value]>,
    next: Option<Cursor>,
}

pub struct Choosing<'r> {
    scan: &'r Scan,
    plain: Scanning<'r>,
    /// The number of the choice that indexes serve. The outer `None` means that the graph has not been asked yet.
    indexed: Option<Option<usize>>,
    /// The choice that is looked up for the current batch.
    chosen: Option<usize>,
    /// What all lookups have in common.
    lookup: Lookup,
    queue: VecDeque<(Row, Arc<Request>)>,
    /// The current value of the first request of the queue.
    value_at: usize,
    /// The current page of that value, and the position in it.
    page: Option<(Page, usize)>,
    /// The first pages of recent and upcoming lookups.
    first_pages: HashMap<LookupKey, Page>,
    /// For `first_pages`.
    charge: Charge<'r>,
    width: usize,
}

impl Request {
    /// Returns `None` if the right side of an `IN` is not a list.
    fn new(equal: &[Value], choice: &Choice, values: &[Value]) -> Option<Self> {
        let mut distinct = BTreeSet::new();
        for (term, value) in choice.terms.iter().zip(values) {
            let items = match value {
                Value::List(items) if term.is_list => &items[..],
                _ if term.is_list && !value.is_null() => return None,
                _ => std::slice::from_ref(value),
            };
            let possible = items.iter().filter(|item| Pushed::comparable(item).is_some());
            distinct.extend(possible.map(|item| (term.property.clone(), item.clone())));
        }
        if equal.iter().any(|value| Pushed::comparable(value).is_none()) {
            return Some(Request::default());
        }
        Some(Request { equal: equal.into(), values: distinct.into_iter().collect() })
    }

    fn key(&self, at: usize) -> LookupKey {
        (self.equal.clone(), self.values[at].clone())
    }

    /// Whether the lookup of a property before `property` has already found this vertex.
    fn has_found(&self, vertex: &Value, property: &Name) -> bool {
        let Value::Vertex(vertex) = vertex else { return false };
        let first = &self.values[0].0;
        let mut earlier = vertex.properties.iter().filter(|(name, _)| (first..property).contains(name));
        earlier.any(|(name, value)| {
            Value::from_property(value)
                .is_ok_and(|value| self.values.binary_search(&(name.clone(), value)).is_ok())
        })
    }
}

impl<'r> Choosing<'r> {
    pub fn new(scan: &'r Scan, charge: Charge<'r>) -> Self {
        Choosing {
            scan,
            plain: Scanning::new(scan, None),
            indexed: None,
            chosen: None,
            lookup: Lookup::default(),
            queue: VecDeque::new(),
            value_at: 0,
            page: None,
            first_pages: HashMap::new(),
            charge,
            width: LOOKUPS_AT_FIRST,
        }
    }

    /// Returns the first choice whose properties all have indexes, unless an index serves one of the equalities.
    async fn find_indexed(&self, graph: &dyn Graph) -> Result<Option<usize>> {
        let by = |names: Vec<&Name>| Lookup {
            labels: self.scan.labels.clone(),
            equal: names.into_iter().map(|name| (name.clone(), model::Value::Int(0))).collect(),
            ..Lookup::default()
        };
        let equalities = by(self.scan.equal.iter().map(|(name, _)| name).collect());
        if !equalities.equal.is_empty() && graph.is_indexed(&equalities).await? {
            return Ok(None);
        }
        'choices: for (number, choice) in self.scan.choices.iter().enumerate() {
            let names: BTreeSet<&Name> = choice.terms.iter().map(|term| &term.property).collect();
            for name in names {
                if !graph.is_indexed(&by(vec![name])).await? {
                    continue 'choices;
                }
            }
            return Ok(Some(number));
        }
        Ok(None)
    }

    /// Returns a request for each row, or `None` if a value is invalid. The plain scan then reports that error, but only
    /// if it finds a vertex to test.
    async fn requests(
        &mut self,
        choice: &'r Choice,
        rows: &[Row],
        cx: &mut Context<'r>,
    ) -> Result<Option<Vec<Arc<Request>>>> {
        let mut exprs: Vec<&Expr> = self.scan.equal.iter().map(|(_, value)| value).collect();
        exprs.extend(choice.terms.iter().map(|term| &term.value));
        let is_fixed = exprs.iter().all(|expr| expr.slots().is_empty());
        let values = match cx.evaluate(&exprs, if is_fixed { &rows[..1] } else { rows }).await {
            Ok(values) => values,
            Err(error @ Error { kind: Kind::Graph(_), .. }) => return Err(error),
            Err(_) => return Ok(None),
        };
        let (mut requests, mut bytes) = (Vec::<Arc<Request>>::new(), 0);
        for values in values.chunks(exprs.len()) {
            let (equal, terms) = values.split_at(self.scan.equal.len());
            let Some(request) = Request::new(equal, choice, terms) else { return Ok(None) };
            bytes += ELEMENT_BYTES + size_of_val(&request.values[..]);
            cx.hold(choice, bytes)?;
            cx.tick(1 + row::weight(values) / 64).await?;
            requests.push(Arc::new(request));
        }
        Ok(Some(requests.iter().cycle().take(rows.len()).cloned().collect()))
    }

    /// Reads one page of each lookup concurrently.
    async fn read(
        &mut self,
        pages: &[(LookupKey, Option<Cursor>)],
        cx: &mut Context<'r>,
    ) -> Result<Vec<Page>> {
        cx.sweep();
        let (graph, mut lookups) = (cx.graph, Vec::new());
        for (equal, (property, value)) in pages.iter().map(|(key, _)| key) {
            let names = self.scan.equal.iter().map(|(name, _)| name);
            let pairs = names.zip(equal.iter()).chain([(property, value)]);
            let equal = pairs.filter_map(|(name, value)| Some((name.clone(), Pushed::comparable(value)?)));
            lookups.push(Lookup { equal: equal.collect(), ..self.lookup.clone() });
        }
        let mut reads = Vec::new();
        for (lookup, (_, cursor)) in lookups.iter().zip(pages) {
            reads.push(graph.find(lookup, cursor.clone()));
        }
        let mut read = Vec::new();
        for found in released_after(&graph, try_join_all(reads)).await? {
            cx.tick(1 + found.vertices.len()).await?;
            read.push(Page { vertices: scan::keep(self.scan, found.vertices, cx)?.into(), next: found.next });
        }
        Ok(read)
    }

    /// Returns the first page of the current lookup, and reads those of the next lookups along with it.
    async fn first_page(&mut self, key: &LookupKey, cx: &mut Context<'r>) -> Result<Page> {
        if let Some(page) = self.first_pages.get(key) {
            return Ok(page.clone());
        }
        if self.charge.bytes() > cx.slack_bytes() / 4 {
            self.first_pages.clear();
            self.charge.clear();
        }
        let (mut wanted, mut looked_at) = (BTreeSet::new(), 0);
        'requests: for (number, (_, request)) in self.queue.iter().enumerate() {
            let from = if number == 0 { self.value_at } else { 0 };
            for key in (from..request.values.len()).map(|at| request.key(at)) {
                if !self.first_pages.contains_key(&key) {
                    wanted.insert(key);
                }
                looked_at += 1;
                if wanted.len() == self.width || looked_at == BATCH_ROWS {
                    break 'requests;
                }
            }
        }
        let wanted: Vec<_> = wanted.into_iter().map(|key| (key, None)).collect();
        let pages = self.read(&wanted, cx).await?;
        let is_small = pages.iter().all(|page| page.next.is_none());
        self.width = if is_small { (self.width * 4).min(LOOKUPS_AT_ONCE) } else { 1 };
        for ((key, _), page) in wanted.into_iter().zip(pages) {
            self.charge.add(2 * ELEMENT_BYTES + row::weight(&page.vertices))?;
            self.first_pages.insert(key, page);
        }
        Ok(self.first_pages[key].clone())
    }

    async fn take_looked_up(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        while rows.len() < size
            && let Some(request) = self.queue.front().map(|(_, request)| request.clone())
        {
            if self.value_at == request.values.len() {
                self.queue.pop_front();
                self.value_at = 0;
                continue;
            }
            let key = request.key(self.value_at);
            // A LIMIT may be content with the rows so far, so they go on before another read.
            let may_read = rows.is_empty() || size == BATCH_ROWS && rows.len() < BATCH_ROWS / 16;
            match self.page.take() {
                None if !may_read && !self.first_pages.contains_key(&key) => break,
                None => self.page = Some((self.first_page(&key, cx).await?, 0)),
                Some((page, at)) if at < page.vertices.len() => {
                    let end = page.vertices.len().min(at + size - rows.len());
                    let (row, property) = (&self.queue[0].0, &request.values[self.value_at].0);
                    let new =
                        page.vertices[at..end].chunks(1).filter(|it| !request.has_found(&it[0], property));
                    rows.extend(new.map(|vertex| row::with(row, &[self.scan.slot], vertex)));
                    self.page = Some((page, end));
                }
                Some((Page { next: None, .. }, _)) => self.value_at += 1,
                Some(page) if !may_read => {
                    self.page = Some(page);
                    break;
                }
                Some((Page { next, vertices }, _)) => {
                    drop(vertices);
                    self.page = self.read(&[(key, next)], cx).await?.pop().map(|page| (page, 0));
                }
            }
            cx.tick(1).await?;
        }
        Ok(rows)
    }
}

#[async_trait]
impl<'r> Stage<'r> for Choosing<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        let scan = self.scan;
        if self.indexed.is_none() {
            self.indexed = Some(self.find_indexed(&cx.graph).await?);
        }
        self.chosen = None;
        let Some(number) = self.indexed.flatten() else { return self.plain.feed(rows, cx).await };
        let choice = &scan.choices[number];
        let Some(requests) = self.requests(choice, &rows, cx).await? else {
            return self.plain.feed(rows, cx).await;
        };
        self.chosen = Some(number);
        let Some(filter) = cx.filter(&scan.pushed).await? else { return Ok(()) };
        let mut properties = cx.plan.uses[scan.slot].clone().unwrap_or_default();
        if choice.terms.iter().any(|term| term.property != choice.terms[0].property) {
            let names = choice.terms.iter().map(|term| term.property.clone()).collect();
            widen(&mut properties, &Properties::Named(names));
        }
        self.lookup = Lookup { labels: scan.labels.clone(), equal: Vec::new(), filter, properties };
        self.queue = rows.into_iter().zip(requests).collect();
        Ok(())
    }

    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let scan = self.scan;
        loop {
            let mut rows = match self.chosen {
                Some(_) => self.take_looked_up(size, cx).await?,
                None => self.plain.take(size, cx).await?,
            };
            if rows.is_empty() {
                return Ok(rows);
            }
            for (number, choice) in scan.choices.iter().enumerate() {
                if let Some(condition) = choice.condition.as_ref().filter(|_| self.chosen != Some(number)) {
                    rows = gather::filter(condition, rows, cx).await?;
                }
            }
            if !rows.is_empty() {
                return Ok(rows);
            }
        }
    }

    fn close(&mut self) {
        self.plain.close();
    }
}
