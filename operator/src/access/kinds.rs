//! What a Tenant and an AccessPolicy are to the control plane.

use super::reconcile::Declared;
use super::secret;
use crate::conditions::Condition;
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::declared::{self, POLICIES, TENANTS, USERS};
use crate::driver::{Subject, Watched};
use crate::error::{Error, Result};
use crate::finalizer::Finalized;
use crate::read::Named;
use crate::scope::Scope;
use crate::workload::{FIELD_MANAGER, LABEL_MANAGED_BY};
use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use undb_crd::{AccessPolicy, DeclaredStatus, Tenant, TenantStatus};
use undb_sdk::ErrorCode;
use undb_spec::{ControlPlaneRef, Manifest, Object, TenantResources};

impl Finalized for Tenant {
    const FINALIZER: &'static str = "undb.io/tenant";
}

impl Declared for Tenant {
    fn control_plane_ref(&self) -> Option<&ControlPlaneRef> {
        self.spec.control_plane_ref.as_ref()
    }

    /// One that goes waits for its policies.
    fn watch(controller: Watched<Self>, scope: &Scope) -> Watched<Self> {
        let known = controller.store();
        let leaving = move |policy: Named<AccessPolicy>| {
            let all = if policy.metadata.deletion_timestamp.is_some() { known.state() } else { Vec::new() };
            let leaving = all.iter().filter(|tenant| {
                tenant.metadata.deletion_timestamp.is_some() && tenant.namespace() == policy.namespace()
            });
            leaving.map(|tenant| ObjectRef::from_obj(tenant.as_ref())).collect::<Vec<_>>()
        };
        controller.watches(scope.named::<AccessPolicy>(), watcher::Config::default(), leaving)
    }

    async fn keep(ctx: &Ctx, control: &dyn ControlApi, subject: &Subject<Self>) -> Result<Condition> {
        let spec = undb_spec::TenantSpec {
            tables: subject.object.spec.tables.clone(),
            namespaces: Vec::new(),
            limits: subject.object.spec.limits,
            default_quota: subject.object.spec.default_quota.clone(),
        };
        let wanted = Object::Tenant(manifest(undb_spec::Tenant::KIND, subject, spec)).to_json();
        let shown = declared::shown(control, TENANTS, &subject.name).await?;
        if !declared::is_same(&wanted, shown.as_ref()) {
            declared::apply(
                ctx,
                control,
                &subject.object,
                &wanted,
                shown.as_ref().map(|shown| &shown["spec"]),
            )
            .await?;
        }
        Ok(unwatched_namespace(ctx, &subject.object).unwrap_or_else(in_force))
    }

    async fn used(control: &dyn ControlApi, subject: &Subject<Self>) -> Result<Option<TenantResources>> {
        if subject.object.spec.limits.is_none() && subject.object.spec.default_quota.is_none() {
            return Ok(None);
        }
        let shown = declared::shown(control, TENANTS, &subject.name).await?.unwrap_or_default();
        if let Ok(used) = serde_json::from_value::<TenantResources>(shown["status"]["used"].clone()) {
            return Ok(Some(used));
        }
        // Teams may change their quotas only under limits that are in force.
        let message =
            "the database does not enforce spec.limits and spec.defaultQuota yet; finish its upgrade".into();
        Err(undb_sdk::Error::Rejected { code: ErrorCode::NotSupported, message }.into())
    }

    fn record(status: &mut TenantStatus, generation: Option<i64>, used: Option<TenantResources>) {
        (status.applied_generation, status.used) = (generation, used);
    }

    async fn withdraw(control: &dyn ControlApi, name: &str) -> Result<()> {
        declared::withdraw(control, TENANTS, name).await
    }
}

impl Finalized for AccessPolicy {
    const FINALIZER: &'static str = "undb.io/access-policy";
}

impl Declared for AccessPolicy {
    fn control_plane_ref(&self) -> Option<&ControlPlaneRef> {
        self.spec.control_plane_ref.as_ref()
    }

