//! `hot-keys`: many clients on one key, through one and two proxies, compared with redis-server and with an older UNDB.
//!
//! The systems take turns within each round, so that a drift in the machine's speed affects all alike.

use crate::Result;
use crate::redis_load::{Turn, command, connect, connect_all, fill};
use crate::servers::peers::Redis;
use crate::servers::program::Program;
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS};
use crate::shards::runner::System;
use crate::shards::table::{median, ratio};
use crate::shards::{Programs, say};
use clap::ValueEnum;
use redis::aio::MultiplexedConnection;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use undb_sdk::Table;

/// The callers of the SDK share this many clients.
const SDK_CLIENTS: usize = 4;

/// A token bucket that never runs empty. Its argument is the time in milliseconds.
const LIMITER: &str = "\
local now = tonumber(ARGV[1])
local state = redis.call('HMGET', KEYS[1], 'level', 'updated')
local refill = math.max(0, now - tonumber(state[2] or now))
local level = math.min(1000000000, tonumber(state[1] or 1000000000) + refill)
if level < 1 then return 0 end
redis.call('HSET', KEYS[1], 'level', level - 1, 'updated', now)
redis.call('PEXPIRE', KEYS[1], 600000)
return 1";

/// Many clients on one key, through one and two Redis proxies, compared with redis-server
///
/// UNDB runs as three stores and two proxies, with a table of one shard. redis-server runs alone, with `appendfsync always`.
#[derive(clap::Args)]
pub struct Args {
    /// Workloads to measure [default: all]
    #[arg(long, value_delimiter = ',', value_enum)]
    only: Vec<Workload>,
    /// Turns of each system in each workload
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of a turn
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Concurrent clients. Each waits for a reply before it sends the next command
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(2..=1000))]
    clients: u16,
    /// Another undb binary to compare with, such as that of the last release
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    undb: Program,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// LPUSH and BRPOP in turn, on a list of 1,000 jobs
    Queue,
    /// ZINCRBY of a random one of 5,000 members
    Zincrby,
    /// A token bucket in Lua
    Limiter,
    /// HINCRBY of a random one of 100 fields
    Hincrby,
    /// INCR
    Incr,
    /// SET
    Set,
    /// Increments through the Rust SDK, without a proxy
    SdkIncrement,
    /// GET, with a key for each client
    GetOwnKey,
    /// SET, with a key for each client
    SetOwnKey,
    /// GET by a single client
    GetAlone,
    /// SET by a single client
    SetAlone,
}

impl Workload {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns the numbers of proxies with which UNDB is measured.
    fn proxies(self) -> &'static [usize] {
        match self {
            Self::SdkIncrement => &[0],
            Self::GetOwnKey | Self::SetOwnKey | Self::GetAlone | Self::SetAlone => &[1],
            _ => &[1, 2],
        }
    }

    /// Returns the templates that each client sends in turn. redis-server gets INCR in place of the SDK's increments.
    fn templates(self) -> &'static [&'static str] {
        match self {
            Self::Queue => &["LPUSH KEY VALUE", "BRPOP KEY 1"],
            Self::Zincrby => &["ZINCRBY KEY 50 MEMBER"],
            Self::Limiter => &["EVALSHA DIGEST 1 KEY NOW"],
            Self::Hincrby => &["HINCRBY KEY N 1"],
            Self::Incr | Self::SdkIncrement => &["INCR KEY"],
            Self::Set | Self::SetOwnKey | Self::SetAlone => &["SET KEY VALUE"],
            Self::GetOwnKey | Self::GetAlone => &["GET KEY"],
        }
    }

    /// Returns the templates that fill a key, and the number of its members.
    fn content(self) -> Option<((&'static str, &'static str), u64)> {
        match self {
            Self::Queue => Some((("RPUSH KEY", "VALUE"), 1000)),
            Self::Zincrby => Some((("ZADD KEY", "N MEMBER"), 5000)),
            Self::Hincrby => Some((("HSET KEY", "N 0"), 100)),
            Self::Limiter | Self::Incr | Self::SdkIncrement => None,
            _ => Some((("SET KEY", "VALUE"), 1)),
        }
    }
}

/// One UNDB. Its processes end when it is dropped.
struct Deployment {
    system: System,
    proxies: [Redis; 2],
    /// The table, through separate clients.
    tables: Vec<Table>,
    _cluster: Cluster,
}

impl Deployment {
    async fn start(system: System, program: &str, dir: &Path) -> Result<Self> {
        let cluster = Cluster::start(program, dir, DEFAULT_SETTINGS).await?;
        let (table, mut tables) = (cluster.table(1).await?, Vec::new());
        let first = cluster.start_proxy(&table, &dir.join("proxy-1")).await?;
        let second = cluster.start_proxy(&table, &dir.join("proxy-2")).await?;
        for _ in 0..SDK_CLIENTS {
            tables.push(cluster.client_with_default_timeouts().await?.table(table.name()).await?);
        }
        Ok(Self { system, proxies: [first, second], tables, _cluster: cluster })
    }
}

/// One way to reach a system, and its turns in one workload.
struct Series<'a> {
    system: System,
    /// Without a port, the clients use `tables`.
    ports: Vec<u16>,
    tables: &'a [Table],
    turns: Vec<Turn>,
}

