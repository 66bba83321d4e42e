//! `console`: the latency and size of the console's pages at a large site, and the memory of the planner's process.
//!
//! The samples, forecasts, planner and pages are the real code. Cluster control and the network are left out.

use crate::Result;
use crate::engines::usage::memory_peak_bytes;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use futures::future::{BoxFuture, FutureExt, ready};
use serde_json::json;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tower::ServiceExt;
use undb_console::usage::Usage;
use undb_console::web::{self, AdminCalls, Connect, Settings};
use undb_proto::v1::{self, change_plan_request::Change};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const START_MS: u64 = 20_000 * 24 * HOUR_MS;
const STORE_CLUSTERS: u64 = 10;
const SHARDS_PER_TABLE: u64 = 10;
const HEAT_TABLES: u64 = 100;
const REQUESTS: usize = 20;
const PAGES: [&str; 13] = [
    "/",
    "/storeclusters",
    "/storeclusters/class-1",
    "/stores",
    "/stores/1",
    "/tables",
    "/tables?q=table-4&sort=name",
    "/tables/table-1",
    "/heatmap?table=table-1",
    "/shards?table=table-1",
    "/forecasts",
    "/plans",
    "/activity",
];

/// Measure the console's pages and the planner's memory at a large site
#[derive(clap::Args, Clone, Copy)]
pub struct Args {
    /// Number of tables, with ten shards each
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(10..=100_000))]
    tables: u64,
    /// Number of stores, divided among ten StoreClusters
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(10..=10_000))]
    stores: u64,
    /// Days of hourly history
    #[arg(long, default_value_t = 28, value_parser = clap::value_parser!(u64).range(..=400))]
    days: u64,
}

pub async fn run(args: Args) -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{} tables, {} stores, {} days of history\n", args.tables, args.stores, args.days)?;
    let hourly = (0..args.days * 24).map(|hour| hour * HOUR_MS);
    let last_hour = (0..70).map(|minute| args.days * 24 * HOUR_MS + minute * MINUTE_MS);
    let usage = Usage::unsaved(Duration::from_secs(3600), hourly.chain(last_hour).map(|ms| sample(args, ms)));
    let latest = sample(args, args.days * 24 * HOUR_MS + 70 * MINUTE_MS);
    let started = Instant::now();
    usage.record(latest.clone());
    let sample_ms = started.elapsed().as_millis();
    usage.set_proposal(usage.plan_with(latest.clone(), undb_planner::propose).await);

    let site = Arc::new(Site { stores: latest.stores, tables: args.tables });
    let connect: Connect = Arc::new(move |_| Ok(site.clone() as Arc<dyn AdminCalls>));
    let settings = Settings { sdk: undb_sdk::Options::new([""; 0]), requires_login: false, is_https: false };
    let router = web::router_with(&settings, usage, connect);
    writeln!(out, "| page | p95 ms | KB |\n|---|--:|--:|")?;
    for path in PAGES {
        let (mut times, mut bytes) = (Vec::new(), 0);
        for _ in 0..REQUESTS {
            let (request, started) =
                (Request::get(path).header("host", "localhost").body(Body::empty())?, Instant::now());
            let response = router.clone().oneshot(request).await?;
            if !response.status().is_success() {
                return Err(format!("{path} answered {}", response.status()).into());
            }
            bytes = to_bytes(response.into_body(), usize::MAX).await?.len();
            times.push(started.elapsed());
        }
        times.sort();
        let p95_ms = times[REQUESTS * 95 / 100 - 1].as_secs_f64() * 1e3;
        writeln!(out, "| {path} | {p95_ms:.0} | {} |", bytes.div_ceil(1000))?;
    }
    writeln!(
        out,
        "\nOne sample takes the planner {sample_ms} ms. Peak memory: {} MiB",
        memory_peak_bytes()? >> 20
    )?;
    Ok(())
}