    async fn keep(ctx: &Ctx, control: &dyn ControlApi, subject: &Subject<Self>) -> Result<Condition> {
        let (policy, wanted) = (&subject.object, policy_json(subject));
        let control_plane = subject.control_plane()?;
        let shown = declared::shown(control, POLICIES, &subject.name).await?;
        if shown.is_none() && declared::shown(control, TENANTS, &policy.spec.tenant).await?.is_none() {
            let (name, remedy) =
                (policy.spec.tenant.clone(), "apply the Tenant, or name another one in spec.tenant".into());
            return Err(Error::Missing { what: "Tenant", name, remedy });
        }
        let tokens = secret::keep_user(control, policy).await?;
        // Before the Secret: trouble with that must not keep rights from being taken away.
        if !declared::is_same(&wanted, shown.as_ref()) {
            declared::apply(ctx, control, policy, &wanted, shown.as_ref().map(|shown| &shown["spec"]))
                .await?;
        }
        secret::keep(ctx, control, subject, &tokens).await?;
        // Such a policy is from before there was `allKeys`. It is as it was, so it is never applied, and never refused.
        if let Some(at) = policy.spec.rules.iter().position(|rule| !rule.names_its_keys()) {
            let message = format!(
                "the policy is in effect, but spec.rules[{at}] grants access to every key without \
                 saying so; set prefixes, or allKeys: true"
            );
            return Ok(Condition::new("Ready", false, "KeysNotNamed", message));
        }
        let has_accounts = policy.spec.subjects.iter().any(|one| one.service_account.is_some());
        if has_accounts && control_plane.spec.token_review.is_none() {
            let message = format!(
                "the policy is in effect, but no ServiceAccount can log in; set spec.tokenReview of \
                 ControlPlane {}",
                control_plane.name_any()
            );
            return Ok(Condition::new("Ready", false, "NoTokenReview", message));
        }
        Ok(in_force())
    }

    fn record(status: &mut DeclaredStatus, generation: Option<i64>, _: Option<TenantResources>) {
        status.applied_generation = generation;
    }

    async fn withdraw(control: &dyn ControlApi, name: &str) -> Result<()> {
        declared::withdraw(control, POLICIES, name).await?;
        let user = secret::user_of(name);
        if declared::shown(control, USERS, &user).await?.is_some() {
            declared::withdraw(control, USERS, &user).await?;
        }
        Ok(())
    }
}

fn in_force() -> Condition {
    Condition::new("Ready", true, "Reconciled", "the control plane has applied this spec")
}

/// Reports a namespace of the tenant whose Tables would never get a status.
fn unwatched_namespace(ctx: &Ctx, tenant: &Tenant) -> Option<Condition> {
    let settings = &ctx.settings;
    let namespace =
        tenant.spec.namespaces.iter().find(|name| !settings.has_teams && !settings.watches(name))?;
    let message = format!(
        "the tenant is in effect, but the operator does not watch the Tables of namespace {namespace}; \
         upgrade the chart with teams.enabled=true"
    );
    Some(Condition::new("Ready", false, "NamespaceNotWatched", message))
}

/// The holder of its Secret is one more subject.
fn policy_json(subject: &Subject<AccessPolicy>) -> String {
    let spec = subject.object.spec.clone();
    let user = spec.secret_name.map(|_| secret::user_of(&subject.name));
    let mut subjects = spec.subjects;
    subjects.extend(user.map(|user| undb_spec::Subject { user: Some(user), ..Default::default() }));
    let spec = undb_spec::AccessPolicySpec { tenant: spec.tenant, subjects, rules: spec.rules };
    Object::AccessPolicy(manifest(undb_spec::AccessPolicy::KIND, subject, spec)).to_json()
}

/// With the label by which `sweep` knows it as ours.
fn manifest<K, S>(kind: &str, subject: &Subject<K>, spec: S) -> Manifest<S> {
    let mut object = Manifest::new(kind, &subject.name, spec);
    object.metadata.labels.insert(LABEL_MANAGED_BY.into(), FIELD_MANAGER.into());
    object.newer = declared::handed_on(subject.newer.clone());
    object
}
