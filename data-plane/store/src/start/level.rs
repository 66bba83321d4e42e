//! Keeps a starting store waiting until its cluster has the lowest level at which this build serves.
//!
//! IMPORTANT: replicas write the formats of that level unconditionally, and Raft messages carry no level. Only cluster control
//! can tell that no store of an older build is left.

use super::register_first;
use crate::cluster::client::Control;
use crate::common::config::Config;
use crate::common::error::StoreError;
use crate::directory::Directory;
use crate::storage::level::RecordedLevels;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1;
use undb_runtime::Shutdown;
use undb_types::{LEVEL, MIN_SERVING_LEVEL};

/// After a full stop, the level rises within this time once every process runs.
const WARN_AFTER: Duration = Duration::from_secs(15);

/// Sends heartbeats and marks the directory until that level is reached. It returns at once if the directory records the level.
pub(super) async fn await_serving_level(
    config: &Config,
    mut directory: Directory,
    control: &Control,
    address: &str,
    shutdown: &Shutdown,
) -> Result<Directory, StoreError> {
    let mut warn_at = Some(Instant::now() + WARN_AFTER);
    while directory.identity.reached_level < MIN_SERVING_LEVEL {
        let answer = control.heartbeat(heartbeat(&directory, address)?, None).await;
        if let Some(answer) = answer.ok().filter(|answer| answer.error.is_none()) {
            if let Some(raised) = RecordedLevels::of(&directory.identity).raised_by(&answer) {
                directory = record(directory, raised).await?;
            }
            // A full disk may have kept the reached level from being recorded.
            if answer.level.min(directory.identity.level) >= MIN_SERVING_LEVEL {
                break;
            }
        } else {
            // The registration waits for cluster control, and fails if this store must not join.
            directory = register_first(config, directory, control, address, false, shutdown).await?;
        }
        if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            tracing::warn!(
                "this store opens no replica until the cluster has reached level {MIN_SERVING_LEVEL}; `undb status` \
                 lists what holds the level back"
            );
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(config.heartbeat_ms)) => {}
            () = shutdown.begun() => return Err(StoreError::Stopped),
        }
    }
    Ok(directory)
}

fn heartbeat(directory: &Directory, address: &str) -> Result<v1::HeartbeatRequest, StoreError> {
    let (identity, seen) = (&directory.identity, directory.authority()?);
    Ok(v1::HeartbeatRequest {
        cluster_id: identity.cluster_id.clone(),
        store_id: identity.store_id,
        uuid: identity.uuid.clone(),
        address: address.to_owned(),
        seen_incarnation: seen.incarnation,
        seen_control_lease: seen.control_lease,
        stats: Some(v1::StoreStats { level: LEVEL, level_kept: identity.level, ..Default::default() }),
        // IMPORTANT: otherwise cluster control would take the unopened replicas for lost.
        partitions_left_out: u64::MAX,
        ..Default::default()
    })
}

/// A failure is only logged, because the next heartbeat tries again.
async fn record(mut directory: Directory, levels: RecordedLevels) -> Result<Directory, StoreError> {
    let recorded = tokio::task::spawn_blocking(move || {
        if let Err(error) = directory.keep_level(levels.kept, levels.reached) {
            tracing::warn!(%error, "failed to save the cluster level");
        }
        directory
    });
    recorded.await.map_err(|error| StoreError::Internal(error.to_string()))
}
