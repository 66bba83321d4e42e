//! Asks a control plane that serves how it is.

use super::desired::Desired;
use super::roll::Answers;
use crate::control::{ControlApi, MetaMember};
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::Result;
use std::sync::Arc;
use undb_crd::ControlPlane;
use undb_proto::v1::{HealthProblem, MetaStatusResponse, Mode};

/// What the control plane says of itself.
pub(super) struct Asked {
    pub mode: Option<Mode>,
    /// Why the cluster is not healthy.
    pub problems: Vec<HealthProblem>,
    /// The verdict's warnings. An older release, which sends no version, has none and accepts none.
    pub warnings: Option<Vec<String>>,
    pub level: Option<u32>,
    /// Why the cluster is below the level of the build of cluster control, if it is or if that is unknown.
    pub level_pending: Option<String>,
    /// What the leader of metadata says.
    pub of_leader: Option<MetaStatusResponse>,
    /// For the roll; an error says why nobody can tell.
    pub answers: Result<Answers, String>,
    /// Its ordinal.
    pub leader: Option<usize>,
    /// Empty: nobody can tell.
    pub group: Vec<MetaMember>,
    pub control: Option<Arc<dyn ControlApi>>,
}

pub(super) async fn ask(ctx: &Ctx, subject: &Subject<ControlPlane>, desired: &Desired) -> Asked {
    let answers = async {
        let control = ctx.control.connect(&subject.namespace, &subject.name).await?;
        let status = control.status().await?;
        // One that has lapsed is of nobody who would ask the gate: a StoreCluster that was deleted while it rolled, a tool
        // that has ended. It could keep members from a new image for ever.
        let now_ms = ctx.clock.now_ms();
        let leases = control.list().await?.iter().filter(|lease| lease.expires_at_ms > now_ms).count();
        // One that is older does not know the question; then nobody is replaced.
        let group = control.meta_members().await.unwrap_or_default();
        Result::<_>::Ok((control, status, leases, group))
    };
    match answers.await {
        Ok((control, status, leases, group)) => {
            let level_pending = (status.level < status.level_wanted).then(|| {
                format!(
                    "the cluster level has not risen to {} yet: {}",
                    status.level_wanted,
                    status.level_holders.join("; ")
                )
            });
            let (mode, meta) = (Some(status.mode()), status.meta.unwrap_or_default());
            let leader = leader(&meta, &desired.member_addresses());
            let of_leader = (meta.member_id != 0 && meta.member_id == meta.leader_member_id).then_some(meta);
            let leases = if desired.tuning.unsafe_gate_off { 0 } else { leases };
            Asked {
                answers: Ok(Answers { leader, leases }),
                leader,
                group,
                control: Some(control),
                mode,
                problems: status.causes,
                warnings: (!status.version.is_empty()).then_some(status.warnings),
                level: Some(status.level),
                level_pending,
                of_leader,
            }
        }
        Err(error) => Asked::nobody(error.to_string()),
    }
}

impl Asked {
    pub fn nobody(why: String) -> Self {
        Self {
            level: None,
            level_pending: Some(format!("the cluster level is unknown: {why}")),
            answers: Err(why),
            leader: None,
            group: Vec::new(),
            control: None,
            mode: None,
            problems: Vec::new(),
            warnings: None,
            of_leader: None,
        }
    }
}

/// Its ordinal, by its address: ids are given anew with each disk.
fn leader(meta: &MetaStatusResponse, addresses: &[String]) -> Option<usize> {
    let address = meta.members.iter().find(|m| m.member_id == meta.leader_member_id).map(|m| &m.address);
    match address {
        Some(address) => addresses.iter().position(|known| known == address),
        None => usize::try_from(meta.leader_member_id).ok()?.checked_sub(1),
    }
}
