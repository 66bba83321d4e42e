//! `graph-writes`: the rates of graph statements that contend in different ways (docs/benchmarks/graph.md).

use crate::Result;
use crate::scale::figures::{Comparison, Figures};
use crate::servers::program::Program;
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS};
use crate::shards::{Programs, say};
use futures::future::join_all;
use rand::seq::index::sample;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use undb_load::graph::{Bolt, BoltOptions};

const SHARDS: u32 = 8;
/// The programs take turns of this length, so that a drift of the machine's speed affects both alike.
const TURN: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- graph-writes
  cargo run --release -p undb-bench -- graph-writes --seconds 3 --baseline /path/to/older/undb";

/// Measure graph writes through two Bolt proxies: inserts, transfers, and updates that scan a label
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Duration of each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    #[command(flatten)]
    undb: Program,
    /// Another undb binary, which takes turns with the first
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
}

/// Every workload has its own label, which replaces `LABEL` in its statement.
struct Workload {
    name: &'static str,
    clients: usize,
    /// The number of vertices before the first statement. `$a` and `$b` are two of their ids, and `$new` is an unused one.
    vertices: usize,
    /// Whether a uniqueness constraint indexes the ids.
    is_indexed: bool,
    /// Each execution adds one to the sum of the property `n`.
    statement: &'static str,
}

const INSERT: &str = "CREATE (:LABEL {id: $new, n: 1})";
const TRANSFER: &str = "MATCH (a:LABEL {id: $a}), (b:LABEL {id: $b}) SET a.n = a.n - 5, b.n = b.n + 5 \
    CREATE (:LABEL {id: $new, n: 1})";
const UPDATE: &str = "MATCH (a:LABEL {id: $a}) SET a.n = a.n + 1";

const WORKLOADS: [Workload; 5] = [
    Workload { name: "insert, 1 client", clients: 1, vertices: 2, is_indexed: true, statement: INSERT },
    Workload { name: "insert, 8 clients", clients: 8, vertices: 2, is_indexed: true, statement: INSERT },
    Workload {
        name: "transfer, 2,000 accounts",
        clients: 8,
        vertices: 2000,
        is_indexed: true,
        statement: TRANSFER,
    },
    Workload {
        name: "transfer, 16 accounts",
        clients: 8,
        vertices: 16,
        is_indexed: true,
        statement: TRANSFER,
    },
    Workload { name: "update after a scan", clients: 8, vertices: 500, is_indexed: false, statement: UPDATE },
];

/// A cluster with two graph proxies.
struct System {
    proxies: [Bolt; 2],
    figures: Figures,
    _cluster: Cluster,
}

#[derive(Default)]
struct Tally {
    acknowledged: Cell<u64>,
    failed: Cell<u64>,
    /// The number of statements that have begun.
    begun: Cell<usize>,
}

impl System {
    async fn start(name: &str, program: &str, dir: &Path) -> Result<Self> {
        let mut cluster = Cluster::start(program, dir, DEFAULT_SETTINGS).await?;
        cluster.named_table("graph", SHARDS).await?;
        let addresses =
            [cluster.start_graph_proxy("graph-1").await?, cluster.start_graph_proxy("graph-2").await?];
        cluster.wait_balanced().await?;
        let proxies = addresses.map(|address| Bolt::new(BoltOptions { address, ..BoltOptions::default() }));
        Ok(Self { proxies, figures: Figures::new(name), _cluster: cluster })
    }

    async fn prepare(&self, workload: &Workload, label: &str) -> Result<()> {
        if workload.is_indexed {
            self.proxies[0]
                .execute(&format!("CREATE CONSTRAINT FOR (v:{label}) REQUIRE v.id IS UNIQUE"))
                .await?;
        }
        let last = workload.vertices - 1;
        self.proxies[0]
            .execute(&format!("UNWIND range(0, {last}) AS id CREATE (:{label} {{id: id, n: 0}})"))
            .await?;
        Ok(())
    }

    /// Runs one turn in a closed loop. Returns the number of acknowledged statements and the seconds that they took.
    async fn turn(&self, workload: &Workload, label: &str, tally: &Tally) -> (u64, f64) {
        let (statement, before) = (&workload.statement.replace("LABEL", label), tally.acknowledged.get());
        let began = Instant::now();
        let client = async |number: usize| {
            while began.elapsed() < TURN {
                let ids = sample(&mut rand::rng(), workload.vertices, 2);
                let new = workload.vertices + tally.begun.replace(tally.begun.get() + 1);
                let parameters = [("a", ids.index(0)), ("b", ids.index(1)), ("new", new)]
                    .map(|(name, id)| (name.to_owned(), (id as i64).into()));
                let outcome = self.proxies[number % 2].run(statement, parameters.into()).await;
                let count = if outcome.is_ok() { &tally.acknowledged } else { &tally.failed };
                count.update(|count| count + 1);
            }
        };
        join_all((0..workload.clients).map(client)).await;
        (tally.acknowledged.get() - before, began.elapsed().as_secs_f64())
    }

    /// Fails unless every acknowledged statement was applied once. A failed one may have been applied.
    async fn verify(&self, label: &str, tally: &Tally) -> Result<()> {
        let (least, most) = (tally.acknowledged.get(), tally.acknowledged.get() + tally.failed.get());
        let query =
            format!("MATCH (v:{label}) WITH sum(v.n) AS n WHERE n >= {least} AND n <= {most} RETURN n");
        if least > 0 && self.proxies[1].execute(&query).await? == 1 {
            return Ok(());
        }
        let name = &self.figures.name;
        Err(format!(
            "{name} acknowledged {least} of {most} statements on {label}, and the graph does not confirm them"
        )
        .into())
    }
}

async fn measure(args: &Args, systems: &mut [System], workload: &Workload, label: &str) -> Result<()> {
    say(format_args!("measuring {}", workload.name));
    let mut runs = Vec::new();
    for system in &*systems {
        let tally = Tally::default();
        system.prepare(workload, label).await?;
        // The first turn only warms up.
        system.turn(workload, label, &tally).await;
        runs.push((tally, 0, 0.0));
    }
    for _ in 0..args.seconds {
        for (system, (tally, statements, seconds)) in systems.iter().zip(&mut runs) {
            let (count, took) = system.turn(workload, label, tally).await;
            (*statements, *seconds) = (*statements + count, *seconds + took);
        }
    }
    for (system, (tally, statements, seconds)) in systems.iter_mut().zip(runs) {
        system.verify(label, &tally).await?;
        system.figures.add(format!("{}: per second", workload.name), statements as f64 / seconds, 0);
        system.figures.add(format!("{}: failed", workload.name), tally.failed.get() as f64, 0);
    }
    Ok(())
}

/// Measures and prints the table, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let mut systems = Vec::new();
    for (system, program, home) in Programs::find(&args.undb, args.baseline.as_ref())?.each(dir) {
        std::fs::create_dir_all(&home)?;
        systems.push(System::start(system.name(), program, &home).await?);
    }
    let measured = async {
        for (index, workload) in WORKLOADS.iter().enumerate() {
            measure(&args, &mut systems, workload, &format!("Label{index}")).await?;
        }
        Ok(())
    };
    let result = measured.await;
    println!("{}", Comparison(&systems.into_iter().map(|system| system.figures).collect::<Vec<_>>()));
    result
}
