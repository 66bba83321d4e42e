//! The parts that measure the queries of the social network.

use super::pair::{CLIENTS, Pair, ROUNDS, WRITES_PER_SECOND};
use super::table::{Row, Table, both};
use super::undb::Undb;
use super::{Bench, CASE, neo4j};
use crate::case::{Failure, say};
use crate::harness::{HarnessError, Process, temp_dir};
use std::collections::HashMap;
use std::path::Path;
use tempfile::TempDir;
use undb_load::graph::{Bolt, BoltOptions, Churn, Mix, Query, Social, Written};

const READS: &[Query] = &[Query::Go1, Query::Go2, Query::Go3, Query::Go5, Query::Path, Query::Match];
const PERSONS: u64 = 3000;
const PERSONS_SHORT: u64 = 30;
const LARGE_FACTOR: u64 = 10;
/// Each lane of a writer makes this many steps before the measurement, so that the JVM has compiled the writes too.
const WRITER_WARM_UP_STEPS: f64 = 150.0;
const MIB: f64 = (1 << 20) as f64;

/// A generated network and its files.
struct Network {
    social: Social,
    files: Written,
    dir: TempDir,
}

/// Measures queries on a pair whose first system is `undb`, and collects the differences between their answers.
struct Comparison<'a> {
    pair: Pair,
    undb: &'a mut Undb,
    /// The cell of each query that has been warmed up, by the query's name.
    warm_ups: HashMap<String, String>,
    differences: Vec<String>,
}

/// Runs the parts `quiet` and `writer`, which share their servers and their warm-up.
pub async fn standard(bench: &Bench, has_quiet: bool, has_writer: bool) -> Result<(), Failure> {
    let (network, mut undb) = (Network::write(bench, 1)?, Undb::start(None).await?);
    let found = async {
        let (_process, theirs) = network.start_neo4j().await?;
        let ours = undb.load(&network.files.mapping, None).await?;
        let pair = Pair::new(bench, network.social, ["UNDB", "Neo4j"], [ours, theirs.clone()]);
        let (mut comparison, caption) = (Comparison::new(pair, &mut undb), network.caption("UNDB / Neo4j"));
        comparison.warm_up(READS).await;
        if has_quiet {
            let mut table = Table::default();
            comparison.measure(&mut table, READS, None).await?;
            comparison.warm_up(&[Query::Insert]).await;
            comparison.measure(&mut table, &[Query::Insert], None).await?;
            table.print("Quiet graph", &caption);
        }
        if has_writer {
            let servers = [comparison.undb.add_proxy("graph-writer", None).await?, theirs];
            let mut writers = servers.map(|options| Churn::new(network.social, Bolt::new(options)));
            // This read fills the cache with everything that the writer will change.
            comparison.pair.compare_persons().await?;
            advance(&mut writers, (WRITER_WARM_UP_STEPS * bench.scale) as u64).await?;
            let mut table = Table::default();
            comparison.measure(&mut table, READS, Some(&mut writers)).await?;
            table.print(&format!("Beside {WRITES_PER_SECOND} writes a second"), &caption);
            comparison.pair.compare_persons().await?;
            say(CASE, "after the writes, both systems have the same persons and edges");
        }
        comparison.conclude()
    }
    .await;
    undb.end(found)
}

/// Runs the part `uncached`. Neither system has a JVM or a cache, so the round that is not counted suffices as a warm-up.
pub async fn uncached(bench: &Bench, earlier: &Path) -> Result<(), Failure> {
    let network = Network::write(bench, 1)?;
    let (mut undb, mut earlier) = (Undb::start(None).await?, Undb::start(Some(earlier)).await?);
    let found = async {
        let mapping = &network.files.mapping;
        let servers = [undb.load(mapping, Some(0)).await?, earlier.load(mapping, Some(0)).await?];
        let pair = Pair::new(bench, network.social, ["this release", "the earlier release"], servers);
        let (mut comparison, mut table) = (Comparison::new(pair, &mut undb), Table::default());
        comparison.measure(&mut table, &[READS, &[Query::Insert]].concat(), None).await?;
        table.print("Without the cache", &network.caption("this release / the earlier release"));
        comparison.conclude()
    }
    .await;
    earlier.end(undb.end(found))
}

