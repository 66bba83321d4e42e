//! The configuration of a metadata member.

use super::cold::Database;
use crate::ServerError;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_runtime::TlsFiles;

/// `undb run meta --config FILE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// HOST:PORT to listen on.
    pub listen: String,
    /// HOST:PORT at which the other roles and members reach this one; default: what it listens on.
    pub advertise: Option<String>,
    /// Its own directory: `LOCK`, `identity.json`, `image`, `log/`.
    pub dir: PathBuf,
    /// A file with the keys that encrypt log and image (docs/operate/encryption.md); absent: nothing is. Fixed at its first start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_key_file: Option<PathBuf>,
    /// The id of the cluster, the same in every member's file. May be absent with one member: then it
    /// is made at the first start and kept in the directory.
    pub cluster_id: Option<String>,
    /// Which of `members` this one is.
    pub member_id: u64,
    /// The first members, 1, 3 or 5; empty: this one alone. They all must be there at the very first start; from
    /// then on the group itself knows who belongs to it (`undb meta members`).
    pub members: Vec<Member>,
    /// HOST:PORT of members of a group that goes on already, for a process that `undb meta add` makes one more
    /// member of it. `members` is empty then.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub join: Vec<String>,
    /// A file that is there once the group has begun, kept apart from the data. With it an empty directory is one
    /// that was lost: the member waits, where it would begin a group that knows nothing.
    pub begun_file: Option<PathBuf>,
    /// Where what people have declared is kept as it changes, for `undb meta recover`: `postgres://USER@HOST:PORT/DATABASE`,
    /// or `sqlite:FILE` on another disk than `dir`. Never with a password. Absent: nowhere.
    pub cold_backup_url: Option<String>,
    /// A file with the password of that database; read for each connection.
    pub cold_backup_password_file: Option<PathBuf>,
    /// A file with the token that every call must carry; absent: no token.
    pub token_file: Option<PathBuf>,
    /// The same for everything else: what administrators and the cluster's own processes call. It is
    /// required with `token_file`.
    pub admin_token_file: Option<PathBuf>,
    /// Certificates for what it serves and dials; absent: everything is plain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
    /// Milliseconds between heartbeats of the leader.
    pub heartbeat_ms: u64,
    /// Shortest time without a heartbeat after which a follower stands for election, in milliseconds;
    /// the longest is twice that. More than twice `heartbeat_ms`.
    pub election_ms: u64,
    /// Number of entries after which the image is written and the log before it purged.
    pub image_after_entries: u64,
    /// Changes kept for watchers that reconnect; one that is further behind gets a snapshot.
    pub watch_ring_len: usize,
}

/// One metadata member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Its number, from 1, never given to another.
    pub id: u64,
    /// HOST:PORT.
    pub address: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:7390".into(),
            advertise: None,
            dir: "undb-meta".into(),
            encryption_key_file: None,
            cluster_id: None,
            member_id: 1,
            members: Vec::new(),
            join: Vec::new(),
            begun_file: None,
            cold_backup_url: None,
            cold_backup_password_file: None,
            token_file: None,
            admin_token_file: None,
            tls: None,
            heartbeat_ms: 250,
            election_ms: 1000,
            image_after_entries: 10_000,
            watch_ring_len: 65_536,
        }
    }
}

impl Config {
    /// Its address in `members`.
    pub(super) fn listed(&self) -> Option<&String> {
        self.members.iter().find(|m| m.id == self.member_id).map(|m| &m.address)
    }

    /// Its address as the configuration names it for others.
    pub(super) fn named(&self) -> Option<&String> {
        self.listed().or(self.advertise.as_ref())
    }

    /// Why this directory, which is empty, must not begin a group; none: it may.
    pub(super) fn has_begun(&self) -> Option<String> {
        // Unknown means begun: an unreadable file is no leave to start from nothing.
        let file = self.begun_file.as_ref().filter(|file| file.try_exists().unwrap_or(true))?;
        Some(format!(
            "the directory {} is empty, but {file} shows that it held metadata: its disk is lost or not \
             mounted. Mount it, restore a copy, or rebuild it with `undb meta recover`. Only if you want \
             to discard the whole cluster, remove {file} and restart",
            self.dir.display(),
            file = file.display()
        ))
    }

    /// The database of the cold backup, if there is one.
    pub fn cold_backup(&self) -> Result<Option<Database>, ServerError> {
        let password_file = self.cold_backup_password_file.as_deref();
        let database =
            self.cold_backup_url.as_deref().map(|url| Database::at(url, password_file)).transpose();
        database.map_err(|problem| ServerError::Config { field: "cold_backup_url", problem })
    }

    /// Refuses what cannot work, before anything is opened.
    pub fn validate(&self) -> Result<(), ServerError> {
        let refuse = |field, problem: String| Err(ServerError::Config { field, problem });
        let count = self.members.len();
        // An even number survives no more losses than one member less.
        if ![0, 1, 3, 5].contains(&count) {
            return refuse("members", format!("{count} members are not supported; list 1, 3 or 5"));
        }
        if count > 0 && !self.members.iter().any(|m| m.id == self.member_id) {
            return refuse("member_id", format!("{} is not in `members`; add it", self.member_id));
        }
        let mut ids: Vec<u64> = self.members.iter().map(|m| m.id).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.len() != count || self.member_id == 0 || ids.contains(&0) {
            return refuse("members", "ids must be unique numbers, starting from 1".into());
        }
        if count > 0 && !self.join.is_empty() {
            return refuse(
                "join",
                "leave `members` empty when `join` is set: the group already knows its members".into(),
            );
        }
        if (count > 1 || !self.join.is_empty()) && self.cluster_id.as_deref().unwrap_or_default().is_empty() {
            let problem =
                "is required with several members; set the same value in every member's configuration";
            return refuse("cluster_id", problem.into());
        }
        if self.heartbeat_ms == 0 || self.election_ms <= 2 * self.heartbeat_ms {
            return refuse("election_ms", "must be more than twice heartbeat_ms".into());
        }
        if self.image_after_entries == 0 || self.watch_ring_len == 0 {
            return refuse("image_after_entries, watch_ring_len", "must be at least 1".into());
        }
        self.cold_backup().map(drop)
    }
}
