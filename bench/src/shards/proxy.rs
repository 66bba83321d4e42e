//! The part `proxy`: redis-benchmark sends GETs and ZADDs to UNDB's Redis proxy, redis-server and Kvrocks in turns.

use super::cluster::{Cluster, settings_to_cache};
use super::cpu::{self, Meter};
use super::runner::{System, disk_note, disk_read_bytes, interference_note, warm};
use super::table::{Findings, Row, Unit, median};
use super::{Args, Programs, VALUE_BYTES, say};
use crate::Result;
use crate::servers::peers::Redis;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::path::Path;
use undb_load::Target;

const KVROCKS_MISSING: &str = "Kvrocks was skipped, because kvrocks is not on PATH; install it with \
    `micromamba create -p DIR -c conda-forge kvrocks`, and append DIR/bin to PATH";

/// One of redis-benchmark's tests. All workloads use the same number of connections.
struct Workload {
    name: &'static str,
    command: &'static str,
    is_pipelined: bool,
    /// redis-benchmark takes a number of requests instead of a duration, so a first run of this length estimates the rate.
    calibration_requests: u64,
}

/// ZADD adds random members to one sorted set. It comes last, so that its background work cannot slow the reads.
const WORKLOADS: [Workload; 3] = [
    Workload { name: "pipelined GET", command: "GET", is_pipelined: true, calibration_requests: 20_000 },
    Workload { name: "unpipelined GET", command: "GET", is_pipelined: false, calibration_requests: 5_000 },
    Workload { name: "ZADD", command: "ZADD", is_pipelined: false, calibration_requests: 1_000 },
];

/// A proxy or a peer, and its results in each round of the current workload.
struct Server {
    name: String,
    system: System,
    front: Redis,
    /// The cluster behind a proxy.
    cluster: Option<Cluster>,
    per_s: Vec<f64>,
    /// CPU microseconds per request in redis-benchmark, in `front`, and in the stores.
    cpu_us: [Vec<f64>; 3],
}

impl Server {
    fn new(name: String, system: System, front: Redis, cluster: Option<Cluster>) -> Self {
        Self { name, system, front, cluster, per_s: Vec::new(), cpu_us: Default::default() }
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.iter().flat_map(Cluster::pids).chain([self.front.pid()]).collect()
    }

    fn cpu_shown(&self, [client, front, stores]: [f64; 3]) -> String {
        match self.cluster {
            Some(_) => format!("proxy {front:.1}, stores {stores:.1}, client {client:.1}"),
            None => format!("server {front:.1}, client {client:.1}"),
        }
    }

    /// Writes every key that redis-benchmark will ask for, and reads it once.
    async fn fill(&self, args: &Args) -> Result<()> {
        say(format_args!("{}: writing {} keys", self.name, args.keys));
        let mut rng = SmallRng::seed_from_u64(0);
        let write = |number| self.front.write(key(number), undb_load::value(VALUE_BYTES, &mut rng));
        let numbers = futures::stream::iter(0..args.keys).map(Ok);
        numbers.try_for_each_concurrent(args.in_flight.max(1), write).await?;
        warm(&self.front, args.keys, key, args.in_flight).await
    }

    /// Measures one turn. `all_pids` are the processes of all servers.
    async fn turn(
        &mut self,
        args: &Args,
        workload: &Workload,
        requests: u64,
        all_pids: &[u32],
        findings: &mut Findings,
    ) -> Result<()> {
        cpu::calm(all_pids).await?;
        let own = self.pids();
        let others =
            Meter::start(&all_pids.iter().copied().filter(|pid| !own.contains(pid)).collect::<Vec<_>>())?;
        let stores: Vec<u32> = self.cluster.iter().flat_map(Cluster::store_pids).collect();
        let disk_before = disk_read_bytes(&stores);
        // The time of redis-benchmark is added to this process when it has ended.
        let meters = [
            Meter::start(&[std::process::id()])?,
            Meter::start(&[self.front.pid()])?,
            Meter::start(&stores)?,
        ];
        let per_s = benchmark(args, workload, self.front.port(), requests).await?;
        let mut cpu_us = [0.0; 3];
        for (at, meter) in meters.iter().enumerate() {
            cpu_us[at] = meter.seconds()?.iter().sum::<f64>() * 1e6 / requests as f64;
            self.cpu_us[at].push(cpu_us[at]);
        }
        self.per_s.push(per_s);
        findings.notes.extend(interference_note(&self.name, &others)?);
        if workload.command == "GET" {
            findings.notes.extend(disk_note(&self.name, disk_before, &stores, requests));
        }
        let cpu_shown = self.cpu_shown(cpu_us);
        say(format_args!("{}: {per_s:.0} {}s/s, CPU us each: {cpu_shown}", self.name, workload.name));
        Ok(())
    }
}

