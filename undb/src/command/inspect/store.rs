//! A store's directory: who it is, its replicas, its log and its engine.

use super::{Kind, damaged, engine, kind_of, log};
use crate::command::run::role::{server_failed, store_failed};
use crate::exit::{Failure, Outcome};
use crate::output::aligned;
use std::path::Path;
use std::sync::Arc;
use undb_store::directory::{Descriptor, KeyFile, decrypted_files_of, files_of};
use undb_vfs::{DeviceAccess, Fs, OsFs, is_encrypted, read_file};

/// All of it, with its tiers.
pub fn print(dir: &Path, key_file: Option<&KeyFile>, out: &mut String) -> Outcome<()> {
    let fs = &*files_of(dir, DeviceAccess::ReadOnly, key_file).map_err(store_failed)?;
    super::print_json(&OsFs::default(), &dir.join("identity.json"), out)?;
    print_replicas(fs, &dir.join("replicas"), out)?;
    for (name, print) in
        [("log", log::print as fn(&dyn Fs, &Path, &mut String) -> Outcome<()>), ("engine", engine::print)]
    {
        let path = dir.join(name);
        if path.exists() {
            out.push_str(&format!("-- {name}\n"));
            print(fs, &path, out)?;
        }
    }
    Ok(())
}

/// What reads one file of a store or a metadata member, its log or its engine. Without the key these would look damaged.
pub fn files_around(path: &Path, key_file: Option<&KeyFile>) -> Outcome<Arc<dyn Fs>> {
    let plain = OsFs::new(path);
    let mut inside = plain.list(path).unwrap_or_default().into_iter().map(|name| path.join(name));
    if !is_encrypted(&plain, path) && !inside.any(|file| is_encrypted(&plain, &file)) {
        return Ok(Arc::new(plain));
    }
    let whole = std::fs::canonicalize(path).map_err(|e| Failure::file(path, &e))?;
    match whole.ancestors().find(|dir| dir.join("identity.json").exists()) {
        Some(dir) if kind_of(dir) == Some(Kind::Meta) => {
            undb_server::meta::decrypted_files_of(dir, key_file).map_err(server_failed)
        }
        Some(dir) => decrypted_files_of(dir, key_file).map_err(store_failed),
        None => Err(Failure::invalid(format!(
            "{} is encrypted, and its keys are in its store's identity.json; specify the store's \
             directory instead",
            path.display()
        ))),
    }
}

fn print_replicas(fs: &dyn Fs, dir: &Path, out: &mut String) -> Outcome<()> {
    if !dir.exists() {
        return Ok(());
    }
    let mut rows = vec![["REPLICA", "TABLE", "STATE", "ENGINE", "START", "END"].map(String::from).to_vec()];
    let mut names = fs.list(dir).map_err(|e| Failure::file(dir, &e))?;
    names.sort();
    for name in names.iter().filter(|n| n.ends_with(".json")) {
        let path = dir.join(name);
        let bytes = read_file(fs, &path).map_err(|e| Failure::file(&path, &e))?;
        let replica: Descriptor = serde_json::from_slice(&bytes).map_err(|e| damaged(&path, e))?;
        rows.push(vec![
            replica.group().to_string(),
            replica.table_name.clone(),
            format!("{:?}", replica.state).to_lowercase(),
            replica.engine.clone(),
            replica.start.clone(),
            replica.end.clone(),
        ]);
    }
    out.push_str(&aligned(&rows));
    Ok(())
}
