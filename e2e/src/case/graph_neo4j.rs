//! UNDB beside Neo4j Community: the same network, indexes and queries, asked by one client over Bolt, one server after
//! the other. Only answers that differ fail the case. By hand: it needs Java 17 and Maven, and downloads Neo4j.

use super::graph_import::{LONG_FROM, SHAPE, SHARDS, TABLE, import};
use super::{Failure, Run, ask_until, say};
use crate::harness::{Cluster, HarnessError, Process, Ready, hash_table, unused_address};
use boltr::BoltValue;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::process::Command;
use undb_graph_model::{Fields, Value, VertexId};
use undb_load::graph::{
    Bolt, BoltOptions, INDEXED, Mix, Plan, Query, Question, Report, Returns, Social, measure,
};
use undb_sdk::Options;

const CASE: &str = "graph-neo4j";
const POM: &str = include_str!("../../neo4j/pom.xml");
const SERVE: &str = include_str!("../../neo4j/Serve.java");
/// The insert comes last, so that all others see the same graph.
const QUERIES: [Query; 7] =
    [Query::Go1, Query::Go2, Query::Go3, Query::Go5, Query::Path, Query::Match, Query::Insert];
const CLIENTS: usize = 4;
const LOAD_BATCH_LEN: usize = 5000;
const NOT_ALIKE: &str = "\
Not alike: UNDB is three stores, a graph proxy and a control plane, each a process, so each hop crosses the loopback \
network; it keeps three copies, and answers a write when two of them have synced it. Neo4j is one process with one copy, \
follows pointers in its page cache, and syncs one log. Its transactions are isolated. All share this machine's cores and \
disk with the client. Each query is warmed up for five seconds, and a JVM that has run for hours is faster. \
UNDB is loaded by its importer, Neo4j by UNWIND on one connection, not by its offline importer.";

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let dir = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
    let (_process, neo4j) = start_neo4j(dir.path()).await?;
    let mut cluster = Cluster::start(SHAPE).await?;
    let found = work(run, &mut cluster, neo4j, dir.path()).await;
    cluster.end(CASE, found)
}

async fn work(run: Run, cluster: &mut Cluster, neo4j: Bolt, dir: &Path) -> Result<String, Failure> {
    let (persons, unit) = if run.duration >= LONG_FROM { (3000, 1000) } else { (30, 100) };
    let social = Social { persons, mix: Mix::Data1, seed: run.seed };
    let files = social.write_csv(&dir.join("csv")).map_err(HarnessError::io("writing the network"))?;
    hash_table(&Options::new([cluster.endpoint()]), TABLE, SHARDS).await?;
    let ours = import(cluster.endpoint(), &files.mapping, &[]).await?;
    say(CASE, format_args!("UNDB has {} rows", ours.rows));
    let theirs = ours.rows as f64 / load(&neo4j, social).await?.as_secs_f64();
    say(CASE, "Neo4j has them too");
    let proxy = cluster.add_graph("graph-1", |_| {}).await?;
    let undb =
        Bolt::new(BoltOptions { address: proxy.bolt.clone(), database: Some(TABLE.into()), user: None });
    let servers = [Arc::new(undb), Arc::new(neo4j)];
    let (mut lines, mut wrong) = (Vec::new(), Vec::new());
    for query in QUERIES {
        let question = Question::new(query, Returns::Ids);
        let compared = compare(&servers, social, question, Duration::from_millis(unit)).await;
        say(CASE, compared.line());
        lines.push(compared.line());
        wrong.extend(compared.wrong());
    }
    println!(
        "\n{persons} persons: {} vertices, {} edges. Each cell: UNDB / Neo4j.\n",
        files.vertices, files.edges
    );
    println!(
        "| query | asked | rows | mean, ms | p50, ms | p99, ms | a second, {CLIENTS} clients | answers |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|---|\n{}", lines.join("\n"));
    println!("| load, rows | | | | | | {:.0} / {theirs:.0} | |\n\n{NOT_ALIKE}\n", ours.rows_per_second);
    if wrong.is_empty() {
        return Ok(format!("both give the same answers to {} queries", QUERIES.len()));
    }
    Err(Failure::Found(wrong.join("; ")))
}

/// Of UNDB and of Neo4j.
struct Compared {
    /// One client, the same draws.
    alone: [Report; 2],
    many: [Report; 2],
}

/// Takes up to 11 units of time for each server.
async fn compare(servers: &[Arc<Bolt>; 2], social: Social, question: Question, unit: Duration) -> Compared {
    let both = async |concurrency: usize, duration: Duration, draws: Range<u64>| {
        let plan = Plan { social, question, concurrency, warm_up: Duration::ZERO, duration, draws };
        let undb = measure(servers[0].clone(), &plan).await.report(&plan);
        [undb, measure(servers[1].clone(), &plan).await.report(&plan)]
    };
    // The warm-up tells how many draws the slower one manages. No draw is used twice.
    let [undb, neo4j] = both(1, unit * 5, 1 << 30..1 << 31).await;
    let count = (undb.per_s.min(neo4j.per_s) * (unit * 4).as_secs_f64()).max(3.0) as u64;
    let alone = both(1, Duration::from_secs(60), 0..count).await;
    Compared { alone, many: both(CLIENTS, unit * 2, 1 << 31..1 << 32).await }
}

impl Compared {
    fn wrong(&self) -> Option<String> {
        let [undb, neo4j] = &self.alone;
        let reports = ["UNDB", "Neo4j"].iter().cycle().zip(self.alone.iter().chain(&self.many));
        let mut errors =
            reports.filter_map(|(name, report)| Some(format!("{name}: {}", report.error.as_ref()?)));
        let is_equal = (undb.count, &undb.digest) == (neo4j.count, &neo4j.digest);
        let why = errors.next().or_else(|| (!is_equal).then(|| format!("{undb:?} is not {neo4j:?}")))?;
        Some(format!("{}: {why}", undb.query))
    }

