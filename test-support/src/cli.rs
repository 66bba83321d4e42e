//! Finds the `undb` binary, and runs its client commands.

use crate::{HarnessError, Result, must};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// Returns the binary under test: `UNDB_BIN`, or the one that Cargo built together with this program.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = ["UNDB_BIN", "CARGO_BIN_EXE_undb"].into_iter().find_map(std::env::var_os) {
        return Ok(path.into());
    }
    let own = std::env::current_exe().map_err(HarnessError::io("finding this program"))?;
    // Cargo puts test programs into `build/PACKAGE/HASH/out`, and `build` is beside the binaries.
    let build = own
        .ancestors()
        .nth(4)
        .filter(|dir| dir.ends_with("build") && own.with_file_name("").ends_with("out"));
    let path = build.unwrap_or(&own).with_file_name("undb");
    if path.is_file() {
        return Ok(path);
    }
    let path = path.display();
    Err(HarnessError::Other(format!("{path} is missing: run `cargo build --release`, or set UNDB_BIN")))
}

/// The exit code and the output of a command.
pub struct Ran {
    /// -1 if a signal ended the command.
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl Ran {
    /// Returns the standard output as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Returns true if either output stream contains `words`.
    pub fn says(&self, words: &str) -> bool {
        self.text().contains(words) || self.stderr.contains(words)
    }
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl std::fmt::Display for Ran {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "exit code {}: {}{}", self.code, self.text(), self.stderr)
    }
}

/// Returns a command for the binary under test that ignores the settings in this machine's environment.
pub fn command() -> Command {
    command_for(&must(binary()))
}

/// Like [`command`], for another build of `undb`.
pub fn command_for(program: &Path) -> Command {
    let mut command = Command::new(program);
    let connection = ["UNDB_ENDPOINT", "UNDB_TOKEN", "UNDB_TOKEN_FILE", "UNDB_CA_FILE", "UNDB_CERT_FILE"];
    let process = ["UNDB_KEY_FILE", "UNDB_LOG", "UNDB_LOG_FORMAT", "UNDB_ADMIN", "UNDB_BACKUP_KEY_FILE"];
    for name in connection.iter().chain(&process) {
        command.env_remove(name);
    }
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("OTEL_")) {
        command.env_remove(name);
    }
    command
}

/// Runs `undb` without standard input.
pub fn undb(args: &[&str]) -> Ran {
    command().args(args).stdin(Stdio::null()).output().expect("the binary runs").into()
}

/// Runs `undb` with the given standard input.
pub fn undb_fed(args: &[&str], stdin: &[u8]) -> Ran {
    let mut command = command();
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    child.stdin.take().expect("piped").write_all(stdin).expect("the binary reads");
    child.wait_with_output().expect("the binary ends").into()
}
