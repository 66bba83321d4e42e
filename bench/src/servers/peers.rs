//! Redis and etcd as targets, and how they are started for a fair comparison.
//!
//! Fair means: a write is answered when it has been synced to disk. Redis runs alone with
//! `appendfsync always`; etcd with three members, each on its own directory, syncs by itself. And their clients
//! hold nothing back: Redis gets all requests pipelined, etcd's go straight to its leader.
//!
//! ## Where the peers come from
//!
//! | Peer | Where it comes from |
//! |---|---|
//! | etcd | The benchmark builds etcd 3.7 from the small Go module in `bench/etcd`, which needs Go 1.27. `--etcd PATH` selects another binary. |
//! | redis-server | It must be on `PATH`, as must `redis-benchmark`. |
//! | Kvrocks | It is skipped unless it is on `PATH`. Install it with `micromamba create -p DIR -c conda-forge kvrocks`, and append `DIR/bin` to `PATH`. It runs with its default settings, except that it syncs every write. |

use super::etcd_program::EtcdProgram;
use crate::shards::say;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use undb_load::{Target, TargetError};
use undb_test_support::{Poll, Process, Ready};

mod etcd {
    #![allow(clippy::all)]
    tonic::include_proto!("etcdserverpb");
}

use etcd::kv_client::KvClient;
use etcd::maintenance_client::MaintenanceClient;

const START_PATIENCE: Duration = Duration::from_secs(20);
const CONNECTIONS: usize = 4;
const ANSWER_PATIENCE: Duration = Duration::from_secs(10);
const PIPELINE_LEN_MAX: usize = 4096;

fn failed(error: impl std::fmt::Display) -> TargetError {
    TargetError(error.to_string())
}

/// Starts a program in a directory; its output goes to a file there.
pub fn start(program: &str, args: &[String], dir: &Path) -> io::Result<Process> {
    std::fs::create_dir_all(dir)?;
    let mut command = Command::new(program);
    command.args(args).current_dir(dir);
    let name = program.rsplit('/').next().unwrap_or(program);
    let mut process = Process::from_command(name, command, dir, Ready::Started);
    process.start().map_err(io::Error::other)?;
    Ok(process)
}

/// Returns `name` followed by the version that `program` reports, and announces it as a line of progress.
fn name_with_version(name: &str, program: &str) -> io::Result<String> {
    let output = Command::new(program).arg("--version").output();
    let output =
        output.map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let Some(version) = version_in(&text) else {
        let complaint = String::from_utf8_lossy(&output.stderr);
        let printed = format!("{text}{complaint}");
        return Err(io::Error::other(format!("`{program} --version` printed no version: {printed:?}")));
    };
    say(format_args!("starting {name} {version}"));
    Ok(format!("{name} {version}"))
}

fn version_in(text: &str) -> Option<&str> {
    let mut words = text.split_whitespace().map(|word| word.trim_start_matches("v="));
    words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()) && word.contains('.'))
}

/// Ports that were free a moment ago.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    (0..count).map(|_| Ok(undb_runtime::listen::unused_address()?.port())).collect()
}

/// Waits until something listens.
pub async fn listening(port: u16) -> Result<(), TargetError> {
    let poll = Poll::new(format!("port {port}")).within(START_PATIENCE);
    while let Err(error) = tokio::net::TcpStream::connect(("127.0.0.1", port)).await {
        poll.pause(error).await.map_err(failed)?;
    }
    Ok(())
}

/// One redis-server, synced at every write, or another server of its protocol.
pub struct Redis {
    /// The name in the output. A peer's name includes its version.
    pub name: String,
    connections: Vec<redis::aio::MultiplexedConnection>,
    port: u16,
    process: Process,
}

impl Redis {
    /// Starts it in `dir`.
    pub async fn start(dir: &Path) -> Result<Self, TargetError> {
        let name = name_with_version("redis-server", "redis-server").map_err(failed)?;
        let port = free_ports(1).map_err(failed)?[0];
        let args =
            ["--port", &port.to_string(), "--save", "", "--appendonly", "yes", "--appendfsync", "always"]
                .map(str::to_owned);
        let process = start("redis-server", &args, dir).map_err(failed)?;
        Ok(Self { name, ..Self::connect(process, port).await? })
    }

