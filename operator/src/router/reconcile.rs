//! One pass over one Router.

use super::build::{self, Desired};
use super::{Routers, client_tls, group, zone};
use crate::apply::{self, api, apply_if_changed, keep, owner_reference};
use crate::conditions::{Condition, Status};
use crate::config;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Event, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::Result;
use crate::finalizer;
use crate::read::Named;
use crate::scope::Scope;
use crate::workload::{
    KUBELET_STALLING, LABEL_CONTROL_PLANE, Progress, Role, kubelet_trouble, names, progress, refusal,
    selector, selector_text,
};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use std::time::Duration;
use undb_crd::{ControlPlane, Router, RouterStatus};
use undb_spec::ControlPlaneRef;

/// What there is of it.
pub struct Observed {
    routing: Option<Deployment>,
    proxy: Option<Deployment>,
    graph: Option<Deployment>,
    pods: Vec<Pod>,
    /// What keeps a Pod from running until a person helps: the kubelet's word and a sentence.
    trouble: Option<(String, String)>,
}

/// Its parts, in the order in which they change.
pub struct Plan {
    routing: Part,
    proxy: Part,
    graph: Option<Part>,
}

impl Plan {
    fn parts(&self) -> impl Iterator<Item = &Part> {
        [&self.routing, &self.proxy].into_iter().chain(&self.graph)
    }

    fn is_done(&self) -> bool {
        self.parts().all(|part| part.progress.is_done)
    }
}

/// The processes of one role.
struct Part {
    role: Role,
    config: ConfigMap,
    wanted: Deployment,
    existing: Option<Deployment>,
    /// It may be changed now; one that is missing is made in any case.
    is_due: bool,
    progress: Progress,
}

impl Reconcile for Routers {
    type Kind = Router;
    type Status = RouterStatus;
    type Desired = Desired;
    type Observed = Observed;
    type Plan = Plan;
    /// Its condition TenantsServed, if it has tenants.
    type Done = Option<Condition>;

    const CONCURRENCY: u16 = 4;
    const BUSY: Duration = Duration::from_secs(3);
    const IDLE: Duration = Duration::from_secs(60);

    fn watch(controller: Watched<Router>, scope: &Scope) -> Watched<Router> {
        let ours = watcher::Config::default().labels(LABEL_CONTROL_PLANE);
        let known = controller.store();
        let of_control_plane = move |parent: Named<ControlPlane>| {
            let here = known.state();
            let here = here.iter().filter(|router| router.namespace() == parent.namespace());
            here.map(|router| ObjectRef::from_obj(router.as_ref())).collect::<Vec<_>>()
        };
        controller
            .owns(scope.api::<Deployment>(), ours.clone())
            .owns(scope.named::<Service>(), ours.clone())
            .owns(scope.named::<NetworkPolicy>(), ours)
            .watches(scope.named::<ControlPlane>(), watcher::Config::default(), of_control_plane)
    }

    fn control_plane_ref(router: &Router) -> Option<Option<&ControlPlaneRef>> {
        Some(router.spec.control_plane_ref.as_ref())
    }

    fn outlives_deletion(router: &Router) -> bool {
        finalizer::is_held(router)
    }

    async fn leave(ctx: &Ctx, subject: &Subject<Router>) -> Result<Option<Duration>> {
        group::leave(ctx, subject).await.map(Some)
    }

    async fn inherit(ctx: &Ctx, subject: &mut Subject<Router>) -> Result<()> {
        if subject.object.status.as_ref().is_none_or(|status| status.image.is_none()) {
            let name = names::service_name(&subject.name, Role::Proxy);
            let image = crate::adopt::running_image::<Deployment>(ctx, &subject.namespace, &name).await?;
            subject.object.status.get_or_insert_default().image = image;
        }
        client_tls::inherit(ctx, subject).await
    }

    fn resolve(subject: &Subject<Router>, settings: &Settings) -> Result<Desired> {
        let mut desired = build::resolve(&subject.object, subject.control_plane()?, &settings.image)?;
        crate::workload::default_pull_secrets(&mut desired.pod_template, &settings.image_pull_secrets);
        desired.platform = settings.platform.clone();
        Ok(desired)
    }

