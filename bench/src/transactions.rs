//! `transactions`: what commits cost compared with plain writes, and transfers compared with etcd (docs/benchmarks/transactions.md).
//!
//! ## Method
//!
//! | Operation | What it does |
//! |---|---|
//! | Put | Writes one value of 100 bytes. |
//! | Batch | Writes two such values to one shard. |
//! | One-shard commit | Writes the same two values as a transaction. |
//! | Two-shard commit | Writes one value to each of two shards. |
//! | Transfer | Reads two of 10,000 accounts, and writes both if they are unchanged. After a conflict, it starts again. |
//! | Transfer in etcd | Does the same with two calls of `Txn`: one reads both keys, and one compares their revisions and writes them. |
//!
//! Latencies come from one client on a table with two shards, so half of those transfers stay within one shard. Rates come
//! from 64 clients on a table with 64 shards, and for transfers also on a hash table with default settings.
//! etcd has one Raft group, so its transfers never need a second round. The operations take turns of half a second, and the
//! first round is not counted. CPU time is that of the stores or of etcd, including the work that follows a reply.
//!
//! The count of bytes written includes the logs, the indexes and garbage collection, until the stores write nothing more.

use crate::Result;
use crate::scale::figures::{Comparison, Figures};
use crate::servers::etcd_program::EtcdProgram;
use crate::servers::peers::Etcd;
use crate::servers::program::Program;
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS, STORES};
use crate::shards::cpu::{Meter, calm};
use crate::shards::say;
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use rand::seq::index::sample;
use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};
use undb_load::{key_of_each_shard, value};
use undb_sdk::{Batch, Client, Commit, Key, Mutation, Record, ScanOptions, Table, Transaction};

const SHARDS: u32 = 64;
const SMALL_VALUE_BYTES: usize = 100;
const LARGE_VALUE_BYTES: usize = 32 << 10;
/// The count of written bytes uses this many large values for each of `--seconds`.
const LARGE_VALUES_PER_SECOND: u64 = 1000;
const LARGE_WRITERS: usize = 16;
/// The operations take turns of this length, so that a drift of the machine's speed affects all alike.
const TURN: Duration = Duration::from_millis(500);
/// Lets the work that follows a reply end before the next operation begins.
const PAUSE: Duration = Duration::from_millis(3);
const STILL_PATIENCE: Duration = Duration::from_secs(60);
const ACCOUNT_PREFIX: &str = "account-";

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- transactions
  cargo run --release -p undb-bench -- transactions --seconds 2 --parts speed,locks";

/// Compare transactions with plain writes, and with the transactions of etcd
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The parts to run
    #[arg(long, value_delimiter = ',', value_enum, default_value = "speed,bytes,locks")]
    parts: Vec<Part>,
    /// Duration of each measurement of a latency or a rate. It also scales the data of the part `bytes`
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of concurrent clients while a rate is measured
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Number of accounts. Fewer accounts cause more conflicts
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(2..=100_000))]
    accounts: u32,
    #[command(flatten)]
    undb: Program,
    #[command(flatten)]
    etcd: EtcdProgram,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Latencies with one client, and rates with many. It includes etcd if that can be built or --etcd is given
    Speed,
    /// The bytes that the stores write for values of 32 KiB
    Bytes,
    /// The time until the locks of a killed store's transactions are gone
    Locks,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Put,
    Batch,
    OneShardCommit,
    TwoShardCommit,
    Transfer,
    EtcdTransfer,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Batch => "batch",
            Self::OneShardCommit => "one-shard commit",
            Self::TwoShardCommit => "two-shard commit",
            Self::Transfer => "transfer",
            Self::EtcdTransfer => "transfer in etcd",
        }
    }
}

/// The operations whose figures are divided.
const RATIOS: [(Operation, Operation); 3] = [
    (Operation::OneShardCommit, Operation::Batch),
    (Operation::TwoShardCommit, Operation::Put),
    (Operation::Transfer, Operation::EtcdTransfer),
];

/// Runs operations on one table.
struct Workload<'a> {
    client: &'a Client,
    table: Table,
    /// One for each shard.
    hash_keys: Vec<String>,
    value: Bytes,
    accounts: u32,
    etcd: Option<&'a Etcd>,
    /// Every write has a new sort key, so that only transfers can wait for a lock.
    written: Cell<u64>,
    /// How long a client waits between its operations.
    pause: Option<Duration>,
}

