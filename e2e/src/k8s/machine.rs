//! What hurts a machine of a kind cluster: its death, its disk, its network, its standing still, and a single
//! process that stands still. A machine is a container of Docker that has its node's name.

use super::kube::{Kube, must, run};
use crate::harness::{HarnessError, Result};
use serde_json::Value;
use std::time::Duration;
use tokio::process::Command;

const CALL_WAIT: Duration = Duration::from_secs(120);
/// With control groups of version 1 runc may fail to stop a machine on which processes start, and lets it go on.
const PAUSE_TRIES: u32 = 5;

/// The machines of a kind cluster. Those of another cluster are nobody's to hurt.
#[derive(Clone, Copy, Debug)]
pub struct Machines;

/// A process that stands still, on some machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frozen {
    node: String,
    pid: String,
}

async fn docker(args: &[&str]) -> Result<String> {
    let mut command = Command::new("docker");
    command.args(args);
    must("docker", args, run(command, None, CALL_WAIT).await?)
}

impl Machines {
    /// By what the nodes say of themselves.
    pub fn of(nodes: &[Value]) -> Option<Machines> {
        let is_kind = |node: &Value| {
            node["spec"]["providerID"].as_str().is_some_and(|provider| provider.starts_with("kind://"))
        };
        (!nodes.is_empty() && nodes.iter().all(is_kind)).then_some(Machines)
    }

    /// The machine dies: every process on it, at once.
    pub async fn kill(self, node: &str) -> Result<()> {
        docker(&["kill", node]).await.map(|_| ())
    }

    /// It comes back with its disk.
    pub async fn start(self, node: &str) -> Result<()> {
        docker(&["start", node]).await.map(|_| ())
    }

    /// All of it stands still, as a virtual machine that is moved does.
    pub async fn pause(self, node: &str) -> Result<()> {
        for _ in 1..PAUSE_TRIES {
            if docker(&["pause", node]).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        docker(&["pause", node]).await.map(|_| ())
    }

    /// It goes on.
    pub async fn resume(self, node: &str) -> Result<()> {
        docker(&["unpause", node]).await.map(|_| ())
    }

    /// No packet leaves it or reaches it.
    pub async fn cut(self, node: &str) -> Result<()> {
        firewall(node, "-I").await
    }

    /// Its network is whole again.
    pub async fn heal(self, node: &str) -> Result<()> {
        firewall(node, "-D").await
    }

    /// Drops the packets between some addresses and the present and future Pods of a node, except those in `spared`. `change`
    /// is `-I`, or `-D` to end it.
    pub async fn separate(self, node: &str, from: &[String], spared: &[String], change: &str) -> Result<()> {
        // A rule that is inserted later takes precedence.
        let rules = from
            .iter()
            .map(|address| (address, "DROP"))
            .chain(spared.iter().map(|address| (address, "ACCEPT")));
        for (address, target) in rules {
            for end in ["-s", "-d"] {
                docker(&["exec", node, "iptables", "-w", change, "FORWARD", end, address, "-j", target])
                    .await?;
            }
        }
        Ok(())
    }

    /// What a volume held is gone. The machine must be dead: nobody may have a file open.
    pub async fn wipe(self, node: &str, directory: &str) -> Result<()> {
        let image = docker(&["inspect", "--format", "{{.Config.Image}}", node]).await?;
        let empty = r#"rm -rf "$0"/* "$0"/.[!.]*"#;
        let run = ["run", "--rm", "--network", "none", "--volumes-from", node, "--entrypoint", "sh"];
        docker(&[&run, [image.trim(), "-c", empty, directory].as_slice()].concat()).await.map(|_| ())
    }

    /// The address of the machine that runs them all, in their network.
    pub async fn host(self, node: &str) -> Result<String> {
        let gateways = "{{range .NetworkSettings.Networks}}{{.Gateway}}{{end}}";
        Ok(docker(&["inspect", "--format", gateways, node]).await?.trim().to_owned())
    }

    /// Pods reach that address, and no other, under that of their machine: the host knows no way back to a Pod. `change`:
    /// `-I`, or `-D` to end it.
    pub async fn lead_to_host(self, nodes: &[String], host: &str, change: &str) -> Result<()> {
        for node in nodes {
            docker(&[
                "exec",
                node,
                "iptables",
                "-w",
                "-t",
                "nat",
                change,
                "POSTROUTING",
                "-d",
                host,
                "-j",
                "MASQUERADE",
            ])
            .await?;
        }
        Ok(())
    }

    /// Stops the process of a Pod's first container, with SIGSTOP.
    pub async fn freeze(self, kube: &Kube, pod: &str) -> Result<Frozen> {
        let pod_json = kube.get(&["pod", pod]).await?;
        let node = pod_json["spec"]["nodeName"].as_str().unwrap_or_default().to_owned();
        let id = pod_json["status"]["containerStatuses"][0]["containerID"].as_str().unwrap_or_default();
        let id = id.rsplit('/').next().unwrap_or_default();
        let tasks = docker(&["exec", &node, "ctr", "-n", "k8s.io", "tasks", "ls"]).await?;
        let pid = pid_of(&tasks, id)
            .ok_or_else(|| HarnessError::Other(format!("{pod}: container {id:?} does not run on {node}")))?;
        docker(&["exec", &node, "kill", "-STOP", &pid]).await?;
        Ok(Frozen { node, pid })
    }
}

impl Frozen {
    /// It ends, and its container starts again.
    pub async fn kill(&self) -> Result<()> {
        docker(&["exec", &self.node, "kill", "-KILL", &self.pid]).await.map(|_| ())
    }

    /// It goes on, if it is still there.
    pub async fn thaw(&self) -> Result<()> {
        docker(&["exec", &self.node, "kill", "-CONT", &self.pid]).await.map(|_| ())
    }
}

/// Rules in the machine's own network, so that its address stays.
async fn firewall(node: &str, change: &str) -> Result<()> {
    for rule in [["INPUT", "-i"], ["OUTPUT", "-o"], ["FORWARD", "-i"], ["FORWARD", "-o"]] {
        let [chain, direction] = rule;
        docker(&["exec", node, "iptables", "-w", change, chain, direction, "eth0", "-j", "DROP"]).await?;
    }
    Ok(())
}

/// The PID of a container in the table `TASK PID STATUS`.
fn pid_of(tasks: &str, id: &str) -> Option<String> {
    let rows = tasks.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let row = rows.into_iter().find(|row| !id.is_empty() && row.first() == Some(&id))?;
    row.get(1).map(|pid| (*pid).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_process_of_a_container_is_found_in_the_table_of_tasks() {
        let tasks = "TASK    PID      STATUS\nabc     4711     RUNNING\nabcd    4712     STOPPED\n";
        assert_eq!(pid_of(tasks, "abcd").as_deref(), Some("4712"));
        assert_eq!(pid_of(tasks, "ab"), None);
        assert_eq!(pid_of(tasks, ""), None);
    }

    #[test]
    fn machines_that_nobody_may_hurt_are_recognized() {
        let kind = json!({"spec": {"providerID": "kind://docker/kind/kind-worker"}});
        let cloud = json!({"spec": {"providerID": "aws:///x"}});
        assert!(Machines::of(std::slice::from_ref(&kind)).is_some());
        assert!(Machines::of(&[kind, cloud]).is_none());
        assert!(Machines::of(&[]).is_none());
    }
}