/// Starts the servers below `dir`, and adds their rows.
pub(super) async fn run(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    let (shards, mut servers) = (args.middle_size(), Vec::new());
    for (system, program, home) in programs.each(dir) {
        let cluster = Cluster::start(program, &home, &settings_to_cache(args.keys)).await?;
        let table = cluster.table(shards).await?;
        cluster.wait_balanced().await?;
        let proxy = cluster.start_proxy(&table, &home.join("proxy")).await?;
        servers.push(Server::new(system.table_name(shards), system, proxy, Some(cluster)));
    }
    if !args.no_peers {
        let redis = Redis::start(&dir.join("redis")).await?;
        servers.push(Server::new(redis.name.clone(), System::Redis, redis, None));
        match Redis::start_kvrocks(&dir.join("kvrocks")).await? {
            Some(kvrocks) => servers.push(Server::new(kvrocks.name.clone(), System::Kvrocks, kvrocks, None)),
            None => {
                say(KVROCKS_MISSING);
                findings.notes.push(KVROCKS_MISSING.into());
            }
        }
    }
    for server in &servers {
        server.fill(args).await?;
    }
    for workload in &WORKLOADS {
        measure(args, workload, &mut servers, findings).await?;
        findings.rows.extend(rows(workload, &servers));
    }
    Ok(())
}

/// Runs all rounds of a workload, and replaces the servers' results.
async fn measure(
    args: &Args,
    workload: &Workload,
    servers: &mut [Server],
    findings: &mut Findings,
) -> Result<()> {
    let mut estimates = Vec::new();
    for server in &mut *servers {
        server.per_s.clear();
        server.cpu_us = Default::default();
        estimates.push(benchmark(args, workload, server.front.port(), workload.calibration_requests).await?);
    }
    let pids: Vec<u32> = servers.iter().flat_map(Server::pids).collect();
    for _ in args.each_round() {
        for (server, estimate) in servers.iter_mut().zip(&estimates) {
            let requests = server.per_s.last().unwrap_or(estimate) * args.duration().as_secs_f64();
            server.turn(args, workload, (requests as u64).max(1), &pids, findings).await?;
        }
    }
    Ok(())
}

fn rows(workload: &Workload, servers: &[Server]) -> Vec<Row> {
    let peers = servers.iter().filter(|server| matches!(server.system, System::Redis | System::Kvrocks));
    let mut peers: Vec<_> = peers.map(|peer| Some((&*peer.name, &*peer.per_s))).collect();
    if peers.is_empty() {
        peers.push(None);
    }
    let (what, mut rows) = (format!("{}s/s through the proxy", workload.name), Vec::new());
    for peer in peers {
        for proxy in servers.iter().filter(|server| server.cluster.is_some()) {
            rows.extend(Row::relative(&what, &proxy.name, &proxy.per_s, peer, Unit::Rate));
        }
    }
    for server in servers {
        let shown = server.cpu_shown(server.cpu_us.each_ref().map(|us| median(us).unwrap_or_default()));
        rows.push(Row::new(format!("CPU us per {}: {}", workload.name, server.name), shown));
    }
    rows
}

/// Returns a key as redis-benchmark names it.
fn key(number: u64) -> Bytes {
    format!("key:{number:012}").into()
}

async fn benchmark(args: &Args, workload: &Workload, port: u16, requests: u64) -> Result<f64> {
    let connections = (args.in_flight as u64 / args.pipeline).max(1);
    let pipeline = if workload.is_pipelined { args.pipeline } else { 1 };
    redis_benchmark(workload.command, port, connections, pipeline, args.keys, requests).await
}

/// Runs one test of redis-benchmark, such as `GET`, and returns the requests per second that it reports.
pub async fn redis_benchmark(
    test: &str,
    port: u16,
    connections: u64,
    pipeline: u64,
    keys: u64,
    requests: u64,
) -> Result<f64> {
    let flags = [("-p", port.into()), ("-c", connections), ("-P", pipeline), ("-r", keys), ("-n", requests)];
    let mut command = tokio::process::Command::new("redis-benchmark");
    command.args(["-h", "127.0.0.1", "-t", &test.to_lowercase(), "--csv"]).kill_on_drop(true);
    for (flag, value) in flags {
        command.arg(flag).arg(value.to_string());
    }
    let output = command.output().await.map_err(|error| {
        format!("cannot start redis-benchmark: {error}; install it, or leave out this part")
    })?;
    let rate = rate_in(test, &String::from_utf8_lossy(&output.stdout)).filter(|_| output.status.success());
    let complaint = String::from_utf8_lossy(&output.stderr);
    Ok(rate.ok_or_else(|| {
        format!("redis-benchmark reported no rate ({}): {:?}", output.status, complaint.trim())
    })?)
}

fn rate_in(test: &str, csv: &str) -> Option<f64> {
    let start = format!("\"{test}\",\"");
    let fields = csv.lines().find_map(|line| line.strip_prefix(start.as_str()))?;
    fields.split('"').next()?.parse().ok().filter(|rate: &f64| rate.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_read_from_the_output_of_redis_benchmark() {
        assert_eq!(
            rate_in("GET", "\"test\",\"rps\",\"avg_latency_ms\"\n\"GET\",\"1234.50\",\"0.4\"\n"),
            Some(1234.5)
        );
        assert_eq!((rate_in("GET", "\"GET\",\"inf\"\n"), rate_in("GET", "\"test\",\"rps\"\n")), (None, None));
    }
}
