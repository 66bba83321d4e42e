//! Eight clients transfer money between accounts in several shards, through two graph proxies that are killed with -9.
//!
//! Each transfer also creates a receipt in the same transaction. At the end, every acknowledged transfer has exactly one
//! receipt, and each balance equals what the receipts say, so the sum is unchanged.
//!
//! Meanwhile, readers add up the balances and reconcile single accounts, through both proxies and their caches. Every result
//! must be exact, have no warning, and include the transfers that were acknowledged before it began. Few reads may be refused.

use super::{Failure, Run, ask_until, say};
use crate::harness::{Cluster, HarnessError, Process, Shape, hash_table};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use undb_load::graph::{Bolt, BoltFailure, BoltOptions};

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
    CREATE (a)-[:SENT]->(:Receipt {number: $number, source: $from, target: $to, amount: $amount})<-[:GOT]-(b)";
/// A write that reads every account and receipt. Its commit settles each transfer that a dead proxy left behind.
const AUDIT: &str = "MATCH (r:Receipt) WITH collect([r.number, r.source, r.target, r.amount]) AS receipts \
    MATCH (a:Account) SET a.audited = true \
    WITH receipts, a ORDER BY a.id RETURN receipts, collect(a.balance)";
/// Gives the first account an edge to each of the others.
const LIST_ACCOUNTS: &str = "MATCH (z:Account {id: 0}), (a:Account) WHERE a.id > 0 MERGE (z)-[:LISTS]->(a)";
const READS: [Read; 4] = [
    // A label scan pins a snapshot, and bypasses the cache.
    Read::Sum("MATCH (a:Account) RETURN sum(a.balance)"),
    Read::Sum(
        "MATCH (z:Account {id: 0}) UNWIND range(1, z.last) AS id MATCH (a:Account {id: id}) \
         WITH z.balance AS first, sum(a.balance) AS others RETURN first + others",
    ),
    Read::Sum(
        "MATCH (z:Account {id: 0})-[:LISTS]->(a) WITH z.balance AS first, sum(a.balance) AS others RETURN first + others",
    ),
    Read::Account,
];
/// Follows a match of the account `a`. It returns the balance before all its receipts, and their number.
const RECONCILE: &str = "OPTIONAL MATCH (a)-[:SENT]->(s) WITH a, count(s) AS debits, sum(s.amount) AS sent \
    OPTIONAL MATCH (a)-[:GOT]->(g) WITH a, debits, sent, count(g) AS credits, sum(g.amount) AS got \
    RETURN a.balance + sent - got, debits + credits";
/// The number of transfers that run alone at the end, between reads that fill the caches.
const LONE_TRANSFERS: usize = 8;
const CACHE_HITS: &str = "undb_graph_cache_lookups_total{result=\"hit\"}";
/// At most one of this many reads may end with a transient error.
const READS_PER_REFUSAL: u64 = 100;

