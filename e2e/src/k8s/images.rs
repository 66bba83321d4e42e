//! The images that the suite runs: the tree's own, the same under a second tag, and one that cannot start.
//!
//! With UNDB_E2E_IMAGE_PREFIX set nothing is built: the cluster is expected to have or to pull
//! `PREFIXundb:TAG` and the others.

use super::kube::{must, run};
use super::machine::Machines;
use crate::harness::{HarnessError, Poll, Result};
use std::fs::File;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::OnceCell;

/// What is installed.
pub const TAG: &str = "e2e";
/// The same program, for rolls.
pub const NEXT: &str = "next";
/// Its program is no program.
pub const BROKEN: &str = "broken";
/// The tag of the latest release's image.
pub const RELEASED: &str = crate::harness::LATEST_RELEASE;

const BUILD_WAIT: Duration = Duration::from_secs(3600);
/// The tree does not change while cases run one after the other.
static BROUGHT: OnceCell<()> = OnceCell::const_new();

/// Names of images.
#[derive(Clone, Debug)]
pub struct Images {
    prefix: String,
}

impl Images {
    /// As the environment says.
    pub fn new() -> Images {
        Images { prefix: std::env::var("UNDB_E2E_IMAGE_PREFIX").unwrap_or_else(|_| "localhost/".into()) }
    }

    /// An image's full name.
    pub fn name(&self, name: &str, tag: &str) -> String {
        format!("{}{name}:{tag}", self.prefix)
    }

    /// Where the images of a repository are.
    pub fn repository(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Builds what the suite needs and gives it to every node, once for all cases of this run.
    pub async fn bring(&self, machines: Option<Machines>) -> Result<()> {
        if std::env::var_os("UNDB_E2E_IMAGE_PREFIX").is_some() {
            return Ok(());
        }
        if machines.is_none() {
            return Err(HarnessError::Other(
                "images cannot be loaded into this cluster: push them to a registry and set UNDB_E2E_IMAGE_PREFIX"
                    .into(),
            ));
        }
        BROUGHT.get_or_try_init(|| self.build_and_load()).await.map(|_| ())
    }

    /// Builds the latest release once, with that release's own script, and gives it to every node.
    pub async fn bring_release(&self) -> Result<()> {
        if std::env::var_os("UNDB_E2E_IMAGE_PREFIX").is_some() {
            return Ok(());
        }
        let script = r#"set -e
            out=$PWD/target/images source=target/images/source-$0
            if [ ! -e "$out/undb-$0.tar" ]; then
                mkdir -p "$source" && git archive "$0" | tar -x -C "$source"
                env -u CARGO_TARGET_DIR "$source/images/build" --out "$out" --tag "$0" undb
                rm -r "$source"
            fi
            kind load image-archive "$out/undb-$0.tar""#;
        command("sh", &["-c", script, RELEASED]).await
    }

    async fn build_and_load(&self) -> Result<()> {
        let _lock = lock_archives().await?;
        let arguments = ["--kind", "--tag", TAG, "--tag", NEXT, "undb", "undb-operator", "undb-e2e"];
        command("images/build", &arguments).await?;
        let dir = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
        std::fs::write(dir.path().join("undb"), "this is no program\n")
            .map_err(HarnessError::io("writing a program"))?;
        let (archive, folder) = ("target/images/undb-broken.tar", dir.path().display().to_string());
        command("images/pack", &[archive, &folder, "65532", "/undb", &self.name("undb", BROKEN)]).await?;
        command("kind", &["load", "image-archive", archive]).await
    }
}

/// Keeps a run on another cluster from rewriting the programs and archives until the returned file is dropped.
async fn lock_archives() -> Result<File> {
    std::fs::create_dir_all("target/images").map_err(HarnessError::io("making a directory"))?;
    let file = File::create("target/images/lock").map_err(HarnessError::io("creating target/images/lock"))?;
    let poll = Poll::new("another run to load its images").within(BUILD_WAIT);
    while let Err(error) = file.try_lock() {
        poll.pause(error).await?;
    }
    Ok(file)
}

/// Runs a program that builds or loads an image.
pub async fn command(program: &str, args: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(args);
    must(program, args, run(command, None, BUILD_WAIT).await?).map(|_| ())
}