/// Runs the part `large`.
pub async fn large(bench: &Bench, cache_bytes: Option<u64>) -> Result<(), Failure> {
    let (network, mut undb) = (Network::write(bench, LARGE_FACTOR)?, Undb::start(None).await?);
    let found = async {
        let (_process, theirs) = network.start_neo4j().await?;
        let ours = undb.load(&network.files.mapping, cache_bytes).await?;
        let pair = Pair::new(bench, network.social, ["UNDB", "Neo4j"], [ours, theirs]);
        let (mut comparison, mut table) = (Comparison::new(pair, &mut undb), Table::default());
        comparison.warm_up(READS).await;
        comparison.measure(&mut table, READS, None).await?;
        let limit = cache_bytes.unwrap_or(undb_graph::SharedOptions::default().cache_bytes) as f64 / MIB;
        let caption = format!("{} The cache's limit is {limit:.1} MiB.", network.caption("UNDB / Neo4j"));
        table.print("Large graph", &caption);
        comparison.conclude()
    }
    .await;
    undb.end(found)
}

/// Brings both writers to the same step, which is at least `steps`. Their graphs are then equal.
async fn advance(writers: &mut [Churn; 2], steps: u64) -> Result<(), Failure> {
    let target = writers.iter().map(Churn::steps).fold(steps, u64::max);
    for writer in writers {
        writer.advance_to(target).await?;
    }
    Ok(())
}

fn name(query: Query) -> String {
    format!("{query:?}").to_lowercase()
}

impl Network {
    fn write(bench: &Bench, factor: u64) -> Result<Network, HarnessError> {
        let persons = factor * if bench.is_full_size { PERSONS } else { PERSONS_SHORT };
        let (social, dir) = (Social { persons, mix: Mix::Data1, seed: bench.seed }, temp_dir(None)?);
        let files =
            social.write_csv(&dir.path().join("csv")).map_err(HarnessError::io("writing the network"))?;
        Ok(Network { social, files, dir })
    }

    /// Starts Neo4j, and loads this network.
    async fn start_neo4j(&self) -> Result<(Process, BoltOptions), Failure> {
        let (process, options) = neo4j::start(self.dir.path()).await?;
        let took = neo4j::load(&Bolt::new(options.clone()), self.social).await?;
        say(CASE, format_args!("Neo4j loaded {} rows in {took:.1?}", self.files.vertices + self.files.edges));
        Ok((process, options))
    }

    fn caption(&self, systems: &str) -> String {
        let (persons, Written { vertices, edges, .. }) = (self.social.persons, &self.files);
        format!(
            "The graph has {persons} persons, {vertices} vertices and {edges} edges. Pairs show {systems}. Rates are \
             medians of {ROUNDS} alternating rounds with {CLIENTS} clients."
        )
    }
}

impl<'a> Comparison<'a> {
    fn new(pair: Pair, undb: &'a mut Undb) -> Self {
        Comparison { pair, undb, warm_ups: HashMap::new(), differences: Vec::new() }
    }

    /// The queries share much of the JVM's code, so all are warmed up before any is measured.
    async fn warm_up(&mut self, queries: &[Query]) {
        for query in queries {
            let [first, second] = self.pair.warm_up(*query).await;
            say(CASE, format_args!("warm-up of {}: {first} / {second}", name(*query)));
            self.warm_ups.insert(name(*query), format!("{first} / {second}"));
        }
    }

    /// Adds a row for each query. Answers are compared after the rounds, when the writers have made the graphs equal again.
    async fn measure(
        &mut self,
        table: &mut Table,
        queries: &[Query],
        mut writers: Option<&mut [Churn; 2]>,
    ) -> Result<(), Failure> {
        for &query in queries {
            let before = self.undb.cache_metrics().await?;
            let rounds = self.pair.rounds(query, writers.as_deref_mut()).await?;
            let after = self.undb.cache_metrics().await?;
            rounds.errors().for_each(|error| say(CASE, format_args!("{} failed: {error}", name(query))));
            let mut row: Row = vec![("Query", format!("`{}`", name(query)))];
            row.extend(rounds.cells());
            if let Some(writers) = &mut writers {
                row.push(("Writes/s", both(writers.each_mut().map(Churn::take_rate), 1)));
                advance(writers, 0).await?;
            }
            let answers = self.pair.answers(query, &rounds).await;
            if writers.is_none() {
                row.push(("Mean ms, 1 client", both(answers.mean_ms, 2)));
            }
            row.extend(self.warm_ups.get(&name(query)).map(|cell| ("Warm-up", cell.clone())));
            let (hits, misses) = (after.hits - before.hits, after.misses - before.misses);
            let hit_rate = match hits + misses {
                0 => "no lookups".into(),
                lookups => format!("{:.1} %", 100.0 * hits as f64 / lookups as f64),
            };
            row.extend([
                ("Cache hits", hit_rate),
                ("Cache MiB", format!("{:.1}", after.bytes as f64 / MIB)),
                ("Answers", answers.to_string()),
            ]);
            table.push(row);
            self.differences.extend(answers.difference);
        }
        Ok(())
    }

    fn conclude(self) -> Result<(), Failure> {
        if self.differences.is_empty() { Ok(()) } else { Err(Failure::Found(self.differences.join("; "))) }
    }
}
