//! What members that do not serve say of their disks, and what a person is told of it. Pure.

use super::desired::Desired;
use crate::conditions::{self, Condition, Status};
use crate::workload::{FILES_DIR, Role, names};
use undb_crd::{ControlPlaneStatus, RecoveryStatus};
use undb_proto::v1;

/// Annotation of a ControlPlane: the id of the report that a person has read and agrees with.
pub const APPROVAL: &str = "undb.io/recover";
pub(super) const CONDITION: &str = "MetadataLost";
/// Of each kind of finding: an object is small, and so is a person's patience.
const LINES_MAX: usize = 10;
const HERE: &str = "On Kubernetes, the approval annotation replaces --yes and --reason, and the operator \
    adds the other members.";

/// How it stands with the disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Disks {
    /// Metadata has a leader.
    Serve,
    /// No leader is seen, and no loss that the members could not mend among themselves.
    Unknown,
    /// Those that answer are empty; these, by ordinal, are silent and may have theirs.
    Silent(Vec<usize>),
    /// Most are empty; this one knows most.
    Kept(usize),
    /// Every member has said that its directory is empty.
    Empty,
}

/// `answers`: by ordinal. IMPORTANT: silence never counts as a loss.
pub(super) fn judge(answers: &[Option<v1::MetaStatusResponse>]) -> Disks {
    let known =
        || answers.iter().enumerate().filter_map(|(ordinal, answer)| Some((ordinal, answer.as_ref()?)));
    // Without a volume it has metadata from before the group was begun anew.
    let is_empty = |answer: &v1::MetaStatusResponse| answer.members.is_empty() && answer.volume != 0;
    let empty = known().filter(|(_, answer)| is_empty(answer)).count();
    if known().any(|(_, answer)| answer.leader_member_id != 0) {
        return Disks::Serve;
    }
    let keepers = known().filter(|(_, answer)| !is_empty(answer));
    match keepers.max_by_key(|(_, answer)| (answer.incarnation, answer.last_term, answer.last_index)) {
        Some((ordinal, _)) if empty > answers.len() / 2 => Disks::Kept(ordinal),
        None if empty > 0 && empty == answers.len() => Disks::Empty,
        None if empty > 0 => Disks::Silent((0..answers.len()).filter(|at| answers[*at].is_none()).collect()),
        Some(_) | None => Disks::Unknown,
    }
}

/// A dry run as the status shows it. `declared`: the Tables that had become tables.
pub(super) fn report(
    dry_run: Result<v1::RecoverMetaResponse, String>,
    declared: &[String],
    now_ms: u64,
) -> RecoveryStatus {
    let reported_at = Some(conditions::time(now_ms));
    let found = match dry_run {
        Ok(found) => found,
        Err(why) => return RecoveryStatus { reported_at, report: vec![why], ..RecoveryStatus::default() },
    };
    let back: std::collections::BTreeSet<&String> = found.tables.iter().collect();
    let missing: Vec<String> = (declared.iter().filter(|name| !back.contains(name)))
        .map(|name| {
            format!("no recovery source has table {name}; start its stores, or it will not be recovered")
        })
        .collect();
    let mut doubts = found.doubts;
    doubts.extend((!missing.is_empty()).then(|| format!("{} Tables will not be recovered", missing.len())));
    let mut report = some_of("MissingTable", missing);
    for kind in found.details.chunk_by(|a, b| a.kind == b.kind) {
        let line = |finding: &v1::Finding| match finding.range {
            Some(_) => format!("table {}: {}", finding.table, finding.message),
            None => finding.message.clone(),
        };
        report.extend(some_of(&kind[0].kind, kind.iter().map(line).collect()));
    }
    report.extend(found.findings.into_iter().chain([HERE.to_owned()]));
    let holes = found.details.iter().filter(|finding| finding.kind == "Hole").count();
    RecoveryStatus {
        reported_at,
        // A member that gives none could not be held to it.
        id: Some(found.report_id).filter(|id| !id.is_empty()),
        doubts,
        holes: u32::try_from(holes).unwrap_or(u32::MAX),
        report,
    }
}

