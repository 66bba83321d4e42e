//! Compares the current product with the list that each release has under `compat/`.
#![allow(dead_code, reason = "several test programs include this file, and each uses a part of it")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn compat_dir() -> PathBuf {
    let mut candidates = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|dir| dir.join("compat"));
    candidates.find(|dir| dir.join("tests/lists.rs").exists()).expect("the directory compat/")
}

/// Returns the name and directory of each release.
pub fn releases() -> Vec<(String, PathBuf)> {
    let entries = std::fs::read_dir(compat_dir()).expect("a readable directory");
    let mut releases: Vec<_> = entries
        .map(|entry| entry.expect("a directory entry"))
        .map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
        .filter(|(name, path)| path.is_dir() && name != "tests")
        .collect();
    releases.sort();
    assert!(releases.len() >= 2, "releases are missing from compat/: {releases:?}");
    releases
}

/// Returns the entries of the file `list` in the directory of a release.
pub fn entries(release_dir: &Path, list: &str) -> Vec<String> {
    let path = release_dir.join(list);
    let text = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}; see compat/README.md", path.display()));
    let entries: Vec<String> = text.lines().map(str::to_owned).collect();
    assert!(!entries.is_empty() && entries.is_sorted(), "{} must be a sorted list", path.display());
    entries
}

/// Fails unless `current` has every entry of every release's `list`. With `UNDB_NEW_RELEASE=NAME`, it first writes the
/// list of that release, but never replaces an existing one.
pub fn check(list: &str, current: &BTreeSet<String>) {
    if let Some(name) = std::env::var_os("UNDB_NEW_RELEASE") {
        let dir = compat_dir().join(name);
        std::fs::create_dir_all(&dir).expect("a directory for the release");
        if !dir.join(list).exists() {
            let text: String = current.iter().flat_map(|entry| [entry, "\n"]).collect();
            std::fs::write(dir.join(list), text).expect("a writable list");
        }
    }
    let mut missing = String::new();
    for (release, dir) in releases() {
        for entry in entries(&dir, list).into_iter().filter(|entry| !current.contains(entry)) {
            missing.push_str(&format!("  compat/{release}/{list}: {entry}\n"));
        }
    }
    assert!(
        missing.is_empty(),
        "the current build lacks what a release offered:\n{missing}\
         Restore each entry, and deprecate it if it has a successor. Do not edit the list (compat/README.md)."
    );
}
