//! A count and a top-10 query over one large label, with their time and peak memory.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Instant;

use boltr::BoltValue;
use futures::{TryStreamExt, stream};
use serde::Serialize;

use super::Bolt;
use crate::TargetError;

const BATCH_VERTICES: u64 = 2000;
const CREATE: &str = "UNWIND range($first, $last) AS at CREATE (:Event {at: at})";
const COUNT: &str = "MATCH (e:Event) RETURN count(e)";
const TOP_TEN: &str = "MATCH (e:Event) RETURN e.at ORDER BY e.at DESC LIMIT 10";

/// Vertices with the label `Event`, whose property `at` counts from zero.
#[derive(Clone, Copy, Debug)]
pub struct Events {
    pub vertices: u64,
}

/// One run of one query, whose result was correct.
#[derive(Debug, Serialize)]
pub struct ScanReport {
    pub query: &'static str,
    pub vertices: u64,
    pub seconds: f64,
    /// The most that the query held of its byte budget. Only UNDB reports it.
    pub peak_bytes: Option<i64>,
}

impl Events {
    /// Creates the vertices, and refuses a graph that already has some.
    pub async fn load(self, bolt: &Bolt, concurrency: usize) -> Result<(), TargetError> {
        if bolt.execute("MATCH (e:Event) RETURN 1 LIMIT 1").await? > 0 {
            let why = "the graph already has Event vertices; leave out --load, or use an empty table";
            return Err(TargetError(why.into()));
        }
        let batches = (0..self.vertices).step_by(BATCH_VERTICES as usize);
        let batches = batches.map(|first| Ok(first..self.vertices.min(first + BATCH_VERTICES)));
        let create = |batch: Range<u64>| async move {
            let bounds = [("first", batch.start), ("last", batch.end - 1)];
            let parameters = bounds.map(|(name, at)| (name.to_owned(), BoltValue::Integer(at as i64)));
            bolt.run(CREATE, parameters.into()).await.map(drop)
        };
        stream::iter(batches).try_for_each_concurrent(concurrency, create).await
    }

    /// Runs each query once. An exhausted budget or a wrong result is an error.
    pub async fn measure(self, bolt: &Bolt) -> Result<Vec<ScanReport>, TargetError> {
        let vertices = self.vertices;
        let highest: Vec<u64> = (0..vertices).rev().take(10).collect();
        let mut reports = Vec::new();
        for (query, text, expected) in [("count", COUNT, vec![vertices]), ("top10", TOP_TEN, highest)] {
            let (mut found, began) = (Vec::new(), Instant::now());
            let summary = bolt.stream(text, HashMap::new(), &mut |row| found.extend(row)).await?;
            let seconds = began.elapsed().as_secs_f64();
            if !found.iter().map(integer).eq(expected.iter().map(|it| Some(*it as i64))) {
                return Err(TargetError(format!(
                    "{query} returned {found:?} instead of {expected:?}; use the same --scan as with --load"
                )));
            }
            let peak_bytes = summary.get("peak_bytes").and_then(integer);
            reports.push(ScanReport { query, vertices, seconds, peak_bytes });
        }
        Ok(reports)
    }
}

fn integer(value: &BoltValue) -> Option<i64> {
    if let BoltValue::Integer(number) = value { Some(*number) } else { None }
}

impl ScanReport {
    pub fn row(&self) -> String {
        let ScanReport { query, vertices, seconds, peak_bytes } = self;
        let peak = peak_bytes.map_or("not reported".to_owned(), |bytes| bytes.to_string());
        format!("{query}: {vertices} vertices, {seconds:.3} s, peak bytes {peak}")
    }
}