#[derive(Clone, Copy, Debug)]
enum Read {
    /// A statement that returns the sum of all balances.
    Sum(&'static str),
    /// Reconciles one account with its receipts.
    Account,
}

/// What the clients share with the task that kills proxies.
struct Bank {
    proxies: [Bolt; 2],
    next_number: AtomicI64,
    /// The number of acknowledged transfers from or to each account.
    transfers: [AtomicI64; ACCOUNTS],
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
    let bank = Bank {
        proxies,
        next_number: 0.into(),
        transfers: Default::default(),
        progress: Semaphore::new(0),
        is_closed: false.into(),
    };
    let open = format!(
        "UNWIND range(0, {0}) AS id MERGE (a:Account {{id: id}}) SET a.balance = {OPENING_BALANCE}, a.last = {0}",
        ACCOUNTS - 1
    );
    for statement in [CONSTRAINT, &open, LIST_ACCOUNTS] {
        bank.ask(statement).await?;
    }
    let clients =
        futures::future::join_all((0..CLIENTS).map(|number| bank.client(run.seed.wrapping_add(number))));
    let killer = async {
        let kills = kill_in_rounds(cluster, &addresses, &bank, run.duration).await;
        bank.is_closed.store(true, Relaxed);
        kills
    };
    let readers = futures::future::join_all(READS.map(|read| bank.reader(read)));
    let (acknowledged, kills, reads) = tokio::join!(clients, killer, readers);
    let (mut acknowledged, (kills, hits_before_kills)) = (acknowledged.concat(), kills?);
    let reads = reads.into_iter().sum::<Result<u64, String>>().map_err(Failure::Found)?;
    acknowledged.extend(bank.transfer_between_reads().await?);
    let mut hits = hits_before_kills;
    for address in &addresses {
        hits += cache_hits(proxy_at(cluster, address)?).await?;
    }
    if hits == 0 {
        return Err(Failure::Found(
            "the proxies report no cache hit, so the reads have not checked the cache".into(),
        ));
    }
    let receipts = audit(&bank.ask(AUDIT).await?, &acknowledged).map_err(Failure::Found)?;
    Ok(format!(
        "{kills} kills; {} of {} transfers were acknowledged and {receipts} applied, each once; every balance is exact, and the sum is still {}, as in all {reads} reads; {hits} cache hits, {hits_before_kills} of them before the last kill",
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

    /// Returns the transfer's number if it was acknowledged. A failed transfer may have been applied, so it is not repeated.
    async fn transfer(&self, proxy: usize, from: usize, to: usize, amount: i64) -> Option<i64> {
        let number = self.next_number.fetch_add(1, Relaxed);
        let values = [("number", number), ("from", from as i64), ("to", to as i64), ("amount", amount)];
        let parameters = values.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        self.proxies[proxy].run(TRANSFER, parameters).await.ok()?;
        for account in [from, to] {
            self.transfers[account].fetch_add(1, Relaxed);
        }
        self.progress.add_permits(1);
        Some(number)
    }

    /// Returns the numbers of the acknowledged transfers.
    async fn client(&self, seed: u64) -> Vec<i64> {
        let (mut random, mut acknowledged) = (StdRng::seed_from_u64(seed), Vec::new());
        while !self.is_closed.load(Relaxed) {
            let from = random.random_range(0..ACCOUNTS);
            let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
            match self.transfer(random.random_range(0..2), from, to, random.random_range(1..100)).await {
                Some(number) => acknowledged.push(number),
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
        acknowledged
    }

    /// Reads once. The outer error is a wrong result, and the inner error says why there was no result.
    async fn check(
        &self,
        proxy: usize,
        read: Read,
        account: usize,
    ) -> Result<Result<(), BoltFailure>, String> {
        let (statement, balance, receipts_min) = match read {
            Read::Sum(statement) => (statement.to_owned(), OPENING_BALANCE * ACCOUNTS as i64, None),
            Read::Account => (
                format!("MATCH (a:Account {{id: {account}}}) {RECONCILE}"),
                OPENING_BALANCE,
                Some(self.transfers[account].load(Relaxed)),
            ),
        };
        let (rows, summary) = match self.proxies[proxy].run_with_summary(&statement).await {
            Ok(result) => result,
            // A failure without a code means that the proxy has been killed.
            Err(failure) if failure.is_transient() || failure.code().is_none() => return Ok(Err(failure)),
            Err(failure) => return Err(format!("`{statement}` failed: {failure}")),
        };
        let column = |nth: usize| rows.first().and_then(|row| row.get(nth)?.as_int());
        let warnings = summary.get("notifications");
        if column(0) != Some(balance) || warnings.is_some() {
            return Err(format!("`{statement}` returned {rows:?}, with the warnings {warnings:?}"));
        }
        match receipts_min {
            Some(count) if column(1) < Some(count) => Err(format!(
                "`{statement}` returned {rows:?}, although {count} transfers had been acknowledged"
            )),
            _ => Ok(Ok(())),
        }
    }

    /// Repeats a read until the bank closes. Returns the number of answers.
    async fn reader(&self, read: Read) -> Result<u64, String> {
        let (mut answers, mut refusals) = (0_u64, Vec::new());
        while !self.is_closed.load(Relaxed) {
            match self.check(rand::random_range(0..2), read, rand::random_range(0..ACCOUNTS)).await? {
                Ok(()) => answers += 1,
                Err(failure) => refusals.extend(failure.is_transient().then(|| failure.to_string())),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if answers == 0 || refusals.len() as u64 > 1 + answers / READS_PER_REFUSAL {
            return Err(format!("{read:?} got {answers} answers, and these refusals: {refusals:?}"));
        }
        Ok(answers)
    }

    /// Under constant writes, cached data may never be current. So this fills both caches in a quiet bank, makes one transfer,
    /// and reads again, first through the proxy that has not seen the transfer. Returns the acknowledged transfers.
    async fn transfer_between_reads(&self) -> Result<Vec<i64>, Failure> {
        let check_all = async |proxy: usize, account: usize| {
            for read in READS.into_iter().rev() {
                let check = async || match self.check(proxy, read, account).await {
                    Ok(result) => result.map(Ok).map_err(|failure| failure.to_string()),
                    Err(wrong) => Ok(Err(Failure::Found(wrong))),
                };
                ask_until("a read of the quiet bank", PATIENCE, Duration::from_millis(200), check).await??;
            }
            Ok::<_, Failure>(())
        };
        let mut acknowledged = Vec::new();
        for account in 0..LONE_TRANSFERS {
            let (writer, other) = (account % 2, 1 - account % 2);
            for proxy in [writer, other, writer, other] {
                check_all(proxy, account).await?;
            }
            acknowledged.extend(self.transfer(writer, account, account + 1, 1).await);
            for proxy in [other, writer] {
                check_all(proxy, account).await?;
            }
        }
        Ok(acknowledged)
    }

    async fn await_progress(&self) -> Result<(), Failure> {
        self.progress.forget_permits(usize::MAX);
        let waited = tokio::time::timeout(PATIENCE, self.progress.acquire_many(TRANSFERS_PER_ROUND)).await;
        waited.map(drop).map_err(|_| {
            Failure::Found(format!("fewer than {TRANSFERS_PER_ROUND} transfers succeeded in {PATIENCE:?}"))
        })
    }
}

/// Kills and restarts both proxies in each round. Returns the number of kills, and the cache hits of the killed processes.
async fn kill_in_rounds(
    cluster: &mut Cluster,
    addresses: &[String],
    bank: &Bank,
    duration: Duration,
) -> Result<(usize, u64), Failure> {
    let (began, mut kills, mut hits) = (Instant::now(), 0, 0);
    bank.await_progress().await?;
    while kills == 0 || began.elapsed() < duration {
        for address in addresses {
            let process = proxy_at(cluster, address)?;
            hits += cache_hits(process).await?;
            process.kill();
            process.start()?;
            process.wait_ready().await?;
            kills += 1;
        }
        bank.await_progress().await?;
        say(CASE, format_args!("{kills} kills, {} transfers attempted", bank.next_number.load(Relaxed)));
    }
    Ok((kills, hits))
}

fn proxy_at<'a>(cluster: &'a mut Cluster, address: &str) -> Result<&'a mut Process, HarnessError> {
    cluster.process_at(address).ok_or_else(|| HarnessError::Other(format!("no process listens at {address}")))
}

async fn cache_hits(proxy: &Process) -> Result<u64, HarnessError> {
    proxy.counter(CACHE_HITS).await.ok_or_else(|| proxy.failed("does not report its metrics"))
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
