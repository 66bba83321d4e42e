//! Which `undb` is measured.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::process::Command;

/// The option.
#[derive(clap::Args)]
pub struct Program {
    /// The undb binary to measure [default: the one in this program's directory, which `cargo run` builds
    /// first]
    #[arg(long, value_name = "PATH")]
    undb: Option<PathBuf>,
}

impl Program {
    /// Its whole path.
    pub fn find(&self) -> io::Result<String> {
        let path = match (&self.undb, std::env::var_os("CARGO")) {
            (Some(path), _) => path.clone(),
            (None, cargo) => {
                cargo.as_deref().map_or(Ok(()), build)?;
                std::env::current_exe()?.with_file_name("undb")
            }
        };
        let missing = |error| format!("{}: {error}; build it with 'cargo build --release'", path.display());
        let found = std::fs::canonicalize(&path).map_err(|error| io::Error::other(missing(error)))?;
        Ok(found.to_string_lossy().into_owned())
    }
}

/// Else the figures would be those of whatever was built last.
fn build(cargo: &OsStr) -> io::Result<()> {
    let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
    let mut command = Command::new(cargo);
    command.args(["build", "--package", "undb", "--profile", profile]);
    // Build scripts watch what `cargo run` says about this package, and all that depends on them would be built again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|p| name.to_string_lossy().starts_with(p))
        {
            command.env_remove(name);
        }
    }
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("building undb: {status}"))) }
}
