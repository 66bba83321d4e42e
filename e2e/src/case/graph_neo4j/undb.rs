//! A UNDB cluster of any release, with one graph.

use super::CASE;
use crate::case::graph_import::{SHAPE, SHARDS, TABLE};
use crate::case::{Failure, say};
use crate::harness::{Cluster, Env, HarnessError, Role, Setup, binary, command_for, hash_table};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::process::Command;
use undb_load::graph::BoltOptions;

/// The graph proxy that gets the measured queries.
const READER: &str = "graph-reader";
const IMPORT_PATIENCE: Duration = Duration::from_secs(1800);

pub struct Undb {
    cluster: Cluster,
    program: PathBuf,
}

/// The cache metrics of the proxy that gets the measured queries.
#[derive(Clone, Copy)]
pub struct CacheMetrics {
    pub hits: u64,
    pub misses: u64,
    pub bytes: u64,
}

impl Undb {
    /// Starts a cluster of `program`, or else of the binary under test.
    pub async fn start(program: Option<&Path>) -> Result<Undb, Failure> {
        let program = program.map_or_else(binary, |program| Ok(program.into()))?;
        let setup = Setup { program: Some(&program), ..Setup::default() };
        let cluster = Cluster::launch(SHAPE, setup, |_| Ok(Env::new())).await?;
        Ok(Undb { cluster, program })
    }

    /// Imports a graph with the cluster's own release, and starts the proxy for the measured queries.
    pub async fn load(&mut self, mapping: &Path, cache_bytes: Option<u64>) -> Result<BoltOptions, Failure> {
        let endpoint = self.cluster.endpoint();
        hash_table(&undb_sdk::Options::new([endpoint]), TABLE, SHARDS).await?;
        let (mut import, began) = (Command::from(command_for(&self.program)), Instant::now());
        import.args(["import", "graph", "--quiet", "--table", TABLE, "--endpoint", endpoint, "--mapping"]);
        let what = format!("the import by {}", self.program.display());
        let output = tokio::time::timeout(IMPORT_PATIENCE, import.arg(mapping).kill_on_drop(true).output())
            .await
            .map_err(|_| Failure::Found(format!("{what} takes more than {IMPORT_PATIENCE:?}")))?
            .map_err(HarnessError::io(&what))?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(Failure::Found(format!("{what} ended with {}: {message}", output.status)));
        }
        say(CASE, format_args!("{what} took {:.1?}", began.elapsed()));
        self.add_proxy(READER, cache_bytes).await
    }

    /// Starts a graph proxy, with the default cache unless `cache_bytes` is given.
    pub async fn add_proxy(&mut self, name: &str, cache_bytes: Option<u64>) -> Result<BoltOptions, Failure> {
        let configure =
            |role: &mut Role| role.config.extend(cache_bytes.map(|bytes| format!("cache_bytes = {bytes}\n")));
        let proxy = self.cluster.add_graph(name, configure).await?;
        Ok(BoltOptions { address: proxy.bolt, database: Some(TABLE.into()), user: None })
    }

    pub async fn cache_metrics(&mut self) -> Result<CacheMetrics, Failure> {
        let proxy = &*self.cluster.process(READER)?;
        let read = async |name: &str| {
            proxy.counter(name).await.ok_or_else(|| proxy.failed(&format!("does not report {name}")))
        };
        Ok(CacheMetrics {
            hits: read("undb_graph_cache_lookups_total{result=\"hit\"}").await?,
            misses: read("undb_graph_cache_lookups_total{result=\"miss\"}").await?,
            bytes: read("undb_graph_cache_bytes").await?,
        })
    }

    /// Stops the cluster, and keeps its logs and data after a failure.
    pub fn end(self, found: Result<(), Failure>) -> Result<(), Failure> {
        self.cluster.end(CASE, found)
    }
}
