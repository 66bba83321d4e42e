//! A Go application in a Pod, which logs in with its ServiceAccount.

use super::found;
use crate::case::Failure;
use crate::harness::HarnessError;
use crate::k8s::Stage;
use crate::k8s::images::{Images, TAG, command};
use serde_json::{Value, json};

const POD: &str = "go-packages";
const ARCHIVE: &str = "target/images/go-packages.tar";
const INDEX: &str = "Package: first\nVersion: 1\n\nPackage: second\nVersion: 2\n";

/// Runs the Go example in a copy of `pod`, which has only a ServiceAccount. It may use the table `own`, and not `other`.
pub(super) async fn run(stage: &Stage, mut pod: Value, own: &str, other: &str) -> Result<(), Failure> {
    let dir = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
    let (folder, image) = (dir.path().display().to_string(), Images::new().name(POD, TAG));
    command(
        "env",
        &["CGO_ENABLED=0", "go", "build", "-C", "examples/clients/go", "-o", &folder, "./packages"],
    )
    .await?;
    command("images/pack", &[ARCHIVE, &folder, "65532", "/packages", &image]).await?;
    command("kind", &["load", "image-archive", ARCHIVE]).await?;
    // The first process waits for input that never comes, and keeps the Pod running.
    let container = &mut pod["spec"]["containers"][0];
    (container["image"], container["args"], container["stdin"]) = (image.into(), json!([own]), true.into());
    pod["metadata"]["name"] = POD.into();
    stage.restart_pod(POD, &pod).await?;
    for (table, expected) in [(own, "2 packages were written and read back"), (other, "PERMISSION_DENIED")] {
        let mut exec = stage.kube.command("kubectl");
        exec.args(["-n", &stage.kube.namespace, "exec", "-i", POD, "--", "/packages", table]);
        let ended = crate::k8s::kube::run(exec, Some(INDEX), std::time::Duration::from_secs(60)).await?;
        if !format!("{}{}", ended.out, ended.err).contains(expected) {
            return Err(found(format!(
                "the Go application said {:?} of table {table}, and not {expected:?}",
                ended.text()
            )));
        }
    }
    Ok(())
}
