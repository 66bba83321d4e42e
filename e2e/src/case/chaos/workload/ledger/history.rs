//! Records transactions, and has Porcupine check them (e2e/porcupine).

use super::intent::{Effects, Records, Values};
use crate::case::Failure;
use crate::case::chaos::now_ms;
use crate::case::chaos::workload::Period;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MODULE: &str = "e2e/porcupine";
/// Commit stamps order a copy. They come from the stores' clocks, which can differ from the test's by this much.
const CLOCK_ERROR_MS: u64 = 50;

#[derive(Clone, Debug, Serialize)]
struct Transaction {
    label: String,
    called: u64,
    /// `None` while the outcome is unknown.
    returned: Option<u64>,
    #[serde(flatten)]
    effects: Effects,
}

/// The entry of one call in a history.
#[derive(Clone)]
pub struct Call(Arc<Mutex<Transaction>>);

impl Call {
    pub fn begin(label: String) -> Self {
        let transaction =
            Transaction { label, called: now_ms(), returned: None, effects: Effects::default() };
        Self(Arc::new(Mutex::new(transaction)))
    }

    /// Records what the call will have done if it commits. This must precede the commit, and replaces any earlier attempt.
    pub fn propose(&self, effects: Effects) {
        self.0.lock().effects = effects;
    }

    pub fn acknowledge(&self) {
        self.0.lock().returned = Some(now_ms());
    }

    /// Records that the call certainly had no effect.
    pub fn withdraw(&self) {
        self.propose(Effects::default());
    }

    pub fn effects(&self) -> Effects {
        self.0.lock().effects.clone()
    }
}

/// The calls since a moment at which none was in flight.
pub struct History {
    pub initial: Records,
    pub period: Period,
    pub calls: Vec<Call>,
}

impl History {
    pub fn new(initial: Records) -> Self {
        Self { initial, period: Period::since(now_ms()), calls: Vec::new() }
    }

    fn transactions(&self) -> impl Iterator<Item = Transaction> {
        self.calls.iter().map(|call| call.0.lock().clone())
    }

    /// Returns the input for [`Checker::check`].
    pub fn whole(&self) -> Value {
        let matters = |it: &Transaction| it.effects.has_writes() || it.returned.is_some();
        json!({"initial": self.initial, "transactions": self.transactions().filter(matters).collect::<Vec<_>>()})
    }

    /// Returns an input that passes if a serial order of the writes has these values at some time in `period`. It omits the
    /// read-only transactions, because they can see two concurrent commits in another order than that of their stamps.
    pub fn with_copy(&self, reads: Values, period: Period) -> Value {
        let widen = |it: Transaction| Transaction {
            called: it.called - CLOCK_ERROR_MS,
            returned: it.returned.map(|time_ms| time_ms + CLOCK_ERROR_MS),
            ..it
        };
        let called = period.from_ms.max(self.period.from_ms);
        let returned = Some(period.to_ms.min(self.period.to_ms).min(now_ms()).max(called));
        let copy =
            Transaction { label: "the copy".into(), called, returned, effects: Effects::reading(reads) };
        let writes = self.transactions().filter(|it| it.effects.has_writes()).map(widen);
        json!({"initial": self.initial, "transactions": writes.chain([copy]).collect::<Vec<_>>()})
    }
}

/// The program that runs Porcupine.
pub struct Checker {
    program: PathBuf,
    /// It keeps the input of the last check, for a look after a failure.
    pub input: PathBuf,
}

impl Checker {
    pub fn new(dir: &Path) -> Self {
        Self { program: dir.join("porcupine"), input: dir.join("transactions.jsonl") }
    }

    pub async fn build(&self) -> Result<(), Failure> {
        let mut command = tokio::process::Command::new("go");
        command.args(["build", "-C", MODULE, "-buildvcs=false", "-o"]);
        match command.arg(&self.program).kill_on_drop(true).output().await {
            Ok(output) if output.status.success() => Ok(()),
            failed => Err(Failure::Missing(format!(
                "building {MODULE} needs Go, and the repository's root as the working directory: {failed:?}"
            ))),
        }
    }

    /// Returns a verdict for each history. It blocks, usually for some milliseconds.
    pub fn check(&self, histories: &[Value]) -> Result<Vec<Result<(), String>>, String> {
        let lines: Vec<String> = histories.iter().map(Value::to_string).collect();
        let output = std::fs::write(&self.input, lines.join("\n"))
            .and_then(|()| std::process::Command::new(&self.program).arg(&self.input).output())
            .map_err(|error| format!("cannot run {}: {error}", self.program.display()))?;
        let verdict = |line: &str| if line == "ok" { Ok(()) } else { Err(line.to_owned()) };
        let verdicts: Vec<_> = String::from_utf8_lossy(&output.stdout).lines().map(verdict).collect();
        if !output.status.success() || verdicts.len() != histories.len() {
            return Err(format!("{} has failed: {output:?}", self.program.display()));
        }
        Ok(verdicts)
    }
}
