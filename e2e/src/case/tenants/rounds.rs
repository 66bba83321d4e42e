//! The quiet tenant's latency, in short rounds that take turns: a machine's own noise comes and goes within seconds.
//!
//! In a round the other core is idle (the loud tenant's processes are stopped), or runs a loop of the shell, or runs the
//! loud tenant. The loop shows what two cores of this machine cost each other whatever they run.

use super::clients::{Redis, Routes, User};
use super::{CASE, Stage, expect, named, until};
use crate::case::{Failure, say};
use crate::harness::{Cluster, HarnessError, Process, Ready};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Two of them are less than a stopped process may take to answer a ping.
const ROUND: Duration = Duration::from_millis(250);
/// Who was stopped has much to do at once, and that is not what is measured.
const SETTLE: Duration = Duration::from_millis(50);
const ASKED: [&str; 2] = ["GET through its proxy", "a route from its router"];

/// This process, and all that it starts, runs on the quiet core until this is dropped.
pub(super) struct Cores {
    pub quiet: String,
    pub loud: String,
    all: String,
}

impl Cores {
    pub fn take() -> Result<Self, Failure> {
        let status =
            std::fs::read_to_string("/proc/self/status").map_err(HarnessError::io("reading /proc"))?;
        let all =
            status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap_or("0").trim();
        let (quiet, loud) = (all.split([',', '-']).next(), all.rsplit([',', '-']).next());
        let cores =
            Self { quiet: quiet.unwrap_or(all).into(), loud: loud.unwrap_or(all).into(), all: all.into() };
        if !pin(std::process::id(), &cores.quiet) {
            return Err(Failure::Missing("taskset does not work here; install util-linux".into()));
        }
        Ok(cores)
    }
}

impl Drop for Cores {
    fn drop(&mut self) {
        pin(std::process::id(), &self.all);
    }
}

pub(super) fn pin(process: u32, cores: &str) -> bool {
    let pinned = Command::new("taskset").args(["-a", "-p", "-c", cores, &process.to_string()]).output();
    pinned.is_ok_and(|output| output.status.success())
}

pub(super) struct Measured {
    /// Of what is asked, the one that has suffered most.
    pub rise_percent: f64,
    pub words: String,
}

/// In microseconds, by `ASKED`.
type P99 = [f64; 2];

/// Any request of the quiet tenant that fails is a finding.
pub(super) async fn measure(
    cluster: &mut Cluster,
    stage: &Stage,
    quiet: &User,
    noise: &Process,
    cores: &Cores,
    duration: Duration,
) -> Result<Measured, Failure> {
    let failed = |why: String| Failure::Found(format!("the quiet tenant: {why}"));
    let mut redis = Redis::open(&stage.a.proxy, quiet).await.map_err(failed)?;
    let mut routes = Routes::open(&stage.access, &stage.a.router, quiet).await.map_err(failed)?;
    let args = ["-c", &cores.loud, "/bin/sh", "-c", "while :; do :; done"].map(String::from).to_vec();
    let mut spin =
        Process::new("spin", Path::new("taskset"), args, cluster.dir(), Ready::Accepts(String::new()));
    spin.start()?;
    let before = resolves(cluster).await?;
    let of_b = cluster.processes().iter().filter(|process| process.name.ends_with("-b"));
    let loud: Vec<&Process> = std::iter::once(noise).chain(of_b).collect();
    let (mut turns, began) = (Vec::new(), Instant::now());
    while began.elapsed() < duration || turns.len() < 2 {
        let mut turn = [P99::default(); 3];
        // The loud one last: the case goes on with it.
        for (p99, running) in turn.iter_mut().zip([&[][..], &[&spin][..], &loud[..]]) {
            let all = loud.iter().copied().chain([&spin]);
            for process in all.filter(|process| running.iter().all(|other| other.name != process.name)) {
                process.freeze().await?;
            }
            running.iter().try_for_each(|process| process.thaw())?;
            tokio::time::sleep(SETTLE).await;
            *p99 = round(&mut redis, &mut routes).await.map_err(failed)?;
        }
        turns.push(turn);
    }
    let asked = until("the loud tenant to be given routes", async || {
        let asked = resolves(cluster).await.map_err(|why| why.to_string())?.saturating_sub(before);
        expect(asked > 0, "it was given none".into()).map(|()| asked)
    });
    let asked = asked.await?;
    say(
        CASE,
        format_args!("{} turns of three rounds; the loud tenant was given {asked} routes", turns.len()),
    );
    Ok(judge(&turns))
}

async fn resolves(cluster: &mut Cluster) -> Result<u64, Failure> {
    let router = named(cluster, "router-b").map_err(Failure::Found)?;
    Ok(router.counter("undb_router_resolves_total").await.unwrap_or(0))
}

async fn round(redis: &mut Redis, routes: &mut Routes) -> Result<P99, String> {
    let (mut took, began) = ([Vec::new(), Vec::new()], Instant::now());
    while took[0].is_empty() || began.elapsed() < ROUND {
        let asked = Instant::now();
        redis.ask(&["GET", "key"]).await?;
        let between = Instant::now();
        routes.ask().await?;
        took[1].push(between.elapsed().as_secs_f64() * 1e6);
        took[0].push((between - asked).as_secs_f64() * 1e6);
    }
    Ok(took.map(|all| percentile(all, 99)))
}

fn percentile(mut all: Vec<f64>, percent: usize) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() * percent / 100).copied().unwrap_or_default()
}

/// Each round is compared with the idle one of its own turn, and the median of that counts.
fn judge(turns: &[[P99; 3]]) -> Measured {
    let (mut rise_percent, mut words) = (f64::MIN, Vec::new());
    for (i, asked) in ASKED.iter().enumerate() {
        let p99 = |round: usize| percentile(turns.iter().map(|turn| turn[round][i]).collect(), 50);
        let rises =
            |round: usize| turns.iter().map(|turn| (turn[round][i] / turn[0][i] - 1.0) * 100.0).collect();
        let [low, rise, high] = [25, 50, 75].map(|percent| percentile(rises(2), percent));
        let (alone, beside, control) = (p99(0), p99(2), percentile(rises(1), 50));
        say(
            CASE,
            format_args!(
                "{asked}: p99 {alone:.0} us alone, {beside:.0} us beside the loud tenant: {rise:+.1} % (half of the turns \
                 {low:+.1} to {high:+.1}); beside a loop of the shell {control:+.1} %"
            ),
        );
        words.push(format!("p99 of {asked} {rise:+.1} %"));
        rise_percent = rise_percent.max(rise);
    }
    Measured { rise_percent, words: words.join(", ") }
}
