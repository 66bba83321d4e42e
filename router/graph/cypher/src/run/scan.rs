//! Vertices by labels and values. How it reads depends on how many different values a batch asks for:
//! - one: page by page, only as far as rows are taken;
//! - several, with an index: a lookup for each, side by side;
//! - many, without one: all with the labels, once, and a join by hash.

use std::collections::VecDeque;

use async_trait::async_trait;
use foldhash::{HashMap, HashSet};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use undb_graph_model::{Cursor, Graph, Lookup, Overlay, Properties, Vertex};

use super::charge::released_after;
use super::context::Context;
use super::pipeline::Stage;
use super::row::{self, BATCH_ROWS, ELEMENT_BYTES, Row};
use crate::expr::{Expr, Op};
use crate::plan::{Operator, Pushed, Scan, widen};
use crate::{Result, Value};

pub const LOOKUPS_AT_ONCE: usize = 32;
const EARLY_PAGES_MAX: usize = 4;

/// The values of `Scan::equal`.
type Key = Vec<Value>;

pub struct Scanning<'r> {
    scan: &'r Scan,
    queue: VecDeque<(Row, Key)>,
    /// Within the vertices of the first of the queue.
    at: usize,
    found: HashMap<Key, Vec<Value>>,
    /// `found` has all keys that there are.
    is_joined: bool,
    /// Of the only key, if it has more pages.
    paging: Option<(Lookup, Option<Cursor>)>,
    is_closed: bool,
    first_page: Option<Page>,
}

/// A page of a lookup.
pub struct Page {
    vertices: Vec<Value>,
    next: Option<Cursor>,
}

/// Returns the lookup of a scan whose values use no variable, or `None` if no vertex can match.
pub async fn fixed_lookup(scan: &Scan, cx: &mut Context<'_>) -> Result<Option<Lookup>> {
    let exprs: Vec<&Expr> = scan.equal.iter().map(|(_, value)| value).collect();
    let key = cx.evaluate(&exprs, &[Row::new()]).await?;
    Ok(without_key(scan, cx).await?.and_then(|lookup| with_key(scan, &lookup, &key)))
}

async fn without_key(scan: &Scan, cx: &mut Context<'_>) -> Result<Option<Lookup>> {
    let properties = cx.plan.uses[scan.slot].clone().unwrap_or_default();
    let lookup = |filter| Lookup { labels: scan.labels.clone(), equal: Vec::new(), filter, properties };
    Ok(cx.filter(&scan.pushed).await?.map(lookup))
}

/// `None`: nothing can have these values.
fn with_key(scan: &Scan, lookup: &Lookup, key: &Key) -> Option<Lookup> {
    let equal =
        scan.equal.iter().zip(key).map(|((name, _), value)| Some((name.clone(), Pushed::comparable(value)?)));
    Some(Lookup { equal: equal.collect::<Option<_>>()?, ..lookup.clone() })
}

/// If the operators begin with several lookups of constants or parameters, reads their first pages concurrently.
/// Returns the page of each of these operators.
pub async fn first_pages(operators: &[Operator], cx: &mut Context<'_>) -> Result<Vec<Page>> {
    // These values cannot fail, which matters because a later scan may never run.
    let is_plain = |value: &Expr| matches!(value.op, Op::Constant(_) | Op::Parameter(_));
    let is_independent = |scan: &&Scan| {
        let compared = scan.pushed.compares.iter().map(|(_, _, value)| value);
        let mut values = scan.equal.iter().map(|(_, value)| value).chain(compared);
        !scan.equal.is_empty() && scan.choices.is_empty() && values.all(is_plain)
    };
    let scans =
        operators.iter().map_while(|it| if let Operator::Scan(scan) = it { Some(scan) } else { None });
    let scans: Vec<&Scan> = scans.take_while(is_independent).take(EARLY_PAGES_MAX).collect();
    if scans.len() < 2 {
        return Ok(Vec::new());
    }
    let (graph, mut lookups) = (cx.graph, Vec::new());
    for scan in &scans {
        let Some(lookup) = fixed_lookup(scan, cx).await? else { return Ok(Vec::new()) };
        lookups.push(lookup);
    }
    let reads: Vec<_> = lookups.iter().map(|lookup| graph.find(lookup, None)).collect();
    let mut pages = Vec::new();
    for (scan, found) in scans.into_iter().zip(released_after(&graph, try_join_all(reads)).await?) {
        pages.push(Page { vertices: keep(scan, found.vertices, cx)?, next: found.next });
    }
    Ok(pages)
}

async fn find_all(graph: Overlay<'_>, lookup: Lookup) -> Result<Vec<Vertex>> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let page = graph.find(&lookup, cursor).await?;
        graph.charge(page.vertices.len() * ELEMENT_BYTES)?;
        all.extend(page.vertices);
        cursor = page.next;
        if cursor.is_none() {
            return Ok(all);
        }
    }
}

/// Charges for vertices that a lookup of `scan` has found, and notes their properties.
pub fn keep(scan: &Scan, vertices: Vec<Vertex>, cx: &mut Context<'_>) -> Result<Vec<Value>> {
    let (mut values, mut bytes) = (Vec::new(), 0);
    for vertex in vertices {
        let vertex = cx.elements.vertices.track(vertex, &mut bytes);
        if let Some(properties) = &cx.plan.uses[scan.slot] {
            bytes += cx.elements.vertices.learn(&vertex, properties);
        }
        values.push(Value::Vertex(vertex));
    }
    cx.charge(bytes)?;
    Ok(values)
}