fn balance(value: Option<&Bytes>) -> Result<i64> {
    value.map_or(Ok(0), |value| Ok(std::str::from_utf8(value)?.parse()?))
}

impl<'a> Workload<'a> {
    fn new(args: &Args, cluster: &'a Cluster, table: Table, etcd: Option<&'a Etcd>) -> Self {
        let (hash_keys, value) =
            (key_of_each_shard(&table, "key-"), value(SMALL_VALUE_BYTES, &mut rand::rng()));
        Self {
            client: &cluster.client,
            table,
            hash_keys,
            value,
            accounts: args.accounts,
            etcd,
            written: 0.into(),
            pause: None,
        }
    }

    /// Returns two new keys, in one shard or in two.
    fn new_keys(&self, is_one_shard: bool) -> [Key; 2] {
        let shards = sample(&mut rand::rng(), self.hash_keys.len(), 2);
        [0, usize::from(!is_one_shard)].map(|nth| {
            self.written.update(|count| count + 1);
            Key::new(self.hash_keys[shards.index(nth)].clone(), self.written.get().to_be_bytes().to_vec())
        })
    }

    async fn commit(&self, mutations: [Mutation; 2]) -> Result<()> {
        let commit = mutations.into_iter().fold(Commit::new(), |commit, it| commit.write(&self.table, it));
        let outcome = commit.run().await?;
        if outcome.is_committed() {
            Ok(())
        } else {
            Err(format!("a blind commit ended with {outcome:?}").into())
        }
    }

    async fn run(&self, operation: Operation) -> Result<()> {
        let puts =
            |is_one_shard| self.new_keys(is_one_shard).map(|key| Mutation::put(key, self.value.clone()));
        match operation {
            Operation::Put => {
                let [key, _] = self.new_keys(true);
                self.table.put(key, self.value.clone()).await?;
            }
            Operation::Batch => drop(self.table.write(Batch::from_iter(puts(true))).await?),
            Operation::OneShardCommit => self.commit(puts(true)).await?,
            Operation::TwoShardCommit => self.commit(puts(false)).await?,
            Operation::Transfer => self.transfer().await?,
            Operation::EtcdTransfer => self.transfer_in_etcd().await?,
        }
        Ok(())
    }

    fn two_accounts(&self) -> [Bytes; 2] {
        let numbers = sample(&mut rand::rng(), self.accounts as usize, 2);
        [0, 1].map(|nth| format!("{ACCOUNT_PREFIX}{}", numbers.index(nth)).into())
    }

    async fn transfer(&self) -> Result<()> {
        let keys = &self.two_accounts();
        let work = |tx: Transaction| async move {
            let records = tx.get_many(&self.table, keys).await?;
            for ((key, record), by) in keys.iter().zip(records).zip([-1, 1]) {
                tx.put(&self.table, key, (balance(record.as_ref().map(|it| &it.value))? + by).to_string())?;
            }
            Result::<()>::Ok(())
        };
        self.client.transact(work).await
    }

    async fn transfer_in_etcd(&self) -> Result<()> {
        let (etcd, keys) = (self.etcd.ok_or("etcd is not running")?, self.two_accounts());
        loop {
            let mut swaps = Vec::new();
            for ((key, found), by) in keys.iter().zip(etcd.read_atomically(&keys).await?).zip([-1, 1]) {
                let (value, revision) = found.unzip();
                swaps.push((
                    key.clone(),
                    revision.unwrap_or(0),
                    (balance(value.as_ref())? + by).to_string().into(),
                ));
            }
            if etcd.swap_atomically(swaps).await? {
                return Ok(());
            }
        }
    }

    /// Fails unless the transfers have kept the total in both systems.
    async fn check_totals(&self) -> Result<()> {
        let records: Vec<(Key, Record)> =
            self.table.scan(ScanOptions::all())?.into_stream().try_collect().await?;
        let accounts = records.into_iter().filter(|(key, _)| key.hash.starts_with(ACCOUNT_PREFIX.as_bytes()));
        let mut systems = vec![("UNDB", accounts.map(|(_, record)| record.value).collect::<Vec<_>>())];
        if let Some(etcd) = self.etcd {
            systems.push(("etcd", etcd.values_with_prefix(ACCOUNT_PREFIX).await?));
        }
        for (system, values) in systems {
            let total = values.iter().map(|value| balance(Some(value))).sum::<Result<i64>>()?;
            if total != 0 || values.is_empty() {
                return Err(
                    format!("the {} accounts of {system} have the total {total}", values.len()).into()
                );
            }
        }
        Ok(())
    }

