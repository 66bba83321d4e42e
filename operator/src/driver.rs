//! What all controllers have in common, once. A kind of resource is one folder with one type that says what is
//! its own: a [`Reconcile`].
//!
//! ```text
//! watch --name--> read anew --> its ControlPlane --> resolve --> observe --> plan --> first --> act --> status
//!                  |                                              (reads)                     (writes)
//!                  '-- gone: nothing    a conflict: somebody wrote, look again    a failure: reported, then again
//! ```
//! A pass begins with nothing but a name, and all its state is in objects, leases and fences: one that is cut off
//! anywhere is gone on with by the next.
//!
//! Never: decides anything from a watch. At most a pass is left out by it, for a while.

use crate::apply;
use crate::conditions::{self, Condition};
use crate::ctx::{Ctx, Settings};
use crate::error::{Error, Result};
use crate::read::{Named, Newer, Read, control_plane, read};
use crate::scope::{self, Scope};
use crate::telemetry;
use futures::StreamExt;
use kube::core::object::HasStatus;
use kube::runtime::controller::{Action as Requeue, Config};
use kube::runtime::events::EventType;
use kube::runtime::{Controller, watcher};
use kube::{Resource, ResourceExt};
use serde::Serialize;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use undb_crd::{Condition as ApiCondition, ControlPlane};
use undb_runtime::Shutdown;
use undb_spec::ControlPlaneRef;

/// After a failure; the next pass reads everything anew.
const RETRY: Duration = Duration::from_secs(3);
/// After a refusal that only a person can mend. A change of the object wakes us at once.
const REFUSED: Duration = Duration::from_secs(30);

/// The controller of a watched kind, to add what else wakes it.
pub type Watched<K> = Controller<Named<K>>;

