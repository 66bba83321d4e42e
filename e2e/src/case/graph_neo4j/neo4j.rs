//! Starts Neo4j Community, and loads the social network into it.

use super::CASE;
use crate::case::{Failure, ask_until, say};
use crate::harness::{HarnessError, Process, Ready, unused_address};
use boltr::BoltValue;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::process::Command;
use undb_graph_model::{Fields, Value, VertexId};
use undb_load::graph::{Bolt, BoltOptions, INDEXED, Social};

const POM: &str = include_str!("../../../neo4j/pom.xml");
const SERVE: &str = include_str!("../../../neo4j/Serve.java");
const LOAD_BATCH_LEN: usize = 5000;

/// Starts an empty server in `dir`. It runs until the process is dropped.
pub async fn start(dir: &Path) -> Result<(Process, BoltOptions), Failure> {
    let at = |name: &str| dir.join(name).display().to_string();
    for (name, text) in [("pom.xml", POM), ("Serve.java", SERVE)] {
        std::fs::write(at(name), text).map_err(HarnessError::io(format!("writing {name}")))?;
    }
    say(CASE, "asking Maven for Neo4j");
    let mut maven = Command::new("mvn");
    maven.args(["-q", "-B", "dependency:build-classpath", "-Dmdep.outputFile=classpath"]).current_dir(dir);
    let output = maven.kill_on_drop(true).output().await;
    let output = output.map_err(|e| Failure::Missing(format!("mvn: {e}; install Maven and a JDK 25")))?;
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
    let options = BoltOptions { address, database: None, user: None };
    let bolt = Bolt::new(options.clone());
    let asked = ask_until("Neo4j", Duration::from_secs(240), Duration::from_millis(250), async || {
        match process.ended() {
            Some(status) => Ok(Some(status)),
            None => bolt.execute("MATCH (n) RETURN n").await.map(|_| None).map_err(|error| error.0),
        }
    });
    match asked.await? {
        Some(status) => Err(process.failed(&format!("ended with {status}")).into()),
        None => Ok((process, options)),
    }
}

/// Creates the indexes and the network, and returns how long the rows took.
pub async fn load(neo4j: &Bolt, social: Social) -> Result<Duration, Failure> {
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
