//! A metadata member's directory: who it is, its image, its log.

use super::{damaged, log};
use crate::command::run::role::server_failed;
use crate::exit::{Failure, Outcome};
use std::path::Path;
use undb_keys::KeyFile;
use undb_vfs::{Fs, OsFs};

/// All of it.
pub fn print(dir: &Path, key_file: Option<&KeyFile>, out: &mut String) -> Outcome<()> {
    let identity = dir.join("identity.json");
    super::print_json(&OsFs::default(), &identity, out)?;
    let fs = &*undb_server::meta::decrypted_files_of(dir, key_file).map_err(server_failed)?;
    // Since metadata was begun anew with this member its image has another name.
    let text = std::fs::read_to_string(&identity).map_err(|e| Failure::file(&identity, &e))?;
    let identity: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let image = dir.join(identity["image"].as_str().unwrap_or("image"));
    match image.exists() {
        true => print_image(fs, &image, out)?,
        false => out.push_str("no image yet: the state is in the log\n"),
    }
    out.push_str("-- log\n");
    log::print(fs, &dir.join("log"), out)
}

/// What the image holds.
pub fn print_image(fs: &dyn Fs, path: &Path, out: &mut String) -> Outcome<()> {
    let bytes = undb_vfs::read_file(fs, path).map_err(|e| Failure::file(path, &e))?;
    let file = undb_server::meta::read_image(&bytes, path).map_err(|e| damaged(path, e))?;
    let image = file.image.unwrap_or_default();
    let cluster = image.cluster.unwrap_or_default();
    out.push_str(&format!(
        "image: format {}, revision {}, cluster {}, incarnation {}\n",
        image.format_version, image.revision, cluster.cluster_id, cluster.incarnation
    ));
    for store in &image.stores {
        out.push_str(&format!(
            "  store {} {} {:?} {}\n",
            store.store_id,
            store.address,
            store.state(),
            store.uuid
        ));
    }
    for class in &image.store_clusters {
        out.push_str(&format!("  storecluster {}\n", class.name));
    }
    for table in &image.tables {
        out.push_str(&format!("  table {} {} {:?}\n", table.table_id, table.name, table.state()));
    }
    for shard in image.shards.iter().filter_map(|s| s.shard.as_ref()) {
        let stores: Vec<u64> = shard.replicas.iter().map(|r| r.store_id).collect();
        out.push_str(&format!(
            "  shard {} of table {} on stores {stores:?}\n",
            shard.shard_id, shard.table_id
        ));
    }
    Ok(())
}