    /// Starts Kvrocks in `dir`, with a sync for every write. Returns `None` if it is not on `PATH`.
    pub async fn start_kvrocks(dir: &Path) -> Result<Option<Self>, TargetError> {
        let name = match name_with_version("Kvrocks", "kvrocks") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            name => name.map_err(failed)?,
        };
        let port = free_ports(1).map_err(failed)?[0];
        let args = [
            "--bind",
            "127.0.0.1",
            "--port",
            &port.to_string(),
            "--dir",
            ".",
            "--rocksdb.write_options.sync",
            "yes",
        ]
        .map(str::to_owned);
        let process = start("kvrocks", &args, dir).map_err(failed)?;
        Ok(Some(Self { name, ..Self::connect(process, port).await? }))
    }

    /// Waits until `process` listens on `port`, and connects to it.
    pub async fn connect(process: Process, port: u16) -> Result<Self, TargetError> {
        listening(port).await?;
        let client = redis::Client::open(format!("redis://127.0.0.1:{port}")).map_err(failed)?;
        let mut connections = Vec::new();
        let config = redis::AsyncConnectionConfig::new()
            .set_response_timeout(Some(ANSWER_PATIENCE))
            .set_pipeline_buffer_size(PIPELINE_LEN_MAX);
        for _ in 0..CONNECTIONS {
            connections
                .push(client.get_multiplexed_async_connection_with_config(&config).await.map_err(failed)?);
        }
        Ok(Self { name: process.name.clone(), connections, port, process })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn pid(&self) -> u32 {
        self.process.id().expect("it is killed only when it is dropped")
    }

    fn connection(&self, key: &[u8]) -> redis::aio::MultiplexedConnection {
        let at = key.iter().fold(0usize, |n, b| n.wrapping_mul(31).wrapping_add(*b as usize));
        self.connections[at % self.connections.len()].clone()
    }
}

impl Target for Redis {
    fn read(&self, key: Bytes) -> BoxFuture<'_, Result<Option<usize>, TargetError>> {
        let mut connection = self.connection(&key);
        Box::pin(async move {
            let value: Option<Vec<u8>> =
                redis::cmd("GET").arg(&key[..]).query_async(&mut connection).await.map_err(failed)?;
            Ok(value.map(|v| v.len()))
        })
    }

    fn write(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, Result<(), TargetError>> {
        let mut connection = self.connection(&key);
        Box::pin(async move {
            redis::cmd("SET").arg(&key[..]).arg(&value[..]).query_async(&mut connection).await.map_err(failed)
        })
    }
}

/// Three etcd members.
pub struct Etcd {
    /// The name in the output, which includes the version.
    pub name: String,
    clients: Vec<KvClient<tonic::transport::Channel>>,
    /// The leader first.
    processes: Vec<Process>,
}

const MEMBERS: usize = 3;
/// The target of a comparison that tests the revision of a key's last change.
const COMPARE_MOD_REVISION: u32 = 2;

impl Etcd {
    /// Starts them below `dir`.
    pub async fn start(program: &EtcdProgram, dir: &Path) -> Result<Self, TargetError> {
        let program = program.find().await.map_err(failed)?;
        let name = name_with_version("etcd", &program).map_err(failed)?;
        let ports = free_ports(MEMBERS * 2).map_err(failed)?;
        let (client_ports, peer_ports) = ports.split_at(MEMBERS);
        let url = |port: &u16| format!("http://127.0.0.1:{port}");
        let cluster: Vec<_> =
            peer_ports.iter().enumerate().map(|(i, p)| format!("m{i}={}", url(p))).collect();
        let mut processes = Vec::new();
        for i in 0..MEMBERS {
            let args = [
                "--name",
                &format!("m{i}"),
                "--data-dir",
                "data",
                "--listen-client-urls",
                &url(&client_ports[i]),
                "--advertise-client-urls",
                &url(&client_ports[i]),
                "--listen-peer-urls",
                &url(&peer_ports[i]),
                "--initial-advertise-peer-urls",
                &url(&peer_ports[i]),
                "--initial-cluster",
                &cluster.join(","),
                "--quota-backend-bytes",
                "8589934592",
            ]
            .map(str::to_owned);
            processes.push(start(&program, &args, &dir.join(format!("m{i}"))).map_err(failed)?);
        }
        let urls: Vec<String> = client_ports.iter().map(url).collect();
        let leader = wait_for_leader(&urls).await?;
        processes.swap(0, leader);
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS {
            clients.push(KvClient::connect(urls[leader].clone()).await.map_err(failed)?);
        }
        Ok(Self { name, clients, processes })
    }

