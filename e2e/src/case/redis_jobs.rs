//! Celery, BullMQ and Sidekiq run jobs through two proxies, while the stores and one of the proxies are killed with SIGKILL.
//!
//! Every job whose addition was acknowledged must run, and its result must be stored. The libraries deliver a job at
//! least once, so repeated runs are only counted. Producers use both proxies, and so do the workers of BullMQ. The
//! other workers use only the proxy that is not killed: they take a job with BRPOP, so with any server they lose a job
//! if that reply is lost. Sidekiq uses no hash tags, and runs on a table with eight shards.

use super::{Failure, Run, ask_until, say};
use crate::harness::roles::{self, Addresses};
use crate::harness::{Cluster, HarnessError, Process, Ready, Role, Shape, hash_table};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const CASE: &str = "redis-jobs";
const SCRIPT: &str = "e2e/redis/jobs";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
/// Redis database 1.
const SHARDED_TABLE: &str = "sharded";
const SHARDS: u32 = 8;
const JOBS: u64 = 10_000;
/// A shorter run has proportionally fewer jobs.
const FULL_DURATION: Duration = Duration::from_secs(60);
const KILLED_PROXY: &str = "proxy-2";
const VICTIMS: [&str; 5] = ["store-1", "store-2", "store-3", KILLED_PROXY, KILLED_PROXY];
/// How long the jobs may make no progress.
const PATIENCE: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, PartialEq)]
enum Library {
    Celery,
    BullMq,
    Sidekiq,
}

impl Library {
    fn name(self) -> &'static str {
        match self {
            Library::Celery => "celery",
            Library::BullMq => "bullmq",
            Library::Sidekiq => "sidekiq",
        }
    }

    /// Returns the command that reads the stored result of a job.
    fn result_query(self, job: u64) -> redis::Cmd {
        match self {
            Library::Celery => redis::Cmd::get(format!("celery-task-meta-job-{job}")),
            Library::BullMq => redis::Cmd::hget(format!("bull:jobs:job-{job}"), "returnvalue"),
            Library::Sidekiq => redis::Cmd::get(format!("sidekiq-result-{job}")),
        }
    }

    fn result(self, stored: &str) -> Option<u64> {
        let stored: serde_json::Value = serde_json::from_str(stored).ok()?;
        if self == Library::Celery { stored["result"].as_u64() } else { stored.as_u64() }
    }
}

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let installed = tokio::process::Command::new(SCRIPT).arg("install").kill_on_drop(true).status().await;
    if !installed.map_err(HarnessError::io(format!("running {SCRIPT}")))?.success() {
        return Err(Failure::Missing(
            "this case needs python3 with pip, npm, and Debian's ruby-sidekiq".into(),
        ));
    }
    let mut cluster = Cluster::start_changed(SHAPE, serve_both_tables).await?;
    let found = run_all(&mut cluster, run).await;
    cluster.end(CASE, found)
}

fn serve_both_tables(role: &mut Role) {
    if role.role == "proxy" {
        role.config += &format!("tables = [\"default\", {SHARDED_TABLE:?}]\n");
    }
}

async fn run_all(cluster: &mut Cluster, run: Run) -> Result<String, Failure> {
    hash_table(&undb_sdk::Options::new([cluster.endpoint()]), SHARDED_TABLE, SHARDS).await?;
    let addresses = Addresses { access: cluster.endpoint().into(), ..Addresses::pick(0)? };
    let mut second = Role { name: KILLED_PROXY.into(), ..roles::proxy(&addresses)? };
    serve_both_tables(&mut second);
    cluster.add(&second).await?;
    let proxies = [cluster.resp().to_owned(), addresses.resp];
    let mut rng = StdRng::seed_from_u64(run.seed);
    let duration = run.duration.min(FULL_DURATION);
    let jobs = JOBS * duration.as_secs() / FULL_DURATION.as_secs();
    let mut figures = Vec::new();
    for library in [Library::Celery, Library::BullMq, Library::Sidekiq] {
        let began = Instant::now();
        let mut clients = Clients::start(library, cluster.dir(), &proxies, jobs, duration)?;
        let kills = kill_during_jobs(cluster, &mut clients, jobs, &mut rng).await?;
        let runs = ask_until("all jobs", PATIENCE, Duration::from_secs(2), async || {
            check(&clients, jobs, &proxies[1]).await
        })
        .await?;
        let (name, seconds, repeated) = (library.name(), began.elapsed().as_secs(), runs - jobs);
        figures.push(format!(
            "{name}: {jobs} jobs in {seconds} s with {kills} kills, 0 lost, {repeated} repeated"
        ));
    }
    Ok(figures.join("; "))
}

/// The workers and producers of one library. They are killed when this is dropped.
struct Clients {
    library: Library,
    workers: Vec<Process>,
    producers: Vec<Process>,
    dir: PathBuf,
}

