//! A count and a top-10 query over one large label, with their time and peak memory.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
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
const MAPPING: &str = "\
vertices:
  - file: event.csv
    labels: [Event]
    id: {column: at}
    properties:
      - {name: at, type: int}
";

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
        stream::iter(batches).try_for_each_concurrent(concurrency, |batch| create(bolt, batch)).await
    }

    /// Writes the vertices as files for `undb import graph`, which is faster than [`Events::load`]. Returns the mapping's path.
    pub fn write_csv(self, dir: &Path) -> io::Result<PathBuf> {
        std::fs::create_dir_all(dir)?;
        let mut out = BufWriter::new(File::create(dir.join("event.csv"))?);
        writeln!(out, "at")?;
        (0..self.vertices).try_for_each(|at| writeln!(out, "{at}"))?;
        out.flush()?;
        let mapping = dir.join("mapping.yaml");
        std::fs::write(&mapping, MAPPING).map(|()| mapping)
    }

    /// Runs each query once. An exhausted budget or a wrong result is an error.
    pub async fn measure(self, bolt: &Bolt) -> Result<Vec<ScanReport>, TargetError> {
        Ok(vec![self.count(bolt).await?, self.top_ten(bolt).await?])
    }

    /// Like [`Events::measure`], but creates one more vertex directly before each query, whose result must include it.
    pub async fn measure_after_writes(&mut self, bolt: &Bolt) -> Result<[ScanReport; 2], TargetError> {
        self.add_one(bolt).await?;
        let count = self.count(bolt).await?;
        self.add_one(bolt).await?;
        Ok([count, self.top_ten(bolt).await?])
    }

    async fn add_one(&mut self, bolt: &Bolt) -> Result<(), TargetError> {
        create(bolt, self.vertices..self.vertices + 1).await?;
        self.vertices += 1;
        Ok(())
    }

    async fn count(self, bolt: &Bolt) -> Result<ScanReport, TargetError> {
        self.scan(bolt, "count", COUNT, vec![self.vertices]).await
    }

    async fn top_ten(self, bolt: &Bolt) -> Result<ScanReport, TargetError> {
        self.scan(bolt, "top10", TOP_TEN, (0..self.vertices).rev().take(10).collect()).await
    }

    async fn scan(
        self,
        bolt: &Bolt,
        query: &'static str,
        text: &str,
        expected: Vec<u64>,
    ) -> Result<ScanReport, TargetError> {
        let (mut found, began) = (Vec::new(), Instant::now());
        let summary = bolt.stream(text, HashMap::new(), &mut |row| found.extend(row)).await?;
        let seconds = began.elapsed().as_secs_f64();
        if !found.iter().map(integer).eq(expected.iter().map(|it| Some(*it as i64))) {
            return Err(TargetError(format!(
                "{query} returned {found:?} instead of {expected:?}; use the same --scan as with --load"
            )));
        }
        let peak_bytes = summary.get("peak_bytes").and_then(integer);
        Ok(ScanReport { query, vertices: self.vertices, seconds, peak_bytes })
    }
}

async fn create(bolt: &Bolt, batch: Range<u64>) -> Result<(), TargetError> {
    let bounds = [("first", batch.start), ("last", batch.end - 1)];
    let parameters = bounds.map(|(name, at)| (name.to_owned(), BoltValue::Integer(at as i64)));
    bolt.run(CREATE, parameters.into()).await.map(drop)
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
