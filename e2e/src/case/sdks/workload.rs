//! All clients work on the same registers and counters, write keys of their own, and watch the table.
//!
//! Their timeouts outlast every fault, so any error is a failure, and every counter must be exact.

use super::adapter::{Adapter, Config, KINDS, Kind, Programs};
use crate::case::Failure;
use crate::linear::{Action, Operation, Register, Verdict, check};
use futures::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const REGISTERS: u32 = 8;
const COUNTERS: u32 = 4;
const CHECK_STEPS_MAX: u64 = 20_000_000;
/// The watchers stop when they have seen this key and everything before it.
const LAST_KEY: &str = "last";

struct Workload<'a> {
    table: &'a str,
    /// A link may pass on only the latest of several changes of a key.
    is_linked: bool,
    clients: Vec<(Kind, Adapter)>,
    started: Instant,
    is_over: AtomicBool,
    next_value: AtomicU64,
    histories: Mutex<BTreeMap<u32, Vec<Operation<Action>>>>,
    /// The sums that increments have returned, by counter.
    sums: Mutex<BTreeMap<String, BTreeSet<u64>>>,
    unique_keys: Mutex<BTreeSet<String>>,
}

type Client = (Kind, Adapter);

fn number(record: &Value) -> Option<u64> {
    record["value"].as_str()?.parse().ok()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Runs the workload until `faults` ends, and checks what the clients have seen.
pub(super) async fn during(
    programs: &Programs,
    config: &Config,
    table: &str,
    seed: u64,
    faults: impl Future<Output = Result<String, Failure>>,
) -> Result<String, Failure> {
    let workload = Workload {
        table,
        is_linked: !config.sites.is_empty(),
        clients: KINDS
            .into_iter()
            .map(|kind| Ok((kind, programs.start(kind, config)?)))
            .collect::<Result<_, Failure>>()?,
        started: Instant::now(),
        is_over: false.into(),
        next_value: 1.into(),
        histories: Mutex::default(),
        sums: Mutex::default(),
        unique_keys: Mutex::default(),
    };
    let (w, clients) = (&workload, || workload.clients.iter());
    try_join_all(clients().map(|client| w.ask(client, json!({"op": "watch", "name": "all"})))).await?;
    let work = async {
        let faults = async {
            let figure = faults.await;
            w.is_over.store(true, Ordering::Relaxed);
            figure
        };
        let (figure, ..) = tokio::try_join!(
            faults,
            try_join_all(
                clients()
                    .zip(0..)
                    .map(|(client, nth)| w.use_registers(client, StdRng::seed_from_u64(seed ^ nth)))
            ),
            try_join_all(clients().chain(clients()).map(|client| w.count(client))),
            try_join_all(clients().map(|client| w.write_unique_keys(client))),
        )?;
        w.ask(
            &w.clients[0],
            json!({"op": "write", "mutations": [{"op": "put", "key": LAST_KEY, "value": ""}]}),
        )
        .await?;
        Ok(figure)
    };
    let (figure, _) = tokio::try_join!(work, try_join_all(clients().map(|client| w.watch(client))))?;
    Ok(format!("{figure}: {}", workload.verify().await?))
}

impl Workload<'_> {
    async fn ask(&self, (kind, adapter): &Client, request: Value) -> Result<Value, Failure> {
        let response = adapter.ask(self.table, request.clone()).await;
        let failed =
            |response: &Value| !response["error"].is_null() && response["error"] != "CONDITION_FAILED";
        match failed(&response) || items(&response["results"]).any(failed) {
            true => Err(Failure::Found(format!("{kind:?}: {request} returned {response}"))),
            false => Ok(response),
        }
    }

    /// Returns false once the faults are over.
    async fn pause(&self, ms: u64) -> bool {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        !self.is_over.load(Ordering::Relaxed)
    }

    /// Returns the value that a read has seen.
    async fn act(
        &self,
        client: &Client,
        register: u32,
        request: Value,
        mut action: Action,
    ) -> Result<Option<u64>, Failure> {
        let now_us = || self.started.elapsed().as_micros() as u64;
        let called = now_us();
        let response = self.ask(client, request).await?;
        match &mut action {
            Action::Read(seen) => *seen = number(&response["record"]),
            Action::Swap { swapped, .. } => *swapped = response["error"].is_null(),
            Action::Write(_) | Action::Delete => {}
        }
        self.histories.lock().entry(register).or_default().push(Operation {
            called,
            returned: Some(now_us()),
            op: action,
        });
        Ok(number(&response["record"]))
    }

    async fn use_registers(&self, client: &Client, mut rng: StdRng) -> Result<(), Failure> {
        while self.pause(20).await {
            let (register, new) =
                (rng.random_range(0..REGISTERS), self.next_value.fetch_add(1, Ordering::Relaxed));
            let key = format!("register-{register}");
            let seen =
                self.act(client, register, json!({"op": "get", "key": key}), Action::Read(None)).await?;
            let mut mutation = json!({"op": "put", "key": key, "value": new.to_string()});
            let action = match (rng.random_range(0..6), seen) {
                (0, _) => {
                    mutation["op"] = "delete".into();
                    Action::Delete
                }
                (1 | 2, _) => Action::Write(new),
                (_, None) => {
                    mutation["if_exists"] = false.into();
                    Action::Swap { expect: None, new, swapped: false }
                }
                (_, Some(value)) => {
                    mutation["if_value"] = value.to_string().into();
                    Action::Swap { expect: Some(value), new, swapped: false }
                }
            };
            self.act(client, register, json!({"op": "write", "mutations": [mutation]}), action).await?;
        }
        Ok(())
    }

    /// It barely pauses, so that a kill usually interrupts an increment.
    async fn count(&self, client: &Client) -> Result<(), Failure> {
        for counter in (0..COUNTERS).cycle() {
            let key = format!("counter-{counter}");
            let response = self
                .ask(client, json!({"op": "write", "mutations": [{"op": "increment", "key": key, "by": 1}]}))
                .await?;
            let sum = response["results"][0]["number"].as_u64().unwrap_or(0);
            if !self.sums.lock().entry(key).or_default().insert(sum) {
                return Err(Failure::Found(format!(
                    "{:?}: two increments of counter {counter} returned {sum}",
                    client.0
                )));
            }
            if !self.pause(1).await {
                break;
            }
        }
        Ok(())
    }

    async fn write_unique_keys(&self, client: &Client) -> Result<(), Failure> {
        while self.pause(200).await {
            let keys: Vec<String> = (0..8)
                .map(|_| format!("unique-{}", self.next_value.fetch_add(1, Ordering::Relaxed)))
                .collect();
            let puts: Vec<Value> =
                keys.iter().map(|key| json!({"op": "put", "key": key, "value": key})).collect();
            let written = self.ask(client, json!({"op": "write_many", "mutations": puts})).await?;
            let read = self.ask(client, json!({"op": "get_many", "keys": keys})).await?;
            let is_once = items(&written["results"]).all(|result| result["existed"] == false);
            if !is_once
                || !items(&read["records"])
                    .map(|record| record["value"].as_str())
                    .eq(keys.iter().map(|key| Some(key.as_str())))
            {
                return Err(Failure::Found(format!(
                    "{:?} wrote {keys:?} with {written}, and read {read}",
                    client.0
                )));
            }
            self.unique_keys.lock().extend(keys);
        }
        Ok(())
    }

    /// No increment may be repeated or out of order, and none may be missing unless the stream says so.
    async fn watch(&self, client: &Client) -> Result<(), Failure> {
        let (mut seen, mut ended) = (BTreeMap::<String, u64>::new(), None::<Instant>);
        let is_complete = |seen: &BTreeMap<String, u64>| {
            self.sums.lock().iter().all(|(key, sums)| seen.get(key) == sums.last())
        };
        while ended.is_none() || !is_complete(&seen) {
            if ended.is_some_and(|ended| ended.elapsed() > Duration::from_secs(60)) {
                return Err(Failure::Found(format!("{:?}: the watch has stopped at {seen:?}", client.0)));
            }
            for event in items(&self.ask(client, json!({"op": "next", "name": "all"})).await?["events"]) {
                let (key, sum) = (event["key"][0].as_str().unwrap_or_default(), number(event).unwrap_or(0));
                if key == LAST_KEY {
                    ended = Some(Instant::now());
                } else if key.starts_with("counter-") {
                    let before = seen.insert(key.into(), sum).unwrap_or(0);
                    let may_skip = self.is_linked || event["coalesced"] == true;
                    if sum != before + 1 && !(may_skip && sum > before) {
                        return Err(Failure::Found(format!(
                            "{:?}: a watch had {event} after {before}",
                            client.0
                        )));
                    }
                }
            }
        }
        Ok(())
    }

    async fn verify(&self) -> Result<String, Failure> {
        for (client, register) in self.clients.iter().cycle().zip(0..REGISTERS) {
            self.act(
                client,
                register,
                json!({"op": "get", "key": format!("register-{register}")}),
                Action::Read(None),
            )
            .await?;
        }
        let (sums, unique_keys) = (self.sums.lock().clone(), self.unique_keys.lock().clone());
        for client in &self.clients {
            let all = self.ask(client, json!({"op": "scan"})).await?;
            let records: BTreeMap<&str, &Value> = items(&all["records"])
                .filter_map(|record| Some((record["key"][0].as_str()?, record)))
                .collect();
            if let Some(lost) = unique_keys.iter().find(|key| !records.contains_key(key.as_str())) {
                return Err(Failure::Found(format!("{:?}: the acknowledged key {lost} is lost", client.0)));
            }
            for (key, sums) in &sums {
                let found = records.get(key.as_str()).and_then(|record| number(record));
                if found != Some(sums.len() as u64) {
                    return Err(Failure::Found(format!(
                        "{key} is {found:?} after {} acknowledged increments",
                        sums.len()
                    )));
                }
            }
        }
        let mut histories = self.histories.lock();
        for (register, history) in histories.iter_mut() {
            history.sort_by_key(|operation| operation.called);
            let verdict = check(&Register, history, CHECK_STEPS_MAX);
            if verdict != Verdict::Linearizable {
                return Err(Failure::Found(format!("register {register}: {verdict:?} in {history:?}")));
            }
        }
        let (increments, operations) = (
            sums.values().map(BTreeSet::len).sum::<usize>(),
            histories.values().map(Vec::len).sum::<usize>(),
        );
        Ok(format!(
            "{increments} increments counted once, {} keys kept, {operations} operations linearizable",
            unique_keys.len()
        ))
    }
}
