//! `collections`: lists, sets and sorted sets through the Redis proxy, compared with strings and with redis-server.
//!
//! The two servers and the commands take turns within each round, so that a drift in the machine's speed affects all alike.

use crate::Result;
use crate::redis_load::{Turn, command, connect, connect_all, fill};
use crate::servers::peers::Redis;
use crate::servers::program::Program;
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS};
use crate::shards::table::{median, ratio};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis::aio::MultiplexedConnection;
use std::path::Path;
use std::time::{Duration, Instant};

const MANY_KEYS: u64 = 10_000;
const SMALL_LEN: u64 = 1000;

/// These are templates for [`command`].
const WRITES: [&str; 4] = ["SET KEY MEMBER", "LPUSH KEY MEMBER", "SADD KEY MEMBER", "ZADD KEY N MEMBER"];

/// A type of collection. Its commands run in order with the same number, and together they keep its length.
struct Kind {
    name: &'static str,
    fill: (&'static str, &'static str),
    commands: &'static [&'static str],
}

const KINDS: [Kind; 3] = [
    Kind {
        name: "list",
        fill: ("RPUSH KEY", "MEMBER"),
        commands: &["LINDEX KEY N", "LPUSH KEY MEMBER", "RPOP KEY"],
    },
    Kind {
        name: "set",
        fill: ("SADD KEY", "MEMBER"),
        commands: &["SISMEMBER KEY MEMBER", "SREM KEY MEMBER", "SADD KEY MEMBER"],
    },
    Kind {
        name: "zset",
        fill: ("ZADD KEY", "N MEMBER"),
        commands: &[
            "ZSCORE KEY MEMBER",
            "ZRANK KEY MEMBER",
            "ZRANGEBYSCORE KEY N +inf LIMIT 0 10",
            "ZREM KEY MEMBER",
            "ZADD KEY N MEMBER",
        ],
    },
];

/// Lists, sets and sorted sets through the Redis proxy, compared with SET and with redis-server
///
/// UNDB runs as three stores and one proxy, with a table of one shard. redis-server runs alone, with `appendfsync always`.
#[derive(clap::Args)]
pub struct Args {
    /// Parts to measure
    #[arg(long, value_delimiter = ',', value_enum, default_value = "rates,latencies")]
    parts: Vec<Part>,
    /// Turns of each write command when rates are measured
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of a turn
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Connections when rates are measured. Each waits for a reply before it sends the next command
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    clients: u16,
    /// Members of the large collections
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(SMALL_LEN..=100_000_000))]
    members: u64,
    /// Latencies to measure for each command and size
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    samples: u32,
    #[command(flatten)]
    undb: Program,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    Rates,
    Latencies,
}

/// Prints a Markdown table for each part.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let redis = Redis::start(&dir.join("redis")).await?;
    let cluster = Cluster::start(&args.undb.find()?, dir, DEFAULT_SETTINGS).await?;
    let proxy = cluster.start_proxy(&cluster.table(1).await?, &dir.join("proxy")).await?;
    let ports = [proxy.port(), redis.port()];
    for part in &args.parts {
        match part {
            Part::Rates => rates(&args, ports).await?,
            Part::Latencies => latencies(&args, ports).await?,
        }
    }
    Ok(())
}

async fn rates(args: &Args, ports: [u16; 2]) -> Result<()> {
    println!(
        "\n| Command | Keys | UNDB, per second | Ratio to SET | redis-server, per second | Ratio to SET |"
    );
    println!("|---|---|---|---|---|---|");
    for keys in [1, MANY_KEYS] {
        // For each command and server, the rate of each round.
        let mut rates: [[Vec<f64>; 2]; WRITES.len()] = Default::default();
        for _ in 0..args.rounds {
            for (template, rates) in WRITES.into_iter().zip(&mut rates) {
                for (port, rates) in ports.into_iter().zip(rates) {
                    rates.push(rate(args, port, template, keys).await?);
                }
            }
        }
        for (template, of_command) in WRITES.into_iter().zip(&rates) {
            let [undb, redis] = [0, 1].map(|server| {
                let (own, of_set) = (&of_command[server], &rates[0][server]);
                format!(
                    "{:.0} | {:.2}",
                    median(own).unwrap_or_default(),
                    ratio(own, of_set).unwrap_or_default()
                )
            });
            println!("| {} | {keys} | {undb} | {redis} |", name(template));
        }
    }
    Ok(())
}

