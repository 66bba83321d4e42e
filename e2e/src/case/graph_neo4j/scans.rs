//! The part that counts a large label and finds its top ten, each directly after a write.

use super::table::{Table, median, range};
use super::undb::Undb;
use super::{Bench, CASE, neo4j};
use crate::case::{Failure, say};
use crate::harness::{HarnessError, temp_dir};
use std::time::Instant;
use undb_load::graph::{Bolt, BoltOptions, Events, ScanReport};

const VERTICES: f64 = 2_000_000.0;
const VERTICES_SHORT: u64 = 3000;
const NEO4J_LOADERS: usize = 2;
const ROUNDS_MAX: usize = 5;
/// A system whose scans have taken this many seconds in total is left out of the remaining rounds.
const SECONDS_PER_SYSTEM: f64 = 40.0;

struct System {
    name: &'static str,
    bolt: Bolt,
    events: Events,
    /// The count and the top ten of each round.
    rounds: Vec<[ScanReport; 2]>,
}

/// Runs the part `scans`.
pub async fn run(bench: &Bench) -> Result<(), Failure> {
    let mut undb = Undb::start(None).await?;
    let mut earlier = match &bench.earlier {
        Some(program) => Some(Undb::start(Some(program)).await?),
        None => None,
    };
    let found = compare(bench, &mut undb, earlier.as_mut()).await;
    [undb].into_iter().chain(earlier).fold(found, |found, cluster| cluster.end(found))
}

async fn compare(bench: &Bench, undb: &mut Undb, earlier: Option<&mut Undb>) -> Result<(), Failure> {
    let vertices = if bench.is_full_size { (VERTICES * bench.scale) as u64 } else { VERTICES_SHORT };
    let (events, dir) = (Events { vertices }, temp_dir(None)?);
    let mapping =
        events.write_csv(&dir.path().join("csv")).map_err(HarnessError::io("writing the events"))?;
    let system =
        |name, options: BoltOptions| System { name, bolt: Bolt::new(options), events, rounds: Vec::new() };
    let mut systems = vec![system("UNDB", undb.load(&mapping, None).await?)];
    if let Some(earlier) = earlier {
        systems.push(system("The earlier release", earlier.load(&mapping, None).await?));
    }
    // Neo4j comes last, so that the stores of both releases can finish their compactions meanwhile.
    let (_process, options) = neo4j::start(dir.path()).await?;
    let (neo4j, began) = (system("Neo4j", options), Instant::now());
    events.load(&neo4j.bolt, NEO4J_LOADERS).await?;
    say(CASE, format_args!("Neo4j loaded {vertices} vertices in {:.1?}", began.elapsed()));
    systems.push(neo4j);
    for _ in 0..ROUNDS_MAX {
        for system in systems.iter_mut().filter(|system| system.spent() < SECONDS_PER_SYSTEM * bench.scale) {
            let reports = system.events.measure_after_writes(&system.bolt).await;
            let reports = reports.map_err(|error| Failure::Found(format!("{}: {error}", system.name)))?;
            reports.iter().for_each(|report| say(CASE, format_args!("{}: {}", system.name, report.row())));
            system.rounds.push(reports);
        }
    }
    print(&systems, vertices);
    Ok(())
}

/// The first system is the one under test.
fn print(systems: &[System], vertices: u64) {
    let mut table = Table::default();
    for (nth, query) in ["Count", "Top ten"].into_iter().enumerate() {
        for system in systems {
            let seconds = system.seconds(nth);
            let peak = system.rounds.iter().filter_map(|reports| reports[nth].peak_bytes).max();
            table.push(vec![
                ("Query", query.into()),
                ("System", system.name.into()),
                ("Runs", seconds.len().to_string()),
                ("Median s", format!("{:.3}", median(&seconds))),
                ("Range s", range(&seconds, 3)),
                ("Time / UNDB's time", format!("{:.3}", median(&seconds) / median(&systems[0].seconds(nth)))),
                ("Most KiB held", peak.map_or("not reported".into(), |bytes| (bytes / 1024).to_string())),
            ]);
        }
    }
    let caption = format!(
        "Each query reads {vertices} vertices directly after a write, and its result includes that write."
    );
    table.print("Count and top ten", &caption);
}

impl System {
    fn seconds(&self, nth_query: usize) -> Vec<f64> {
        self.rounds.iter().map(|reports| reports[nth_query].seconds).collect()
    }

    fn spent(&self) -> f64 {
        self.rounds.iter().flatten().map(|report| report.seconds).sum()
    }
}
