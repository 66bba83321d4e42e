//! A primary and a standby with a round trip of 50 ms between their link processes. Clients reach both sites without delay.
//!
//! The delays until a watcher sees a write come from 2,400 writes to eight keys, in addition to the load.

use super::{Args, apply, completed, quantile, row, tracked_table, writes};
use crate::Result;
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS, PATIENCE, STORES};
use crate::shards::say;
use futures::future::{try_join, try_join_all};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use undb_sdk::{ChangesFrom, Client, Key, Options, Span, Table};

const TABLE: &str = "linked";
const NAMES: [&str; 2] = ["east", "west"];
const ROUND_TRIP: Duration = Duration::from_millis(50);
/// Each probe writes one hash key, and watches it at both sites.
const PROBES: usize = 8;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_millis(20);

struct Sites {
    clusters: Vec<Cluster>,
    tables: Vec<Table>,
    endpoints: Vec<String>,
    relays: JoinSet<()>,
}

pub(super) async fn measure(args: &Args, program: &str, dir: &Path) -> Result<()> {
    let mut sites = Sites::start(program, dir).await?;
    let [east, west] = [0, 1].map(|nth| Options::new([sites.clusters[nth].endpoint()]));
    let client = Client::connect(east.site(west)).await?;
    let table = client.table(TABLE).await?;
    let load = writes(&client, &table);

    // The time until the standby has caught up counts, so this rate is one that both sites can keep.
    let began = Instant::now();
    let (done, _) = completed(load.fill(None)).await?;
    sites.await_standby().await?;
    let highest = done / began.elapsed().as_secs_f64();
    let rate = args.rate.map_or(highest / 2.0, f64::from);
    row("Writes per second: highest, and during the next rows", format_args!("{highest:.0}, {rate:.0}"));

    let duration = Duration::from_secs(args.seconds * u64::from(args.rounds));
    let probes = try_join_all((0..PROBES).map(|nth| probe(&sites.tables, nth, duration)));
    let (_, lags, mut ages) =
        tokio::try_join!(completed(load.open(rate, duration)), probes, sites.watermark_ages(duration))?;
    for (site, what) in [(0, "a watcher"), (1, "a watcher at the standby")] {
        let mut lags: Vec<f64> = lags.iter().flat_map(|probe| probe[site].clone()).collect();
        let [p50, p99] = [0.5, 0.99].map(|share| quantile(&mut lags, share));
        row(
            &format!("Milliseconds from the acknowledgement to {what}, p50 and p99"),
            format_args!("{p50:.0}, {p99:.0}"),
        );
    }
    row("Age of the standby's watermark, p95", format_args!("{:.1} s", quantile(&mut ages, 0.95) / 1000.0));

    let mut pauses = Vec::new();
    for epoch in 2..args.rounds + 2 {
        let primary = (epoch as usize + 1) % 2;
        let switch = async {
            sleep(Duration::from_secs(1)).await;
            sites.name_primary(primary, primary, epoch, false).await?;
            sites.await_ready(primary).await
        };
        let (tally, switched) = tokio::join!(load.open(rate, Duration::from_secs(args.seconds + 1)), switch);
        switched?;
        say(format_args!(
            "switchover to {}: the slowest write took {} ms",
            NAMES[primary],
            tally.write.max() / 1000
        ));
        pauses.push(tally.write.max() as f64 / 1e6);
        completed(async { tally }).await?;
    }
    let [median, longest] = [0.5, 1.0].map(|share| quantile(&mut pauses, share));
    row("Slowest write in a switchover, median and longest", format_args!("{median:.1} s, {longest:.1} s"));

    let (standby, epoch) = ((args.rounds as usize + 1) % 2, args.rounds + 2);
    sites.relays.shutdown().await;
    for index in 0..STORES {
        sites.clusters[1 - standby].store(index)?.kill();
    }
    let began = Instant::now();
    sites.name_primary(standby, standby, epoch, true).await?;
    while let Err(error) = sites.tables[standby].put("after", "the failover").await {
        if began.elapsed() > PATIENCE {
            return Err(error.into());
        }
        sleep(POLL).await;
    }
    row("From a forced failover to the first write", format_args!("{:.1} s", began.elapsed().as_secs_f64()));
    Ok(())
}

