//! The last good routes on disk, so that a client can start while the control plane is away. Everything in it
//! can be fetched again: a cache that cannot be opened or read is as good as an empty one, and it may be
//! deleted at any time. A sled database with `discovery` and `route/TABLE`; one process each.
//!
//! With `ticket/OWNER TABLE` and a proxy's `trust` in it, it opens tables: only its owner can read it.
//!
//! The format stays sled's, because an upgraded program must be able to start from the cache that an earlier release wrote.

use bytes::Bytes;
use prost::Message;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use undb_proto::v1;

const DISCOVERY: &[u8] = b"discovery";
/// Of a proxy.
const GROUPS: &[u8] = b"groups";
const ROUTE_PREFIX: &str = "route/";
const TICKET_PREFIX: &str = "ticket/";
const TRUST: &[u8] = b"trust";

/// A sled database: `discovery` -> DiscoverResponse, `route/TABLE` -> TableRoute.
#[derive(Clone, Debug)]
pub(crate) struct Cache(Option<sled::Db>);

/// How often a cache that somebody has open is tried again, and after which time.
const LOCKED_TRIES: u32 = 10;
const LOCKED_PAUSE: Duration = Duration::from_millis(50);

impl Cache {
    pub async fn open(dir: Option<&Path>) -> Self {
        let Some(dir) = dir else { return Self(None) };
        let mut tries = 0;
        loop {
            match sled::Config::new().path(dir).cache_capacity(1 << 20).open() {
                Ok(db) => {
                    undb_runtime::close_directory(&dir.join("blobs"));
                    // Not the directory itself, which may be somebody else's, as the root of a volume is.
                    let _theirs =
                        std::fs::set_permissions(dir.join("db"), std::fs::Permissions::from_mode(0o600));
                    return Self(Some(db));
                }
                // A client of this process that was just dropped has it open until its last call has ended.
                // sled reports its lock with the kind `Other`, which no error of the operating system has.
                Err(sled::Error::Io(error)) if tries < LOCKED_TRIES && error.kind() == ErrorKind::Other => {
                    tries += 1;
                    tokio::time::sleep(LOCKED_PAUSE).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot open the route cache; continuing without it");
                    return Self(None);
                }
            }
        }
    }

    pub fn discovery(&self) -> Option<v1::DiscoverResponse> {
        self.read(DISCOVERY)
    }

    pub fn save_discovery(&self, discovery: &v1::DiscoverResponse) {
        self.write(DISCOVERY, discovery);
    }

    pub fn groups(&self) -> Option<v1::RouterGroups> {
        self.read(GROUPS)
    }

    pub fn save_groups(&self, groups: &v1::RouterGroups) {
        self.write(GROUPS, groups);
    }

    pub fn route(&self, table: &str) -> Option<v1::TableRoute> {
        self.read(format!("{ROUTE_PREFIX}{table}").as_bytes())
    }

    /// Most clients have no cache, and a route may have a thousand shards: it is made only where it is kept.
    pub fn save_route(&self, route: impl FnOnce() -> v1::TableRoute) {
        if self.0.is_some() {
            let route = route();
            self.write(format!("{ROUTE_PREFIX}{}", route.name).as_bytes(), &route);
        }
    }

    pub fn forget_route(&self, table: &str) {
        if let Some(db) = &self.0 {
            let _ = db.remove(format!("{ROUTE_PREFIX}{table}"));
        }
    }

    pub fn ticket(&self, owner: &str, table: &str) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(&self.0.as_ref()?.get(ticket_key(owner, table)).ok()??))
    }

    pub fn save_ticket(&self, owner: &str, table: &str, ticket: &[u8]) {
        if let Some(Err(error)) = self.0.as_ref().map(|db| db.insert(ticket_key(owner, table), ticket)) {
            tracing::warn!(%error, "route cache cannot be written");
        }
    }

    pub fn forget_ticket(&self, owner: &str, table: &str) {
        if let Some(db) = &self.0 {
            let _ = db.remove(ticket_key(owner, table));
        }
    }

    pub fn retain_tickets(&self, keeps: impl Fn(&[u8]) -> bool) {
        let Some(db) = &self.0 else { return };
        for (key, ticket) in db.scan_prefix(TICKET_PREFIX).map_while(Result::ok) {
            if !keeps(&ticket) {
                // Unless it was renewed meanwhile.
                let _ = db.compare_and_swap(key, Some(ticket), None::<&[u8]>);
            }
        }
    }

    pub fn trust(&self) -> Option<Vec<u8>> {
        Some(self.0.as_ref()?.get(TRUST).ok()??.to_vec())
    }

    /// Blocks until it is durable: a withdrawal must outlive a crash.
    pub fn save_trust(&self, file: &[u8]) -> std::io::Result<()> {
        let Some(db) = &self.0 else { return Ok(()) };
        db.insert(TRUST, file).and_then(|_| db.flush()).map(drop).map_err(std::io::Error::other)
    }

    fn read<M: Message + Default>(&self, key: &[u8]) -> Option<M> {
        let bytes = self.0.as_ref()?.get(key).ok()??;
        M::decode(&bytes[..]).ok()
    }

    fn write<M: Message>(&self, key: &[u8], message: &M) {
        let Some(db) = &self.0 else { return };
        if let Err(error) = db.insert(key, message.encode_to_vec()) {
            tracing::warn!(%error, "route cache cannot be written");
        }
    }
}

fn ticket_key(owner: &str, table: &str) -> String {
    format!("{TICKET_PREFIX}{owner} {table}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_was_saved_is_there_after_reopening() {
        let dir = tempfile::tempdir().expect("a temp dir");
        let cache = Cache::open(Some(dir.path())).await;
        assert!(cache.discovery().is_none());
        cache.save_discovery(&v1::DiscoverResponse { cluster_id: "c".into(), ..Default::default() });
        cache.save_route(|| v1::TableRoute { name: "t".into(), table_id: 3, ..Default::default() });
        drop(cache);
        let cache = Cache::open(Some(dir.path())).await;
        assert_eq!(cache.discovery().expect("saved").cluster_id, "c");
        assert_eq!(cache.route("t").expect("saved").table_id, 3);
        cache.forget_route("t");
        assert!(cache.route("t").is_none());
    }

    #[tokio::test]
    async fn a_directory_that_cannot_be_used_is_an_empty_cache() {
        let dir = tempfile::tempdir().expect("a temp dir");
        let file = dir.path().join("file");
        std::fs::write(&file, b"x").expect("writable");
        let cache = Cache::open(Some(&file)).await;
        cache.save_discovery(&v1::DiscoverResponse::default());
        assert!(cache.discovery().is_none());
    }
}
