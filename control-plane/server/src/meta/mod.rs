//! The metadata service: one Raft group (shard 0) whose machine is `undb_meta::State`.
//!
//! ```text
//! dir/  LOCK           held while a process runs
//!       identity.json  cluster id, number of the directory, member id (`directory`)
//!       image          the state at an entry; replaced atomically; the log before it is purged. `image-N` since the
//!                      group was begun anew with this member (`recover`, `anew`)
//!       log/           undb-log segments
//! ```
//! All of `dir` goes when the member is given up for ever, never before: a member whose directory is
//! lost is replaced by one with a new id (`join`, `members`).

mod anew;
mod audit;
pub mod cold;
mod config;
mod directory;
mod disk;
mod encryption;
mod false_start;
mod image_file;
mod join;
mod level;
mod machine;
mod members;
mod mirrors;
mod own;
mod peers;
mod rebuild;
mod recover;
mod ring;
mod rollback;
mod service;
mod survey;
mod time;

pub use config::{Config, Member};
pub use encryption::{decrypted_files_of, encryption_of};
pub(crate) use false_start::FALSE_START;
pub use image_file::IMAGE_FILE_VERSION;
pub use own::Own;

use crate::audit::Audit;
use crate::running::{Bound, Shell, refuse_wildcard};
use crate::{Running, ServerError};
use directory::{Directory, Identity, IdentityFile};
use disk::Disk;
use futures::future::BoxFuture;
use join::Seat;
use machine::MetaMachine;
use parking_lot::{Mutex, RwLock};
use peers::{PATIENTLY, Peers};
use service::{MetaService, Replica};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use time::LeaderTime;
use undb_log::{Log, LogError, LogHistory, LogOptions};
use undb_proto::v1::meta_server::MetaServer;
use undb_proto::v1::mirrors_server::MirrorsServer;
use undb_raft::{Group, Host, HostOptions, LastKnown, Timing};
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, Routes};
use undb_runtime::{Backoff, Clock, Shutdown};
use undb_types::{GroupId, ReplicaId, ShardId};
use undb_vfs::{Fs, OsFs};

/// What to do when too few members run.
pub(crate) const NO_MAJORITY: &str = "start a majority of its members. Only if the disks of a majority are \
                                      permanently lost, run `undb meta recover` on the machine of a member \
                                      that still has its disk (or of any member, if none has)";

/// Reads the bytes of an image file without starting a member, for tools.
pub fn read_image(
    bytes: &[u8],
    path: &std::path::Path,
) -> Result<undb_proto::v1::MetaImageFile, ServerError> {
    image_file::decode(bytes, path)
}

/// Starts a member on its own listener.
pub fn start(config: Config, shutdown: Shutdown) -> BoxFuture<'static, Result<Running, ServerError>> {
    Box::pin(async move {
        config.validate()?;
        let tokens = [&config.token_file, &config.admin_token_file];
        let bound = Bound::open(&config.listen, &config.advertise, tokens, &config.tls, shutdown).await?;
        let part = open(config, &bound.shell, Arc::new(OsFs::default())).await?;
        let (identity, service) =
            (crate::report::describe("meta", &bound.shell.advertise), part.service.clone());
        let holder = move || service.machine().read(|state| state.control_lease().address.clone());
        crate::report::start_in_control_plane(&bound.shell, identity, holder);
        let routes = part.add_to(Routes::default(), &bound.shell);
        Ok(bound.serve(routes))
    })
}

/// A member without its listener.
pub(crate) struct Part {
    service: MetaService,
    host: Host,
}