impl<'r> Scanning<'r> {
    /// `first_page` comes from [`first_pages`].
    pub fn new(scan: &'r Scan, first_page: Option<Page>) -> Self {
        let (queue, found) = Default::default();
        Scanning { scan, queue, at: 0, found, is_joined: false, paging: None, is_closed: false, first_page }
    }

    async fn look_up(&mut self, keys: Vec<Key>, cx: &mut Context<'r>) -> Result<()> {
        self.found.clear();
        self.paging = None;
        let Some(lookup) = without_key(self.scan, cx).await? else { return Ok(()) };
        let (keys, mut lookups): (Vec<Key>, Vec<Lookup>) = keys
            .into_iter()
            .filter_map(|key| with_key(self.scan, &lookup, &key).map(|lookup| (key, lookup)))
            .unzip();
        if lookups.len() <= 1 {
            self.found.extend(keys.into_iter().map(|key| (key, Vec::new())));
            self.paging = lookups.pop().map(|lookup| (lookup, None));
            return Ok(());
        }
        if !cx.graph.is_indexed(&lookups[0]).await? {
            return self.join(lookup, cx).await;
        }
        let reads: Vec<_> = lookups.into_iter().map(|lookup| find_all(cx.graph, lookup)).collect();
        let found: Vec<Vec<Vertex>> =
            released_after(&cx.graph, stream::iter(reads).buffered(LOOKUPS_AT_ONCE).try_collect()).await?;
        for (key, vertices) in keys.into_iter().zip(found) {
            let values = keep(self.scan, vertices, cx)?;
            self.found.insert(key, values);
        }
        Ok(())
    }

    async fn join(&mut self, mut lookup: Lookup, cx: &mut Context<'r>) -> Result<()> {
        let names: Vec<_> = self.scan.equal.iter().map(|(name, _)| name.clone()).collect();
        widen(&mut lookup.properties, &Properties::Named(names.clone()));
        for vertex in released_after(&cx.graph, find_all(cx.graph, lookup)).await? {
            let key = names.iter().map(|name| vertex.properties.get(name).map(Value::from_property));
            let Some(key) = key.collect::<Option<Result<Key>>>().transpose()? else { continue };
            if key.iter().all(|value| value.equals(value) == Some(true)) {
                let values = keep(self.scan, vec![vertex], cx)?;
                cx.hold(&self.scan.labels, (self.found.len() + 1) * ELEMENT_BYTES)?;
                self.found.entry(key).or_default().extend(values);
            }
            cx.tick(1).await?;
        }
        self.is_joined = true;
        Ok(())
    }

    async fn next_page(&mut self, cx: &mut Context<'r>) -> Result<()> {
        let Some((lookup, cursor)) = self.paging.take() else { return Ok(()) };
        if self.is_closed && self.queue.len() == 1 {
            // No other row will want the earlier pages.
            self.found.values_mut().for_each(Vec::clear);
            self.at = 0;
            cx.sweep();
        }
        let page = match self.first_page.take() {
            Some(page) => page,
            None => {
                let found = released_after(&cx.graph, cx.graph.find(&lookup, cursor)).await?;
                Page { vertices: keep(self.scan, found.vertices, cx)?, next: found.next }
            }
        };
        cx.tick(1 + page.vertices.len()).await?;
        self.paging = page.next.map(|cursor| (lookup, Some(cursor)));
        let Some(all) = self.found.values_mut().next() else { return Ok(()) };
        all.extend(page.vertices);
        cx.hold(self.scan, all.len() * size_of::<Value>())
    }
}

#[async_trait]
impl<'r> Stage<'r> for Scanning<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        let exprs: Vec<&Expr> = self.scan.equal.iter().map(|(_, value)| value).collect();
        let mut values = cx.evaluate(&exprs, &rows).await?.into_iter();
        let (mut keys, mut bytes) = (HashSet::default(), 0);
        for row in rows {
            let key: Key = values.by_ref().take(exprs.len()).collect();
            let key_bytes = row::weight(&key);
            bytes += if keys.insert(key.clone()) { key_bytes } else { 0 };
            self.queue.push_back((row, key));
            cx.tick(key_bytes / 256).await?;
        }
        cx.hold(&self.scan.equal, bytes)?;
        if self.is_joined || keys.iter().all(|key| self.found.contains_key(key)) {
            return Ok(());
        }
        self.look_up(keys.into_iter().collect(), cx).await
    }

    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        while rows.len() < size
            && let Some((row, key)) = self.queue.front()
        {
            let found = self.found.get(key);
            let left = found.map_or(&[][..], |all| &all[self.at..]);
            let taken = left.len().min(size - rows.len());
            rows.extend(left[..taken].chunks(1).map(|vertex| row::with(row, &[self.scan.slot], vertex)));
            self.at += taken;
            if taken < left.len() {
                break;
            } else if found.is_none() || self.paging.is_none() {
                self.queue.pop_front();
                self.at = 0;
            } else if rows.is_empty() || size == BATCH_ROWS && rows.len() < BATCH_ROWS / 16 {
                self.next_page(cx).await?;
            } else {
                // A LIMIT may be content with these, and a budget may end with the next page.
                break;
            }
        }
        Ok(rows)
    }

    fn close(&mut self) {
        self.is_closed = true;
    }
}
