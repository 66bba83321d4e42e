//! Rotates the tokens, and ends each stage as soon as every process is ready for the next, instead of after an hour.

use super::probe::{Probe, component, secret_entry};
use super::{COMPONENTS, pods};
use crate::harness::Result;
use crate::k8s::objects::CONTROL_PLANE;
use crate::k8s::{Stage, state};
use crate::load::report::wall_ms;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// Long enough for a kubelet's periodic refresh of a Secret.
const STEP_WAIT: Duration = Duration::from_secs(180);
/// A process has several readers of its token file. Each reads it again every ten seconds.
const RELOAD_WAIT: Duration = Duration::from_secs(11);

/// A token for clients and a token for administrators.
struct Pair {
    client: String,
    admin: String,
}

impl Pair {
    /// Reads the two entries whose keys begin with `prefix`.
    async fn read(stage: &Stage, prefix: &str) -> Result<Self> {
        Ok(Self {
            client: secret_entry(stage, "token", &format!("{prefix}token")).await?,
            admin: secret_entry(stage, "token", &format!("{prefix}admin-token")).await?,
        })
    }

    /// The tokens with which the process in a Pod can be called.
    fn for_pod(&self, pod: &Value) -> Vec<&str> {
        match component(pod) {
            "meta" | "control" => vec![self.admin.as_str()],
            "proxy" => vec![self.client.as_str()],
            _ => vec![self.client.as_str(), self.admin.as_str()],
        }
    }
}

/// A rotation in which both the old and the new tokens are valid.
pub(super) struct Rotation {
    old: Pair,
    new: Pair,
    /// When the files of all Pods were seen to have the new tokens first.
    switched: Instant,
}

/// Starts a rotation, and continues until callers get the new tokens.
pub(super) async fn introduce(stage: &Stage) -> Result<Rotation> {
    let old = Pair::read(stage, "").await?;
    let request = json!({"metadata": {"annotations": {"undb.io/rotate-tokens": "e2e"}}});
    stage.kube.patch("controlplane", CONTROL_PLANE, &request).await?;
    await_entry(stage, "next.since", true).await?;
    let new = Pair::read(stage, "next.").await?;
    await_processes(stage, &new, true).await?;
    end_stage(stage, "next.since").await?;
    await_entry(stage, "previous.since", true).await?;

    // A caller cannot see the order of a file's lines. A process that accepts these extra lines has the new order.
    let marker = Pair { client: "e2e-client-marker".into(), admin: "e2e-admin-marker".into() };
    let lines = Pair::read(stage, "").await?;
    let entries = json!({
        "token": format!("{}\n{}", lines.client, marker.client),
        "admin-token": format!("{}\n{}", lines.admin, marker.admin),
    });
    set_entries(stage, entries).await?;
    await_processes(stage, &marker, true).await?;
    Ok(Rotation { old, new, switched: Instant::now() })
}

impl Rotation {
    /// Ends the rotation, and checks that every process then refuses the old tokens and accepts the new ones.
    pub async fn retire(&self, stage: &Stage) -> Result<()> {
        tokio::time::sleep_until(self.switched + RELOAD_WAIT).await;
        end_stage(stage, "previous.since").await?;
        await_processes(stage, &self.old, false).await?;
        await_processes(stage, &self.new, true).await
    }
}

async fn set_entries(stage: &Stage, entries: Value) -> Result<()> {
    stage.kube.patch("secret", &format!("{CONTROL_PLANE}-token"), &json!({"stringData": entries})).await
}

/// Ends a stage by backdating its start.
async fn end_stage(stage: &Stage, since: &str) -> Result<()> {
    set_entries(stage, json!({since: "1"})).await?;
    await_entry(stage, since, false).await
}

/// Changes an annotation. The operator then reconciles a resource at once, and a kubelet refreshes a Pod's volumes.
async fn touch(stage: &Stage, objects: &[&str]) -> Result<()> {
    let annotation = format!("undb-e2e/touched={}", wall_ms());
    let mut args = vec!["annotate", "--overwrite"];
    args.extend_from_slice(objects);
    args.push(&annotation);
    stage.kube.kubectl(&args).await.map(drop)
}

/// Waits until the Secret with the tokens has an entry, or no longer has it.
async fn await_entry(stage: &Stage, entry: &str, is_present: bool) -> Result<()> {
    let is_so = || async {
        let secret = stage.kube.get(&["secret", &format!("{CONTROL_PLANE}-token")]).await?;
        if secret["data"][entry].is_string() == is_present {
            return Ok(Ok(()));
        }
        touch(stage, &["controlplane", CONTROL_PLANE]).await?;
        Ok(Err(format!("{entry} is unchanged")))
    };
    stage.kube.until("the token rotation takes its next step", STEP_WAIT, is_so).await
}

/// Waits until every process accepts the tokens, or refuses them.
async fn await_processes(stage: &Stage, tokens: &Pair, is_valid: bool) -> Result<()> {
    touch(stage, &["pods", "-l", COMPONENTS]).await?;
    let probe = Probe::new(stage).await?;
    let verb = if is_valid { "accepts" } else { "refuses" };
    for pod in pods(stage).await? {
        for token in tokens.for_pod(&pod) {
            let is_so = || async {
                let is_accepted = probe.accepts(&pod, token).await?;
                Ok(if is_accepted == is_valid { Ok(()) } else { Err("it does the opposite".to_owned()) })
            };
            stage.kube.until(&format!("{} {verb} the token", state::name(&pod)), STEP_WAIT, is_so).await?;
        }
    }
    Ok(())
}
