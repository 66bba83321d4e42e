//! The cluster for tests that break nothing. Each test creates tables with names of its own.
//!
//! A test needs its own cluster if it stops or reconfigures a process, changes users or settings, or looks at all tables or at
//! the metrics. So does a test that sends very large requests, or many Redis commands that it cannot repeat: a proxy allows a
//! command ten seconds, which the other tests can use up on a busy machine. Leaders can move at any time here, because other
//! tests create tables.
//!
//! A cluster runs only while a test uses it. If a busy machine delays its heartbeats, all its shards hold elections at once, and
//! with hundreds of shards those do not end before the machine has CPU to spare.

use super::{Dev, Poll, connect, must};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::process::Child;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use undb_sdk::{Client, Table};

/// A cluster that is started on demand, and killed when the last thread that has used it ends. Each test has its own thread.
pub struct SharedCluster(Mutex<Weak<Running>>);

struct Running {
    dev: &'static Dev,
    /// Dropping it kills the cluster.
    _tie: Child,
}

impl SharedCluster {
    pub const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    /// Returns the cluster. A test must call this on its own thread before it does so on another.
    pub fn dev(&self) -> &'static Dev {
        thread_local! {
            static USED: RefCell<Vec<Arc<Running>>> = const { RefCell::new(Vec::new()) };
        }
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let running = current.upgrade().unwrap_or_else(|| {
            let dir = tempfile::tempdir().expect("temp dir").keep();
            let mut dev = Dev::start(&dir.join("data"));
            let tie = dev.tie_to_process(&dir);
            Arc::new(Running { dev: Box::leak(Box::new(dev)), _tie: tie })
        });
        *current = Arc::downgrade(&running);
        let dev = running.dev;
        USED.with_borrow_mut(|used| used.push(running));
        dev
    }

    /// Returns a new client, because a client lives no longer than the runtime of its test.
    pub async fn client(&self) -> Client {
        connect(&self.dev().api).await
    }

    /// Creates a table, and waits until it is ready.
    pub async fn table(&self, name: &str, spec: Value) -> Table {
        create_table(&self.client().await, name, spec).await
    }
}

/// The cluster of all tests but the graphs'.
static CLUSTER: SharedCluster = SharedCluster::new();

pub fn dev() -> &'static Dev {
    CLUSTER.dev()
}

pub async fn client() -> Client {
    CLUSTER.client().await
}

pub async fn table(name: &str, shards: u32) -> Table {
    CLUSTER.table(name, hash_spec(shards)).await
}

pub async fn table_with(name: &str, spec: Value) -> Table {
    CLUSTER.table(name, spec).await
}

/// Returns the spec of a hash table.
pub fn hash_spec(shards: u32) -> Value {
    json!({"partitioning": {"type": "hash", "shards": shards}})
}

/// Creates a table in the client's cluster, and waits until it is ready.
pub async fn create_table(client: &Client, name: &str, spec: Value) -> Table {
    let object =
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec});
    client.admin().apply(object.to_string(), false).await.expect("applied");
    let is_ready =
        |text: &String| serde_json::from_str::<Value>(text).is_ok_and(|it| it["status"]["ready"] == true);
    let poll = Poll::new(format!("table {name}"));
    loop {
        if client.admin().get("tables", name, "").await.is_ok_and(|found| found.iter().any(is_ready))
            && let Ok(table) = client.table(name).await
        {
            return table;
        }
        must(poll.pause("it is not ready").await);
    }
}