    async fn observe(ctx: &Ctx, subject: &Subject<Router>, desired: &Desired) -> Result<Observed> {
        let deployments = api::<Deployment>(ctx, &subject.namespace);
        let name = |role| names::service_name(&desired.instance.name, role);
        let routing = deployments.get_opt(&name(desired.routing)).await?;
        if routing.is_none() {
            // The Pods must not mount Secrets of somebody else.
            let control_plane = &desired.instance.control_plane;
            let tls = desired.has_tls.then(|| names::tls_secret(control_plane));
            for secret in tls.into_iter().chain([names::token_secret(control_plane)]) {
                crate::certs::read_ours(&ctx.client, &subject.namespace, control_plane, &secret).await?;
            }
        }
        if routing.is_none() && desired.has_tenants() && desired.has_tls {
            group::require_certificate(ctx, desired).await?;
        }
        let proxy = deployments.get_opt(&name(Role::Proxy)).await?;
        if proxy.is_none() {
            client_tls::await_certificate(ctx, subject, desired).await?;
        }
        let graph = deployments.get_opt(&name(Role::Graph)).await?;
        let pods = list_pods(ctx, &subject.namespace, desired).await?;
        let trouble = pods
            .iter()
            .filter_map(kubelet_trouble)
            .find(|(reason, _)| KUBELET_STALLING.contains(&reason.as_str()));
        Ok(Observed { routing, proxy, graph, pods, trouble })
    }

    /// Routing first: a proxy of a newer version asks a routing process of at least its own.
    fn plan(seen: &Seen<'_, Self>) -> Result<Plan> {
        let routing = part(seen, seen.desired.routing, seen.observed.routing.as_ref(), true)?;
        let proxy = part(seen, Role::Proxy, seen.observed.proxy.as_ref(), routing.progress.is_done)?;
        let graph = seen.subject.object.spec.graph.as_ref();
        let graph =
            graph.map(|_| part(seen, Role::Graph, seen.observed.graph.as_ref(), routing.progress.is_done));
        Ok(Plan { routing, proxy, graph: graph.transpose()? })
    }

    fn first(seen: &Seen<'_, Self>, status: &mut RouterStatus) {
        if !seen.subject.object.spec.paused {
            status.image = Some(seen.desired.image.clone());
        }
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, plan: &Plan) -> Result<Acted<Option<Condition>>> {
        let (router, desired) = (&seen.subject.object, seen.desired);
        if router.spec.paused {
            return Ok(Acted::new(None));
        }
        for object in build::services(router, desired)? {
            keep(ctx, object).await?;
        }
        for object in build::budgets(router, desired)? {
            keep(ctx, object).await?;
        }
        for object in build::policies(router, desired, &ctx.settings.namespace)? {
            keep(ctx, object).await?;
        }
        for part in plan.parts() {
            apply_part(ctx, seen, part).await?;
        }
        for pod in &seen.observed.pods {
            if let Err(error) = Box::pin(zone::fill_in(ctx, &seen.subject.namespace, pod)).await {
                tracing::warn!(%error, pod = pod.name_any(), "cannot give a proxy its zone yet");
            }
        }
        if plan.graph.is_none() {
            remove_graph(ctx, seen).await?;
        }
        if !desired.has_tenants() {
            return Ok(Acted::new(None));
        }
        keep(ctx, build::group_service(router, desired)?).await?;
        // What is said of its Pods does not depend on the control plane.
        Ok(match group::keep(ctx, seen.subject, desired, plan.routing.progress).await {
            Ok(served) => Acted::new(Some(served)),
            Err(error) => Acted { done: Some(group::not_kept(&error)), failure: Some(error), is_gone: false },
        })
    }

