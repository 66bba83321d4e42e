//! Redis workloads of several commands: a job queue in a script, and connections that must read their own writes.

use super::client::{CallError, Client, Reply, require};
use super::collections::{element, element_id};
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use crate::case::chaos::plan::{Layout, Plan};
use rand::RngExt;
use rand::rngs::StdRng;
use redis::{cmd, pipe};

/// Enqueues two jobs, starts the oldest waiting jobs, and finishes the oldest running jobs.
const ADVANCE: &str = "redis.call('RPUSH', KEYS[1], ARGV[1], ARGV[2]) \
    redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT') \
    if redis.call('LLEN', KEYS[1]) > 3 then redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT') end \
    redis.call('LTRIM', KEYS[2], -5, -1)";
/// The two lists of [`ADVANCE`] hold this many jobs together.
const JOBS_MAX: usize = 8;

/// Two lists that every write changes together. The state is the running jobs, followed by the waiting jobs.
struct Queue {
    waiting: &'static str,
    running: &'static str,
}

pub fn queues(plan: &Plan) -> Vec<Subject> {
    let subject = |key, waiting, running| Subject {
        has_joint_writes: true,
        ..Subject::new(key, 700, Timeline::new(Queue { waiting, running }))
    };
    let untagged = (plan.layout == Layout::OneShard).then(|| subject("a-waiting", "a-waiting", "z-running"));
    // In an upgrade, these lists are moved from their hash tag to their names.
    untagged.into_iter().chain([subject("queue", "{queue}:waiting", "{queue}:running")]).collect()
}

impl Value for Queue {
    type Write = u64;

    fn choose(&self, _: &State, id: u64, _: &mut StdRng) -> u64 {
        id
    }

    fn apply(&self, state: &mut State, id: &u64) {
        state.extend([*id, id + 1]);
        state.drain(..state.len().saturating_sub(JOBS_MAX));
    }

    async fn write(&self, client: &Client, id: &u64) -> Reply {
        let (keys, jobs) = ([self.waiting, self.running], [element(*id), element(id + 1)]);
        client.redis(cmd("EVAL").arg(ADVANCE).arg(2).arg(&keys).arg(&jobs)).await
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let lists: Vec<Vec<String>> =
            client.transaction(pipe().lrange(self.running, 0, -1).lrange(self.waiting, 0, -1)).await?;
        lists.iter().flatten().map(|text| element_id(text)).collect()
    }
}

/// A field that a connection increments and then reads, through the proxy of one site.
struct OwnWrite {
    key: String,
}

pub fn own_writes(plan: &Plan) -> Vec<Subject> {
    let subject = |site| {
        let key = format!("own-write-of-site-{site}");
        Subject { home: Some(site), ..Subject::new(&key.clone(), 1000, Timeline::new(OwnWrite { key })) }
    };
    (0..plan.sites.len()).map(subject).collect()
}

impl Value for OwnWrite {
    type Write = u64;

    fn choose(&self, _: &State, _: u64, rng: &mut StdRng) -> u64 {
        rng.random_range(1..1_000_000)
    }

    fn apply(&self, state: &mut State, by: &u64) {
        *state = vec![state.first().unwrap_or(&0) + by];
    }

    async fn write(&self, client: &Client, by: &u64) -> Reply {
        client
            .with_redis(async |connection| {
                let sum: u64 =
                    cmd("HINCRBY").arg(&self.key).arg("sum").arg(by).query_async(connection).await?;
                let seen = cmd("HGET").arg(&self.key).arg("sum").query_async::<Option<u64>>(connection).await;
                match seen.map_err(CallError::from) {
                    Ok(seen) => require(seen >= Some(sum), || {
                        format!("a connection wrote {sum}, and then read {seen:?}")
                    }),
                    Err(wrong @ CallError::Wrong(_)) => Err(wrong),
                    Err(_) => Ok(()),
                }
            })
            .await
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let (sum,): (Option<u64>,) = client.transaction(pipe().hget(&self.key, "sum")).await?;
        Ok(Vec::from_iter(sum))
    }
}
