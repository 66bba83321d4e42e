//! Eight clients transfer money between accounts in several shards, through two graph proxies that are killed with -9.
//!
//! Each transfer also creates a receipt in the same transaction. At the end, every acknowledged transfer has exactly one
//! receipt, and each balance equals what the receipts say, so the sum is unchanged.
//!
//! Meanwhile, two readers add up the balances. Every sum must be exact and without a warning, and few reads may be refused.

use super::{Failure, Run, ask_until, say};
use crate::harness::{Cluster, HarnessError, Shape, hash_table};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use undb_load::graph::{Bolt, BoltOptions};

const CASE: &str = "graph-bank";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
const SHARDS: u32 = 8;
const CLIENTS: u64 = 8;
const ACCOUNTS: usize = 16;
const OPENING_BALANCE: i64 = 1000;
/// The number of acknowledged transfers before each round of kills, and after the last.
const TRANSFERS_PER_ROUND: u32 = 40;
const PATIENCE: Duration = Duration::from_secs(120);
const CONSTRAINT: &str = "CREATE CONSTRAINT IF NOT EXISTS FOR (a:Account) REQUIRE a.id IS UNIQUE";
const TRANSFER: &str = "MATCH (a:Account {id: $from}), (b:Account {id: $to}) \
    SET a.balance = a.balance - $amount, b.balance = b.balance + $amount \
    CREATE (:Receipt {number: $number, source: $from, target: $to, amount: $amount})";
/// A write that reads every account and receipt. Its commit settles each transfer that a dead proxy left behind.
const AUDIT: &str = "MATCH (r:Receipt) WITH collect([r.number, r.source, r.target, r.amount]) AS receipts \
    MATCH (a:Account) SET a.audited = true \
    WITH receipts, a ORDER BY a.id RETURN receipts, collect(a.balance)";
/// The first is a label scan, which pins. The second uses the index, and begins with marked runs.
const SUMS: [&str; 2] = [
    "MATCH (a:Account) RETURN sum(a.balance)",
    "MATCH (z:Account {id: 0}) UNWIND range(1, z.last) AS id MATCH (a:Account {id: id}) \
     WITH z.balance AS first, sum(a.balance) AS others RETURN first + others",
];
/// At most one of this many reads may end with a transient error.
const READS_PER_REFUSAL: u64 = 100;

/// What the clients share with the task that kills proxies.
struct Bank {
    proxies: [Bolt; 2],
    next_number: AtomicI64,
    /// Gets a permit for each acknowledged transfer.
    progress: Semaphore,
    is_closed: AtomicBool,
}

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let mut cluster = Cluster::start(SHAPE).await?;
    let found = play(&mut cluster, run).await;
    cluster.end(CASE, found)
}

async fn play(cluster: &mut Cluster, run: Run) -> Result<String, Failure> {
    hash_table(&undb_sdk::Options::new([cluster.endpoint()]), "graph", SHARDS).await?;
    let addresses =
        [cluster.add_graph("graph-1", |_| {}).await?.bolt, cluster.add_graph("graph-2", |_| {}).await?.bolt];
    let proxies =
        addresses.clone().map(|address| Bolt::new(BoltOptions { address, database: None, user: None }));
    let bank = Bank { proxies, next_number: 0.into(), progress: Semaphore::new(0), is_closed: false.into() };
    let open = format!(
        "UNWIND range(0, {0}) AS id MERGE (a:Account {{id: id}}) SET a.balance = {OPENING_BALANCE}, a.last = {0}",
        ACCOUNTS - 1
    );
    for statement in [CONSTRAINT, &open] {
        bank.ask(statement).await?;
    }
    let clients =
        futures::future::join_all((0..CLIENTS).map(|number| bank.client(run.seed.wrapping_add(number))));
    let killer = async {
        let kills = kill_in_rounds(cluster, &addresses, &bank, run.duration).await;
        bank.is_closed.store(true, Relaxed);
        kills
    };
    let (acknowledged, kills, scans, lookups) =
        tokio::join!(clients, killer, bank.reader(SUMS[0]), bank.reader(SUMS[1]));
    let (acknowledged, kills) = (acknowledged.concat(), kills?);
    let reads = scans.map_err(Failure::Found)? + lookups.map_err(Failure::Found)?;
    let receipts = audit(&bank.ask(AUDIT).await?, &acknowledged).map_err(Failure::Found)?;
    Ok(format!(
        "{kills} kills; {} of {} transfers were acknowledged and {receipts} applied, each once; every balance is exact, and the sum is still {}, as in all {reads} reads",
        acknowledged.len(),
        bank.next_number.load(Relaxed),
        OPENING_BALANCE * ACCOUNTS as i64,
    ))
}

impl Bank {
    /// For statements that may be repeated.
    async fn ask(&self, statement: &str) -> Result<Vec<Vec<boltr::BoltValue>>, Failure> {
        let ask = async || self.proxies[0].run(statement, HashMap::new()).await.map_err(|error| error.0);
        ask_until(statement, PATIENCE, Duration::from_millis(200), ask).await
    }