    fn line(&self) -> String {
        let [undb, neo4j] = &self.alone;
        let ms = |us: fn(&Report) -> f64| format!("{:.2} / {:.2}", us(undb) / 1000.0, us(neo4j) / 1000.0);
        let times = [ms(|r| r.mean_us), ms(|r| r.p50_us as f64), ms(|r| r.p99_us as f64)].join(" | ");
        let name = undb.query.split(' ').next().unwrap_or_default();
        let rates = format!("{:.1} / {:.1}", self.many[0].per_s, self.many[1].per_s);
        let answers = if self.wrong().is_none() { "equal" } else { "NOT EQUAL, or errors" };
        format!("| {name} | {} | {:.1} | {times} | {rates} | {answers} |", undb.count, undb.rows_mean)
    }
}

async fn start_neo4j(dir: &Path) -> Result<(Process, Bolt), Failure> {
    let at = |name: &str| dir.join(name).display().to_string();
    for (name, text) in [("pom.xml", POM), ("Serve.java", SERVE)] {
        std::fs::write(at(name), text).map_err(HarnessError::io(format!("writing {name}")))?;
    }
    say(CASE, "asking Maven for Neo4j");
    let mut maven = Command::new("mvn");
    maven.args(["-q", "-B", "dependency:build-classpath", "-Dmdep.outputFile=classpath"]).current_dir(dir);
    let output = maven.kill_on_drop(true).output().await;
    let output = output.map_err(|e| Failure::Missing(format!("mvn: {e}; install Maven and a JDK 17")))?;
    let Ok(classpath) = std::fs::read_to_string(at("classpath")) else {
        return Err(Failure::Missing(format!(
            "Maven gave no Neo4j: {}",
            String::from_utf8_lossy(&output.stdout)
        )));
    };
    let address = unused_address()?;
    // With two cores Java would choose its serial collector; the server's own scripts ask for G1.
    let java = ["-Xms2g", "-Xmx2g", "-XX:+UseG1GC", "--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp"];
    let mut args = java.map(String::from).to_vec();
    args.extend([classpath.trim().into(), at("Serve.java"), at("neo4j"), address.clone()]);
    let mut process = Process::new("neo4j", Path::new("java"), args, dir, Ready::Accepts(address.clone()));
    process.start()?;
    let bolt = Bolt::new(BoltOptions { address, database: None, user: None });
    let asked = ask_until("Neo4j", Duration::from_secs(240), Duration::from_millis(250), async || {
        match process.ended() {
            Some(status) => Ok(Some(status)),
            None => bolt.execute("MATCH (n) RETURN n").await.map(|_| None).map_err(|error| error.0),
        }
    });
    match asked.await? {
        Some(status) => Err(process.failed(&format!("ended with {status}")).into()),
        None => Ok((process, bolt)),
    }
}

/// Says how long the rows took.
async fn load(neo4j: &Bolt, social: Social) -> Result<Duration, Failure> {
    let run = async |text: &str, rows: &[BoltValue]| {
        let ran = neo4j.run(text, HashMap::from([("rows".into(), BoltValue::List(rows.to_vec()))])).await;
        ran.map_err(|error| Failure::Found(format!("Neo4j: {text}: {}", error.0)))
    };
    for label in INDEXED {
        run(&format!("CREATE INDEX FOR (n:{label}) ON (n.id)"), &[]).await?;
    }
    run("CALL db.awaitIndexes()", &[]).await?;
    let (statements, began) = (statements(social), Instant::now());
    for (text, rows) in &statements {
        for batch in rows.chunks(LOAD_BATCH_LEN) {
            run(text, batch).await?;
        }
    }
    let took = began.elapsed();
    // Its planner is to know the data.
    run("CALL db.prepareForReplanning()", &[]).await?;
    Ok(took)
}

/// Each with its rows. Those of vertices come first, as CREATE does before MATCH.
fn statements(social: Social) -> BTreeMap<String, Vec<BoltValue>> {
    let (mut statements, mut labels) = (BTreeMap::<String, Vec<BoltValue>>::new(), HashMap::new());
    for vertex in social.vertices() {
        let label = vertex.labels.first().cloned().unwrap_or_default();
        let text = format!("UNWIND $rows AS row CREATE (n:{label}) SET n = row");
        statements.entry(text).or_default().push(map(&vertex.properties));
        labels.insert(vertex.id, label);
    }
    let id = |id: &VertexId| match id {
        VertexId::Int(id) => BoltValue::Integer(*id),
        VertexId::Text(id) => BoltValue::String(id.to_string()),
    };
    for edge in social.edges() {
        let (from, to, edge_type) = (&labels[&edge.id.from], &labels[&edge.id.to], &edge.id.edge_type);
        let text = format!(
            "UNWIND $rows AS row MATCH (a:{from} {{id: row[0]}}) MATCH (b:{to} {{id: row[1]}}) \
             CREATE (a)-[e:{edge_type}]->(b) SET e = row[2]"
        );
        let row = vec![id(&edge.id.from), id(&edge.id.to), map(&edge.properties)];
        statements.entry(text).or_default().push(BoltValue::List(row));
    }
    statements
}

fn map(properties: &Fields) -> BoltValue {
    let value = |value: &Value| match value {
        Value::Int(number) => BoltValue::Integer(*number),
        Value::Text(text) => BoltValue::String(text.to_string()),
        other => unreachable!("the network has numbers and texts, not {other:?}"),
    };
    BoltValue::Dict(properties.iter().map(|(name, one)| (name.to_string(), value(one))).collect())
}
