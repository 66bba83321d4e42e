//! What is reported. Pure; kstatus-clean: Reconciling while something is under way, Stalled when only a
//! person can go on, Ready when all that is wanted is there.

use super::desired::Desired;
use super::observe::EXIT_DAMAGED;
use super::roll::{Member, Step};
use crate::conditions::{self, Condition};
use crate::control::MetaMember;
use crate::workload::{DATA_VOLUME, KUBELET_STALLING, Progress, Role, names};
use undb_crd::{ControlPlaneStatus, MemberStatus};
use undb_proto::v1::HealthProblem;

pub(super) const WAITING_FOR_VOLUME: &str = "WaitingForVolume";
pub(super) const GROWING_VOLUMES: &str = "GrowingVolumes";
pub(super) const WAITING_FOR_CERTIFICATE: &str = "WaitingForCertificate";
/// Waits that stop no member, and so do not excuse a missing one.
const BACKGROUND: [&str; 3] = [WAITING_FOR_VOLUME, GROWING_VOLUMES, WAITING_FOR_CERTIFICATE];

/// What a pass came to.
#[derive(Debug)]
pub struct Pass<'a> {
    /// Of the spec.
    pub generation: Option<i64>,
    pub desired: &'a Desired,
    pub cluster_id: &'a str,
    /// The members as they were seen.
    pub members: &'a [Member],
    /// Their images, by ordinal.
    pub images: Vec<Option<String>>,
    /// Ordinal of the leader, if somebody could tell.
    pub leader: Option<usize>,
    /// As the group knows them; empty: nobody can tell.
    pub group: &'a [MetaMember],
    /// What is next for the members.
    pub step: &'a Step,
    pub control: Progress,
    pub access: Progress,
    /// What keeps a Pod of a part from running: its name, a word, a sentence.
    pub trouble: Option<(String, String)>,
    /// The same of metadata that is lost, which comes first.
    pub lost: Option<(String, String)>,
    /// What else an administrator must fix: a reason and a message.
    pub blocked: Option<(String, String)>,
    /// What an upgrade of the whole database is waiting for.
    pub upgrading: Option<String>,
    /// Why the cluster is not healthy, or `None` if cluster control does not answer.
    pub problems: Option<&'a [HealthProblem]>,
    /// Whether the verdict has warnings.
    pub has_warnings: bool,
    /// Whether the operator may change anything.
    pub is_paused: bool,
    pub now_ms: u64,
}

/// The status; `before`: as it was read.
pub fn status(pass: &Pass<'_>, before: &ControlPlaneStatus) -> ControlPlaneStatus {
    let instance = &pass.desired.instance;
    let is_ready = |member: &Member| member.pod.as_ref().is_some_and(|pod| pod.is_ready);
    let addresses = pass.desired.member_addresses();
    // A member that lost its disk comes back under a new id: its number says the id at the very start only.
    let id = |ordinal: usize| {
        let known = pass.group.iter().find(|known| addresses.get(ordinal) == Some(&known.address));
        let before = || before.members.get(ordinal).map(|member| member.member_id);
        known.map(|known| known.id).or_else(before).unwrap_or(ordinal as u64 + 1)
    };
    let members = pass.members.iter().enumerate().map(|(ordinal, member)| MemberStatus {
        name: member.name.clone(),
        member_id: id(ordinal),
        ready: is_ready(member),
        leader: pass.leader == Some(ordinal),
        image: pass.images.get(ordinal).cloned().flatten(),
    });
    let ready_members = pass.members.iter().filter(|member| is_ready(member)).count();
    let mut status = ControlPlaneStatus {
        observed_generation: pass.generation,
        image: Some(pass.desired.image.clone()),
        cluster_id: Some(pass.cluster_id.into()),
        endpoint: Some(names::access_endpoint(&instance.name, &instance.namespace)),
        client_secret: Some(names::client_secret(&instance.name)),
        ready_members: u32::try_from(ready_members).unwrap_or(u32::MAX),
        members: members.collect(),
        control_ready_replicas: pass.control.ready,
        access_ready_replicas: pass.access.ready,
        // With the conditions, and what other files report.
        ..before.clone()
    };
    if missing(pass, ready_members).is_none() && *pass.step == Step::Done && !pass.is_paused {
        status.version = Some(version_of(&pass.desired.image).to_owned());
    }
    for condition in conditions_of(pass, ready_members) {
        conditions::set(&mut status.conditions, condition, pass.generation, pass.now_ms);
    }
    status
}

/// The release in an image's name: its tag, else its digest.
fn version_of(image: &str) -> &str {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    // A colon before the last slash is that of a registry's port.
    let last = name.rsplit('/').next().unwrap_or(name);
    last.split_once(':').map(|(_, tag)| tag).or(digest).unwrap_or("latest")
}