    fn status(
        seen: &Seen<'_, Self>,
        plan: &Plan,
        acted: &Acted<Option<Condition>>,
        status: &mut RouterStatus,
    ) {
        let (routing, proxy) = (plan.routing.progress, plan.proxy.progress);
        status.image = Some(seen.desired.image.clone());
        client_tls::record(seen.desired, status);
        status.endpoint = Some(build::endpoint(seen.desired, Role::Proxy));
        status.graph_endpoint = plan.graph.as_ref().map(|_| build::endpoint(seen.desired, Role::Graph));
        status.graph_ready_replicas = plan.graph.as_ref().map(|graph| graph.progress.ready);
        status.ready_replicas = plan.parts().map(|part| part.progress.ready).sum();
        status.routing_ready_replicas = routing.ready;
        status.proxy_ready_replicas = proxy.ready;
        let proxies = plan.proxy.existing.as_ref().and_then(|found| found.status.as_ref()?.replicas);
        status.proxy_replicas = u32::try_from(proxies.unwrap_or(0)).unwrap_or(0);
        status.selector = Some(selector_text(&selector(&seen.desired.instance, Role::Proxy)));
        status.set_conditions(
            conditions_of(seen, plan).into_iter().chain(acted.done.clone()),
            seen.subject.object.metadata.generation,
            seen.now_ms,
        );
    }

    fn is_settled(
        _: &Seen<'_, Self>,
        plan: &Plan,
        acted: &Acted<Option<Condition>>,
        _: &RouterStatus,
    ) -> bool {
        let is_served = acted.done.as_ref().is_none_or(|served| served.status == Status::True);
        plan.is_done() && is_served
    }

    fn events(seen: &Seen<'_, Self>, status: &RouterStatus) -> Vec<Event> {
        Event::stalled(seen.subject.object.status.as_ref(), status).into_iter().collect()
    }
}

fn part(seen: &Seen<'_, Routers>, role: Role, existing: Option<&Deployment>, is_due: bool) -> Result<Part> {
    let (router, desired) = (&seen.subject.object, &seen.desired.for_workload(role, existing));
    let owner = owner_reference(router)?;
    let config = config::config_map(&desired.instance, role, &desired.config(role), Some(owner));
    let wanted = build::pods(router, desired, role, &config.name_any())?;
    existing.map_or(Ok(()), |found| apply::check_ours(found, &wanted))?;
    let replicas = |deployment: &Deployment| deployment.spec.as_ref()?.replicas;
    let mut found = existing.map(progress).unwrap_or_default();
    let is_current = !apply::stamped(wanted.clone(), existing).1;
    // What a paused one has is as it should be for now.
    found.is_done &= router.spec.paused || (is_current && existing.and_then(replicas) == replicas(&wanted));
    // Only a new template waits for routing. Scaling and the repair of drift do not.
    let mut unscaled = wanted.clone();
    unscaled.spec.get_or_insert_default().replicas = existing.and_then(replicas);
    let is_due = is_due || is_current || !apply::stamped(unscaled, existing).1;
    Ok(Part { role, config, wanted, existing: existing.cloned(), is_due, progress: found })
}

async fn apply_part(ctx: &Ctx, seen: &Seen<'_, Routers>, part: &Part) -> Result<()> {
    let config = part.config.name_any();
    keep(ctx, part.config.clone()).await?;
    // Adoption does not wait for the part's turn.
    if let Some(existing) = &part.existing {
        crate::adopt::adopt(ctx, existing, &owner_reference(&seen.subject.object)?).await?;
    }
    if part.is_due || part.existing.is_none() {
        apply_if_changed(ctx, part.wanted.clone(), part.existing.as_ref()).await?;
    }
    if part.progress.is_done {
        forget(ctx, seen, part.role, &config).await?;
    }
    Ok(())
}

fn is_owned(object: &impl ResourceExt, router: &Router) -> bool {
    object.owner_references().iter().any(|owner| Some(&owner.uid) == router.metadata.uid.as_ref())
}

/// After `spec.graph` was left out. What only has the name is somebody else's, and stays.
async fn remove_graph(ctx: &Ctx, seen: &Seen<'_, Routers>) -> Result<()> {
    let (router, instance, namespace) =
        (&seen.subject.object, &seen.desired.instance, &seen.subject.namespace);
    let name = names::service_name(&instance.name, Role::Graph);
    let service = api::<Service>(ctx, namespace).get_opt(&name).await?;
    let has_pods = seen.observed.graph.as_ref().is_some_and(|pods| is_owned(pods, router));
    if !has_pods && !service.is_some_and(|service| is_owned(&service, router)) {
        return Ok(());
    }
    remove::<PodDisruptionBudget>(ctx, seen, &name).await?;
    remove::<NetworkPolicy>(ctx, seen, &name).await?;
    let params = ListParams::default().labels(&selector_text(&selector(instance, Role::Graph)));
    for map in api::<ConfigMap>(ctx, namespace).list(&params).await?.items {
        remove::<ConfigMap>(ctx, seen, &map.name_any()).await?;
    }
    // Last: by these two a pass knows that something is left. The Service is made first, also where no Deployment can be.
    remove::<Deployment>(ctx, seen, &name).await?;
    remove::<Service>(ctx, seen, &name).await
}

