//! The `undb` of the version before.

use super::CASE;
use crate::case::{Failure, say};
use crate::harness::{HarnessError, binary};
use std::path::PathBuf;
use std::process::Command;

/// Built once for each revision, beside this version's build.
pub(in crate::case) fn program(release: &str) -> Result<PathBuf, Failure> {
    if let Some(path) = std::env::var_os("UNDB_BEFORE_BIN") {
        return Ok(path.into());
    }
    let revision = std::env::var("UNDB_BEFORE_REVISION").unwrap_or_else(|_| release.into());
    let dir = binary()?.with_file_name(format!("before-{}", revision.replace('/', "-")));
    let program = dir.join("undb-before");
    if program.is_file() {
        return Ok(program);
    }
    say(CASE, format_args!("building revision {revision} in {}; that takes minutes, once", dir.display()));
    let script = r#"mkdir -p "$1/source" && git archive -o "$1/source.tar" "$0" && tar -xf "$1/source.tar" -C "$1/source" &&
        (cd "$1/source" && CARGO_PROFILE_DEV_DEBUG=0 cargo build --quiet --bin undb --target-dir target) &&
        mv "$1/source/target/debug/undb" "$1/undb-before" && rm -r "$1/source" "$1/source.tar""#;
    let built = Command::new("/bin/sh").args(["-c", script, &revision]).arg(&dir).status();
    match built.map_err(HarnessError::io("starting a shell"))?.success() {
        true => Ok(program),
        false => Err(Failure::Missing(format!(
            "revision {revision} was not built; fetch the repository's history, or name an older `undb` in UNDB_BEFORE_BIN"
        ))),
    }
}
