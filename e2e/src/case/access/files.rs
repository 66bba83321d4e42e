//! What a process has heard is written a moment later. The control plane is not killed before that.

use super::{Failure, SHOP, Stage, until};
use crate::harness::Cluster;
use serde_json::json;
use std::path::Path;

/// A user whose name is in no file but by its withdrawal.
const WITNESS: &str = "witness-of-the-files";

/// A file that has the newest withdrawal has all that came before it; a proxy's cache has its tickets then, too.
pub(super) async fn until_written(cluster: &Cluster, stage: &Stage) -> Result<(), Failure> {
    let token =
        stage.user("shop", WITNESS, json!([{"tables": [SHOP], "allKeys": true, "role": "read"}])).await?;
    stage.revoke(WITNESS, &token).await?;
    let (dir, stores) = (cluster.dir(), 1..=stage.stores.len());
    let mut wanted: Vec<_> = stores.map(|n| (dir.join(format!("store-{n}/trust")), WITNESS)).collect();
    wanted.extend([
        (dir.join("router-last-good.trust"), WITNESS),
        (dir.join("router-last-good"), SHOP),
        (stage.dir.join("proxy"), WITNESS),
    ]);
    until("what was heard to be written", async || {
        let lacking = wanted.iter().find(|(path, word)| !has(path, word));
        lacking.map_or(Ok(()), |(path, word)| Err(format!("no {word} in {}", path.display())))
    })
    .await
}

/// In this file, or in one below this directory.
fn has(path: &Path, word: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(below) => below.flatten().any(|entry| has(&entry.path(), word)),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(word)),
    }
}