async fn remove<K: apply::Object>(ctx: &Ctx, seen: &Seen<'_, Routers>, name: &str) -> Result<()> {
    let objects = api::<K>(ctx, &seen.subject.namespace);
    if let Some(found) = objects.get_opt(name).await?.filter(|found| is_owned(found, &seen.subject.object)) {
        let same = Preconditions { uid: found.uid(), resource_version: None };
        objects.delete(name, &DeleteParams::background().preconditions(same)).await?;
    }
    Ok(())
}

/// Configurations that nobody uses any more.
async fn forget(ctx: &Ctx, seen: &Seen<'_, Routers>, role: Role, current: &str) -> Result<()> {
    let maps = api::<ConfigMap>(ctx, &seen.subject.namespace);
    let params = ListParams::default().labels(&selector_text(&selector(&seen.desired.instance, role)));
    let mut found = maps.list(&params).await?.items;
    found.retain(|map| is_owned(map, &seen.subject.object));
    if found.len() < 2 {
        return Ok(());
    }
    let pods = api::<Pod>(ctx, &seen.subject.namespace).list(&params).await?.items;
    for name in config::unused(&found, current, &pods, &[]) {
        let _gone = maps.delete(&name, &DeleteParams::default()).await;
    }
    Ok(())
}

async fn list_pods(ctx: &Ctx, namespace: &str, desired: &Desired) -> Result<Vec<Pod>> {
    let mut pods = Vec::new();
    for role in desired.roles() {
        let params = ListParams::default().labels(&selector_text(&selector(&desired.instance, role)));
        pods.extend(api::<Pod>(ctx, namespace).list(&params).await?.items);
    }
    Ok(pods)
}

fn conditions_of(seen: &Seen<'_, Routers>, plan: &Plan) -> [Condition; 3] {
    let spec = &seen.subject.object.spec;
    let (routing, proxy) = (plan.routing.progress, plan.proxy.progress);
    let is_done = plan.is_done();
    // Ready stays while Pods are exchanged: tools that see it fall take the change back (tidb-operator#7066).
    let serves = |progress: Progress, replicas: u32| progress.ready > 0 || replicas == 0;
    let mut is_serving = serves(routing, spec.routing.replicas) && serves(proxy, spec.proxy.replicas);
    let mut message = format!(
        "{} of {} routing processes and {} of {} proxies are ready",
        routing.ready, spec.routing.replicas, proxy.ready, spec.proxy.replicas
    );
    if let Some((graph, spec)) = plan.graph.as_ref().zip(spec.graph.as_ref()) {
        is_serving &= serves(graph.progress, spec.replicas);
        message += &format!(", and {} of {} graph proxies", graph.progress.ready, spec.replicas);
    }
    let reason = match (spec.paused, is_done) {
        (true, _) => "ReconcilePaused",
        (_, true) => "Reconciled",
        _ => "Progressing",
    };
    let refused = plan.parts().find_map(|part| refusal(part.existing.as_ref()?));
    let refused = refused.map(|error| (error.reason().to_owned(), error.to_string()));
    let trouble = seen.observed.trouble.as_ref().or(refused.as_ref()).filter(|_| !is_done);
    let goes_on = !is_done && !spec.paused && trouble.is_none();
    let (ready, stalled) = match trouble {
        Some((reason, sentence)) => (
            Condition::new("Ready", false, reason.clone(), format!("{message}; {sentence}")),
            Condition::new("Stalled", true, reason.clone(), sentence.clone()),
        ),
        None => (
            Condition::new("Ready", is_serving, reason, message.clone()),
            Condition::new("Stalled", false, "NotStalled", ""),
        ),
    };
    [ready, Condition::new("Reconciling", goes_on, reason, message), stalled]
}