    /// Runs one turn in a closed loop, and adds it to `tally`. Work that the servers do after a reply counts as CPU time.
    async fn turn(&self, operation: Operation, clients: u16, pids: &[u32], tally: &mut Tally) -> Result<()> {
        let (meter, began) = (Meter::start(pids)?, Instant::now());
        let client = async |_| {
            let mut latencies = Vec::new();
            while began.elapsed() < TURN {
                let called = Instant::now();
                self.run(operation).await?;
                latencies.push(called.elapsed());
                if let Some(pause) = self.pause {
                    tokio::time::sleep(pause).await;
                }
            }
            Result::<_>::Ok(latencies)
        };
        tally.latencies.extend(try_join_all((0..clients).map(client)).await?.concat());
        tally.seconds += began.elapsed().as_secs_f64();
        calm(pids).await?;
        tally.cpu_seconds += meter.seconds()?.iter().sum::<f64>();
        Ok(())
    }
}

#[derive(Default)]
struct Tally {
    latencies: Vec<Duration>,
    seconds: f64,
    cpu_seconds: f64,
}

impl Tally {
    fn latency_ms(&self, quantile: f64) -> f64 {
        let mut sorted = self.latencies.clone();
        sorted.sort_unstable();
        sorted.get((sorted.len() as f64 * quantile) as usize).map_or(f64::NAN, |it| it.as_secs_f64() * 1e3)
    }
}

/// Measures and prints the table, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let mut cluster = Cluster::start(&args.undb.find()?, dir, DEFAULT_SETTINGS).await?;
    let mut figures = Figures::new("measured");
    let measured = async {
        if args.parts.contains(&Part::Speed) {
            measure_speed(&args, &cluster, dir, &mut figures).await?;
        }
        if args.parts.contains(&Part::Bytes) {
            measure_bytes(&args, &cluster, &mut figures).await?;
        }
        if args.parts.contains(&Part::Locks) {
            measure_locks(&mut cluster, &mut figures).await?;
        }
        Ok(())
    };
    let result = measured.await;
    println!("{}", Comparison(&[figures]));
    result
}

/// Runs every operation for `--seconds`, in turns.
async fn compare(
    args: &Args,
    cluster: &Cluster,
    workload: &Workload<'_>,
    clients: u16,
) -> Result<Vec<(Operation, Tally)>> {
    use Operation::*;
    let operations = [Put, Batch, OneShardCommit, TwoShardCommit, Transfer].into_iter();
    let operations = operations.filter(|it| workload.hash_keys.len() > 1 || *it == Transfer);
    let operations = operations.chain(workload.etcd.map(|_| EtcdTransfer));
    let mut tallies: Vec<(Operation, Tally)> = operations.map(|it| (it, Tally::default())).collect();
    // The first round only warms up.
    for round in 0..=args.seconds * 1000 / TURN.as_millis() as u64 {
        for (operation, tally) in &mut tallies {
            let etcd = workload.etcd.filter(|_| *operation == EtcdTransfer);
            workload
                .turn(*operation, clients, &etcd.map_or_else(|| cluster.store_pids(), Etcd::pids), tally)
                .await?;
            if round == 0 {
                *tally = Tally::default();
            }
        }
    }
    workload.check_totals().await?;
    Ok(tallies)
}

/// Adds a figure for each operation, and their ratios.
fn report(
    figures: &mut Figures,
    what: &str,
    tallies: &[(Operation, Tally)],
    decimals: usize,
    of: fn(&Tally) -> f64,
) {
    for (operation, tally) in tallies {
        figures.add(format!("{what}: {}", operation.name()), of(tally), decimals);
    }
    let find =
        |wanted| tallies.iter().find(|(operation, _)| *operation == wanted).map(|(_, tally)| of(tally));
    for (first, second) in RATIOS {
        if let Some((a, b)) = find(first).zip(find(second)) {
            figures.add(format!("{what}: {} / {}", first.name(), second.name()), a / b, 2);
        }
    }
}