/// A member that does not come back by itself, and what a person does about it.
fn degraded(pass: &Pass<'_>, ready_members: usize) -> Condition {
    let broken = pass.members.iter().find_map(|member| {
        let pod = member.pod.as_ref().filter(|pod| !pod.is_ready && !pod.is_ending)?;
        let name = &member.name;
        if pod.exit_code == Some(EXIT_DAMAGED) {
            let what = format!("{name} cannot start: its data on volume {DATA_VOLUME}-{name} is corrupted");
            return Some(("MemberDamaged", what));
        }
        let why = pod.unschedulable.as_ref()?;
        Some((
            "MemberHasNoNode",
            format!("{name} cannot be scheduled ({why}); volume {DATA_VOLUME}-{name} may be lost"),
        ))
    });
    let Some((reason, what)) = broken else {
        let condition = super::verdict::degraded(pass.problems);
        if condition.status == conditions::Status::False && pass.has_warnings {
            return Condition::new(
                "Degraded",
                false,
                "HasWarnings",
                "`kubectl undb status` lists the warnings",
            );
        }
        return condition;
    };
    let members = pass.desired.members;
    let is_alone = ready_members + 1 >= pass.members.len();
    let help = match (members, is_alone) {
        (1, _) => {
            "It is the only member: bring its node back, or recover the metadata \
             (docs/operate/disaster-recovery.md)"
        }
        (_, true) => "It automatically gets an empty disk and a new id once the old disk is known to be lost",
        (_, false) => "It will be replaced once all other members are serving",
    };
    // Of votes that were given since, a snapshot knows nothing.
    let message = format!(
        "{what}. {ready_members} of {members} members are serving. {help}. Never restore its volume \
         from a snapshot"
    );
    Condition::new("Degraded", true, reason, message)
}

fn conditions_of(pass: &Pass<'_>, ready_members: usize) -> [Condition; 4] {
    let missing = missing(pass, ready_members);
    let trouble = pass.trouble.as_ref().filter(|(word, _)| KUBELET_STALLING.contains(&word.as_str()));
    let trouble = pass.lost.as_ref().or(trouble).or(pass.blocked.as_ref());
    let serves =
        ready_members > pass.desired.members as usize / 2 && pass.control.ready > 0 && pass.access.ready > 0;
    let is_done = missing.is_none() && *pass.step == Step::Done;
    let (reason, message) = match (&missing, pass.step) {
        _ if pass.is_paused => {
            ("ReconcilePaused", "spec.paused is true, so the operator makes no changes".to_string())
        }
        (None, Step::Done) => ("Reconciled", "all members and processes are ready".into()),
        (_, Step::Wait { reason, message }) => (*reason, message.clone()),
        (_, Step::Evict { name, .. } | Step::Delete { name, .. }) => {
            ("RollingMetadata", format!("restarting {name} with the new Pod template"))
        }
        (Some(what), Step::Done) => ("Progressing", what.clone()),
    };
    let stalled = match trouble {
        Some((word, sentence)) => Condition::new("Stalled", true, word.clone(), sentence.clone()),
        None => Condition::new("Stalled", false, "NotStalled", ""),
    };
    // One that is being restarted leaves a majority: that is no loss of service.
    let is_restarting = match pass.step {
        Step::Done => false,
        Step::Wait { reason, .. } => !BACKGROUND.contains(reason),
        Step::Evict { .. } | Step::Delete { .. } => true,
    };
    let is_sound = is_done || (trouble.is_none() && (is_restarting || missing.is_none()));
    let ready = if serves && is_sound && pass.blocked.is_none() {
        Condition::new("Ready", true, if is_done { "Reconciled" } else { reason }, message.clone())
    } else {
        let (reason, message) =
            trouble.map_or((reason, message.clone()), |(word, text)| (word.as_str(), text.clone()));
        Condition::new("Ready", false, reason, message)
    };
    let goes_on = !is_done && trouble.is_none() && !pass.is_paused;
    let degraded = degraded(pass, ready_members);
    let reconciling = match &pass.upgrading {
        Some(message) if is_done && trouble.is_none() && !pass.is_paused => {
            Condition::new("Reconciling", true, "UpgradingDatabase", message.clone())
        }
        _ => Condition::new("Reconciling", goes_on, reason, message),
    };
    [ready, reconciling, stalled, degraded]
}

/// What is not there yet, in order.
fn missing(pass: &Pass<'_>, ready_members: usize) -> Option<String> {
    let members = pass.desired.members as usize;
    if ready_members < members {
        return Some(format!("{ready_members} of {members} metadata members are ready"));
    }
    let parts = [(Role::Control, pass.control), (Role::Access, pass.access)];
    let part = parts.into_iter().find(|(_, progress)| !progress.is_done)?;
    Some(format!("{} is still rolling out: {} ready", part.0.component(), part.1.ready))
}

#[cfg(test)]
mod tests {
    use super::version_of;

    #[test]
    fn the_release_is_the_tag_of_the_image() {
        assert_eq!(version_of("registry:5000/a/undb:1.2"), "1.2");
        assert_eq!(version_of("undb:1.2@sha256:ab"), "1.2");
        assert_eq!(version_of("registry:5000/undb@sha256:ab"), "sha256:ab");
        assert_eq!(version_of("registry:5000/undb"), "latest");
    }
}
