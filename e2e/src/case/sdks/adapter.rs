//! A client under test. The Go, Python and Java clients are processes that answer one line of JSON for each request.

use super::output_of;
use super::rust::RustAdapter;
use crate::harness::{HarnessError, Result};
use serde::Serialize;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use undb_runtime::Waiters;

/// This is longer than any client's timeout.
const ANSWER_WITHIN: Duration = Duration::from_secs(150);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum Kind {
    Rust,
    RustGateway,
    Go,
    Python,
    PythonAsyncio,
    Java,
}

pub(super) const KINDS: [Kind; 6] =
    [Kind::Rust, Kind::RustGateway, Kind::Go, Kind::Python, Kind::PythonAsyncio, Kind::Java];

/// How a client reaches its cluster. It uses either `endpoints` and `sites`, or `gateways`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Config {
    pub endpoints: Vec<String>,
    pub sites: Vec<String>,
    pub gateways: Vec<String>,
    pub token: Option<String>,
    pub ca_file: Option<PathBuf>,
    pub timeout_ms: u64,
}

impl Config {
    pub fn new(endpoint: &str, gateways: Vec<String>) -> Self {
        Self {
            endpoints: vec![endpoint.into()],
            sites: Vec::new(),
            gateways,
            token: None,
            ca_file: None,
            timeout_ms: 120_000,
        }
    }
}

/// The Go and Java adapters, and a Python with the package installed from its wheel.
pub(super) struct Programs {
    dir: TempDir,
    python: PathBuf,
    java_class_path: String,
}

impl Programs {
    pub async fn build() -> Result<Self> {
        let dir = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
        output_of(
            Command::new("go")
                .args(["build", "-C", "router/sdk-go", "-o"])
                .arg(dir.path())
                .arg("./internal/cmd/adapter"),
        )
        .await?;
        let environment = output_of(Command::new("router/sdks").arg("install")).await?;
        let java_class_path = output_of(Command::new("router/sdks").arg("classpath")).await?;
        Ok(Self { dir, python: PathBuf::from(environment).join("bin/python"), java_class_path })
    }

    pub fn start(&self, kind: Kind, config: &Config) -> Result<Adapter> {
        let python = |api: &str| {
            let mut command = Command::new(&self.python);
            command.args(["e2e/sdks/adapter.py", api]);
            command
        };
        let mut command = match kind {
            Kind::Rust | Kind::RustGateway => {
                return Ok(Adapter::Rust(Box::new(RustAdapter::new(config, kind == Kind::RustGateway))));
            }
            Kind::Go => Command::new(self.dir.path().join("adapter")),
            Kind::Python => python("sync"),
            Kind::PythonAsyncio => python("asyncio"),
            Kind::Java => {
                // Several adapters start at once, so their virtual machines must be light.
                let mut command = Command::new("java");
                command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
                command.arg(&self.java_class_path).arg("undb.client.conformance.Adapter");
                command
            }
        };
        command
            .arg(json!(config).to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child =
            command.spawn().map_err(HarnessError::io(format!("starting the adapter of {kind:?}")))?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| HarnessError::Other("an adapter has no pipes".into()))?;
        let waiting = Arc::new(Waiters::default());
        let answering = waiting.clone();
        tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let response: Value = serde_json::from_str(&line).unwrap_or_default();
                answering.answer(response["id"].as_u64().unwrap_or_default(), response);
            }
            answering.end(|| failed("the adapter has exited"));
        });
        Ok(Adapter::Process(Box::new(AdapterProcess {
            _child: child,
            input: input.into(),
            waiting,
            next_id: 1.into(),
        })))
    }
}

pub(super) enum Adapter {
    Rust(Box<RustAdapter>),
    Process(Box<AdapterProcess>),
}

pub(super) struct AdapterProcess {
    _child: Child,
    input: tokio::sync::Mutex<ChildStdin>,
    waiting: Arc<Waiters<Value>>,
    next_id: AtomicU64,
}

fn failed(message: &str) -> Value {
    json!({"error": "ADAPTER", "message": message})
}

impl Adapter {
    /// Returns the response to a request on a table. A failure is a response with `error`.
    pub async fn ask(&self, table: &str, mut request: Value) -> Value {
        if request["table"].is_null() {
            request["table"] = table.into();
        }
        let answer = async {
            match self {
                Self::Rust(adapter) => Some(adapter.answer(&request).await),
                Self::Process(process) => process.ask(request).await,
            }
        };
        tokio::time::timeout(ANSWER_WITHIN, answer)
            .await
            .ok()
            .flatten()
            .unwrap_or_else(|| failed("the adapter does not answer"))
    }
}

impl AdapterProcess {
    async fn ask(&self, mut request: Value) -> Option<Value> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        request["id"] = id.into();
        let answer = self.waiting.wait(id)?;
        self.input.lock().await.write_all(format!("{request}\n").as_bytes()).await.ok()?;
        answer.await.ok()
    }
}