impl Clients {
    /// Starts two workers, and two producers that need at least `duration` for their jobs.
    fn start(
        library: Library,
        dir: &Path,
        proxies: &[String; 2],
        jobs: u64,
        duration: Duration,
    ) -> Result<Self, HarnessError> {
        let start = |mode: &str, number: usize, address: &str, numbers: &[u64]| {
            let port = address.rsplit(':').next().unwrap_or_default();
            let args = [library.name(), mode, port].map(String::from).into_iter();
            let args = args.chain(numbers.iter().map(u64::to_string)).collect();
            let name = format!("{}-{mode}-{number}", library.name());
            let mut process =
                Process::new(&name, Path::new(SCRIPT), args, dir, Ready::Accepts(address.into()));
            process.start().map(|()| process)
        };
        let second_worker = if library == Library::BullMq { &proxies[1] } else { &proxies[0] };
        let (half, pause_ms) = (jobs / 2, duration.as_millis() as u64 * 2 / jobs);
        let workers = vec![start("work", 1, &proxies[0], &[])?, start("work", 2, second_worker, &[])?];
        let producers = vec![
            start("add", 1, &proxies[0], &[0, half, pause_ms])?,
            start("add", 2, &proxies[1], &[half, jobs, pause_ms])?,
        ];
        Ok(Self { library, workers, producers, dir: dir.into() })
    }

    /// Returns the numbers that follow `prefix` in the output of the processes.
    fn reported(&self, processes: &[Process], prefix: &str) -> Vec<u64> {
        let mut numbers = Vec::new();
        for process in processes {
            let log = std::fs::read(self.dir.join(format!("{}.log", process.name))).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            numbers.extend(log.lines().filter_map(|line| line.strip_prefix(prefix)?.parse::<u64>().ok()));
        }
        numbers
    }

    fn added(&self) -> Vec<u64> {
        self.reported(&self.producers, "added ")
    }

    fn runs(&self) -> Vec<u64> {
        self.reported(&self.workers, "ran ")
    }
}

/// Kills each victim at least once, and continues until all jobs are added and most have run. Returns the number of kills.
async fn kill_during_jobs(
    cluster: &mut Cluster,
    clients: &mut Clients,
    jobs: u64,
    rng: &mut StdRng,
) -> Result<usize, Failure> {
    let (mut kills, mut victims) = (0, VICTIMS);
    let (mut progress, mut progressed) = ((0, 0), Instant::now());
    loop {
        tokio::time::sleep(Duration::from_millis(rng.random_range(2000..5000))).await;
        for process in cluster.processes().iter_mut().chain(&mut clients.workers) {
            if let Some(status) = process.ended() {
                return Err(process.failed(&format!("ended unexpectedly with {status}")).into());
            }
        }
        let (added, runs) = (clients.added().len() as u64, clients.runs().len() as u64);
        if kills >= VICTIMS.len() && added == jobs && runs >= jobs * 9 / 10 {
            return Ok(kills);
        }
        let state = format!("{}: {added} of {jobs} jobs added, {runs} run", clients.library.name());
        if (added, runs) != progress {
            (progress, progressed) = ((added, runs), Instant::now());
        } else if progressed.elapsed() > PATIENCE {
            return Err(Failure::Found(format!("{state}, and no progress for {PATIENCE:?}")));
        }
        if runs == 0 {
            continue;
        }
        if kills % VICTIMS.len() == 0 {
            victims.shuffle(rng);
        }
        let victim = victims[kills % VICTIMS.len()];
        say(CASE, format_args!("{state}; killing {victim}"));
        cluster.processes().iter_mut().filter(|process| process.name == victim).for_each(Process::kill);
        kills += 1;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..3000))).await;
        cluster.wait_ready().await?;
    }
}

/// Checks that every job has run and has the right result. Returns the number of runs.
async fn check(clients: &Clients, jobs: u64, proxy: &str) -> Result<u64, String> {
    let (library, runs) = (clients.library, clients.runs());
    let ran: BTreeSet<u64> = runs.iter().copied().collect();
    let lost: Vec<u64> = (0..jobs).filter(|job| !ran.contains(job)).collect();
    if let Some(first) = lost.first() {
        return Err(format!(
            "{} acknowledged jobs of {} did not run, such as {first}",
            lost.len(),
            library.name()
        ));
    }
    let failed = |error: redis::RedisError| format!("reading the results: {error}");
    let database = u8::from(library == Library::Sidekiq);
    let client = redis::Client::open(format!("redis://{proxy}/{database}")).map_err(failed)?;
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(Some(PATIENCE));
    let mut connection =
        client.get_multiplexed_async_connection_with_config(&config).await.map_err(failed)?;
    let mut pipeline = redis::pipe();
    for job in 0..jobs {
        pipeline.add_command(library.result_query(job));
    }
    let stored: Vec<Option<String>> = pipeline.query_async(&mut connection).await.map_err(failed)?;
    for (job, stored) in (0..jobs).zip(stored) {
        if stored.as_deref().and_then(|stored| library.result(stored)) != Some(2 * job) {
            return Err(format!("job {job} of {} has the result {stored:?}", library.name()));
        }
    }
    Ok(runs.len() as u64)
}
