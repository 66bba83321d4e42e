//! The conformance suite of the Rust, Go, Python and Java clients (docs/reference/protocol.md).
//!
//! ```text
//! adapter.rs      starts a client, and exchanges JSON with it
//! rust.rs         the adapter of the Rust SDK
//! rust_locks.rs   its requests on locks and elections
//! behaviours.rs   plays e2e/sdks/behaviours.yaml and the key vectors, on a cluster with TLS and tokens
//! shared_lock.rs  all clients contend for one lock
//! workload.rs     all clients work on the same keys, and their history is checked
//! faults.rs       that workload under kills, splits and a table move, and through switchovers
//! processes.rs    lends the Go and Python clients to other cases
//! examples.rs     the case `sdk-examples`
//! ```

mod adapter;
mod behaviours;
pub mod examples;
mod faults;
pub(super) mod processes;
mod rust;
mod rust_locks;
mod shared_lock;
mod workload;

use super::{Failure, Run, say};
use crate::harness::HarnessError;
use serde_json::{Value, json};
use tokio::process::Command;

const CASE: &str = "sdks";

/// Runs the case. With less than 5 seconds, it checks only the behaviours.
pub async fn run(run: Run) -> Result<String, Failure> {
    let programs = adapter::Programs::build().await?;
    let behaviours = behaviours::run(&programs).await?;
    if run.duration.as_secs() < 5 {
        return Ok(behaviours);
    }
    say(CASE, &behaviours);
    let faults = faults::kills_splits_and_a_move(&programs, run).await?;
    say(CASE, &faults);
    Ok(format!("{behaviours}; {faults}; {}", faults::switchovers(&programs, run).await?))
}

fn object(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

/// Returns what a command has printed, or an error with its complaint.
async fn output_of(command: &mut Command) -> Result<String, HarnessError> {
    let what = format!("running {:?}", command.as_std());
    let output = command.kill_on_drop(true).output().await.map_err(HarnessError::io(&what))?;
    let [printed, complaint] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).trim().to_owned());
    if output.status.success() {
        Ok(printed)
    } else {
        Err(HarnessError::Other(format!("{what}: {printed}\n{complaint}")))
    }
}
