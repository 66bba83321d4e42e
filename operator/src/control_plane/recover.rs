//! All members of metadata have lost their disks. The operator says so, and brings it back when a person has said so.
//!
//! ```text
//! no member is ready --> each says that it is empty --> dry run: a report and its id, in the status
//!    --> a person annotates that id --> the first member rebuilds, if its report is still that one --> `replace` takes in the others
//! ```
//! The operator remembers no step: each pass sees from the members where it is. The member makes the id, of the number of its
//! empty directory and of the findings, and holds the call to it. So an annotation that stays, or comes again from Git, is
//! never that of another loss, and a call that is repeated does nothing.
//!
//! Never: lets members begin an empty cluster, fills a hole, or ends the freeze that follows.

use super::ControlPlanes;
use super::desired::Desired;
use super::loss::{self, APPROVAL, CONDITION, Disks};
use super::roll::{Member, Step};
use crate::conditions::{self, Condition};
use crate::control::MembersApi;
use crate::ctx::Ctx;
use crate::driver::{Seen, Subject};
use crate::error::{Error, Result};
use crate::read;
use crate::table::scope as table_scope;
use crate::workload::{LABEL_CONTROL_PLANE, LABEL_STORE_CLUSTER, names};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams};
use kube::runtime::events::EventType;
use std::sync::Arc;
use undb_crd::{ControlPlane, ControlPlaneStatus, RecoveryStatus, Store, Table};
use undb_proto::v1;

/// A dry run asks every store for all that it has.
const REPORT_EVERY_MS: u64 = 30_000;
const RECOVERING: &str = "Recovering";
const FAILED: &str = "RecoveryFailed";

/// What the members say themselves.
pub(super) struct Survey {
    disks: Disks,
    /// It was written down that metadata has begun: an empty disk is a lost one.
    has_begun: bool,
    members: Option<Arc<dyn MembersApi>>,
    /// Of this pass, with the request that gave it.
    report: Option<(RecoveryStatus, v1::RecoverMetaRequest)>,
}

/// Asks nobody while a member is ready. `begun`: the ConfigMap that says so, if it is there.
pub(super) async fn observe(
    ctx: &Ctx,
    subject: &Subject<ControlPlane>,
    desired: &Desired,
    members: &[Member],
    begun: Option<&ConfigMap>,
) -> Result<Survey> {
    let pods = || members.iter().filter_map(|member| member.pod.as_ref());
    let mut survey =
        Survey { disks: Disks::Unknown, has_begun: begun.is_some(), members: None, report: None };
    if pods().any(|pod| pod.is_ready) {
        return Ok(Survey { disks: Disks::Serve, ..survey });
    }
    // Without their Secrets nobody can tell, and this pass makes them.
    let runs = pods().any(|pod| pod.is_running);
    let api = if runs { ctx.control.members(&subject.namespace, &subject.name).await.ok() } else { None };
    let Some(api) = api else { return Ok(survey) };
    let addresses = desired.member_addresses();
    survey.disks = loss::judge(&futures::future::join_all(addresses.iter().map(|at| api.status(at))).await);
    if survey.is_lost() && is_report_due(&subject.object, ctx.clock.now_ms()) {
        let stores = store_addresses(ctx, subject).await?;
        let request = v1::RecoverMetaRequest { stores, ..Default::default() };
        let declared = declared_tables(ctx, subject).await?;
        let dry_run = api.recover(&rebuilder(desired), request.clone()).await;
        survey.report = Some((loss::report(dry_run, &declared, ctx.clock.now_ms()), request));
    }
    Ok(Survey { members: Some(api), ..survey })
}

/// Always the same member, so that two calls cannot make two groups.
fn rebuilder(desired: &Desired) -> String {
    names::meta_address(&desired.instance.name, &desired.instance.namespace, 0)
}

fn is_approved(parent: &ControlPlane, report: &RecoveryStatus) -> bool {
    report.id.is_some() && parent.annotations().get(APPROVAL) == report.id.as_ref()
}

fn is_report_due(parent: &ControlPlane, now_ms: u64) -> bool {
    let status = parent.status.as_ref().filter(|status| conditions::is_true(&status.conditions, CONDITION));
    let Some(last) = status.and_then(|status| status.recovery.as_ref()) else { return true };
    let is_young = |at| now_ms.abs_diff(conditions::time_ms(at)) < REPORT_EVERY_MS;
    let is_urgent = is_approved(parent, last) && status.and_then(last_failure).is_none();
    is_urgent || !last.reported_at.as_ref().is_some_and(is_young)
}

/// An approved call that has failed is made again with the next report, not with every pass.
fn last_failure(status: &ControlPlaneStatus) -> Option<Condition> {
    let failed = conditions::find(&status.conditions, CONDITION).filter(|lost| lost.reason == FAILED)?;
    Some(Condition::new(CONDITION, true, FAILED, failed.message.clone()))
}