fn some_of(kind: &str, mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX).len();
        lines.push(format!("and {more} more"));
    }
    lines.into_iter().map(|line| format!("{kind}: {line}")).collect()
}

/// Of a cluster that has begun; none: there is nothing to say. `status`: with this pass's report and mode.
pub(super) fn condition(disks: &Disks, desired: &Desired, status: &ControlPlaneStatus) -> Option<Condition> {
    let before = conditions::find(&status.conditions, CONDITION);
    let unknown = |message: String| Condition::new(CONDITION, Status::Unknown, "MembersSilent", message);
    let pod =
        |ordinal: &usize| format!("{}-{ordinal}", names::service_name(&desired.instance.name, Role::Meta));
    Some(match disks {
        Disks::Empty => asking(desired, status.recovery.as_ref()?),
        Disks::Kept(ordinal) => {
            let (pod, command) = (pod(ordinal), recover_in(desired, &pod(ordinal)));
            let message = format!(
                "a majority of the metadata members lost their disks, but {pod} still has its data. \
                 To recover from that member, run: {command}"
            );
            Condition::new(CONDITION, true, "MajorityLost", message)
        }
        Disks::Silent(silent) => unknown(format!(
            "the members that respond have empty disks. {} may still have metadata: start each \
             unresponsive member or, if its volume is permanently lost, delete its \
             PersistentVolumeClaim and its Pod",
            silent.iter().map(pod).collect::<Vec<_>>().join(", ")
        )),
        Disks::Unknown if before?.status == "False" => return None,
        Disks::Unknown => {
            unknown("the metadata service has no leader, but its members do not report a loss of data".into())
        }
        Disks::Serve if before.is_none() && status.recovery.is_none() => return None,
        Disks::Serve => Condition::new(CONDITION, false, "MetadataServes", afterwards(desired, status)),
    })
}

fn asking(desired: &Desired, recovery: &RecoveryStatus) -> Condition {
    const LOST: &str =
        "all metadata members lost their disks; stores keep serving, and the operator changes nothing";
    let Some(id) = &recovery.id else {
        let message = format!("{LOST}. The metadata cannot be recovered now: {}", recovery.report.join(" "));
        return Condition::new(CONDITION, true, "CannotRecover", message);
    };
    let (namespace, name) = (&desired.instance.namespace, &desired.instance.name);
    let doubts: String = recovery.doubts.iter().map(|doubt| format!(" Warning: {doubt}.")).collect();
    let message = format!(
        "{LOST}.{doubts} Read status.recovery.report. To recover the metadata as it describes, run: \
         kubectl -n {namespace} annotate --overwrite controlplane {name} {APPROVAL}={id}"
    );
    Condition::new(CONDITION, true, "AwaitsApproval", message)
}

/// What is left for a person.
fn afterwards(desired: &Desired, status: &ControlPlaneStatus) -> String {
    let mut message = "the metadata service is available".to_owned();
    let holes = status.recovery.as_ref().map_or(0, |recovery| recovery.holes);
    if let Some(leader) = status.members.iter().find(|member| member.leader).filter(|_| holes > 0) {
        message += &format!(
            ". It was recovered with {holes} missing key ranges, which return when their stores do. \
             To give up their keys instead, run: {} --accept-data-loss TABLE",
            recover_in(desired, &leader.name)
        );
    }
    if status.mode.as_deref() == Some(v1::Mode::Frozen.name()) {
        let access = names::service_name(&desired.instance.name, Role::Access);
        let ca = if desired.has_tls { format!(" --ca-file {FILES_DIR}/tls/ca.crt") } else { String::new() };
        message += &format!(
            ". The cluster is in frozen mode, as after every recovery. Check it, then resume normal \
             operation with: kubectl -n {} exec deploy/{access} -- /undb mode lively --endpoint \
             {access}:{}{ca} --token-file {FILES_DIR}/admin-token --reason WHY",
            desired.instance.namespace,
            Role::Access.port()
        );
    }
    message
}

fn recover_in(desired: &Desired, pod: &str) -> String {
    let namespace = &desired.instance.namespace;
    format!("kubectl -n {namespace} exec {pod} -- /undb meta recover --config {FILES_DIR}/config.toml")
}
