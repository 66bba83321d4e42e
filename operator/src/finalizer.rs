//! Keeps an object until the control plane has been told that it goes, also while no operator runs.
//!
//! ```text
//! here: hold, before the control plane has it     gone: tell the control plane, then let go
//! ```
//! Never keeps anybody waiting for a control plane that goes as well: with its ControlPlane, or with the namespace.
//!
//! An operator that watches other namespaces than its own needs a cluster-wide role to remove its finalizers while a
//! namespace is being deleted, and an admission policy limits that role's writes to the listed namespaces.

use crate::apply::{self, Object, api};
use crate::ctx::Ctx;
use crate::driver::{Subject, Watched};
use crate::error::{Error, Result};
use crate::read::{self, Named};
use crate::scope::Scope;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Patch, PatchParams};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, ResourceExt};
use serde_json::json;
use undb_crd::ControlPlane;

/// A kind whose objects get a finalizer of ours.
pub trait Finalized: Object + Send + Sync + 'static {
    const FINALIZER: &'static str;
}

/// What is next for such an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is made, and kept, as it is written here. `hold`: it gets its finalizer first.
    Keep { hold: bool },
    /// The control plane is told that it goes; then its finalizer is taken off.
    Delete,
    /// There is no control plane to be told, or none for long.
    LetGo,
}

/// Reads the namespace, unless the object has its finalizer and stays.
pub async fn fate<K: Finalized>(ctx: &Ctx, subject: &Subject<K>) -> Result<Fate> {
    let is_deleted = subject.object.meta().deletion_timestamp.is_some();
    if is_held(&subject.object) && !is_deleted {
        return Ok(Fate::Keep { hold: false });
    }
    let control_plane = subject.control_plane.as_ref();
    let is_alone = is_terminating(ctx, &subject.namespace).await?
        || control_plane.is_none_or(|found| found.metadata.deletion_timestamp.is_some());
    Ok(match (is_deleted, is_alone) {
        // A finalizer that nobody takes off would hold up what goes anyway.
        (false, _) => Fate::Keep { hold: !is_alone },
        (true, false) => Fate::Delete,
        (true, true) => Fate::LetGo,
    })
}

pub fn is_held<K: Finalized>(object: &K) -> bool {
    object.finalizers().iter().any(|finalizer| finalizer == K::FINALIZER)
}

/// IMPORTANT: before the control plane has the object. Deleted in between, it would stay there for ever.
pub async fn hold<K: Finalized>(ctx: &Ctx, object: &K) -> Result<()> {
    let mut finalizers = object.finalizers().to_vec();
    finalizers.push(K::FINALIZER.into());
    set::<K>(ctx, object, &finalizers).await
}

/// Takes ours off. The object is read anew: its status may have been written, which is another version.
pub async fn let_go<K: Finalized>(ctx: &Ctx, object: &K) -> Result<()> {
    let api: Api<Named<K>> = Api::namespaced(ctx.client.clone(), &apply::namespace(object)?);
    match api.get_opt(&object.name_any()).await? {
        Some(now) if now.uid() == object.uid() => take_off(ctx, &now).await,
        _ => Ok(()),
    }
}

/// At the end of this process: when its own namespace goes, Pods go first and these objects after them, and
/// nobody would be there to let them go.
pub async fn release<K: Finalized>(ctx: &Ctx) -> Result<()> {
    let namespace = &ctx.settings.namespace;
    if !is_terminating(ctx, namespace).await? {
        return Ok(());
    }
    for object in read::named::<K>(ctx, namespace).await? {
        if object.finalizers().iter().any(|finalizer| finalizer == K::FINALIZER) {
            take_off(ctx, &object).await?;
        }
    }
    Ok(())
}

/// Wakes objects when they or their control plane go. Not for its other changes, which would wake thousands at once.
pub fn watch<K: Finalized>(controller: Watched<K>, scope: &Scope) -> Watched<K> {
    let known = controller.store();
    let of_control_plane = move |parent: Named<ControlPlane>| {
        let here = known.state();
        let is_leaving = parent.metadata.deletion_timestamp.is_some();
        let waiting = here.iter().filter(|object| {
            object.namespace() == parent.namespace()
                && (is_leaving || object.metadata.deletion_timestamp.is_some())
        });
        waiting.map(|object| ObjectRef::from_obj(object.as_ref())).collect::<Vec<_>>()
    };
    controller.watches(scope.named::<ControlPlane>(), watcher::Config::default(), of_control_plane)
}

/// A namespace that goes takes its control plane with it. One that cannot be read is taken to stay.
pub async fn is_terminating(ctx: &Ctx, namespace: &str) -> Result<bool> {
    let namespaces: Api<Namespace> = Api::all(ctx.client.clone());
    match namespaces.get_opt(namespace).await.map_err(Error::from) {
        Ok(found) => Ok(found.is_none_or(|found| found.metadata.deletion_timestamp.is_some())),
        Err(error) if error.code() == Some(403) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn take_off<K: Finalized>(ctx: &Ctx, object: &Named<K>) -> Result<()> {
    let others: Vec<String> = object.finalizers().iter().filter(|f| *f != K::FINALIZER).cloned().collect();
    match set::<K>(ctx, object, &others).await {
        Err(error) if error.is_not_found() => Ok(()),
        outcome => outcome,
    }
}

/// With the version that was read, so that a finalizer of somebody else is not lost.
async fn set<K: Finalized>(ctx: &Ctx, object: &impl ResourceExt, finalizers: &[String]) -> Result<()> {
    let body = json!({"metadata": {
        "uid": object.uid(),
        "resourceVersion": object.resource_version(),
        "finalizers": finalizers,
    }});
    let api = api::<K>(ctx, &apply::namespace(object)?);
    api.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(&body)).await?;
    Ok(())
}
