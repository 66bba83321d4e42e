//! compared.json: how far each shard here has been compared, so that restarts neither put that off nor begin it anew.
//!
//! It is only a hint. One that is damaged, or of another format, is replaced, and the interval begins again.

use super::message::Progress;
use crate::directory::sealed;
use crate::error::StoreError;
use crate::store::Store;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "compared.json";
const FORMAT_VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Compared {
    format_version: u32,
    shards: BTreeMap<u64, Progress>,
}

impl Store {
    pub(super) async fn load_progress(self: &Arc<Self>) {
        let store = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.read_progress()).await {
            tracing::warn!(%error, "progress of comparisons not read; they begin anew");
        }
    }

    /// For ever: writes the progress down when it has changed, and shows how old it is.
    pub(super) async fn keep_progress(self: &Arc<Self>, every: Duration) {
        let mut written = BTreeMap::new();
        loop {
            tokio::time::sleep(every).await;
            let age_ms = self.led_by_age().first().map_or(0, |(age_ms, _)| *age_ms);
            metrics::gauge!("undb_store_compared_age_seconds", "store" => self.names.label.clone())
                .set(age_ms as f64 / 1000.0);
            let shards = self.progress();
            if shards == written {
                continue;
            }
            let (store, compared) = (self.clone(), Compared { format_version: FORMAT_VERSION, shards });
            let write = move || store.write_progress(&compared).map(|()| compared.shards);
            match tokio::task::spawn_blocking(write).await {
                Ok(Ok(shards)) => written = shards,
                Ok(Err(error)) => tracing::warn!(%error, "progress of comparisons not written"),
                Err(_panicked) => {}
            }
        }
    }

    fn progress(&self) -> BTreeMap<u64, Progress> {
        let open = self.all().into_iter().filter_map(|replica| replica.serving().ok());
        open.map(|open| (open.group.id().shard.0, open.machine.witness.progress(self.clock.now_ms())))
            .collect()
    }

    fn read_progress(&self) -> Result<(), StoreError> {
        let path = self.home.dir.join(NAME);
        let bytes = match undb_vfs::read_file(&*self.home.fs, &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(StoreError::Io { path, source }),
        };
        let found = sealed::format_version(&path, &bytes)?;
        if found > FORMAT_VERSION {
            return Err(StoreError::NewerFormat { path, found, known: FORMAT_VERSION });
        }
        for (shard, progress) in sealed::decode::<Compared>(&path, &bytes)?.shards {
            if let Some(open) = self.replica(shard).and_then(|replica| replica.serving().ok()) {
                open.machine.witness.progress_or(progress);
            }
        }
        Ok(())
    }

    fn write_progress(&self, compared: &Compared) -> Result<(), StoreError> {
        let path = self.home.dir.join(NAME);
        undb_vfs::write_file_atomic(&*self.home.fs, &path, &sealed::encode(compared)?)
            .map_err(|source| StoreError::Io { path, source })
    }
}