impl Part {
    /// Adds what the member serves.
    pub fn add_to(&self, routes: Routes, shell: &Shell) -> Routes {
        let meta = MetaServer::new(self.service.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let mirrors = MirrorsServer::new(self.service.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let audit = Audit::start("meta", self.service.clone(), &shell.tasks);
        let check = audit.noting(&shell.internal);
        let meta =
            tonic::service::interceptor::InterceptedService::new(meta, move |mut call: tonic::Request<()>| {
                metrics::counter!("undb_meta_calls_total").increment(1);
                // Not a part of the service, which it holds: the two would keep each other, and the directory, for ever.
                call.extensions_mut().insert(audit.clone());
                Ok::<_, tonic::Status>(call)
            });
        routes
            .add_service(tonic::service::interceptor::InterceptedService::new(mirrors, check.clone()))
            .add_service(tonic::service::interceptor::InterceptedService::new(meta, check.clone()))
            .add_service(tonic::service::interceptor::InterceptedService::new(self.host.service(), check))
    }
}

/// Opens the directory, and spawns what joins the group and keeps it going.
pub(crate) async fn open(config: Config, shell: &Shell, fs: Arc<dyn Fs>) -> Result<Part, ServerError> {
    config.validate()?;
    let config = cold::with_cluster_id(config, &*fs).await?;
    let opening = config.clone();
    let (mut directory, machine, log, history) =
        tokio::task::spawn_blocking(move || open_files(&opening, fs))
            .await
            .map_err(|e| ServerError::Log(format!("opening the directory: {e}")))??;
    let (identity, file) = (directory.identity.clone(), directory.file.clone());
    let host = Host::start(HostOptions {
        cluster_id: identity.cluster_id.clone(),
        store: identity.volume,
        log: log.clone(),
        addresses: Arc::new(LastKnown),
        timing: timing(&config),
        snapshot_bytes_per_s: Some(0),
        credentials: shell.credentials.clone(),
    })?;
    host.guard_against_rollback(history);
    encryption::spawn_follower(shell, &config, &mut directory);
    spawn_closer(shell, host.clone(), log.clone(), directory);
    let alone = config.members.len() <= 1 && config.join.is_empty();
    let service = MetaService::new(service::Parts {
        config: config.clone(),
        cluster_id: identity.cluster_id.clone(),
        advertise: shell.advertise.clone(),
        volume: identity.volume,
        replica: RwLock::new(Replica { machine, group: None }),
        waits_for: Mutex::default(),
        host: host.clone(),
        alone: alone.then_some(config.member_id),
        disk: Disk::new(&log, &config.dir),
        identity: file.clone(),
        peers: Peers::new(identity.cluster_id.clone(), shell.credentials.clone(), identity.incarnation_seen),
        around: Mutex::default(),
        watchers: level::Watchers::default(),
        false_start: Mutex::default(),
        recovers: Arc::default(),
        cold: cold::Cold::new(config.cold_backup()?),
        mirrors: mirrors::Mirrors::new(),
        time: LeaderTime::new(Clock::real()),
        tasks: shell.tasks.clone(),
    });
    let member = Joining {
        config,
        identity,
        file,
        host: host.clone(),
        service: service.clone(),
        shell: shell.clone(),
    };
    register_readiness(shell, &service);
    let watch = service.0.disk.clone().watch(shell.concerns.clone(), shell.tasks.shutdown().clone());
    shell.tasks.spawn_lasting("meta-disk", watch);
    rollback::report_losses(shell, &service);
    // It asks nobody: after a power cut all members start at once, and each would wait for the others.
    if member.identity.started {
        member.begin(member.identity.replica, None).await?;
    } else if !(alone && member.begin_alone().await?) {
        let shutdown = shell.tasks.shutdown().clone();
        shell.tasks.spawn_critical("meta-join", async move {
            tokio::select! {
                () = shutdown.begun() => Ok(()),
                joined = member.join() => joined,
            }
        });
    }
    let owner = service.clone();
    shell.tasks.spawn_until_end("meta-older-disk", async move { owner.0.host.repair_losses(&owner).await });
    if let Some(database) = service.0.cold.database.clone() {
        let keeping = service.clone();
        shell
            .tasks
            .spawn_until_end("meta-cold-backup", async move { keeping.keep_cold_backup(database).await });
    }
    Ok(Part { service, host })
}

/// Where the others reach this member.
fn own_address(config: &Config, shell: &Shell) -> Result<String, ServerError> {
    let address = config.listed().unwrap_or(&shell.advertise).clone();
    refuse_wildcard(&address)?;
    Ok(address)
}

/// A process on its way to be a member.
struct Joining {
    config: Config,
    identity: Identity,
    file: IdentityFile,
    host: Host,
    service: MetaService,
    shell: Shell,
}

impl Joining {
    /// Asks the others until they say who this is.
    async fn join(self) -> Result<(), ServerError> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        loop {
            let answers = self.service.peers().ask(join::others(&self.config), PATIENTLY).await;
            // A person may have this process rebuild metadata meanwhile (`rebuild`).
            let turn = self.service.0.recovers.lock().await;
            if self.service.replica().group.is_some() {
                return Ok(());
            }
            let (cluster_id, volume) = (&self.identity.cluster_id, self.identity.volume);
            match join::decide(&self.config, cluster_id, volume, &answers) {
                _ if self.service.0.alone.is_some() => {
                    if self.begin_alone().await? {
                        return Ok(());
                    }
                }
                Seat::Begin(members) => {
                    match self.service.has_begun().await.or(join::objection(&self.config, &answers)) {
                        // All members have lost their disks at once.
                        Some(why) => self.wait_for(why),
                        None => return self.begin(self.config.member_id, Some(members)).await,
                    }
                }
                Seat::Join(id) => return self.begin(id, None).await,
                Seat::Wait(why) => self.wait_for(why),
            }
            drop(turn);
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Of the only member. False: not now.
    async fn begin_alone(&self) -> Result<bool, ServerError> {
        if let Some(why) = self.service.has_begun().await {
            self.wait_for(why);
            return Ok(false);
        }
        let (id, address) = (self.config.member_id, own_address(&self.config, &self.shell)?);
        let first = undb_raft::Member { store: self.identity.volume, address };
        self.begin(id, Some(BTreeMap::from([(id, first)]))).await?;
        Ok(true)
    }

    fn wait_for(&self, why: String) {
        if self.service.waits_for(why.clone()) {
            tracing::warn!(why, "not a metadata member yet");
        }
    }

    /// Is this member from now on. `first`: of a group that begins.
    async fn begin(
        &self,
        id: u64,
        first: Option<BTreeMap<u64, undb_raft::Member>>,
    ) -> Result<(), ServerError> {
        if first.is_some() {
            // The first entry would wait for room, and the start of the process with it, without a word.
            self.service.has_room().map_err(ServerError::Log)?;
        }
        // The id first: a log without one would be a stranger's after a crash.
        if self.identity.replica != id {
            self.file.save(move |identity| identity.replica = id).await?;
        }
        let group = self.host.open(group_id(id), self.service.machine()).await?;
        if group.has_forgotten() && group.status().voters.len() == 1 {
            return Err(ServerError::Damaged {
                path: self.config.dir.join("log"),
                problem: rollback::LOST_ALONE.into(),
            });
        }
        if let Some(members) = first {
            group.initialize(members).await?;
        }
        tracing::info!(member = id, "metadata member begins");
        self.service.begin(group.clone());
        spawn_keeper(&self.service, &group);
        let (identity, looking) = (self.service.clone(), self.service.clone());
        let tasks = &self.shell.tasks;
        tasks.spawn_until_end("meta-identity", async move { identity.keep_identity().await });
        tasks.spawn_until_end("meta-look-around", async move { looking.look_around().await });
        if !self.identity.started {
            // Anything written is enough: from here on an empty log has forgotten votes.
            let mut watch = group.watch();
            let written = |s: &undb_raft::GroupStatus| s.last_index.is_some();
            let file = self.file.clone();
            tasks.spawn_lasting("meta-started", async move {
                while !written(&watch.status()) {
                    if !watch.changed().await {
                        return;
                    }
                }
                if let Err(error) = file.save(|identity| identity.started = true).await {
                    tracing::error!(%error, "failed to write the identity file");
                }
            });
        }
        Ok(())
    }
}

/// The log of a member.
fn group_id(member: u64) -> GroupId {
    GroupId { shard: ShardId(0), replica: ReplicaId(member) }
}

fn open_files(
    config: &Config,
    fs: Arc<dyn Fs>,
) -> Result<(Directory, Arc<MetaMachine>, Log, LogHistory), ServerError> {
    let mut directory = Directory::open(fs, config)?;
    let fs = directory.fs.clone();
    let image = config.dir.join(directory.identity.image());
    let machine = MetaMachine::open(fs.clone(), image, config.watch_ring_len)?;
    let options = LogOptions { store: format!("meta-{}", config.member_id), ..LogOptions::default() };
    let log = Log::open(fs, &config.dir.join("log"), options).map_err(|e| log_failed(&config.dir, e))?;
    settle_identity(&mut directory, &log, machine.has_image(), &config.dir)?;
    let history = LogHistory::open(&log).map_err(|e| log_failed(&config.dir, e))?;
    Ok((directory, Arc::new(machine), log, history))
}

/// Compares what the identity says with what the log holds.
fn settle_identity(
    directory: &mut Directory,
    log: &Log,
    has_image: bool,
    dir: &Path,
) -> Result<(), ServerError> {
    let identity = &directory.identity;
    let state = log.state(group_id(identity.replica));
    let is_written = state.last.is_some() || state.purged.is_some() || state.vote.is_some();
    if !is_written && (identity.started || has_image) {
        let problem = "the log is empty, but this member has voted before; move the whole directory away, \
                       then replace this member with `undb meta replace`";
        return Err(ServerError::Damaged { path: dir.join("log"), problem: problem.into() });
    }
    // Of an older build: with a log it goes on as it is, without one it has never been a member.
    if identity.is_numbered() && !is_written {
        let anew = identity.anew();
        directory.file.change(|identity| *identity = anew.clone())?;
        directory.identity = anew;
    }
    directory.identity.started |= is_written;
    Ok(())
}

fn log_failed(dir: &std::path::Path, error: LogError) -> ServerError {
    match error {
        LogError::Corrupt { segment, offset, what } => ServerError::Damaged {
            path: dir.join("log"),
            problem: format!("segment {segment} at offset {offset}: {what}"),
        },
        LogError::NewerFormat { path, found, supported } => {
            ServerError::NewerFormat { path, found, supported }
        }
        other => ServerError::Log(other.to_string()),
    }
}

fn timing(config: &Config) -> Timing {
    Timing {
        heartbeat: Duration::from_millis(config.heartbeat_ms),
        election_min: Duration::from_millis(config.election_ms),
        election_max: Duration::from_millis(2 * config.election_ms),
        ..Timing::default()
    }
}

/// Looks after a group for as long as it is open.
fn spawn_keeper(service: &MetaService, group: &Group) {
    let shutdown = service.0.tasks.shutdown().clone();
    let (log, every) = (service.0.disk.log().clone(), service.0.config.image_after_entries);
    let images = purge_behind_images(group.clone(), service.machine(), log, every);
    let lives = outlive(group.clone());
    service.0.tasks.spawn_critical("meta-group", async move {
        tokio::select! {
            () = shutdown.begun() => Ok(()),
            ended = lives => ended,
            // Never: it waits for changes of what it holds itself.
            () = images => Ok(()),
        }
    });
}

/// A member whose group stopped looks alive and serves nobody: its process ends and is started anew. One that was closed
/// has a successor (`anew`).
async fn outlive(group: Group) -> Result<(), String> {
    let mut watch = group.watch();
    loop {
        let goes_on = watch.changed().await;
        let status = group.status();
        match status.fatal {
            Some(fatal) => return Err(format!("the metadata group stopped: {fatal}")),
            None if !goes_on || !status.running => return Ok(()),
            None => {}
        }
    }
}

async fn purge_behind_images(group: Group, machine: Arc<MetaMachine>, log: Log, every: u64) {
    let mut changes = machine.changes();
    while changes.changed().await.is_ok() {
        // An image that does not fit on the disk would stop the member, also after each restart.
        let Some(applied) = machine.due_for_image(every).filter(|_| !log.is_full()) else { continue };
        match group.purge_to_durable(applied).await {
            Ok(_) => tracing::debug!(index = applied.index, "metadata log purged"),
            Err(error) => tracing::warn!(%error, "failed to purge the metadata log"),
        }
    }
}

/// The last thing to end: the group stops, then the log is closed, then the lock is given back.
fn spawn_closer(shell: &Shell, host: Host, log: Log, directory: Directory) {
    let shutdown = shell.tasks.shutdown().clone();
    shell.tasks.spawn_lasting("meta-close", async move {
        shutdown.begun().await;
        host.shutdown().await;
        drop(host);
        let closed = tokio::task::spawn_blocking(move || {
            log.close();
            drop(directory);
        });
        if let Err(error) = closed.await {
            tracing::error!(%error, "failed to close the metadata log");
        }
    });
}

fn register_readiness(shell: &Shell, service: &MetaService) {
    let service = service.clone();
    shell.readiness.register("meta", move || {
        service.has_room()?;
        service.false_start().map_or(Ok(()), |error| Err(error.message))?;
        let status = service.status()?;
        if let Some(fatal) = status.fatal {
            return Err(format!("the metadata group stopped: {fatal}"));
        }
        match status.leader {
            // Until then, the leader is only remembered from the disk, and no peer has checked whether that disk is current.
            Some(_) if !service.is_alone() && status.cluster_committed.is_none() => {
                Err("this member has not heard from a leader with a quorum since it started".into())
            }
            Some(_) if !service.is_alone() => Ok(()),
            _ => Err(format!("the metadata group has no leader; {}", service.0.around.lock().way_back)),
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::SimFs;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_full_disk_is_named_with_its_path_by_start_and_readiness() {
        let dir = tempfile::tempdir().expect("a directory");
        let shutdown = Shutdown::new(Duration::from_secs(5));
        let bound = Bound::open("127.0.0.1:0", &None, [&None, &None], &None, shutdown).await;
        let bound = bound.expect("a port");
        let fs = SimFs::new(dir.path());
        fs.set_quota(Some(1 << 20));
        let config = Config { dir: dir.path().join("meta"), ..Config::default() };
        let wanted = format!("is full: {}; free space", config.dir.display());
        let refused = open(config, &bound.shell, Arc::new(fs)).await.err().expect("there is no room");
        assert!(refused.to_string().contains(&wanted), "{refused}");
        let not_ready = bound.shell.readiness.not_ready();
        assert!(not_ready.iter().any(|(name, why)| name == "meta" && why.contains(&wanted)), "{not_ready:?}");
        bound.shell.tasks.shutdown().begin();
    }
}