async fn measure_speed(args: &Args, cluster: &Cluster, dir: &Path, figures: &mut Figures) -> Result<()> {
    let etcd = Etcd::start(&args.etcd, &dir.join("etcd")).await;
    let etcd = etcd.inspect_err(|error| figures.notes.push(format!("etcd is left out: {error}"))).ok();
    figures.notes.extend(etcd.iter().map(|etcd| format!("the peer is {}", etcd.name)));
    let (few, many) = (cluster.table(2).await?, cluster.table(SHARDS).await?);
    cluster.wait_balanced().await?;
    say("measuring latencies");
    let mut workload = Workload::new(args, cluster, few, etcd.as_ref());
    let tallies = compare(args, cluster, &workload, 1).await?;
    report(figures, "median latency, ms", &tallies, 2, |tally| tally.latency_ms(0.5));
    report(figures, "p99 latency, ms", &tallies, 2, |tally| tally.latency_ms(0.99));
    workload.pause = Some(PAUSE);
    let tallies = compare(args, cluster, &workload, 1).await?;
    report(figures, "median latency with pauses, ms", &tallies, 2, |tally| tally.latency_ms(0.5));
    say("measuring rates");
    let tallies =
        compare(args, cluster, &Workload::new(args, cluster, many, etcd.as_ref()), args.clients).await?;
    report(figures, "per second", &tallies, 0, |tally| tally.latencies.len() as f64 / tally.seconds);
    report(figures, "CPU us of the servers", &tallies, 0, |tally| {
        tally.cpu_seconds * 1e6 / tally.latencies.len() as f64
    });
    undb_load::make_table(&cluster.client.admin(), "accounts", None).await?;
    let workload = Workload::new(args, cluster, cluster.client.table("accounts").await?, etcd.as_ref());
    let tallies = compare(args, cluster, &workload, args.clients).await?;
    report(figures, "per second, default table", &tallies, 0, |tally| {
        tally.latencies.len() as f64 / tally.seconds
    });
    Ok(())
}

async fn measure_bytes(args: &Args, cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    say("counting written bytes");
    let workload = &Workload::new(args, cluster, cluster.named_table("large-values", 8).await?, None);
    let written = async || {
        if !cluster.wait_still(STILL_PATIENCE).await? {
            return Err("the stores keep writing without a client".into());
        }
        cluster.total(|stats| stats.log_bytes + stats.index_bytes + stats.relocated_bytes).await
    };
    let (pairs, mut before) = (args.seconds * LARGE_VALUES_PER_SECOND / 2, written().await?);
    let mut amplifications = Vec::new();
    for is_commit in [false, true] {
        let write = async |_| {
            let keys = workload.new_keys(false);
            let [a, b] = keys.map(|key| (key, value(LARGE_VALUE_BYTES, &mut rand::rng())));
            if is_commit {
                return workload.commit([a, b].map(|(key, value)| Mutation::put(key, value))).await;
            }
            tokio::try_join!(workload.table.put(a.0, a.1), workload.table.put(b.0, b.1))?;
            Ok(())
        };
        stream::iter(0..pairs).map(Ok).try_for_each_concurrent(LARGE_WRITERS, write).await?;
        let after = written().await?;
        amplifications
            .push((after - before) as f64 / (2 * pairs * (LARGE_VALUE_BYTES * STORES) as u64) as f64);
        before = after;
    }
    let what = "bytes that a store writes for one byte of a 32 KiB value";
    figures.add(format!("{what}: put"), amplifications[0], 3);
    figures.add(format!("{what}: two-shard commit"), amplifications[1], 3);
    figures.add(format!("{what}: two-shard commit / put"), amplifications[1] / amplifications[0], 3);
    Ok(())
}

async fn measure_locks(cluster: &mut Cluster, figures: &mut Figures) -> Result<()> {
    let table = cluster.named_table("locks", 12).await?;
    for index in 0..STORES {
        cluster.wait_balanced().await?;
        say(format_args!("killing store {}", index + 1));
        let lifetime = cluster.kill_during_commits(index, &table).await?;
        figures.add(format!("kill {}: locks that are left behind", index + 1), lifetime.locks as f64, 0);
        figures.add(
            format!("kill {}: seconds until they are gone", index + 1),
            lifetime.duration.as_secs_f64(),
            1,
        );
        let store = cluster.store(index)?;
        store.start()?;
        store.wait_ready().await?;
    }
    Ok(())
}
