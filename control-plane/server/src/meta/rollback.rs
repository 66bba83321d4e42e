//! A member whose disk is an older copy learns of it from the other members, and does not vote until it has been refilled.

use super::service::MetaService;
use super::spawn_keeper;
use crate::running::Shell;
use undb_raft::{Group, ReplicaOwner};
use undb_runtime::Concern;
use undb_types::GroupId;

/// Why the only member does not start with what is left of its log.
pub(super) const LOST_ALONE: &str = "part of the log is corrupted, so this member may have lost writes, and there is no \
                                     other member. To continue without those writes, stop it and delete the file \
                                     FORGOTTEN in its log directory";

impl ReplicaOwner for MetaService {
    fn replicas(&self) -> Vec<GroupId> {
        self.replica().group.iter().map(Group::id).collect()
    }

    async fn reopen(&self, id: GroupId) {
        let _no_recovery = self.0.recovers.lock().await;
        if !self.replicas().contains(&id) {
            return;
        }
        let reopening = async {
            self.0.host.close(id).await?;
            self.0.host.open(id, self.machine()).await
        };
        match reopening.await {
            Ok(group) => {
                self.begin(group.clone());
                spawn_keeper(self, &group);
            }
            Err(error) => self.0.tasks.spawn_critical("meta-reopen", std::future::ready(Err(error))),
        }
    }
}

/// Keeps a member that does not count towards the quorum from being ready, and tells the health verdict.
pub(super) fn report_losses(shell: &Shell, service: &MetaService) {
    let (ready, healthy) = (service.clone(), service.clone());
    shell.readiness.register("log", move || check_log(&ready));
    shell.concerns.watch(move || {
        check_log(&healthy)
            .err()
            .map(|why| Concern::problem("lost metadata changes", why))
            .into_iter()
            .collect()
    });
}

fn check_log(service: &MetaService) -> Result<(), String> {
    let Some(group) = service.replica().group else { return Ok(()) };
    let problem = match () {
        () if group.has_diverged() => "has committed changes that the other members have lost",
        () if group.has_forgotten() => {
            "has lost changes that it acknowledged, and waits for a leader to refill it"
        }
        () => return Ok(()),
    };
    Err(format!("this member {problem}; see docs/operate/runbooks/restored-volume.md"))
}
