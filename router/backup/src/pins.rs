//! Empty files that keep a backup from being pruned while it is being restored.
//!
//! ```text
//! restores/BACKUP/CLUSTER/NAME.preparing     the restore verifies the backup, and has marked no table yet
//! restores/BACKUP/CLUSTER/NAME.filling       tables of the cluster are marked with the backup
//! ```
//! A restore writes its pin and then looks whether the backup is deleted. A prune marks the backup and then looks for pins. So one
//! of them sees the other.
//!
//! The marks of the tables are the truth, but a prune has no cluster. Every backup and restore therefore brings the pins of its
//! cluster up to date, which also covers a restore that was abandoned or that could not write to the location.
//!
//! If the location is read-only, the restore prints a warning, and the cluster's next backup to that location writes the pin.
//! After a restore is abandoned, the cluster's next backup or restore in that location removes the pin, unless it uses a
//! user's token. The pin of a restore that was killed during verification stays for seven days.

use crate::format::is_id;
use crate::table_state::TableState;
use crate::{Place, Result, catalog};
use futures::TryStreamExt;
use futures::future::LocalBoxFuture;
use object_store::ObjectMeta;
use object_store::path::Path;
use std::collections::BTreeSet;
use undb_runtime::Clock;
use undb_sdk::Client;

pub(crate) const FOLDER: &str = "restores";
const PREPARING: &str = "preparing";
const FILLING: &str = "filling";
/// A restore that has marked no table after this long counts as abandoned.
const PREPARING_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// The pin of one restore. A repeated restore of the same tables has the same pin.
pub(crate) struct RestorePin {
    pub preparing: Path,
    pub filling: Path,
}

impl RestorePin {
    pub fn new(backup: &str, cluster_id: &str, tables: &[&str]) -> Self {
        let name = xxhash_rust::xxh3::xxh3_64(tables.join("/").as_bytes());
        let path = |stage| Path::from_iter([FOLDER, backup, cluster_id, &format!("{name:016x}.{stage}")]);
        Self { preparing: path(PREPARING), filling: path(FILLING) }
    }
}

/// A pin as a listing shows it.
pub(crate) struct PinFile {
    pub backup: String,
    pub cluster_id: String,
    pub file: ObjectMeta,
}

pub(crate) async fn list(place: &Place) -> Result<Vec<PinFile>> {
    let parse = |file: ObjectMeta| match file.location.as_ref().split('/').collect::<Vec<_>>()[..] {
        [_, backup, cluster_id, _] if is_id(backup) => {
            Some(PinFile { backup: backup.into(), cluster_id: cluster_id.into(), file })
        }
        _ => None,
    };
    let files: Vec<ObjectMeta> = place.files(&Path::from(FOLDER)).try_collect().await?;
    Ok(files.into_iter().filter_map(parse).collect())
}

/// Returns the ids of the backups that unfinished restores need.
pub async fn pinned(place: &Place) -> Result<BTreeSet<String>> {
    Ok(list(place).await?.into_iter().map(|pin| pin.backup).collect())
}

/// Abandons every restore of these backups, so that they can be deleted.
pub async fn unpin(place: &Place, ids: &[String]) -> Result<()> {
    let pins = list(place).await?.into_iter().filter(|pin| ids.contains(&pin.backup));
    place.remove(pins.map(|pin| pin.file.location).collect()).await
}

/// Pins the backups that are being restored into the client's cluster, and removes that cluster's other pins.
pub fn update_pins<'a>(client: &'a Client, place: &'a Place) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        // IMPORTANT: the pins are read first, because a restore marks its tables before it writes `filling`.
        let (cluster_id, mut pins) = (client.cluster_id(), list(place).await?);
        pins.retain(|pin| pin.cluster_id == cluster_id);
        let tables = TableState::list(client).await?;
        let restoring: BTreeSet<&str> = tables.iter().filter_map(TableState::restoring).collect();
        let is_filling = |pin: &PinFile| pin.file.location.extension() == Some(FILLING);
        for id in restoring.iter().filter(|id| is_id(id)) {
            if !pins.iter().any(|pin| pin.backup == *id && is_filling(pin))
                && catalog::is_alive(place, id).await?
            {
                place.mark(&RestorePin::new(id, &cluster_id, &[]).filling).await?;
            }
        }
        // A user does not see every table, and a table in rebuilt metadata does not name its backup.
        if client.is_user() || restoring.iter().any(|id| !is_id(id)) {
            return Ok(());
        }
        let oldest_ms = Clock::real().now_ms().saturating_sub(PREPARING_MS_MAX);
        let is_old = |pin: &PinFile| pin.file.last_modified.timestamp_millis() < oldest_ms as i64;
        pins.retain(|pin| !restoring.contains(pin.backup.as_str()) && (is_filling(pin) || is_old(pin)));
        place.remove(pins.into_iter().map(|pin| pin.file.location).collect()).await
    })
}