/// Returns the commands per second of one turn. Every command writes a new member.
async fn rate(args: &Args, port: u16, template: &'static str, keys: u64) -> Result<f64> {
    let write = move |mut connection: MultiplexedConnection, _: usize, _: u64| {
        let key = format!("{}:{keys}:{}", name(template), rand::random_range(0..keys));
        let write = command(template, &key, rand::random_range(0..1_000_000_000_000));
        async move { write.exec_async(&mut connection).await }
    };
    let connections = connect_all(&[port], args.clients).await?;
    let turn = Turn::run(connections, Duration::from_secs(args.seconds), write).await;
    match &turn.last_error {
        Some(error) => Err(format!("{template}: {error}").into()),
        None => Ok(turn.rate()),
    }
}

async fn latencies(args: &Args, ports: [u16; 2]) -> Result<()> {
    let large = args.members;
    println!("\nMedian latency of one client, in milliseconds:\n");
    println!(
        "| Command | UNDB, {SMALL_LEN} members | {large} | Ratio | redis-server, {SMALL_LEN} | {large} | Ratio |"
    );
    println!("|---|---|---|---|---|---|---|");
    let mut rng = SmallRng::seed_from_u64(0);
    for kind in &KINDS {
        let mut collections = Vec::new();
        for port in ports {
            for (size, len) in [("small", SMALL_LEN), ("large", large)] {
                collections.push(Collection::fill(kind, port, format!("{}:{size}", kind.name), len).await?);
            }
        }
        for _ in 0..args.samples {
            for collection in &mut collections {
                collection.sample(kind, &mut rng).await?;
            }
        }
        for (index, template) in kind.commands.iter().enumerate() {
            let [undb, redis] = [0, 2].map(|first| {
                let [small, large] = [first, first + 1]
                    .map(|at| median(&collections[at].latencies_ms[index]).unwrap_or_default());
                format!("{small:.2} | {large:.2} | {:.2}", large / small)
            });
            println!("| {} | {undb} | {redis} |", name(template));
        }
    }
    Ok(())
}

/// A collection on one server, and the latencies of each of its kind's commands.
struct Collection {
    connection: MultiplexedConnection,
    key: String,
    len: u64,
    latencies_ms: Vec<Vec<f64>>,
}

impl Collection {
    async fn fill(kind: &Kind, port: u16, key: String, len: u64) -> Result<Self> {
        let mut connection = connect(port).await?;
        fill(&mut connection, kind.fill, &key, len).await?;
        Ok(Self { connection, key, len, latencies_ms: vec![Vec::new(); kind.commands.len()] })
    }

    async fn sample(&mut self, kind: &Kind, rng: &mut SmallRng) -> Result<()> {
        let number = rng.random_range(0..self.len);
        for (template, latencies_ms) in kind.commands.iter().zip(&mut self.latencies_ms) {
            let (request, began) = (command(template, &self.key, number), Instant::now());
            let reply: redis::Value = request.query_async(&mut self.connection).await?;
            latencies_ms.push(began.elapsed().as_secs_f64() * 1000.0);
            let is_rank = name(template) == "ZRANK";
            if reply == redis::Value::Nil || (reply == redis::Value::Int(0) && !is_rank) {
                return Err(format!("{template} did not find member {number} of {}", self.key).into());
            }
        }
        Ok(())
    }
}

fn name(template: &str) -> &str {
    template.split(' ').next().unwrap_or(template)
}
