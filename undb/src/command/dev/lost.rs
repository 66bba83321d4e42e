//! A directory whose stores have outlived its metadata: the way back is said before anything starts.

use super::directory::Directory;
use crate::exit::{Failure, Outcome};
use serde_json::Value;
use std::path::Path;

/// What `undb meta recover` needs to know of this process.
pub struct Member<'a> {
    pub api: &'a str,
    pub token_file: Option<&'a Path>,
    pub admin_token_file: Option<&'a Path>,
}

/// What a person is to do; none: no metadata is lost. Without the cold backup it fails, since an empty cluster would
/// begin, which the stores refuse and which stands in the way of the recovery.
pub fn way_back(directory: &Directory, member: &Member<'_>) -> Outcome<Option<String>> {
    let has = |name: &str| directory.path.join(name).exists();
    let has_store = (1..=directory.stores).any(|n| has(&format!("store-{n}/identity.json")));
    if !has_store || has("control/meta/identity.json") {
        return Ok(None);
    }
    let dir = directory.path.display();
    if !has("metadata.sqlite") {
        return Err(Failure::local(format!(
            "{dir} has stores, but neither their metadata (control/meta) nor its SQL copy \
             (metadata.sqlite). Restore one of the two, or rebuild the metadata from the stores \
             (docs/operate/disaster-recovery.md). The stores' data is untouched"
        )));
    }
    // A string of JSON is one of TOML too.
    let mut config = format!("listen = {}\n", Value::from(member.api));
    for (setting, file) in [("token_file", member.token_file), ("admin_token_file", member.admin_token_file)]
    {
        let Some(file) = file else { continue };
        let file = std::path::absolute(file).map_err(|error| Failure::file(file, &error))?;
        config.push_str(&format!("{setting} = {}\n", Value::from(file.display().to_string())));
    }
    let file = directory.path.join("recover.toml");
    std::fs::write(&file, config).map_err(|error| Failure::file(&file, &error))?;
    Ok(Some(format!(
        "{dir} has lost its metadata. Leave this process running, and rebuild it from another terminal:\n  \
         undb meta recover --config {} --yes --reason dev",
        file.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_server::meta;

    #[test]
    fn stores_without_metadata_begin_no_empty_cluster_and_are_told_the_way_back() {
        let dir = tempfile::tempdir().expect("temp dir");
        let directory = Directory::open(dir.path(), None).expect("new");
        let put = |name: &str| {
            let file = directory.path.join(name);
            std::fs::create_dir_all(file.parent().expect("in a directory")).expect("made");
            std::fs::write(file, "").expect("written");
        };
        let token = directory.path.join("token");
        let member = Member { api: "127.0.0.1:7380", token_file: Some(&token), admin_token_file: None };
        assert_eq!(way_back(&directory, &member).expect("a first start"), None);

        put("store-2/identity.json");
        let failure = way_back(&directory, &member).expect_err("there is no backup");
        assert!(failure.message.contains("docs/operate/disaster-recovery.md"), "{failure:?}");

        put("metadata.sqlite");
        let said = way_back(&directory, &member).expect("there is one").expect("a way");
        assert!(said.contains("recover.toml --yes"), "{said}");
        let file = directory.path.join("recover.toml");
        let config: meta::Config = undb_runtime::config::load(&file).expect("that of a member");
        assert_eq!(config.token_file, Some(token.clone()));

        put("control/meta/identity.json");
        assert_eq!(way_back(&directory, &member).expect("nothing is lost"), None);
    }
}