/// Without a cold backup nobody else knows them.
async fn store_addresses(ctx: &Ctx, subject: &Subject<ControlPlane>) -> Result<Vec<String>> {
    let stores = read::named::<Store>(ctx, &subject.namespace).await?;
    let ours = stores.iter().filter(|store| store.labels().get(LABEL_CONTROL_PLANE) == Some(&subject.name));
    let addresses = ours.filter_map(|store| {
        let store_cluster = store.labels().get(LABEL_STORE_CLUSTER)?;
        Some(names::store_address(&store.name_any(), store_cluster, &subject.namespace))
    });
    Ok(addresses.collect())
}

/// Not as Tables: one that a newer version wrote must not keep metadata away.
async fn declared_tables(ctx: &Ctx, subject: &Subject<ControlPlane>) -> Result<Vec<String>> {
    let unnamed = read::control_plane(ctx, &subject.namespace, None).await?.name_any();
    let is_ours = |table: &&DynamicObject| {
        let control_plane = table.data["spec"]["controlPlaneRef"]["name"].as_str().unwrap_or(&unnamed);
        let is_wanted = table.metadata.deletion_timestamp.is_none();
        let is_here = table_scope::database_namespace(table) == subject.namespace;
        is_here && control_plane == subject.name && is_wanted && !table.data["status"]["tableId"].is_null()
    };
    let mut all =
        read::untyped::<Table>(ctx, Some(&subject.namespace)).list(&ListParams::default()).await?.items;
    all.extend(table_scope::team_tables(ctx, &subject.namespace).await?);
    Ok(all.iter().filter(is_ours).map(ResourceExt::name_any).collect())
}

impl Survey {
    pub fn is_lost(&self) -> bool {
        self.has_begun && self.disks == Disks::Empty
    }

    /// A member that lacks the `wanted` template, with another cold backup for example. Its budget would never let it go,
    /// and it has nothing to lose.
    pub fn restart(&self, members: &[Member], wanted: &str) -> Option<Step> {
        members.iter().filter(|_| self.disks == Disks::Empty).find_map(|member| {
            let pod = member.pod.as_ref().filter(|pod| pod.template_hash != wanted && !pod.is_ending)?;
            Some(Step::Delete { name: member.name.clone(), uid: pod.uid.clone() })
        })
    }

    /// The call that a person has agreed to, by a report of this very pass.
    pub fn approved(&self, parent: &ControlPlane) -> Option<v1::RecoverMetaRequest> {
        let (report, request) = self.report.as_ref().filter(|(report, _)| is_approved(parent, report))?;
        let report_id = report.id.clone()?;
        let reason = format!("an administrator annotated the ControlPlane with {APPROVAL}={report_id}");
        Some(v1::RecoverMetaRequest { confirmed: true, reason, report_id, ..request.clone() })
    }

    /// Records the report before the call, so that it survives a crash of the operator.
    pub fn note_report(&self, status: &mut ControlPlaneStatus) {
        if let Some((report, _)) = &self.report {
            status.recovery = Some(report.clone());
        }
    }

    /// The answer is what is reported of the members.
    pub async fn rebuild(
        &self,
        ctx: &Ctx,
        seen: &Seen<'_, ControlPlanes>,
        request: &v1::RecoverMetaRequest,
    ) -> Result<Step> {
        let members = self.members.as_ref();
        let members = members.ok_or_else(|| {
            Error::Fatal(
                "internal error: a recovery report exists without a connection to a metadata member".into(),
            )
        })?;
        let (reason, message) = match members.recover(&rebuilder(seen.desired), request.clone()).await {
            Ok(_) => {
                (RECOVERING, format!("the metadata was rebuilt as described in report {}", request.report_id))
            }
            Err(why) => (
                FAILED,
                format!("cannot confirm that the metadata was rebuilt; the operator will check again: {why}"),
            ),
        };
        tracing::warn!(control_plane = seen.subject.name, outcome = message, "recovery was approved");
        ctx.event(&seen.subject.object, EventType::Warning, reason, message.clone()).await;
        Ok(Step::Wait { reason, message })
    }

    /// None: there is nothing new to say.
    pub fn condition(
        &self,
        desired: &Desired,
        step: &Step,
        status: &ControlPlaneStatus,
    ) -> Option<Condition> {
        match step {
            Step::Wait { reason, message } if [RECOVERING, FAILED].contains(reason) => {
                Some(Condition::new(CONDITION, true, *reason, message.clone()))
            }
            _ if self.is_lost() && self.report.is_none() && last_failure(status).is_some() => {
                last_failure(status)
            }
            _ if self.has_begun => loss::condition(&self.disks, desired, status),
            // A person has let it begin anew.
            _ => loss::condition(&Disks::Serve, desired, status).filter(|_| self.disks == Disks::Serve),
        }
    }
}

/// Word and sentence for Stalled, if only a person can go on.
pub(super) fn stalled(lost: Option<&Condition>) -> Option<(String, String)> {
    let lost = lost.filter(|lost| lost.status == conditions::Status::True && lost.reason != RECOVERING)?;
    Some((CONDITION.into(), lost.message.clone()))
}
