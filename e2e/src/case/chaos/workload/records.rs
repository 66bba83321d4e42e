//! The workloads of the SDK: documents, counters, TTLs and batches.

use super::client::{CallError, Client, Reply, require};
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use crate::case::chaos::now_ms;
use crate::case::chaos::plan::Plan;
use crate::case::kill9::value::{decode, encode};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use undb_sdk::{Batch, Expiry, Key, Mutation, PutOptions, Record};

const DOCUMENTS: usize = 60;
/// Together, the documents fill several slices of a change stream's scan.
const DOCUMENT_BYTES: [usize; 3] = [100, 8000, 40_000];
/// The clock by which stores expire records may differ from the test's by this much.
const EXPIRY_ERROR_MS: u64 = 2000;
const SESSION_TTL_MS: u64 = 3_600_000;
const BATCH_RECORDS: usize = 6;

/// Returns the ID from which an intact value was generated.
pub fn id_of(record: &Record) -> Reply<u64> {
    decode(&record.value)
        .ok_or_else(|| CallError::Wrong(format!("it has {} bytes that nobody wrote", record.value.len())))
}

/// A key that is rarely written, so that no later write hides a loss.
struct Document {
    /// It is part of each ID, so that no two documents have the same value.
    number: u64,
    key: String,
    bytes: usize,
}

pub fn documents(_: &Plan) -> Vec<Subject> {
    let subject = |nth: usize| {
        let (key, bytes) = (format!("document-{nth:02}"), DOCUMENT_BYTES[nth % DOCUMENT_BYTES.len()]);
        Subject::new(&key.clone(), 40_000, Timeline::new(Document { key, bytes, number: nth as u64 }))
    };
    (0..DOCUMENTS).map(subject).collect()
}

impl Value for Document {
    /// `None` deletes it.
    type Write = Option<u64>;

    fn choose(&self, likely: &State, id: u64, rng: &mut StdRng) -> Option<u64> {
        (likely.is_empty() || rng.random_bool(0.8)).then_some(id + self.number)
    }

    fn apply(&self, state: &mut State, write: &Option<u64>) {
        *state = Vec::from_iter(*write);
    }

    async fn write(&self, client: &Client, write: &Option<u64>) -> Reply {
        match write {
            Some(id) => Ok(client.primary.put(&self.key, encode(*id, self.bytes)).await.map(drop)?),
            None => Ok(client.primary.delete(&self.key).await.map(drop)?),
        }
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        client.primary.get(&self.key).await?.iter().map(id_of).collect()
    }
}

pub struct Counter {
    pub key: String,
    /// It is a `Table::counter`, which each site of an active link writes itself.
    pub is_local: bool,
}

pub fn counters(plan: &Plan) -> Vec<Subject> {
    let subject = |home: Option<usize>| {
        let key = home.map_or("counter".into(), |site| format!("counter-of-site-{site}"));
        Subject {
            home,
            has_independent_keys: home.is_some(),
            ..Subject::new(&key.clone(), 500, Timeline::new(Counter { key, is_local: home.is_some() }))
        }
    };
    (0..plan.sites.len()).map(Some).chain([None]).map(subject).collect()
}

impl Value for Counter {
    type Write = u32;

    fn choose(&self, _: &State, _: u64, rng: &mut StdRng) -> u32 {
        rng.random_range(1..1_000_000)
    }

    fn apply(&self, state: &mut State, by: &u32) {
        *state = vec![state.first().unwrap_or(&0) + u64::from(*by)];
    }

    async fn write(&self, client: &Client, by: &u32) -> Reply {
        match self.is_local {
            true => Ok(client.table.counter(&self.key).add(i64::from(*by)).await?),
            false => Ok(client.table.increment(&self.key, i64::from(*by)).await.map(drop)?),
        }
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        if self.is_local {
            let sum = client.table.counter(&self.key).get().await?;
            return Ok(Vec::from_iter((sum != 0).then_some(sum.cast_unsigned())));
        }
        let parse = |record: &Record| {
            String::from_utf8_lossy(&record.value)
                .parse()
                .map_err(|_| CallError::Wrong(format!("it is {:?}", record.value)))
        };
        client.primary.get(&self.key).await?.iter().map(parse).collect()
    }
}

/// A record with a TTL, and a permanent record that states its deadline. The state is that deadline.
struct Lease {
    key: &'static str,
    ttl_ms: u64,
}

pub fn leases(_: &Plan) -> Vec<Subject> {
    let subject = |key, pace_ms, ttl_ms| Subject {
        has_joint_writes: true,
        ..Subject::new(key, pace_ms, Timeline::new(Lease { key, ttl_ms }))
    };
    vec![subject("ttl-short", 4000, 3000), subject("ttl-long", 1500, 86_400_000)]
}

impl Value for Lease {
    type Write = u64;

    fn choose(&self, _: &State, _: u64, _: &mut StdRng) -> u64 {
        now_ms() + self.ttl_ms
    }

    fn apply(&self, state: &mut State, deadline_ms: &u64) {
        *state = vec![*deadline_ms];
    }

