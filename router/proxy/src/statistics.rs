//! The counters that INFO reports. They cover the Redis port of this proxy since it started.

use crate::command::commands;
use foldhash::HashMap;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The shortest period over which the rate of commands is measured.
const RATE_PERIOD_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
pub struct CommandStatistics {
    pub calls: Counter,
    /// The time until the reply, which is mostly spent waiting for the stores.
    pub microseconds: Counter,
}

pub struct Statistics {
    pub commands: HashMap<&'static str, CommandStatistics>,
    pub connections: Counter,
    pub rejected_connections: Counter,
    pub input_bytes: Counter,
    pub output_bytes: Counter,
    pub error_replies: Counter,
    /// The keys that GET and MGET have found, and those that they have not.
    pub hits: Counter,
    pub misses: Counter,
    /// When the rate was last measured, the number of commands then, and the rate. Leaf lock.
    rate: Mutex<(Instant, u64, u64)>,
}

impl Default for Statistics {
    fn default() -> Self {
        Self {
            commands: commands().iter().map(|command| (command.name, CommandStatistics::default())).collect(),
            connections: Counter::default(),
            rejected_connections: Counter::default(),
            input_bytes: Counter::default(),
            output_bytes: Counter::default(),
            error_replies: Counter::default(),
            hits: Counter::default(),
            misses: Counter::default(),
            rate: Mutex::new((Instant::now(), 0, 0)),
        }
    }
}

impl Statistics {
    pub fn count_call(&self, name: &str) {
        if let Some(command) = self.commands.get(name) {
            command.calls.add(1);
        }
    }

    pub fn count_time(&self, name: &str, took: Duration) {
        if let Some(command) = self.commands.get(name) {
            command.microseconds.add(took.as_micros() as u64);
        }
    }

    pub fn calls(&self) -> u64 {
        self.commands.values().map(|command| command.calls.get()).sum()
    }

    /// Returns the commands per second since the previous measurement.
    pub fn rate(&self) -> u64 {
        let (calls, mut rate) = (self.calls(), self.rate.lock());
        let period = rate.0.elapsed();
        if period >= RATE_PERIOD_MIN {
            *rate =
                (Instant::now(), calls, (calls.saturating_sub(rate.1) as f64 / period.as_secs_f64()) as u64);
        }
        rate.2
    }
}
