//! The scripts that a proxy knows and runs. Each table has its own scripts, and other proxies find them through the relay.
//!
//! Any script can be forgotten at any time. Clients expect that, and send the source again after NOSCRIPT.

use super::clock::Clock;
use crate::Failure;
use crate::bus::Bus;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use undb_script::{Limits, Pool, Quota, Script};

const CACHE_BYTES_MAX: u64 = 32 << 20;
/// What an entry takes in addition to its source.
const ENTRY_BYTES: u64 = 512;
const SHARED_PREFIX: &str = "script/";
/// SCRIPT KILL spares younger scripts, which are the ordinary traffic of other clients.
const KILLABLE_AFTER: Duration = Duration::from_secs(1);

/// The scripts of one proxy, and the threads that run them.
pub struct Scripts {
    pub(super) pool: Pool,
    pub(super) clock: Clock,
    // Leaf lock.
    cache: Mutex<Cache<Name, Arc<Script>, SourceBytes>>,
    // Leaf lock.
    tables: Mutex<HashMap<String, Arc<RunningScripts>>>,
}

/// The scripts of one table that are running on this proxy.
pub struct RunningScripts {
    pub quota: Quota,
    /// Its receivers are the scripts that can be killed.
    kill: watch::Sender<()>,
}

#[derive(PartialEq, Eq, Hash)]
struct Name {
    table: String,
    /// SCRIPT FLUSH on any proxy begins a new epoch. The scripts of earlier ones are never found again.
    epoch: u64,
    sha1: String,
}

#[derive(Clone)]
struct SourceBytes;

impl Weighter<Name, Arc<Script>> for SourceBytes {
    fn weight(&self, _: &Name, script: &Arc<Script>) -> u64 {
        ENTRY_BYTES + script.source().len() as u64
    }
}

impl Default for Scripts {
    fn default() -> Self {
        Self::new(Limits::default())
    }
}

impl Scripts {
    pub(super) fn new(limits: Limits) -> Self {
        let cache = Cache::with_weighter(CACHE_BYTES_MAX, SourceBytes);
        Self {
            pool: Pool::new(limits),
            clock: Clock::default(),
            cache: Mutex::new(cache),
            tables: Mutex::default(),
        }
    }

    /// Returns the script with this source. A new one is compiled, cached and shared.
    pub(super) async fn add(&self, bus: &Bus, source: &[u8]) -> Result<Arc<Script>, Failure> {
        match self.cached_source(bus, source) {
            Some(script) => Ok(script),
            None => self.load(bus, source).await,
        }
    }

    /// Like `add`, but also shares a script that is already cached, because the relay may have lost it.
    pub(super) async fn load(&self, bus: &Bus, source: &[u8]) -> Result<Arc<Script>, Failure> {
        let script = match self.cached_source(bus, source) {
            Some(script) => script,
            None => {
                let script = Arc::new(Script::new(source)?);
                self.pool.compile(&self.table(bus.table()).quota, script.clone()).await?;
                self.insert(bus, bus.copies_epoch(), &script);
                script
            }
        };
        bus.share(&format!("{SHARED_PREFIX}{}", script.sha1()), script.source().clone()).await;
        // A proxy that has only just connected has learnt of the current epoch in between.
        self.insert(bus, bus.copies_epoch(), &script);
        Ok(script)
    }

    /// Returns the script with this name, if this proxy or the relay has it.
    pub(super) async fn find(&self, bus: &Bus, sha1: &[u8]) -> Option<Arc<Script>> {
        let sha1 = str::from_utf8(sha1).ok().filter(|sha1| sha1.len() == 40)?.to_ascii_lowercase();
        if let Some(script) = self.cached(bus, sha1.clone()) {
            return Some(script);
        }
        let epoch = bus.copies_epoch();
        let source = bus.look_up(&format!("{SHARED_PREFIX}{sha1}")).await?;
        let script = Arc::new(Script::new(&source).ok().filter(|script| script.sha1() == sha1)?);
        self.insert(bus, epoch, &script);
        Some(script)
    }

    /// Forgets a table's scripts on the relay and on all proxies.
    pub(super) async fn flush(&self, bus: &Bus) -> Result<(), Failure> {
        bus.forget(SHARED_PREFIX).await?;
        // The scripts of the earlier epoch would otherwise stay in memory.
        self.cache.lock().retain(|name, _| name.table != bus.table());
        Ok(())
    }

    pub(super) fn table(&self, name: &str) -> Arc<RunningScripts> {
        let mut tables = self.tables.lock();
        if let Some(table) = tables.get(name) {
            return table.clone();
        }
        // One table's slow scripts leave a quarter of the threads to the other tables.
        let threads = self.pool.limits().threads;
        let table = Arc::new(RunningScripts {
            quota: Quota::new(threads - threads / 4),
            kill: watch::Sender::new(()),
        });
        tables.insert(name.to_owned(), table.clone());
        table
    }

    /// Compares the source too, so that EVAL never runs another script with the same SHA-1.
    fn cached_source(&self, bus: &Bus, source: &[u8]) -> Option<Arc<Script>> {
        let sha1 = (source.len() <= undb_script::SOURCE_BYTES_MAX).then(|| Script::sha1_of(source))?;
        self.cached(bus, sha1).filter(|script| script.source() == source)
    }

    fn cached(&self, bus: &Bus, sha1: String) -> Option<Arc<Script>> {
        let name = Name { table: bus.table().to_owned(), epoch: bus.copies_epoch(), sha1 };
        self.cache.lock().get(&name).cloned()
    }

    fn insert(&self, bus: &Bus, epoch: u64, script: &Arc<Script>) {
        let name = Name { table: bus.table().to_owned(), epoch, sha1: script.sha1().to_owned() };
        self.cache.lock().insert(name, script.clone());
    }
}

impl RunningScripts {
    /// Returns when the script that began with this call is killed.
    pub async fn killed(&self) {
        tokio::time::sleep(KILLABLE_AFTER).await;
        // The sender lives as long as `self`.
        let _ = self.kill.subscribe().changed().await;
    }

    /// Kills the slow scripts, and returns false if there are none.
    pub fn kill(&self) -> bool {
        self.kill.send(()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_proxy_finds_a_loaded_script() {
        let (bus, first, second) = (Bus::default(), Scripts::default(), Scripts::default());
        let script = first.load(&bus, b"return 1").await.expect("compiles");
        let found = second.find(&bus, script.sha1().as_bytes()).await.expect("shared");
        assert_eq!(found.source(), script.source());
        first.flush(&bus).await.expect("flushed");
        assert!(Scripts::default().find(&bus, script.sha1().as_bytes()).await.is_none());
    }
}