    async fn write(&self, client: &Client, deadline_ms: &u64) -> Reply {
        let (key, expiry) = ((self.key, "lease"), Expiry::AtMs(*deadline_ms));
        let outlives_the_call = |record: Record| record.expire_at_ms > now_ms() + 3_600_000;
        let found = client.primary.get(key).await.map_err(|error| CallError::Refused(error.to_string()))?;
        let lease = match found.is_some_and(outlives_the_call) && deadline_ms.is_multiple_of(2) {
            true => Mutation::set_expiry(key, expiry),
            false => Mutation::put_with(key, encode(*deadline_ms, 2000), PutOptions::new().expiry(expiry)),
        };
        let batch =
            Batch::new().and(Mutation::put((self.key, "deadline"), encode(*deadline_ms, 0))).and(lease);
        Ok(client.primary.write(batch).await.map(drop)?)
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let called_ms = now_ms();
        let found = client.primary.get_many([(self.key, "deadline"), (self.key, "lease")]).await?;
        let deadline = found[0].as_ref().map(id_of).transpose()?;
        let deadline_ms = deadline.unwrap_or(0);
        let is_right = match &found[1] {
            Some(lease) => {
                id_of(lease).is_ok()
                    && lease.expire_at_ms == deadline_ms
                    && called_ms < deadline_ms + EXPIRY_ERROR_MS
            }
            None => now_ms() + EXPIRY_ERROR_MS > deadline_ms,
        };
        require(is_right, || {
            let expiry = found[1].as_ref().map(|lease| lease.expire_at_ms);
            format!("at {called_ms}, the record that must expire at {deadline:?} has the expiry {expiry:?}")
        })?;
        Ok(Vec::from_iter(deadline))
    }
}

/// A record whose TTL the store turns into a deadline. It outlives the run. The state is the time at which its write began.
struct Session {
    key: String,
}

pub fn sessions(_: &Plan) -> Vec<Subject> {
    // The first letters spread them over the shards of a range table.
    let keys = ["a", "e", "m", "z"].map(|letter| format!("{letter}-session"));
    keys.into_iter().map(|key| Subject::new(&key.clone(), 4000, Timeline::new(Session { key }))).collect()
}

impl Value for Session {
    type Write = u64;

    fn choose(&self, _: &State, _: u64, _: &mut StdRng) -> u64 {
        now_ms()
    }

    fn apply(&self, state: &mut State, called_ms: &u64) {
        *state = vec![*called_ms];
    }

    async fn write(&self, client: &Client, called_ms: &u64) -> Reply {
        let options = PutOptions::new().ttl(Duration::from_millis(SESSION_TTL_MS));
        Ok(client.primary.put_with(&self.key, encode(*called_ms, 0), options).await.map(drop)?)
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let Some(record) = client.primary.get(&self.key).await? else { return Ok(State::new()) };
        let called_ms = id_of(&record)?;
        let began_ms = record.expire_at_ms.saturating_sub(SESSION_TTL_MS);
        require((called_ms - EXPIRY_ERROR_MS..now_ms() + EXPIRY_ERROR_MS).contains(&began_ms), || {
            format!(
                "it was written at {called_ms} with a TTL of an hour, but expires at {}",
                record.expire_at_ms
            )
        })?;
        Ok(vec![called_ms])
    }
}

/// Several records under one hash key, of which each batch writes two.
struct Row {
    key: &'static str,
    bytes: usize,
}

pub fn batches(_: &Plan) -> Vec<Subject> {
    let subject = |key, pace_ms, bytes| Subject {
        has_independent_keys: true,
        has_joint_writes: true,
        ..Subject::new(key, pace_ms, Timeline::new(Row { key, bytes }))
    };
    vec![subject("batch-large", 6000, 90_000), subject("batch-small", 800, 50)]
}

impl Row {
    fn column(&self, nth: usize) -> Key {
        Key::new(self.key, nth.to_string())
    }
}

impl Value for Row {
    /// An ID, and the columns that get it.
    type Write = (u64, [usize; 2]);

    fn choose(&self, _: &State, id: u64, rng: &mut StdRng) -> Self::Write {
        (id, [rng.random_range(0..BATCH_RECORDS / 2), rng.random_range(BATCH_RECORDS / 2..BATCH_RECORDS)])
    }

    fn apply(&self, state: &mut State, (id, columns): &Self::Write) {
        state.resize(BATCH_RECORDS, 0);
        columns.iter().for_each(|nth| state[*nth] = id + *nth as u64);
    }

    async fn write(&self, client: &Client, (id, columns): &Self::Write) -> Reply {
        let put = |nth: &usize| Mutation::put(self.column(*nth), encode(id + *nth as u64, self.bytes));
        Ok(client.primary.write(columns.iter().map(put).collect()).await.map(drop)?)
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let found = client.primary.get_many((0..BATCH_RECORDS).map(|nth| self.column(nth))).await?;
        if found.iter().all(Option::is_none) {
            return Ok(State::new());
        }
        found.iter().map(|record| record.as_ref().map_or(Ok(0), id_of)).collect()
    }
}
