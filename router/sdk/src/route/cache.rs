//! The last good routes, so that a client can start while the control plane is unavailable. Everything in the cache can be fetched
//! again, so one that cannot be opened or read counts as empty. It also has a user's tickets, and a proxy's trust record.

use super::cache_file::CacheFile;
use bytes::Bytes;
use prost::Message;
use std::path::Path;
use std::sync::Arc;
use undb_proto::v1;

const DISCOVERY: &str = "discovery";
/// Of a proxy.
const GROUPS: &str = "groups";
const ROUTE_PREFIX: &str = "route/";
const TICKET_PREFIX: &str = "ticket/";
const TRUST: &str = "trust";

/// The typed entries of a [`CacheFile`]. Without a directory, it keeps nothing.
#[derive(Clone, Debug)]
pub(crate) struct Cache(Option<Arc<CacheFile>>);

impl Cache {
    pub async fn open(dir: Option<&Path>) -> Self {
        let Some(dir) = dir else { return Self(None) };
        let opened = CacheFile::open(dir).await.inspect_err(|error| {
            tracing::warn!(%error, dir = %dir.display(), "cannot open the route cache; continuing without it");
        });
        Self(opened.ok())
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
        self.read(&format!("{ROUTE_PREFIX}{table}"))
    }

    /// Most clients have no cache, and a route may have a thousand shards: it is made only where it is kept.
    pub fn save_route(&self, route: impl FnOnce() -> v1::TableRoute) {
        if self.0.is_some() {
            let route = route();
            self.write(&format!("{ROUTE_PREFIX}{}", route.name), &route);
        }
    }

    pub fn forget_route(&self, table: &str) {
        self.set(&format!("{ROUTE_PREFIX}{table}"), None);
    }

    pub fn ticket(&self, owner: &str, table: &str) -> Option<Bytes> {
        self.0.as_ref()?.get(&ticket_key(owner, table))
    }

    pub fn save_ticket(&self, owner: &str, table: &str, ticket: &[u8]) {
        self.set(&ticket_key(owner, table), Some(Bytes::copy_from_slice(ticket)));
    }

    pub fn forget_ticket(&self, owner: &str, table: &str) {
        self.set(&ticket_key(owner, table), None);
    }

    pub fn retain_tickets(&self, keeps: impl Fn(&[u8]) -> bool) {
        if let Some(file) = &self.0 {
            file.retain(|key, value| !key.starts_with(TICKET_PREFIX) || keeps(value));
        }
    }

    pub fn trust(&self) -> Option<Vec<u8>> {
        Some(self.0.as_ref()?.get(TRUST)?.to_vec())
    }

    /// Blocks until it is durable: a withdrawal must outlive a crash.
    pub fn save_trust(&self, trust: &[u8]) -> std::io::Result<()> {
        self.set(TRUST, Some(Bytes::copy_from_slice(trust)));
        self.0.as_ref().map_or(Ok(()), |file| file.flush())
    }

    fn read<M: Message + Default>(&self, key: &str) -> Option<M> {
        M::decode(self.0.as_ref()?.get(key)?).ok()
    }

    fn write<M: Message>(&self, key: &str, message: &M) {
        if let Some(file) = &self.0 {
            file.set(key, Some(message.encode_to_vec().into()));
        }
    }

    fn set(&self, key: &str, value: Option<Bytes>) {
        if let Some(file) = &self.0 {
            file.set(key, value);
        }
    }
}

fn ticket_key(owner: &str, table: &str) -> String {
    format!("{TICKET_PREFIX}{owner} {table}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[tokio::test]
    async fn what_was_saved_is_there_after_reopening() {
        let dir = tempfile::tempdir().expect("a temp dir");
        // Neither other files, such as those of a sled database, nor a damaged cache are an error.
        for name in ["db", "conf", "routes.cache"] {
            std::fs::write(dir.path().join(name), "other contents").expect("writable");
        }
        let cache = Cache::open(Some(dir.path())).await;
        assert!(cache.discovery().is_none());
        cache.save_ticket("ada", "t", b"expired");
        cache.save_ticket("ada", "u", b"valid");
        cache.retain_tickets(|ticket| ticket == b"valid");
        cache.save_discovery(&v1::DiscoverResponse { cluster_id: "c".into(), ..Default::default() });
        cache.save_route(|| v1::TableRoute { name: "t".into(), table_id: 3, ..Default::default() });
        drop(cache);
        let cache = Cache::open(Some(dir.path())).await;
        assert_eq!(cache.discovery().expect("saved").cluster_id, "c");
        assert_eq!(cache.route("t").expect("saved").table_id, 3);
        assert_eq!((cache.ticket("ada", "t"), cache.ticket("ada", "u")), (None, Some("valid".into())));
        let mode = std::fs::metadata(dir.path().join("routes.cache")).expect("written").mode();
        assert_eq!(mode & 0o077, 0, "only its owner may read the tickets");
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
