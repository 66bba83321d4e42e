//! The part `proxy`: redis-benchmark sends pipelined GETs to UNDB's Redis proxy and to redis-server in turns.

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

/// redis-benchmark takes a number of requests instead of a duration, so a first run of this length estimates the rate.
const CALIBRATION_REQUESTS: u64 = 20_000;

/// A proxy or redis-server, and its results in each round.
struct Server {
    name: String,
    system: System,
    front: Redis,
    /// The cluster behind a proxy.
    cluster: Option<Cluster>,
    per_s: Vec<f64>,
    /// CPU microseconds per GET in redis-benchmark, in `front`, and in the stores.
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
        let per_s = benchmark(args, self.front.port(), requests).await?;
        let mut cpu_us = [0.0; 3];
        for (at, meter) in meters.iter().enumerate() {
            cpu_us[at] = meter.seconds()?.iter().sum::<f64>() * 1e6 / requests as f64;
            self.cpu_us[at].push(cpu_us[at]);
        }
        self.per_s.push(per_s);
        findings.notes.extend(interference_note(&self.name, &others)?);
        findings.notes.extend(disk_note(&self.name, disk_before, &stores, requests));
        say(format_args!("{}: {per_s:.0} GETs/s, CPU us each: {}", self.name, self.cpu_shown(cpu_us)));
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
    }
    let mut estimates = Vec::new();
    for server in &servers {
        server.fill(args).await?;
        estimates.push(benchmark(args, server.front.port(), CALIBRATION_REQUESTS).await?);
    }
    let pids: Vec<u32> = servers.iter().flat_map(Server::pids).collect();
    for _ in args.each_round() {
        for (server, estimate) in servers.iter_mut().zip(&estimates) {
            let requests = server.per_s.last().unwrap_or(estimate) * args.duration().as_secs_f64();
            server.turn(args, (requests as u64).max(1), &pids, findings).await?;
        }
    }
    let redis = servers.iter().find(|server| server.system == System::Redis);
    let redis = redis.map(|redis| (&*redis.name, &*redis.per_s));
    for proxy in servers.iter().filter(|server| server.cluster.is_some()) {
        let row =
            Row::relative("pipelined GETs/s through the proxy", &proxy.name, &proxy.per_s, redis, Unit::Rate);
        findings.rows.extend(row);
    }
    for server in &servers {
        let shown = server.cpu_shown(server.cpu_us.each_ref().map(|us| median(us).unwrap_or_default()));
        findings.rows.push(Row::new(format!("CPU us per pipelined GET: {}", server.name), shown));
    }
    Ok(())
}

/// Returns a key as redis-benchmark names it.
fn key(number: u64) -> Bytes {
    format!("key:{number:012}").into()
}

async fn benchmark(args: &Args, port: u16, requests: u64) -> Result<f64> {
    let connections = (args.in_flight as u64 / args.pipeline).max(1);
    redis_benchmark(port, connections, args.pipeline, args.keys, requests).await
}

/// Runs redis-benchmark, and returns the GETs per second that it reports.
pub async fn redis_benchmark(
    port: u16,
    connections: u64,
    pipeline: u64,
    keys: u64,
    requests: u64,
) -> Result<f64> {
    let flags = [("-p", port.into()), ("-c", connections), ("-P", pipeline), ("-r", keys), ("-n", requests)];
    let mut command = tokio::process::Command::new("redis-benchmark");
    command.args(["-h", "127.0.0.1", "-t", "get", "--csv"]).kill_on_drop(true);
    for (flag, value) in flags {
        command.arg(flag).arg(value.to_string());
    }
    let output = command.output().await.map_err(|error| {
        format!("cannot start redis-benchmark: {error}; install it, or leave out this part")
    })?;
    let rate = rate_in(&String::from_utf8_lossy(&output.stdout)).filter(|_| output.status.success());
    let complaint = String::from_utf8_lossy(&output.stderr);
    Ok(rate.ok_or_else(|| {
        format!("redis-benchmark reported no rate ({}): {:?}", output.status, complaint.trim())
    })?)
}

fn rate_in(csv: &str) -> Option<f64> {
    let fields = csv.lines().find_map(|line| line.strip_prefix("\"GET\",\""))?;
    fields.split('"').next()?.parse().ok().filter(|rate: &f64| rate.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_read_from_the_output_of_redis_benchmark() {
        assert_eq!(
            rate_in("\"test\",\"rps\",\"avg_latency_ms\"\n\"GET\",\"1234.50\",\"0.4\"\n"),
            Some(1234.5)
        );
        assert_eq!((rate_in("\"GET\",\"inf\"\n"), rate_in("\"test\",\"rps\"\n")), (None, None));
    }
}
