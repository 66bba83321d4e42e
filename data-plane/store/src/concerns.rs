//! Adds the store's conditions to the health verdict. See `undb_runtime::Concerns`.

use crate::store::Store;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use undb_runtime::Concern;

/// Longer than the pause after a failed step of any background work.
const FAILURE_LISTED_FOR: Duration = Duration::from_secs(120);

impl Store {
    /// Lists the conditions that can be read from the store's state.
    pub(crate) fn watch_concerns(self: &Arc<Self>) {
        let store = Arc::downgrade(self);
        self.lifecycle
            .concerns
            .watch(move || store.upgrade().map(|store| store.concerns()).unwrap_or_default());
    }

    fn concerns(&self) -> Vec<Concern> {
        let mut concerns = Vec::new();
        if self.log.is_reserve_low() {
            let message = "the disk is full and its reserve is used up, so deletes are rejected too; free space \
                           on the disk, or make it larger (docs/operate/runbooks/full-disk.md)";
            concerns.push(Concern::problem("exhausted reserve", message));
        }
        if let (Some(dir), None) = (&self.config.storage.cache, &self.home.cache) {
            let message = format!(
                "running without the cache tier, which could not be created in {}; correct storage.cache and \
                 restart the store",
                dir.display()
            );
            concerns.push(Concern::warning("cache tier", message));
        }
        concerns
    }

    /// Lists a failure of background work that is retried. A full disk has a problem of its own.
    pub(crate) fn note_failure(&self, work: &'static str, error: &dyn Display) {
        if !self.intake.disk.is_tight() {
            let message = format!("{work} failed, and is retried; check the disk if this lasts ({error})");
            self.lifecycle.concerns.note(Concern::warning(work, message), FAILURE_LISTED_FOR);
        }
    }
}
