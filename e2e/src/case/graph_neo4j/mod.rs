//! Measures UNDB beside Neo4j Community and beside an earlier release, with the same data, indexes and queries over Bolt.
//!
//! It prints Markdown tables, and judges only the answers, never a rate. It needs Java 25 and Maven, and downloads Neo4j.

mod neo4j;
mod pair;
mod queries;
mod scans;
mod table;
mod undb;

use super::{Failure, Run, say};
use std::path::PathBuf;
use std::time::Duration;
use undb_load::TargetError;

const CASE: &str = "graph-neo4j";
/// A shorter run uses tiny graphs, and only shows that the case works.
const FULL_SIZE_FROM: Duration = Duration::from_secs(10);
/// The times and sizes in this case's constants apply to a run of this duration.
const STANDARD_DURATION: Duration = Duration::from_secs(60);
const NOT_ALIKE: &str = "\
The systems are not alike. UNDB is three stores, a graph proxy and a control plane, each in its own process. It keeps \
three copies, and acknowledges a write when two of them have synced it. Neo4j is one process with one copy, follows \
pointers in its page cache, and syncs one log. All processes share this machine's cores and disk with the client. \
UNDB is loaded by its importer, and Neo4j by UNWIND instead of its offline importer.";

/// The flags that only this case takes.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Options of graph-neo4j")]
#[group(id = "graph-neo4j")]
pub struct Options {
    /// Run only these parts
    #[arg(long, value_name = "PART", value_delimiter = ',', value_enum)]
    parts: Vec<Part>,
    /// The graph proxy's `cache_bytes` in the part `large`, instead of its default
    #[arg(long, value_name = "N")]
    large_cache_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Reads and inserts on a graph of 3,000 persons, beside Neo4j
    Quiet,
    /// The same reads during 50 writes a second through another proxy
    Writer,
    /// Reads and inserts without the cache, beside the `undb` in UNDB_BEFORE_BIN
    Uncached,
    /// A count and a top ten over two million vertices (33,333 times --seconds), each directly after a write
    Scans,
    /// Reads on a graph of 30,000 persons, beside Neo4j
    Large,
}

/// What all parts are given.
struct Bench {
    seed: u64,
    is_full_size: bool,
    /// The run's duration as a multiple of [`STANDARD_DURATION`].
    scale: f64,
    /// The `undb` binary of an earlier release.
    earlier: Option<PathBuf>,
}

/// Runs the case. A part that fails does not keep the others from running.
pub async fn run(run: Run, options: &Options) -> Result<String, Failure> {
    let bench = Bench {
        seed: run.seed,
        is_full_size: run.duration >= FULL_SIZE_FROM,
        scale: run.duration.div_duration_f64(STANDARD_DURATION),
        earlier: std::env::var_os("UNDB_BEFORE_BIN").map(PathBuf::from),
    };
    match &bench.earlier {
        Some(path) if !path.is_file() => {
            let path = path.display();
            return Err(Failure::Missing(format!("UNDB_BEFORE_BIN is {path}, which is not a file")));
        }
        None if options.parts.contains(&Part::Uncached) => {
            let advice = "the part `uncached` needs an earlier release; name its `undb` in UNDB_BEFORE_BIN";
            return Err(Failure::Missing(advice.into()));
        }
        None => say(CASE, "no earlier release is measured, because UNDB_BEFORE_BIN is not set"),
        Some(_) => {}
    }
    let has = |part| options.parts.is_empty() || options.parts.contains(&part);
    let mut findings = Vec::new();
    let mut note = |part: &str, result| match result {
        Ok(()) => Ok(()),
        Err(missing @ Failure::Missing(_)) => Err(missing),
        Err(failure) => {
            say(CASE, format_args!("{part} failed: {failure}"));
            findings.push(format!("{part}: {failure}"));
            Ok(())
        }
    };
    if has(Part::Quiet) || has(Part::Writer) {
        note("the standard graph", queries::standard(&bench, has(Part::Quiet), has(Part::Writer)).await)?;
    }
    if let Some(earlier) = bench.earlier.as_deref().filter(|_| has(Part::Uncached)) {
        note("the uncached graph", queries::uncached(&bench, earlier).await)?;
    }
    if has(Part::Scans) {
        note("the scans", scans::run(&bench).await)?;
    }
    if has(Part::Large) {
        note("the large graph", queries::large(&bench, options.large_cache_bytes).await)?;
    }
    println!("{NOT_ALIKE}\n");
    if findings.is_empty() {
        return Ok("all systems gave the same answers".into());
    }
    Err(Failure::Found(findings.join("; ")))
}

impl From<TargetError> for Failure {
    fn from(error: TargetError) -> Self {
        Failure::Found(error.0)
    }
}
