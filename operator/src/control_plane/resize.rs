//! Changes the number of metadata members while the group serves. Pure.
//!
//! ```text
//! more    Scale --> the new Pods wait with empty disks --> `replace` adds each to the group
//! fewer   BeginShrink --> Remove, the last member first --> Scale --> DeleteClaim --> EndShrink
//! ```
//! Afterwards the remaining Pods restart in the usual order, because their configuration lists the members.
//!
//! Invariants: a Pod stops only after its member has left the group. A removed member cannot return with its old disk,
//! so a removal that has begun is completed before the number changes again.
//!
//! The operator adds or removes one member at a time, and only while all members that stay are ready. It deletes the volume
//! claim of a removed member. The remaining members, cluster control, access and routing then restart, because their
//! configuration lists the members. Stores do not restart.

use super::desired::Desired;
use super::observe::member_name;
use super::roll::Member;
use crate::control::MetaMember;
use crate::workload::names;
use k8s_openapi::api::core::v1::PersistentVolumeClaim as Claim;
use kube::ResourceExt;
use undb_crd::{ControlPlane, ControlPlaneStatus};

pub(super) const MEMBERS_MAX: u32 = 5;

/// The next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Resize {
    /// The group cannot be asked for its members.
    AwaitGroup,
    BeginShrink(u32),
    Remove {
        name: String,
        member_id: u64,
    },
    /// Gives the StatefulSet and the configurations this number of members.
    Scale(u32),
    DeleteClaim {
        name: String,
        uid: Option<String>,
    },
    EndShrink,
}

impl Resize {
    pub fn message(&self) -> String {
        match self {
            Self::AwaitGroup => {
                "the number of metadata members changes once the control plane responds".into()
            }
            Self::BeginShrink(count) | Self::Scale(count) => {
                format!("changing the number of metadata members to {count}")
            }
            Self::Remove { name, .. } => format!("removing {name} from the metadata group"),
            Self::DeleteClaim { name, .. } => format!("deleting claim {name}, whose member was removed"),
            Self::EndShrink => "the removed metadata members have been deleted".into(),
        }
    }

    /// Records a step that only changes the status. The next pass acts on it.
    pub fn record(&self, status: &mut ControlPlaneStatus) {
        match self {
            Self::BeginShrink(count) => status.metadata_shrinking_to = Some(*count),
            Self::Scale(count) => status.metadata_replicas = Some(*count),
            Self::EndShrink => status.metadata_shrinking_to = None,
            Self::AwaitGroup | Self::Remove { .. } | Self::DeleteClaim { .. } => {}
        }
    }
}

/// The number of members that the Pods are configured for.
pub(crate) fn member_count(parent: &ControlPlane) -> u32 {
    // An earlier operator has recorded only the list.
    let listed =
        |status: &ControlPlaneStatus| u32::try_from(status.members.len()).ok().filter(|count| *count > 0);
    let recorded =
        parent.status.as_ref().and_then(|status| status.metadata_replicas.or_else(|| listed(status)));
    recorded.unwrap_or(parent.spec.metadata.replicas)
}

pub(super) fn shrinking_to(parent: &ControlPlane) -> Option<u32> {
    parent.status.as_ref()?.metadata_shrinking_to
}

/// The number of current members that stay.
pub(super) fn staying(parent: &ControlPlane, desired: &Desired) -> u32 {
    shrinking_to(parent).unwrap_or(parent.spec.metadata.replicas).min(desired.members)
}

/// `group` is empty if it is unknown. `leftovers` are the claims of ordinals that no longer have a Pod.
pub(super) fn next(
    parent: &ControlPlane,
    desired: &Desired,
    members: &[Member],
    group: &[MetaMember],
    leftovers: &[Claim],
) -> Option<Resize> {
    let (wanted, staying) = (parent.spec.metadata.replicas, staying(parent, desired));
    let in_group = |ordinal: u32| {
        let address = names::meta_address(&desired.instance.name, &desired.instance.namespace, ordinal);
        group.iter().find(|known| known.address == address)
    };
    let is_shrinking = shrinking_to(parent).is_some();
    let is_ready = |member: &Member| member.pod.as_ref().is_some_and(|pod| pod.is_ready && !pod.is_ending);
    // Restarts and replacements come first, because they may be what makes a member ready.
    if !is_shrinking && wanted == desired.members || !members.iter().take(staying as usize).all(is_ready) {
        return None;
    }
    if !(0..staying).all(|ordinal| in_group(ordinal).is_some_and(|known| !known.is_lost)) {
        return Some(Resize::AwaitGroup);
    }
    if !is_shrinking {
        return Some(if wanted > desired.members {
            Resize::Scale(wanted)
        } else {
            Resize::BeginShrink(wanted)
        });
    }
    if let Some((ordinal, known)) =
        (staying..MEMBERS_MAX).rev().find_map(|ordinal| Some((ordinal, in_group(ordinal)?)))
    {
        return Some(Resize::Remove { name: member_name(desired, ordinal), member_id: known.id });
    }
    if desired.members > staying {
        return Some(Resize::Scale(staying));
    }
    match leftovers.iter().find(|claim| claim.metadata.deletion_timestamp.is_none()) {
        Some(claim) => Some(Resize::DeleteClaim { name: claim.name_any(), uid: claim.uid() }),
        None => leftovers.is_empty().then_some(Resize::EndShrink),
    }
}
