//! A Router with `spec.tenants` is a RouterGroup of its name in the control plane.
//!
//! ```text
//! here: its name is in the certificate -> Pods -> one routing process is ready -> finalizer -> apply
//! gone: delete the group -> its clients are sent on, within half a minute -> finalizer off -> its Pods go
//! ```
//! So no tenant is ever sent where nobody answers.

use super::build::{self, Desired};
use crate::apply::{self, api};
use crate::conditions::{self, Condition, Status};
use crate::ctx::Ctx;
use crate::declared::{self, ROUTER_GROUPS};
use crate::driver::{Reported, Subject};
use crate::error::{Error, Result};
use crate::finalizer::{self, Fate, Finalized};
use crate::workload::{Progress, Role, names};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use std::time::Duration;
use undb_crd::Router;
use undb_spec::{Object, RouterGroup, RouterGroupSpec};

const SERVED: &str = "TenantsServed";
const NO_ROUTER: &str = "NoRouter";
/// Its time says since when the group is deleted.
const SENT_ON: &str = "TenantsSentOn";
/// Within it the last client has been sent on: the default of `spreadSeconds`, and some more.
const LEAVING_MS: u64 = 35_000;

impl Finalized for Router {
    const FINALIZER: &'static str = "undb.io/router-group";
}

/// A Pod that starts before would be refused by clients until the kubelet brings it the new files.
pub(super) async fn require_certificate(ctx: &Ctx, desired: &Desired) -> Result<()> {
    let instance = &desired.instance;
    let secret = names::tls_secret(&instance.control_plane);
    let found = api::<Secret>(ctx, &instance.namespace).get_opt(&secret).await?;
    let address = names::group_endpoint(&instance.name, &instance.namespace);
    let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
    if found.is_some_and(|found| crate::certs::covers(&found, host)) {
        return Ok(());
    }
    let remedy = format!("waiting for the ControlPlane to add it to Secret {secret}");
    Err(Error::Missing { what: "a certificate for", name: host.into(), remedy })
}

/// Applies the group; the answer is the condition TenantsServed.
pub(super) async fn keep(
    ctx: &Ctx,
    subject: &Subject<Router>,
    desired: &Desired,
    routing: Progress,
) -> Result<Condition> {
    let control = ctx.control.connect(&subject.namespace, &desired.instance.control_plane).await?;
    let wanted = group_json(&subject.object, desired);
    let mut shown = declared::shown(control.as_ref(), ROUTER_GROUPS, &subject.name).await?;
    if shown.is_none() && routing.ready == 0 {
        let message = "the tenants stay on their current Router until a routing process is ready";
        return Ok(Condition::new(SERVED, false, "Progressing", message));
    }
    if finalizer::fate(ctx, subject).await? == (Fate::Keep { hold: true }) {
        finalizer::hold(ctx, &subject.object).await?;
    }
    if !declared::is_same(&wanted, shown.as_ref()) {
        declared::apply(
            ctx,
            control.as_ref(),
            &subject.object,
            &wanted,
            shown.as_ref().map(|shown| &shown["spec"]),
        )
        .await?;
        shown = declared::shown(control.as_ref(), ROUTER_GROUPS, &subject.name).await?;
    }
    let shown = shown.unwrap_or_default();
    Ok(match (shown["status"]["ready"].as_bool(), shown["status"]["reason"].as_str()) {
        (Some(true), _) => {
            Condition::new(SERVED, true, "Reconciled", "all listed tenants are routed to this Router")
        }
        (Some(false), Some(reason)) if reason.starts_with(NO_ROUTER) => {
            Condition::new(SERVED, false, NO_ROUTER, reason)
        }
        // The tenants are routed here. The condition `Ready` covers the proxies, and a Tenant may be applied later.
        (Some(false), Some(reason)) if reason.starts_with("NoProxy") || reason.starts_with("NoTenant") => {
            Condition::new(
                SERVED,
                true,
                "Reconciled",
                format!("all listed tenants are routed to this Router ({reason})"),
            )
        }
        (Some(false), Some(reason)) => Condition::new(SERVED, false, "TenantElsewhere", reason),
        _ => Condition::new(
            SERVED,
            false,
            "Progressing",
            "the control plane does not report this router group yet",
        ),
    })
}

/// The condition TenantsServed where `keep` has failed.
pub(super) fn not_kept(error: &Error) -> Condition {
    let status = if error.needs_a_person() { Status::False } else { Status::Unknown };
    Condition::new(SERVED, status, error.reason(), error.to_string())
}

/// Of a Router that is being deleted. The answer is when to look again.
pub(super) async fn leave(ctx: &Ctx, subject: &Subject<Router>) -> Result<Duration> {
    let (router, now_ms) = (&subject.object, ctx.clock.now_ms());
    if finalizer::fate(ctx, subject).await? == Fate::Delete {
        let mut status = router.status.clone().unwrap_or_default();
        let sent_on = conditions::find(&status.conditions, SENT_ON);
        let Some(since_ms) = sent_on.map(|found| conditions::time_ms(&found.last_transition_time)) else {
            let control_plane = subject.control_plane()?.name_any();
            let control = ctx.control.connect(&subject.namespace, &control_plane).await?;
            declared::withdraw(control.as_ref(), ROUTER_GROUPS, &subject.name).await?;
            let message = "the tenants are moving to the default router group; the Pods keep running for about \
                 30 seconds";
            let said = [
                Condition::new(SENT_ON, true, "Deleting", message),
                Condition::new(SERVED, false, "Deleting", message),
            ];
            status.set_conditions(said, router.metadata.generation, now_ms);
            apply::patch_status(ctx, router, router.status.as_ref(), &status).await?;
            return Ok(Duration::from_millis(LEAVING_MS));
        };
        let left_ms = LEAVING_MS.saturating_sub(now_ms.abs_diff(since_ms));
        if left_ms > 0 {
            return Ok(Duration::from_millis(left_ms));
        }
    }
    finalizer::let_go(ctx, router).await?;
    Ok(Duration::from_millis(LEAVING_MS))
}

fn group_json(router: &Router, desired: &Desired) -> String {
    let instance = &desired.instance;
    let spec = RouterGroupSpec {
        routers: vec![names::group_endpoint(&instance.name, &instance.namespace)],
        proxies: (router.spec.proxy.replicas > 0)
            .then(|| build::endpoint(desired, Role::Proxy))
            .into_iter()
            .collect(),
        tenants: router.spec.tenants.clone(),
        limits: router.spec.limits,
        grace_seconds: router.spec.grace_seconds,
        ..RouterGroupSpec::default()
    };
    Object::RouterGroup(RouterGroup::new(RouterGroup::KIND, &instance.name, spec)).to_json()
}