    /// The one that led at the start comes first.
    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().filter_map(Process::id).collect()
    }

    /// Returns the value and the revision of each key, at one moment.
    pub async fn read_atomically(&self, keys: &[Bytes]) -> Result<Vec<Option<(Bytes, i64)>>, tonic::Status> {
        let range = |key: &Bytes| etcd::RequestOp {
            request_range: Some(etcd::RangeRequest { key: key.clone(), range_end: Bytes::new() }),
            request_put: None,
        };
        let request = etcd::TxnRequest { compare: Vec::new(), success: keys.iter().map(range).collect() };
        let responses = self.client(&keys[0]).txn(request).await?.into_inner().responses;
        let found = responses.into_iter().map(|response| response.response_range?.kvs.pop());
        Ok(found.map(|found| found.map(|record| (record.value, record.mod_revision))).collect())
    }

    /// Takes keys with their expected revisions and new values. Writes them and returns true if all revisions match.
    pub async fn swap_atomically(&self, swaps: Vec<(Bytes, i64, Bytes)>) -> Result<bool, tonic::Status> {
        let (mut client, mut request) = (self.client(&swaps[0].0), etcd::TxnRequest::default());
        for (key, revision, value) in swaps {
            let (target, mod_revision) = (COMPARE_MOD_REVISION, Some(revision));
            request.compare.push(etcd::Compare { target, key: key.clone(), mod_revision });
            let request_put = Some(etcd::PutRequest { key, value });
            request.success.push(etcd::RequestOp { request_range: None, request_put });
        }
        Ok(client.txn(request).await?.into_inner().succeeded)
    }

    pub async fn values_with_prefix(&self, prefix: &'static str) -> Result<Vec<Bytes>, tonic::Status> {
        let request =
            etcd::RangeRequest { key: prefix.into(), range_end: undb_types::prefix_end(prefix.as_bytes()) };
        let found =
            self.client(prefix.as_bytes()).max_decoding_message_size(usize::MAX).range(request).await?;
        Ok(found.into_inner().kvs.into_iter().map(|record| record.value).collect())
    }

    fn client(&self, key: &[u8]) -> KvClient<tonic::transport::Channel> {
        self.clients[usize::from(key.last().copied().unwrap_or(0)) % CONNECTIONS].clone()
    }
}

/// Which of the members leads.
async fn wait_for_leader(urls: &[String]) -> Result<usize, TargetError> {
    let poll = Poll::new("etcd").within(START_PATIENCE);
    loop {
        for (member, url) in urls.iter().enumerate() {
            if tokio::time::timeout(Duration::from_secs(1), leads(url)).await == Ok(Some(true)) {
                return Ok(member);
            }
        }
        poll.pause("it has no leader").await.map_err(failed)?;
    }
}

async fn leads(url: &str) -> Option<bool> {
    let mut client = MaintenanceClient::connect(url.to_owned()).await.ok()?;
    let status = client.status(etcd::StatusRequest {}).await.ok()?.into_inner();
    Some(status.header?.member_id == status.leader)
}

impl Target for Etcd {
    fn read(&self, key: Bytes) -> BoxFuture<'_, Result<Option<usize>, TargetError>> {
        let mut client = self.client(&key);
        Box::pin(async move {
            let request = etcd::RangeRequest { key, range_end: Bytes::new() };
            let found = client.range(request).await.map_err(|s| failed(s.message()))?;
            Ok(found.into_inner().kvs.first().map(|kv| kv.value.len()))
        })
    }

    fn write(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, Result<(), TargetError>> {
        let mut client = self.client(&key);
        Box::pin(async move {
            client.put(etcd::PutRequest { key, value }).await.map_err(|s| failed(s.message()))?;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_read_from_the_output_of_each_peer() {
        assert_eq!(version_in("etcd Version: 3.7.5\nGit SHA: 1a2b\nGo Version: go1.26.8\n"), Some("3.7.5"));
        assert_eq!(version_in("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0"), Some("7.0.15"));
        assert_eq!(version_in("kvrocks version 2.14.0 (commit 2fca4ea)"), Some("2.14.0"));
        assert_eq!(version_in("unknown flag 2"), None);
    }
}
