//! Graph proxies are killed with -9 while clients commit rings of vertices through them.
//!
//! A ring is seen in three ways that different records stand for: its vertices, its edges outwards, and inwards. Through another
//! proxy, every ring that was acknowledged is whole at once, and every other one is whole or absent without any sweep.

use super::{Failure, Run, ask_until, say};
use crate::harness::{Cluster, HarnessError, Shape, hash_table};
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use undb_load::graph::{Bolt, BoltOptions};

const CASE: &str = "graph-crash";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
const RING_LEN: i64 = 6;
const WRITERS: usize = 12;
const KILLS_MIN: usize = 2;
const PATIENCE: Duration = Duration::from_secs(120);
const WRITE: &str = "CREATE (a:Ring {n: $n})-[:NEXT]->(:Ring {n: $n})-[:NEXT]->(:Ring {n: $n})-[:NEXT]->(:Ring {n: $n})\
    -[:NEXT]->(:Ring {n: $n})-[:NEXT]->(:Ring {n: $n})-[:NEXT]->(a)";
const LOOKS: [&str; 3] = [
    "MATCH (v:Ring) RETURN v.n, count(*)",
    "MATCH (v:Ring)-[:NEXT]->() RETURN v.n, count(*)",
    "MATCH (v:Ring)<-[:NEXT]-() RETURN v.n, count(*)",
];

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let mut cluster = Cluster::start(SHAPE).await?;
    let found = play(&mut cluster, run).await;
    cluster.end(CASE, found)
}

fn client(address: &str) -> Bolt {
    Bolt::new(BoltOptions { address: address.into(), database: None, user: None })
}

async fn play(cluster: &mut Cluster, run: Run) -> Result<String, Failure> {
    hash_table(&undb_sdk::Options::new([cluster.endpoint()]), "graph", 8).await?;
    let victim = cluster.add_graph("graph-1", |_| {}).await?.bolt;
    let witness = client(&cluster.add_graph("graph-2", |_| {}).await?.bolt);
    let (began, mut random) = (Instant::now(), rand::rngs::StdRng::seed_from_u64(run.seed));
    let (next, mut acknowledged, mut kills, mut whole_len) = (AtomicI64::new(0), BTreeSet::new(), 0, 0);
    while kills < KILLS_MIN || began.elapsed() < run.duration {
        let after = random.random_range(WRITERS..2 * WRITERS);
        acknowledged.extend(write_until_killed(cluster, &victim, &next, after).await?);
        kills += 1;
        let (whole, torn) = look(&witness).await.map_err(Failure::Found)?;
        if let Some(lost) = acknowledged.difference(&whole).next() {
            return Err(Failure::Found(format!("ring {lost} was acknowledged, and is not whole")));
        }
        // A commit that the proxy had sent can arrive between two statements of a look. It is whole in the next look.
        if !torn.is_empty() {
            let (_, still_torn) = look(&witness).await.map_err(Failure::Found)?;
            if let Some(ring) = torn.intersection(&still_torn).next() {
                return Err(Failure::Found(format!("ring {ring} is torn")));
            }
        }
        whole_len = whole.len();
        say(CASE, format_args!("kill {kills}: {whole_len} rings whole"));
    }
    Ok(format!(
        "{kills} kills; {} transactions acknowledged, {whole_len} whole, and none torn",
        acknowledged.len()
    ))
}

/// Kills the proxy `after` so many commits of its writers, however slow the machine is; the answer is what it has acknowledged.
async fn write_until_killed(
    cluster: &mut Cluster,
    address: &str,
    next: &AtomicI64,
    after: usize,
) -> Result<Vec<i64>, Failure> {
    let process =
        cluster.process_at(address).ok_or_else(|| HarnessError::Other(format!("nobody is at {address}")))?;
    if !process.is_running() {
        process.start()?;
        process.wait_ready().await?;
    }
    let bolt = client(address);
    let write = async || {
        let n = next.fetch_add(1, Ordering::Relaxed);
        bolt.run(WRITE, HashMap::from([("n".into(), n.into())])).await.map(|_| n).map_err(|error| error.0)
    };
    let began = Instant::now();
    let first = ask_until("a commit", PATIENCE, Duration::from_millis(200), async || write().await).await?;
    let (apart, commits) = (began.elapsed() / WRITERS as u32, Semaphore::new(0));
    let writer = async |number: usize| {
        // So that at any moment some are at each step of a commit.
        tokio::time::sleep(apart * number as u32).await;
        let mut done = Vec::new();
        while let Ok(n) = write().await {
            done.push(n);
            commits.add_permits(1);
        }
        done
    };
    let kill = async {
        let _or_too_slow = tokio::time::timeout(PATIENCE, commits.acquire_many(after as u32)).await;
        process.kill();
    };
    let (done, ()) = tokio::join!(futures::future::join_all((0..WRITERS).map(&writer)), kill);
    Ok(done.into_iter().flatten().chain([first]).collect())
}

/// The rings that are whole, and those of which only a part is there.
async fn look(bolt: &Bolt) -> Result<(BTreeSet<i64>, BTreeSet<i64>), String> {
    let mut rings = BTreeMap::<i64, [i64; 3]>::new();
    for (way, query) in LOOKS.iter().enumerate() {
        for row in bolt.run(query, HashMap::new()).await.map_err(|error| format!("{query}: {}", error.0))? {
            let int = |at: usize| {
                row.get(at).and_then(|value| value.as_int()).ok_or_else(|| format!("{query} gave {row:?}"))
            };
            rings.entry(int(0)?).or_default()[way] = int(1)?;
        }
    }
    Ok(rings.keys().copied().partition(|n| rings[n] == [RING_LEN; 3]))
}
