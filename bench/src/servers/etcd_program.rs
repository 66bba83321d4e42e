//! Chooses the etcd binary that benchmarks start.

use crate::shards::say;
use std::io;
use std::path::PathBuf;
use tokio::process::Command;

const MODULE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/etcd");

#[derive(clap::Args)]
pub struct EtcdProgram {
    /// The etcd binary to compare with [default: the version in bench/etcd, which is built with Go]
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
}

impl EtcdProgram {
    /// Returns the absolute path of the binary.
    pub async fn find(&self) -> io::Result<String> {
        let found = match &self.etcd {
            Some(path) => std::fs::canonicalize(path)
                .map_err(|error| format!("--etcd {path:?}: {error}; give the path of an etcd binary")),
            None => build().await.map_err(|error| {
                format!("cannot build {MODULE}: {error}; install the Go version of its go.mod, or use --etcd")
            }),
        };
        Ok(found.map_err(io::Error::other)?.to_string_lossy().into_owned())
    }
}

/// Builds into this program's directory, where Go finds the binary up to date the next time.
async fn build() -> io::Result<PathBuf> {
    let program = std::env::current_exe()?.with_file_name("undb-bench-etcd");
    if !program.exists() {
        say("building etcd, which takes several minutes the first time");
    }
    let mut command = Command::new("go");
    command.args(["build", "-C", MODULE, "-buildvcs=false", "-o"]).arg(&program).kill_on_drop(true);
    let output = command.output().await?;
    match output.status.success() {
        true => Ok(program),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}