/// Returns, for each site, the milliseconds from the acknowledgement of each write to its arrival. A write that was coalesced
/// arrives with the next one.
async fn probe(tables: &[Table], nth: usize, duration: Duration) -> Result<Vec<Vec<f64>>> {
    let (hash, count) = (format!("probe{nth}"), (duration.as_millis() / PROBE_INTERVAL.as_millis()) as usize);
    let span = || Span::Within(hash.clone().into(), Default::default());
    let streams = try_join_all(tables.iter().map(|table| table.changes(span(), ChangesFrom::Now))).await?;
    let watch = streams.into_iter().map(async |mut stream| {
        let mut arrivals = Vec::new();
        while arrivals.len() < count {
            for event in timeout(PATIENCE, stream.next()).await??.events {
                let number: usize = std::str::from_utf8(&event.record.value)?.parse()?;
                arrivals.resize(arrivals.len().max(number + 1), Instant::now());
            }
        }
        Result::<_>::Ok(arrivals)
    });
    let write = async {
        let (began, mut acknowledged) =
            (Instant::now() + PROBE_INTERVAL * nth as u32 / PROBES as u32, Vec::new());
        for number in 0..count {
            tokio::time::sleep_until((began + PROBE_INTERVAL * number as u32).into()).await;
            tables[0].put(Key::new(hash.clone(), "n"), number.to_string()).await?;
            acknowledged.push(Instant::now());
        }
        Ok(acknowledged)
    };
    let (arrivals, acknowledged) = try_join(try_join_all(watch), write).await?;
    let lag = |(arrived, acknowledged): (&Instant, &Instant)| {
        arrived.saturating_duration_since(*acknowledged).as_secs_f64() * 1e3
    };
    Ok(arrivals.iter().map(|site| site.iter().zip(&acknowledged).map(lag).collect()).collect())
}

impl Sites {
    async fn start(program: &str, dir: &Path) -> Result<Self> {
        let mut sites =
            Self { clusters: Vec::new(), tables: Vec::new(), endpoints: Vec::new(), relays: JoinSet::new() };
        for name in NAMES {
            let mut cluster = Cluster::start(program, &dir.join(name), DEFAULT_SETTINGS).await?;
            let (link, listener) = (cluster.start_link().await?, TcpListener::bind("127.0.0.1:0").await?);
            sites.endpoints.push(listener.local_addr()?.to_string());
            sites.relays.spawn(async move {
                let mut connections = JoinSet::new();
                while let Ok((caller, _)) = listener.accept().await {
                    connections
                        .spawn(undb_load::delay::relay(caller, link.clone(), ROUND_TRIP, |_| async {}));
                }
            });
            sites.tables.push(tracked_table(&cluster, TABLE, super::SHARDS).await?);
            cluster.wait_balanced().await?;
            sites.clusters.push(cluster);
        }
        for site in 0..NAMES.len() {
            sites.name_primary(site, 0, 1, false).await?;
        }
        sites.await_ready(0).await?;
        Ok(sites)
    }

    /// Applies the TableLink at one site.
    async fn name_primary(&self, site: usize, primary: usize, epoch: u32, force: bool) -> Result<()> {
        let sites =
            [0, 1].map(|nth| json!({"name": NAMES[nth], "id": nth + 1, "endpoint": self.endpoints[nth]}));
        let primary = json!({"site": NAMES[primary], "epoch": epoch, "force": force});
        apply(
            &self.clusters[site],
            "TableLink",
            TABLE,
            json!({"table": TABLE, "site": NAMES[site], "primary": primary, "sites": sites}),
        )
        .await
    }

    async fn status(&self, site: usize) -> Result<Value> {
        let link =
            self.clusters[site].client.admin().get("links", TABLE, "").await?.pop().unwrap_or_default();
        Ok(serde_json::from_str::<Value>(&link)?["status"].take())
    }

    async fn await_ready(&self, primary: usize) -> Result<()> {
        let began = Instant::now();
        for site in 0..NAMES.len() {
            loop {
                match self.status(site).await? {
                    status if status["ready"] == true && status["primary"] == NAMES[primary] => break,
                    status if began.elapsed() > PATIENCE => {
                        return Err(format!("the link is not ready: {status}").into());
                    }
                    _ => sleep(5 * POLL).await,
                }
            }
        }
        Ok(())
    }

    /// Waits until the standby has every write up to now.
    async fn await_standby(&self) -> Result<()> {
        let (began, now_ms) = (Instant::now(), undb_runtime::Clock::real().now_ms());
        while self.status(1).await?["peers"][0]["watermarkMs"].as_u64() < Some(now_ms) {
            if began.elapsed() > PATIENCE {
                return Err(format!("the standby does not catch up: {}", self.status(1).await?).into());
            }
            sleep(5 * POLL).await;
        }
        Ok(())
    }

    /// Samples the lag that the standby reports, in milliseconds.
    async fn watermark_ages(&self, duration: Duration) -> Result<Vec<f64>> {
        let mut ages = Vec::new();
        for _ in 0..duration.as_secs() {
            sleep(Duration::from_secs(1)).await;
            ages.extend(self.status(1).await?["lagMs"].as_f64());
        }
        Ok(ages)
    }
}