/// What a kind of resource is to the operator. Only `observe` and `act` read and write anything.
pub trait Reconcile: Sized + Send + Sync + 'static {
    type Kind: apply::Object + HasStatus<Status = Self::Status> + Send + Sync + 'static;
    type Status: Reported;
    /// What the spec comes to.
    type Desired: Send + Sync;
    /// What there is.
    type Observed: Send + Sync;
    /// What to do next.
    type Plan: Send + Sync;
    /// What came of it.
    type Done: Send + Sync;

    /// Objects at work at once.
    const CONCURRENCY: u16;
    /// Until the next pass while something is under way: what happens in the control plane wakes nobody.
    const BUSY: Duration;
    /// Until a pass for its own sake, since a watch may be silent.
    const IDLE: Duration;
    /// What nobody can tell while the control plane does not answer.
    const KNOWN_BY_CONTROL_PLANE: &'static [&'static str] = &[];
    /// What time alone makes false: it does not stay True while passes fail, which they may for days.
    const EXPIRING: &'static [&'static str] = &[];

    /// What else wakes it, beside a change of the object itself.
    fn watch(controller: Watched<Self::Kind>, scope: &Scope) -> Watched<Self::Kind>;

    /// Which ControlPlane its spec names. `None`: it has none.
    fn control_plane_ref(_: &Self::Kind) -> Option<Option<&ControlPlaneRef>> {
        None
    }

    /// Where to find that ControlPlane. Only a kind that may name another namespace overrides this.
    fn control_plane_address(object: &Self::Kind) -> Option<ControlPlaneAddress<'_>> {
        let name = Self::control_plane_ref(object)?.map(|named| named.name.as_str());
        Some(ControlPlaneAddress { namespace: None, name })
    }

    /// Whether objects of this kind are also watched outside the operator's namespaces.
    fn is_watched_everywhere(_: &Settings) -> bool {
        false
    }

    /// Returns when to look again at an object that this operator sees but does not manage.
    fn unmanaged(_: &Ctx, _: &Named<Self::Kind>) -> impl Future<Output = Result<Option<Requeue>>> + Send {
        async { Ok(None) }
    }

    /// Whether there is something to do for an object that is being deleted: where it has a finalizer of ours.
    fn outlives_deletion(_: &Self::Kind) -> bool {
        false
    }

    /// Instead of the pass over such an object, where that needs a valid spec or a ControlPlane: when to look again.
    fn leave(_: &Ctx, _: &Subject<Self::Kind>) -> impl Future<Output = Result<Option<Duration>>> + Send {
        async { Ok(None) }
    }

    /// When to look again, if it is known without the API server that a pass would change nothing.
    fn unchanged(_: &Ctx, _: &Named<Self::Kind>) -> impl Future<Output = Option<Duration>> + Send {
        async { None }
    }

    /// Fills in the choices that a lost status had recorded, from the children of a former object with this name.
    /// Without them, `resolve` would choose again and restart the Pods that are being adopted.
    fn inherit(_: &Ctx, _: &mut Subject<Self::Kind>) -> impl Future<Output = Result<()>> + Send {
        async { Ok(()) }
    }

    fn resolve(subject: &Subject<Self::Kind>, settings: &Settings) -> Result<Self::Desired>;

    fn observe(
        ctx: &Ctx,
        subject: &Subject<Self::Kind>,
        desired: &Self::Desired,
    ) -> impl Future<Output = Result<Self::Observed>> + Send;

    fn plan(pass: &Seen<'_, Self>) -> Result<Self::Plan>;

    /// What must stand in the status before anything is done: a choice that an operator of another version would
    /// make otherwise.
    fn first(_: &Seen<'_, Self>, _: &mut Self::Status) {}

    fn act(
        ctx: &Ctx,
        pass: &Seen<'_, Self>,
        plan: &Self::Plan,
    ) -> impl Future<Output = Result<Acted<Self::Done>>> + Send;

    /// How it stands; `status` comes as it was read.
    fn status(pass: &Seen<'_, Self>, plan: &Self::Plan, acted: &Acted<Self::Done>, status: &mut Self::Status);

    /// Whether nothing is under way.
    fn is_settled(
        pass: &Seen<'_, Self>,
        plan: &Self::Plan,
        acted: &Acted<Self::Done>,
        status: &Self::Status,
    ) -> bool;

    /// What has changed between the status that was read and this one. The driver publishes it.
    fn events(_: &Seen<'_, Self>, _: &Self::Status) -> Vec<Event> {
        Vec::new()
    }

    /// Sets the gauges, in this process's memory, that follow from the status.
    fn measure(_: &Seen<'_, Self>, _: &Self::Status) {}
}

/// The ControlPlane that an object refers to.
#[derive(Clone, Copy, Debug)]
pub struct ControlPlaneAddress<'a> {
    /// Default: the namespace of the object.
    pub namespace: Option<&'a str>,
    /// Default: the oldest ControlPlane in the namespace.
    pub name: Option<&'a str>,
}

/// A Kubernetes event about the object of a pass.
#[derive(Debug)]
pub struct Event {
    type_: EventType,
    reason: String,
    note: String,
}

impl Event {
    pub fn normal(reason: &str, note: impl Into<String>) -> Self {
        Self { type_: EventType::Normal, reason: reason.into(), note: note.into() }
    }

    pub fn warning(reason: &str, note: impl Into<String>) -> Self {
        Self { type_: EventType::Warning, reason: reason.into(), note: note.into() }
    }

    /// A warning with the cause, if the object has just become Stalled or is now Stalled for another reason.
    pub fn stalled<S: Reported>(before: Option<&S>, now: &S) -> Option<Self> {
        let cause = |status: &S| {
            let stalled = conditions::find(status.conditions(), "Stalled").filter(|c| c.status == "True")?;
            Some((stalled.reason.clone(), stalled.message.clone()))
        };
        let (reason, message) = cause(now)?;
        before
            .and_then(cause)
            .is_none_or(|(known, _)| known != reason)
            .then(|| Self::warning(&reason, message))
    }
}

/// An object, with what it refers to.
#[derive(Clone, Debug)]
pub struct Subject<K> {
    pub object: K,
    pub namespace: String,
    pub name: String,
    /// Fields of a newer version.
    pub newer: Newer,
    /// Of an object that is being deleted it may be gone.
    pub control_plane: Option<ControlPlane>,
}

impl<K> Subject<K> {
    /// The ControlPlane of an object that has one.
    pub fn control_plane(&self) -> Result<&ControlPlane> {
        self.control_plane.as_ref().ok_or_else(|| crate::read::no_control_plane(&self.namespace, "undb"))
    }
}

/// What a pass knows before it decides.
pub struct Seen<'a, R: Reconcile> {
    pub subject: &'a Subject<R::Kind>,
    pub desired: &'a R::Desired,
    pub observed: &'a R::Observed,
    pub settings: &'a Settings,
    pub now_ms: u64,
}

/// What a pass has done.
#[derive(Debug)]
pub struct Acted<D> {
    pub done: D,
    /// What failed after something was done: it is reported together with that.
    pub failure: Option<Error>,
    /// The object is gone, or about to be: there is no status to write.
    pub is_gone: bool,
}

impl<D> Acted<D> {
    pub fn new(done: D) -> Self {
        Self { done, failure: None, is_gone: false }
    }
}

/// What every status has.
pub trait Reported: Clone + Default + PartialEq + Serialize + Send + Sync {
    fn conditions(&self) -> &[ApiCondition];
    fn conditions_mut(&mut self) -> &mut Vec<ApiCondition>;
    fn set_observed_generation(&mut self, generation: Option<i64>);

    /// Conditions of other types stay as they are.
    fn set_conditions(
        &mut self,
        conditions: impl IntoIterator<Item = Condition>,
        generation: Option<i64>,
        now_ms: u64,
    ) {
        self.set_observed_generation(generation);
        for condition in conditions {
            conditions::set(self.conditions_mut(), condition, generation, now_ms);
        }
    }
}

macro_rules! reported {
    ($($status:ty),*) => {$(
        impl Reported for $status {
            fn conditions(&self) -> &[ApiCondition] {
                &self.conditions
            }
            fn conditions_mut(&mut self) -> &mut Vec<ApiCondition> {
                &mut self.conditions
            }
            fn set_observed_generation(&mut self, generation: Option<i64>) {
                self.observed_generation = generation;
            }
        }
    )*};
}
reported!(
    undb_crd::BackupScheduleStatus,
    undb_crd::BackupStatus,
    undb_crd::RestoreStatus,
    undb_crd::ControlPlaneStatus,
    undb_crd::DeclaredStatus,
    undb_crd::PlanStatus,
    undb_crd::RouterStatus,
    undb_crd::StoreClusterStatus,
    undb_crd::TableLinkStatus,
    undb_crd::TableMigrationStatus,
    undb_crd::TableStatus,
    undb_crd::TenantStatus
);

/// Looks after all objects of a kind until told to end.
pub async fn run<R: Reconcile>(ctx: Arc<Ctx>, shutdown: Shutdown) -> Result<()> {
    if R::is_watched_everywhere(&ctx.settings) {
        one_scope::<R>(ctx, None, shutdown).await;
    } else {
        scope::each(&ctx, |namespace| one_scope::<R>(ctx.clone(), namespace, shutdown.clone())).await;
    }
    Ok(())
}

async fn one_scope<R: Reconcile>(ctx: Arc<Ctx>, namespace: Option<String>, shutdown: Shutdown) {
    let scope = Scope::new(&ctx, namespace);
    let controller = Controller::new(scope.named::<R::Kind>(), watcher::Config::default())
        .with_config(Config::default().concurrency(R::CONCURRENCY));
    R::watch(controller, &scope)
        .graceful_shutdown_on(async move { shutdown.begun().await })
        .run(reconcile::<R>, |_, _, _| Requeue::requeue(RETRY), ctx)
        .for_each(|done| async move {
            if let Err(error) = done {
                tracing::warn!(kind = %R::Kind::kind(&()), %error, "reconciliation failed");
            }
        })
        .await;
}

/// One pass. What is given names the object only: it is read anew.
pub async fn reconcile<R: Reconcile>(named: Arc<Named<R::Kind>>, ctx: Arc<Ctx>) -> Result<Requeue> {
    let (namespace, name) = (apply::namespace(named.as_ref())?, named.name_any());
    if let Some(pause) = R::unchanged(&ctx, &named).await {
        return Ok(Requeue::requeue(pause));
    }
    if let Some(requeue) = Box::pin(R::unmanaged(&ctx, &named)).await? {
        return Ok(requeue);
    }
    let found = match Box::pin(read::<R::Kind>(&ctx, &namespace, &name)).await {
        // A newer version wrote it, and its status says so.
        Err(error) if error.needs_a_person() => return Ok(Requeue::requeue(REFUSED)),
        found => found?,
    };
    let Some(Read { object, newer }) = found else { return Ok(Requeue::await_change()) };
    if object.meta().deletion_timestamp.is_some() && !R::outlives_deletion(&object) {
        return Ok(Requeue::await_change());
    }
    let mut subject = Subject { object, namespace, name, newer, control_plane: None };
    let kind = R::Kind::kind(&());
    // Boxed, here and below: whole Kubernetes objects live in these, and stacks are small.
    let outcome = telemetry::reconcile(&kind, Box::pin(pass::<R>(&ctx, &mut subject))).await;
    match outcome {
        Ok(requeue) => Ok(requeue),
        // Somebody else wrote: look again, which is no failure.
        Err(Failed { error, .. }) if error.is_conflict() => Ok(Requeue::requeue(R::BUSY)),
        Err(Failed { error, is_reported }) => {
            if !is_reported {
                report_failure::<R>(&ctx, &subject, subject.object.status(), &error).await;
            }
            match error.needs_a_person() {
                true => Ok(Requeue::requeue(REFUSED)),
                false => Err(error),
            }
        }
    }
}

/// Why a pass did not end well.
#[derive(Debug)]
pub struct Failed {
    pub error: Error,
    /// Its status says so already, with all that was seen.
    is_reported: bool,
}

impl AsRef<Error> for Failed {
    fn as_ref(&self) -> &Error {
        &self.error
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self { error, is_reported: false }
    }
}

async fn pass<R: Reconcile>(ctx: &Ctx, subject: &mut Subject<R::Kind>) -> Result<Requeue, Failed> {
    if let Some(address) = R::control_plane_address(&subject.object) {
        let found = control_plane(ctx, address.namespace.unwrap_or(&subject.namespace), address.name).await;
        subject.control_plane = match found {
            // One that goes needs nothing of it.
            Err(Error::Missing { .. }) if subject.object.meta().deletion_timestamp.is_some() => None,
            found => Some(found?),
        };
    }
    if subject.object.meta().deletion_timestamp.is_none() {
        Box::pin(R::inherit(ctx, subject)).await?;
    }
    let subject = &*subject;
    if subject.object.meta().deletion_timestamp.is_some()
        && let Some(pause) = Box::pin(R::leave(ctx, subject)).await?
    {
        return Ok(Requeue::requeue(pause));
    }
    let desired = R::resolve(subject, &ctx.settings)?;
    let observed = Box::pin(R::observe(ctx, subject, &desired)).await?;
    let (settings, now_ms) = (&ctx.settings, ctx.clock.now_ms());
    let seen = Seen::<R> { subject, desired: &desired, observed: &observed, settings, now_ms };
    let plan = R::plan(&seen)?;

    let read = subject.object.status();
    let mut first = read.cloned().unwrap_or_default();
    R::first(&seen, &mut first);
    if read.cloned().unwrap_or_default() != first {
        apply::patch_status(ctx, &subject.object, read, &first).await?;
    }

    let acted = match Box::pin(R::act(ctx, &seen, &plan)).await {
        // IMPORTANT: on top of what was written first. What failed may have been done all the same.
        Err(error) if !error.is_conflict() => {
            report_failure::<R>(ctx, subject, Some(&first), &error).await;
            return Err(Failed { error, is_reported: true });
        }
        acted => acted?,
    };
    if acted.is_gone {
        return Ok(Requeue::await_change());
    }
    let mut status = first;
    R::status(&seen, &plan, &acted, &mut status);
    match apply::patch_status(ctx, &subject.object, read, &status).await {
        // It went, or came anew, while its status was made.
        Err(error) if error.is_not_found() || error.is_conflict() => {}
        written => written.map(|_| ())?,
    }
    for event in R::events(&seen, &status) {
        ctx.event(&subject.object, event.type_, &event.reason, event.note).await;
    }
    R::measure(&seen, &status);
    let is_settled = R::is_settled(&seen, &plan, &acted, &status);
    match acted.failure {
        Some(error) if !error.is_too_many_requests() => Err(Failed { error, is_reported: true }),
        _ => Ok(Requeue::requeue(if is_settled { R::IDLE } else { R::BUSY })),
    }
}

/// A pass that could not even look says so in the conditions; what was seen before stays.
async fn report_failure<R: Reconcile>(
    ctx: &Ctx,
    subject: &Subject<R::Kind>,
    read: Option<&R::Status>,
    error: &Error,
) {
    let before = read.cloned().unwrap_or_default();
    let mut status = before.clone();
    let mut condition = conditions::failure(error, R::KNOWN_BY_CONTROL_PLANE);
    let may_last = error.needs_a_person() || error.is_unreachable() || matches!(error, Error::Missing { .. });
    for &type_ in R::EXPIRING {
        if may_last && conditions::is_true(before.conditions(), type_) {
            let unknown = conditions::Status::Unknown;
            condition.push(Condition::new(type_, unknown, error.reason(), error.to_string()));
        }
    }
    status.set_conditions(condition, subject.object.meta().generation, ctx.clock.now_ms());
    let message =
        |status: &R::Status| conditions::find(status.conditions(), "Stalled").map(|c| c.message.clone());
    if error.needs_a_person() && message(&status) != message(&before) {
        ctx.event(&subject.object, EventType::Warning, error.reason(), error.to_string()).await;
    }
    if let Err(error) = apply::patch_status(ctx, &subject.object, read, &status).await {
        tracing::debug!(%error, "status not written");
    }
}
