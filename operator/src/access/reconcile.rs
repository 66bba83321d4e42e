//! One pass over one Tenant or AccessPolicy.

use crate::conditions::{self, Condition};
use crate::control::ControlApi;
use crate::control_plane::APPROVAL;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::Result;
use crate::finalizer::{self, Fate, Finalized};
use crate::read::Named;
use crate::scope::Scope;
use kube::ResourceExt;
use kube::core::object::HasStatus;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::Future;
use std::marker::PhantomData;
use std::time::Duration;
use undb_crd::ControlPlane;
use undb_spec::{ControlPlaneRef, TenantResources};

/// What is a kind's own.
pub trait Declared: Finalized + HasStatus<Status: Reported> {
    fn control_plane_ref(&self) -> Option<&ControlPlaneRef>;

    /// What else wakes it.
    fn watch(controller: Watched<Self>, _: &Scope) -> Watched<Self> {
        controller
    }

    /// Makes the control plane have it as it is written here; the answer is its condition Ready.
    fn keep(
        ctx: &Ctx,
        control: &dyn ControlApi,
        subject: &Subject<Self>,
    ) -> impl Future<Output = Result<Condition>> + Send;

    /// Returns how much of its limits the object uses, if it has any.
    fn used(
        _: &dyn ControlApi,
        _: &Subject<Self>,
    ) -> impl Future<Output = Result<Option<TenantResources>>> + Send {
        async { Ok(None) }
    }

    /// Records in the status that a generation has been applied.
    fn record(status: &mut Self::Status, generation: Option<i64>, used: Option<TenantResources>);

    /// By its name alone, so that it works without the object too.
    fn withdraw(control: &dyn ControlApi, name: &str) -> impl Future<Output = Result<()>> + Send;
}

/// The approval of a recovery that each ControlPlane had last, by its uid. The annotation stays; it is news once.
#[derive(Default)]
pub(super) struct Approvals(
    // Leaf lock.
    Mutex<HashMap<String, String>>,
);

impl Approvals {
    pub fn is_new(&self, parent: &Named<ControlPlane>) -> bool {
        let Some(id) = parent.annotations().get(APPROVAL) else { return false };
        let before = self.0.lock().insert(parent.uid().unwrap_or_default(), id.clone());
        before.as_ref() != Some(id)
    }
}

/// What a pass has found. It is empty for an object that is gone.
#[derive(Default)]
pub struct Kept {
    ready: Option<Condition>,
    used: Option<TenantResources>,
}

/// The controller of such a kind.
pub struct Declarations<K>(PhantomData<K>);

impl<K: Declared> Reconcile for Declarations<K> {
    type Kind = K;
    type Status = K::Status;
    type Desired = ();
    type Observed = Fate;
    type Plan = Fate;
    type Done = Kept;

    const CONCURRENCY: u16 = 8;
    const BUSY: Duration = Duration::from_secs(15);
    /// A pass reads five objects, and there may be thousands. Well within the hour in which a new authority must reach
    /// every Secret.
    const IDLE: Duration = Duration::from_secs(300);
    const KNOWN_BY_CONTROL_PLANE: &'static [&'static str] = &["Ready"];

    fn watch(controller: Watched<K>, scope: &Scope) -> Watched<K> {
        let (known, approvals) = (controller.store(), Approvals::default());
        // Rebuilt metadata may lack them, or have them as they once were. Woken before it is back, they try until it is.
        let recovering = move |parent: Named<ControlPlane>| {
            let all = if approvals.is_new(&parent) { known.state() } else { Vec::new() };
            let here = all.iter().filter(|object| object.namespace() == parent.namespace());
            here.map(|object| ObjectRef::from_obj(object.as_ref())).collect::<Vec<_>>()
        };
        let controller =
            controller.watches(scope.named::<ControlPlane>(), watcher::Config::default(), recovering);
        K::watch(finalizer::watch(controller, scope), scope)
    }

    fn control_plane_ref(object: &K) -> Option<Option<&ControlPlaneRef>> {
        Some(object.control_plane_ref())
    }

    fn outlives_deletion(object: &K) -> bool {
        finalizer::is_held(object)
    }

    fn resolve(_: &Subject<K>, _: &Settings) -> Result<()> {
        Ok(())
    }

    async fn observe(ctx: &Ctx, subject: &Subject<K>, _: &()) -> Result<Fate> {
        finalizer::fate(ctx, subject).await
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Fate> {
        Ok(*seen.observed)
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, fate: &Fate) -> Result<Acted<Kept>> {
        let subject = seen.subject;
        if *fate == (Fate::Keep { hold: true }) {
            finalizer::hold(ctx, &subject.object).await?;
        }
        if *fate != Fate::LetGo {
            let control_plane = subject.control_plane()?.name_any();
            let control = ctx.control.connect(&subject.namespace, &control_plane).await?;
            if *fate != Fate::Delete {
                let ready = Some(K::keep(ctx, control.as_ref(), subject).await?);
                let used = K::used(control.as_ref(), subject).await?;
                return Ok(Acted::new(Kept { ready, used }));
            }
            K::withdraw(control.as_ref(), &subject.name).await?;
            tracing::info!(kind = %K::kind(&()), object = subject.name, "withdrawn");
        }
        finalizer::let_go(ctx, &subject.object).await?;
        Ok(Acted { is_gone: true, ..Acted::new(Kept::default()) })
    }

    fn status(seen: &Seen<'_, Self>, _: &Fate, acted: &Acted<Kept>, status: &mut K::Status) {
        let generation = seen.subject.object.meta().generation;
        K::record(status, generation, acted.done.used);
        let still = [
            Condition::new("Reconciling", false, "Reconciled", ""),
            Condition::new("Stalled", false, "NotStalled", ""),
        ];
        status.set_conditions(acted.done.ready.clone().into_iter().chain(still), generation, seen.now_ms);
    }

    fn is_settled(_: &Seen<'_, Self>, _: &Fate, acted: &Acted<Kept>, status: &K::Status) -> bool {
        // The use changes in the control plane, which wakes nobody.
        conditions::is_true(status.conditions(), "Ready") && acted.done.used.is_none()
    }
}