    /// Returns the numbers of the acknowledged transfers. A failed transfer may have been applied, so it is not repeated.
    async fn client(&self, seed: u64) -> Vec<i64> {
        let (mut random, mut acknowledged) = (StdRng::seed_from_u64(seed), Vec::new());
        while !self.is_closed.load(Relaxed) {
            let (number, from) =
                (self.next_number.fetch_add(1, Relaxed), random.random_range(0..ACCOUNTS as i64));
            let to = (from + random.random_range(1..ACCOUNTS as i64)) % ACCOUNTS as i64;
            let values =
                [("number", number), ("from", from), ("to", to), ("amount", random.random_range(1..100))];
            let parameters =
                values.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
            if self.proxies[random.random_range(0..2)].run(TRANSFER, parameters).await.is_ok() {
                acknowledged.push(number);
                self.progress.add_permits(1);
            } else {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        acknowledged
    }

    /// Reads the sum until the bank closes. Returns the number of answers.
    async fn reader(&self, statement: &str) -> Result<u64, String> {
        let (mut answers, mut refusals) = (0_u64, Vec::new());
        while !self.is_closed.load(Relaxed) {
            let proxy = &self.proxies[usize::from(rand::random::<bool>())];
            match proxy.run_with_summary(statement).await {
                Ok((rows, summary)) => {
                    let sum = rows.first().and_then(|row| row.first()?.as_int());
                    let warnings = summary.get("notifications");
                    if sum != Some(OPENING_BALANCE * ACCOUNTS as i64) || warnings.is_some() {
                        return Err(format!(
                            "`{statement}` returned {rows:?}, with the warnings {warnings:?}"
                        ));
                    }
                    answers += 1;
                }
                Err(failure) => match failure.code() {
                    // The proxy has been killed.
                    None => {}
                    Some(code) if code.contains(".TransientError.") => refusals.push(failure.to_string()),
                    Some(_) => return Err(format!("`{statement}` failed: {failure}")),
                },
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if answers == 0 || refusals.len() as u64 > 1 + answers / READS_PER_REFUSAL {
            return Err(format!("`{statement}` got {answers} answers, and these refusals: {refusals:?}"));
        }
        Ok(answers)
    }

    async fn await_progress(&self) -> Result<(), Failure> {
        self.progress.forget_permits(usize::MAX);
        let waited = tokio::time::timeout(PATIENCE, self.progress.acquire_many(TRANSFERS_PER_ROUND)).await;
        waited.map(drop).map_err(|_| {
            Failure::Found(format!("fewer than {TRANSFERS_PER_ROUND} transfers succeeded in {PATIENCE:?}"))
        })
    }
}

/// Kills and restarts both proxies in each round. Returns the number of kills.
async fn kill_in_rounds(
    cluster: &mut Cluster,
    addresses: &[String],
    bank: &Bank,
    duration: Duration,
) -> Result<usize, Failure> {
    let (began, mut kills) = (Instant::now(), 0);
    bank.await_progress().await?;
    while kills == 0 || began.elapsed() < duration {
        for address in addresses {
            let process = cluster
                .process_at(address)
                .ok_or_else(|| HarnessError::Other(format!("no process listens at {address}")))?;
            process.kill();
            process.start()?;
            process.wait_ready().await?;
            kills += 1;
        }
        bank.await_progress().await?;
        say(CASE, format_args!("{kills} kills, {} transfers attempted", bank.next_number.load(Relaxed)));
    }
    Ok(kills)
}

/// Checks the answer to [`AUDIT`], and returns the number of receipts.
fn audit(rows: &[Vec<boltr::BoltValue>], acknowledged: &[i64]) -> Result<usize, String> {
    use boltr::BoltValue::List;
    let ints =
        |values: &[boltr::BoltValue]| -> Vec<i64> { values.iter().filter_map(|it| it.as_int()).collect() };
    let Some([List(receipts), List(balances)]) = rows.first().map(Vec::as_slice) else {
        return Err(format!("the audit returned {rows:?}"));
    };
    let (mut expected, mut numbers) = (vec![OPENING_BALANCE; ACCOUNTS], BTreeSet::new());
    for receipt in receipts {
        let fields = if let List(fields) = receipt { ints(fields) } else { Vec::new() };
        let [number, from, to, amount] = fields[..] else {
            return Err(format!("a receipt is incomplete: {receipt:?}"));
        };
        if !numbers.insert(number) {
            return Err(format!("transfer {number} was applied twice"));
        }
        expected[from as usize] -= amount;
        expected[to as usize] += amount;
    }
    if let Some(number) = acknowledged.iter().find(|number| !numbers.contains(number)) {
        return Err(format!("transfer {number} was acknowledged, but has no receipt"));
    }
    let balances = ints(balances);
    if balances != expected {
        let sum: i64 = balances.iter().sum();
        return Err(format!(
            "the balances are {balances:?} with the sum {sum}, but the receipts give {expected:?}"
        ));
    }
    Ok(numbers.len())
}