/// Tables grow steadily, and each has its daily peak at another hour.
fn sample(args: Args, since_start_ms: u64) -> v1::ReadUsageResponse {
    let (hour, class) = (since_start_ms / HOUR_MS, |id: u64| format!("class-{}", id % STORE_CLUSTERS));
    let range = |number: u64| v1::RangeLoad {
        range: Some(v1::KeyRange {
            start: undb_types::split_point(&number.to_be_bytes()),
            ..Default::default()
        }),
        shards: 1,
        shards_reported: 1,
        reads_per_s: (number * 7 + since_start_ms / MINUTE_MS) % 100,
        ..Default::default()
    };
    let table = |table_id: u64| v1::TableUsage {
        table_id,
        name: format!("table-{table_id}"),
        store_cluster: class(table_id),
        replication: 3,
        state: v1::TableState::TableReady as i32,
        shards: SHARDS_PER_TABLE,
        shards_available: SHARDS_PER_TABLE,
        shards_reported: SHARDS_PER_TABLE,
        live_bytes: (1000 + table_id + hour) << 20,
        reads_per_s: 100 + (table_id + hour) % 24 * 10,
        writes_per_s: 10,
        quota: Some(v1::Quota { bytes: 100 << 30, ..Default::default() }),
        heat: if table_id <= HEAT_TABLES { (0..SHARDS_PER_TABLE).map(range).collect() } else { Vec::new() },
        ..Default::default()
    };
    let store = |store_id: u64| v1::StoreStatus {
        store: Some(v1::StoreRecord {
            store_id,
            store_cluster: class(store_id),
            state: v1::StoreState::StoreUp as i32,
            ..Default::default()
        }),
        alive: true,
        stats: Some(v1::StoreStats {
            capacity_bytes: 1 << 40,
            free_bytes: 1 << 39,
            disk_bytes: 1 << 39,
            live_bytes: 1 << 38,
            uptime_ms: 1000 + since_start_ms,
            cpu_ms: since_start_ms * 2,
            cpu_limit_millicores: 8000,
            ..Default::default()
        }),
        ..Default::default()
    };
    v1::ReadUsageResponse {
        now_ms: START_MS + since_start_ms,
        tables: (1..=args.tables).map(table).collect(),
        stores: (1..=args.stores).map(store).collect(),
        ..Default::default()
    }
}

/// A healthy cluster in which nothing moves, and whose control plane answers at once.
struct Site {
    stores: Vec<v1::StoreStatus>,
    tables: u64,
}

type Answer<'a, T> = BoxFuture<'a, undb_sdk::Result<T>>;

impl AdminCalls for Site {
    fn status(&self) -> Answer<'_, v1::StatusResponse> {
        let (stores, tables, shards) = (self.stores.clone(), self.tables, self.tables * SHARDS_PER_TABLE);
        let status = v1::StatusResponse {
            healthy: true,
            stores,
            tables,
            shards,
            shards_available: shards,
            ..Default::default()
        };
        ready(Ok(status)).boxed()
    }

    fn get<'a>(&'a self, kind: &'a str, name: &'a str, table: &'a str) -> Answer<'a, Vec<String>> {
        let shard = |id: u64| json!({"metadata": {"name": id.to_string()}, "spec": {"table": table}, "status": {"ready": true}});
        let objects = match kind {
            "tables" => vec![json!({"metadata": {"name": name}, "status": {"ready": true}})],
            "shards" => (1..=SHARDS_PER_TABLE).map(shard).collect(),
            _ => Vec::new(),
        };
        ready(Ok(objects.iter().map(ToString::to_string).collect())).boxed()
    }

    fn explain<'a>(&'a self, _: &'a str, _: &'a str) -> Answer<'a, Vec<String>> {
        ready(Ok(Vec::new())).boxed()
    }

    fn may_stop(&self, _: u64) -> Answer<'_, v1::DisruptionResponse> {
        ready(Ok(v1::DisruptionResponse { done: true, ..Default::default() })).boxed()
    }

    fn audit(&self, limit: u32) -> Answer<'_, Vec<v1::AuditEntry>> {
        ready(Ok(vec![v1::AuditEntry::default(); limit as usize])).boxed()
    }

    fn change_plan<'a>(&'a self, _: &'a str, _: Change) -> Answer<'a, bool> {
        ready(Ok(false)).boxed()
    }
}
