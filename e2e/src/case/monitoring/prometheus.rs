//! A real Prometheus with the shipped configuration and rules, and queries to it.

use crate::case::Failure;
use crate::harness::{HarnessError, Process, Ready, unused_address};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

/// The shipped files, relative to the repository's root.
pub const FILES: &str = "charts/undb/monitoring";
/// The `namespace` label of every target.
pub const NAMESPACE: &str = "e2e";

/// A process to scrape.
pub struct Target {
    pub control_plane: &'static str,
    /// The process's name, which begins with its role.
    pub name: String,
    pub address: String,
}

/// A running Prometheus. It ends when this is dropped.
pub struct Prometheus {
    address: String,
    started_seconds: u64,
    _process: Process,
}

impl Prometheus {
    /// Fails with what to install if a program that this module runs is missing.
    pub fn check_installed() -> Result<(), Failure> {
        for program in ["prometheus", "curl"] {
            let found = std::process::Command::new(program).arg("--version").output();
            found
                .map_err(|_| Failure::Missing(format!("{program} is missing: apt-get install {program}")))?;
        }
        Ok(())
    }

    /// Starts it with the example configuration, in which only the targets are replaced.
    pub async fn start(dir: &Path, targets: &[Target]) -> Result<Self, Failure> {
        let example = std::fs::read_to_string(Path::new(FILES).join("prometheus.yaml"));
        let example =
            example.map_err(HarnessError::io(format!("reading {FILES}; run from the repository's root")))?;
        let (head, _) = example
            .split_once("static_configs:")
            .ok_or_else(|| Failure::Found("the example has no targets".into()))?;
        let group = |target: &Target| {
            let labels = json!({
                "namespace": NAMESPACE, "control_plane": target.control_plane,
                "component": target.name.split('-').next(), "instance": target.name,
            });
            json!({"labels": labels, "targets": [target.address]})
        };
        let (config, groups) = (dir.join("prometheus.yaml"), Value::from_iter(targets.iter().map(group)));
        std::fs::write(&config, format!("{head}static_configs: {groups}\n"))
            .and_then(|()| std::fs::copy(Path::new(FILES).join("rules.yaml"), dir.join("rules.yaml")))
            .map_err(HarnessError::io("writing the configuration of Prometheus"))?;
        let address = unused_address()?;
        let args = vec![
            format!("--config.file={}", config.display()),
            format!("--storage.tsdb.path={}", dir.join("prometheus").display()),
            format!("--web.listen-address={address}"),
        ];
        let mut process =
            Process::new("prometheus", Path::new("prometheus"), args, dir, Ready::Accepts(address.clone()));
        process.start()?;
        process.wait_ready().await?;
        Ok(Self { address, started_seconds: now_seconds(), _process: process })
    }

    /// Returns the series that a query yields now.
    pub async fn query(&self, query: &str) -> Result<Vec<Value>, String> {
        self.series("query", &[format!("query={query}")]).await
    }

    /// Returns the series that a query has yielded at any time since the start.
    pub async fn history(&self, query: &str) -> Result<Vec<Value>, String> {
        let (start, end) = (format!("start={}", self.started_seconds), format!("end={}", now_seconds()));
        self.series("query_range", &[format!("query={query}"), start, end, "step=5".into()]).await
    }

    /// Returns the names of the alerts that have ever fired for a cluster.
    pub async fn fired(&self, control_plane: &str) -> Result<BTreeSet<String>, Failure> {
        let query = format!(r#"ALERTS{{alertstate="firing", control_plane="{control_plane}"}}"#);
        let mut series = self.history(&query).await.map_err(Failure::Found)?;
        // The history has one sample per step, so it can lack an alert that has only just fired.
        series.extend(self.query(&query).await.map_err(Failure::Found)?);
        Ok(series.iter().filter_map(|one| one["metric"]["alertname"].as_str()).map(str::to_owned).collect())
    }

    async fn series(&self, path: &str, parameters: &[String]) -> Result<Vec<Value>, String> {
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "30"]);
        curl.args(parameters.iter().flat_map(|parameter| ["--data-urlencode", parameter.as_str()]));
        let output = curl.arg(format!("http://{}/api/v1/{path}", self.address)).output().await;
        let output = output.map_err(|error| format!("cannot run curl: {error}"))?;
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        answer["data"]["result"].as_array().cloned().ok_or_else(|| {
            let text = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
            format!("{parameters:?} failed: {}", String::from_utf8_lossy(&text))
        })
    }
}

pub fn now_seconds() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}