impl Series<'_> {
    fn rates(&self) -> Vec<f64> {
        self.turns.iter().map(Turn::rate).collect()
    }

    /// Returns the lowest share of the calls that one of two proxies has had in any turn.
    fn lowest_share(&self) -> Option<f64> {
        let share = |turn: &Turn| {
            let (first, all): (u64, u64) = (turn.calls.iter().step_by(2).sum(), turn.calls.iter().sum());
            first.min(all - first) as f64 / all.max(1) as f64
        };
        self.turns.iter().map(share).min_by(f64::total_cmp).filter(|_| self.ports.len() == 2)
    }
}

/// Prints a Markdown table.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let programs = Programs::find(&args.undb, args.baseline.as_ref())?;
    let (redis, mut deployments) = (Redis::start(&dir.join("redis")).await?, Vec::new());
    for (system, program, home) in programs.each(dir) {
        deployments.push(Deployment::start(system, program, &home).await?);
    }
    println!(
        "\n| Workload | System | Proxies | Per second | Ratio to redis-server | Ratio to the baseline | Ratio to one proxy \
         | Share of the slower proxy | Errors |\n|---|---|--:|--:|--:|--:|--:|--:|--:|"
    );
    let workloads = if args.only.is_empty() { Workload::value_variants() } else { &args.only };
    for workload in workloads {
        let mut all =
            vec![Series { system: System::Redis, ports: vec![redis.port()], tables: &[], turns: Vec::new() }];
        for count in workload.proxies() {
            all.extend(deployments.iter().map(|deployment| Series {
                system: deployment.system,
                ports: deployment.proxies[..*count].iter().map(Redis::port).collect(),
                tables: &deployment.tables,
                turns: Vec::new(),
            }));
        }
        for round in 0..args.rounds {
            let mut order: Vec<&mut Series<'_>> = all.iter_mut().collect();
            // No system always runs first.
            if !round.is_multiple_of(2) {
                order.reverse();
            }
            for series in order {
                let key = format!("{}:{}:{round}", workload.name(), series.ports.len());
                let turn = measure(&args, *workload, series, key).await?;
                if let Some(error) = &turn.last_error {
                    say(format_args!("{} on {}: {error}", workload.name(), series.system.name()));
                }
                series.turns.push(turn);
            }
        }
        all.iter()
            .for_each(|series| println!("| {} | {} |", workload.name(), cells(series, &all).join(" | ")));
    }
    Ok(())
}

/// Measures one turn, on new keys that begin with `key`.
async fn measure(args: &Args, workload: Workload, series: &Series<'_>, key: String) -> Result<Turn> {
    let duration = Duration::from_secs(args.seconds);
    if series.ports.is_empty() {
        let tables = series.tables.iter().cycle().take(args.clients.into()).cloned().collect();
        let increment = move |table: Table, _: usize, _: u64| {
            let key = key.clone();
            async move { table.increment(key, 1).await.map(drop) }
        };
        return Ok(Turn::run(tables, duration, increment).await);
    }
    let (clients, key_count) = match workload {
        Workload::GetAlone | Workload::SetAlone => (1, 1),
        Workload::GetOwnKey | Workload::SetOwnKey => (args.clients, args.clients),
        _ => (args.clients, 1),
    };
    let keys: Arc<[String]> = (0..key_count).map(|number| format!("{key}:{number}")).collect();
    let mut connections = connect_all(&series.ports, clients).await?;
    let mut members = 1;
    if let Some((templates, len)) = workload.content() {
        members = len;
        for key in keys.iter() {
            fill(&mut connections[0], templates, key, len).await?;
        }
    }
    let mut digest = String::new();
    for port in series.ports.iter().filter(|_| workload == Workload::Limiter) {
        digest =
            redis::cmd("SCRIPT").arg("LOAD").arg(LIMITER).query_async(&mut connect(*port).await?).await?;
    }
    let templates: Arc<[String]> =
        workload.templates().iter().map(|template| template.replace("DIGEST", &digest)).collect();
    let send = move |mut connection: MultiplexedConnection, position: usize, calls: u64| {
        let template = &templates[calls as usize % templates.len()];
        let request = command(template, &keys[position % keys.len()], rand::random_range(0..members));
        async move { request.exec_async(&mut connection).await }
    };
    Ok(Turn::run(connections, duration, send).await)
}

/// Returns the cells of a row, after the workload's name.
fn cells(series: &Series<'_>, all: &[Series<'_>]) -> [String; 8] {
    let (rates, proxies) = (series.rates(), series.ports.len());
    let is_redis = series.system == System::Redis;
    let ratio_to = |system: System, proxies: usize| {
        let other = all.iter().find(|other| other.system == system && other.ports.len() == proxies);
        let found = other.filter(|other| !is_redis && !std::ptr::eq(*other, series));
        found.and_then(|other| ratio(&rates, &other.rates())).map_or("".into(), |ratio| format!("{ratio:.2}"))
    };
    [
        series.system.name().into(),
        if is_redis { String::new() } else { proxies.to_string() },
        format!("{:.0}", median(&rates).unwrap_or_default()),
        ratio_to(System::Redis, 1),
        ratio_to(System::Baseline, proxies),
        ratio_to(series.system, 1),
        series.lowest_share().map_or("".into(), |share| format!("{:.0}%", 100.0 * share)),
        series.turns.iter().map(|turn| turn.errors).sum::<u64>().to_string(),
    ]
}
