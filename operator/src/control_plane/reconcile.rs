//! One pass over one ControlPlane: read, make what is missing, move one thing on, report.

use super::act::{REPLACING, RESIZING, replace_one, resize_once, restart_one};
use super::ask::{Asked, ask};
use super::cold::{self, Cold};
use super::desired::{Desired, GateOff, ROTATE_CA, ROTATE_TOKENS, resolve};
use super::observe::{find_gone_disks, images, members, pods};
use super::recover::{self, Survey};
use super::replace::{self, Replace};
use super::resize::{self, MEMBERS_MAX, Resize};
use super::roll::{self, Member, Step};
use super::status::{self, Pass};
use super::upgrade::{self, Pending};
use super::{
    ControlPlanes, admit, build, claims, classes, followers, loss, optional, recorded, verdict, warnings,
};
use crate::apply::{self, Object, api, apply_if_changed, keep, owner_reference};
use crate::certs;
use crate::conditions;
use crate::config;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Event, Reconcile, Seen, Subject, Watched};
use crate::error::{Error, Result};
use crate::read::{self, Named};
use crate::scope::Scope;
use crate::telemetry;
use crate::workload::{
    LABEL_COMPONENT, LABEL_CONTROL_PLANE, Progress, Role, kubelet_trouble, labels, names, progress, refusal,
};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, PodSpec, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::runtime::events::EventType;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use std::sync::Arc;
use std::time::Duration;
use undb_crd::{ControlPlane, ControlPlaneStatus, Router, StoreCluster, UpgradeStatus};
use undb_proto::v1::RecoverMetaRequest;

/// What there is.
pub struct Observed {
    /// Whose data it is, if that was written down.
    identity: Option<ConfigMap>,
    /// It was written down that metadata has begun.
    begun: Option<ConfigMap>,
    pods: Vec<Pod>,
    members: Vec<Member>,
    claims: Vec<PersistentVolumeClaim>,
    /// The claims of members that were removed.
    leftovers: Vec<PersistentVolumeClaim>,
    followers: Pending,
    meta: Option<StatefulSet>,
    control: Option<StatefulSet>,
    access: Option<Deployment>,
    asked: Asked,
    cold: Cold,
    survey: Survey,
}

/// What is next, and the parts as they are wanted. Each is changed once the one before is done; one that is
/// missing is made in any case.
pub struct Plan {
    cluster_id: String,
    next: Next,
    configs: [ConfigMap; 3],
    meta: StatefulSet,
    control: StatefulSet,
    access: Deployment,
    is_control_due: bool,
    is_access_due: bool,
    of_control: Progress,
    of_access: Progress,
}

/// For the members of metadata: one at a time.
enum Next {
    /// One of these: their disks do not come back.
    Replace(Vec<Replace>),
    Resize(Resize),
    Roll(Step),
    /// All have lost their disks, and a person has agreed to this.
    Recover(RecoverMetaRequest),
}

impl Reconcile for ControlPlanes {
    type Kind = ControlPlane;
    type Status = ControlPlaneStatus;
    type Desired = Desired;
    type Observed = Observed;
    type Plan = Plan;
    /// What is reported of the members.
    type Done = Step;

    const CONCURRENCY: u16 = 4;
    const BUSY: Duration = Duration::from_secs(2);
    const IDLE: Duration = Duration::from_secs(30);

    fn watch(controller: Watched<ControlPlane>, scope: &Scope) -> Watched<ControlPlane> {
        let ours = watcher::Config::default().labels(LABEL_CONTROL_PLANE);
        let of_members =
            watcher::Config::default().labels(&format!("{LABEL_COMPONENT}={}", Role::Meta.component()));
        // A new Router or StoreCluster needs its names in the certificate, before its Pods run.
        let (of_routers, of_stores) = (controller.store(), controller.store());
        controller
            .owns(scope.api::<StatefulSet>(), ours.clone())
            .owns(scope.api::<Deployment>(), ours.clone())
            .owns(scope.named::<Service>(), ours.clone())
            .owns(scope.named::<NetworkPolicy>(), ours.clone())
            .watches(scope.api::<Pod>(), ours, |pod| named_by_label(&pod))
            .watches(scope.named::<PersistentVolumeClaim>(), of_members, |claim| named_by_label(&claim))
            .watches(scope.named::<Router>(), watcher::Config::default(), move |router: Named<Router>| {
                beside(&of_routers.state(), router.namespace())
            })
            .watches(
                scope.named::<StoreCluster>(),
                watcher::Config::default(),
                move |of: Named<StoreCluster>| beside(&of_stores.state(), of.namespace()),
            )
    }

    async fn inherit(ctx: &Ctx, subject: &mut Subject<ControlPlane>) -> Result<()> {
        recorded::inherit(ctx, subject).await
    }

    fn resolve(subject: &Subject<ControlPlane>, settings: &Settings) -> Result<Desired> {
        let gate = if settings.unsafe_gate_off { GateOff::Yes } else { GateOff::No };
        let mut desired = resolve(&subject.object, &settings.image, gate)?;
        crate::workload::default_pull_secrets(&mut desired.pod_template, &settings.image_pull_secrets);
        desired.platform = settings.platform.clone();
        Ok(desired)
    }

    async fn observe(ctx: &Ctx, subject: &Subject<ControlPlane>, desired: &Desired) -> Result<Observed> {
        let (namespace, name) = (&subject.namespace, &subject.name);
        let running = subject.object.status.as_ref().and_then(|status| status.image.as_ref());
        if running.is_some_and(|image| *image != desired.image)
            && !desired.upgrade.as_ref().is_some_and(upgrade::is_rollback)
        {
            Box::pin(crate::backup::check_schedules(ctx, namespace, name)).await?;
        }
        let of = |role| names::service_name(name, role);
        let identity = apply::get_ours(ctx, &build::identity(&subject.object, desired, "")?).await?;
        let pods = pods(ctx, namespace, &subject.object).await?;
        let mut members = members(desired, &pods);
        let claims = Box::pin(claims::observe(ctx, desired, 0..desired.members)).await?;
        let leftovers = match resize::shrinking_to(&subject.object) {
            Some(_) => Box::pin(claims::observe(ctx, desired, desired.members..MEMBERS_MAX)).await?,
            None => Vec::new(),
        };
        find_gone_disks(ctx, namespace, &mut members, &pods).await?;
        let begun = apply::get_ours(ctx, &build::begun(&subject.object, desired)?).await?;
        let survey = Box::pin(recover::observe(ctx, subject, desired, &members, begun.as_ref())).await?;
        Ok(Observed {
            identity,
            begun,
            members,
            claims,
            leftovers,
            followers: Box::pin(followers::observe(ctx, subject, desired.upgrade.as_ref())).await?,
            pods,
            meta: api::<StatefulSet>(ctx, namespace).get_opt(&of(Role::Meta)).await?,
            control: api::<StatefulSet>(ctx, namespace).get_opt(&of(Role::Control)).await?,
            access: api::<Deployment>(ctx, namespace).get_opt(&of(Role::Access)).await?,
            asked: match survey.is_lost() {
                // It would take its whole time to say the same.
                true => Asked::nobody("metadata is lost".into()),
                false => ask(ctx, subject, desired).await,
            },
            cold: Box::pin(cold::observe(ctx, subject, desired)).await?,
            survey,
        })
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Plan> {
        let (parent, observed) = (&seen.subject.object, seen.observed);
        let desired = &seen.desired.with_cold_backup(observed.cold.url());
        let cluster_id = cluster_id(parent, observed.identity.as_ref())?;
        let next = next(parent, desired, observed, &desired.template_hash(Role::Meta, &cluster_id));
        let owner = owner_reference(parent)?;
        let part = |role: Role, desired: &Desired| {
            let text = desired.config(role, &cluster_id);
            let config = config::config_map(&desired.instance, role, &text, Some(owner.clone()));
            build::template(desired, role, &cluster_id, &config.name_any()).map(|template| (template, config))
        };
        let (template, of_meta) = part(Role::Meta, desired)?;
        let mut meta = build::metadata(parent, desired, cold::mounted(template, desired))?;
        claims::keep_template_size(&mut meta, observed.meta.as_ref());
        let existing = observed.control.as_ref().and_then(|found| Some(&found.spec.as_ref()?.template));
        let (template, of_control) = part(Role::Control, &desired.for_workload(Role::Control, existing))?;
        let control = build::control(parent, desired, template)?;
        let existing = observed.access.as_ref().and_then(|found| Some(&found.spec.as_ref()?.template));
        let (template, of_access) = part(Role::Access, &desired.for_workload(Role::Access, existing))?;
        let access = build::access(parent, desired, template)?;
        let configs = [of_meta, of_control, of_access];
        observed.meta.as_ref().map_or(Ok(()), |found| apply::check_ours(found, &meta))?;
        observed.control.as_ref().map_or(Ok(()), |found| apply::check_ours(found, &control))?;
        observed.access.as_ref().map_or(Ok(()), |found| apply::check_ours(found, &access))?;

        let is_rolled = matches!(next, Next::Roll(Step::Done)) && is_all_ready(&observed.members);
        let of_control = progress_of_set(parent, observed.control.as_ref(), &control);
        let mut of_access = observed.access.as_ref().map(progress).unwrap_or_default();
        let is_complete = of_access.ready == parent.spec.access.replicas;
        of_access.is_done &=
            parent.spec.paused || (is_complete && is_current(observed.access.as_ref(), access.clone()));
        Ok(Plan {
            is_control_due: is_rolled,
            is_access_due: is_rolled && of_control.is_done,
            cluster_id,
            next,
            meta,
            control,
            access,
            of_control,
            of_access,
            configs,
        })
    }

    fn first(seen: &Seen<'_, Self>, status: &mut ControlPlaneStatus) {
        seen.observed.survey.note_report(status);
        status.upgrade.clone_from(&seen.desired.upgrade);
        let Ok(cluster_id) = cluster_id(&seen.subject.object, seen.observed.identity.as_ref()) else {
            return;
        };
        if !seen.subject.object.spec.paused {
            status.image = Some(seen.desired.image.clone());
            status.cluster_id = Some(cluster_id);
            status.metadata_replicas = Some(seen.desired.members);
        }
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, plan: &Plan) -> Result<Acted<Step>> {
        let (parent, desired, observed) = (&seen.subject.object, seen.desired, seen.observed);
        if parent.spec.paused {
            return Ok(Acted::new(match &plan.next {
                Next::Replace(candidates) => {
                    let messages: Vec<String> = candidates.iter().map(Replace::message).collect();
                    Step::Wait { reason: REPLACING, message: messages.join("; ") }
                }
                Next::Resize(step) => Step::Wait { reason: RESIZING, message: step.message() },
                Next::Roll(step) => step.clone(),
                Next::Recover(_) => Step::Done,
            }));
        }
        let identity = build::identity(parent, desired, &plan.cluster_id)?;
        beside_data(ctx, identity, observed.identity.as_ref()).await?;
        // A group that has a leader has members that know something.
        let is_led =
            observed.members.iter().any(|member| member.pod.as_ref().is_some_and(|pod| pod.is_ready));
        if is_led || observed.asked.leader.is_some() || observed.begun.is_some() {
            beside_data(ctx, build::begun(parent, desired)?, observed.begun.as_ref()).await?;
        }
        let has_begun = observed.begun.is_some();
        let certificate = Box::pin(secrets(ctx, &seen.subject.namespace, parent, desired, has_begun)).await?;
        Box::pin(observed.cold.keep_copy(ctx, parent, desired)).await?;
        let mut blocked = Blocked::default();
        let is_volume_at_risk =
            !blocked.unless(claims::check_deletions(&observed.claims, &observed.members))?;
        Box::pin(around(ctx, parent, desired, is_volume_at_risk)).await?;
        let may_roll = Box::pin(apply_parts(ctx, seen, plan, &mut blocked)).await?;
        blocked.unless(claims::check(parent, &observed.claims, seen.now_ms))?;
        blocked.unless(Box::pin(claims::update(ctx, parent, &observed.claims)).await)?;
        let mut waiting = claims::waiting(parent, &observed.claims);
        match certificate {
            Some(error @ Error::Missing { .. }) => {
                waiting =
                    Some(Step::Wait { reason: status::WAITING_FOR_CERTIFICATE, message: error.to_string() });
            }
            other => blocked.0 = blocked.0.or(other),
        }
        if let Some(control) = &observed.asked.control
            // Nothing waits for it.
            && let Err(error) = classes::forget(ctx, &seen.subject.namespace, parent, control.as_ref()).await
        {
            tracing::debug!(%error, "classes of stores not looked at");
        }
        if let Some(control) = &observed.asked.control
            && let Err(error) = Box::pin(crate::access::sweep(ctx, parent, control.as_ref())).await
        {
            tracing::debug!(%error, "policies without an object not looked for");
        }
        if let Some(control) = observed.asked.control.as_deref() {
            let (namespace, problems) = (&seen.subject.namespace, &observed.asked.problems);
            if let Err(error) =
                Box::pin(verdict::retire_removed_roles(ctx, namespace, parent, control, problems)).await
            {
                tracing::warn!(%error, "cannot retire a role that was removed");
            }
        }
        if let (Some(control), Some(shown)) = (observed.asked.control.as_deref(), &observed.asked.warnings) {
            let report =
                warnings::report(ctx, seen.subject, control, shown, &observed.pods, &observed.claims);
            if let Err(error) = Box::pin(report).await {
                tracing::warn!(%error, "cannot update the warnings of the health verdict");
            }
        }
        let step = match &plan.next {
            Next::Replace(candidates) => {
                replace_one(ctx, seen.subject, observed.asked.control.as_deref(), candidates).await?
            }
            Next::Resize(step) => {
                resize_once(ctx, seen.subject, observed.asked.control.as_deref(), step).await?
            }
            Next::Roll(Step::Done) => waiting.unwrap_or(Step::Done),
            Next::Roll(step) => {
                let is_admitted = match step {
                    Step::Evict { name, .. } if may_roll => {
                        let (existing, pods) = (observed.meta.as_ref(), &observed.pods);
                        blocked
                            .unless(Box::pin(admit::successor(ctx, existing, &plan.meta, pods, name)).await)?
                    }
                    _ => may_roll,
                };
                match is_admitted {
                    true => restart_one(ctx, seen.subject, step).await?,
                    false => Step::Wait {
                        reason: "AdmissionRefused",
                        message: "no metadata member is stopped while its replacement would be refused"
                            .into(),
                    },
                }
            }
            Next::Recover(request) => Box::pin(observed.survey.rebuild(ctx, seen, request)).await?,
        };
        Box::pin(optional::reconcile(ctx, parent, desired, plan.is_access_due && plan.of_access.is_done))
            .await;
        Ok(Acted { done: step, failure: blocked.0, is_gone: false })
    }

    fn status(seen: &Seen<'_, Self>, plan: &Plan, acted: &Acted<Step>, status: &mut ControlPlaneStatus) {
        let (parent, observed) = (&seen.subject.object, seen.observed);
        status.mode = observed.asked.mode.map(|mode| mode.name().to_owned());
        status.metadata_volume_size = claims::smallest(&observed.claims);
        observed.cold.report(parent, observed.asked.of_leader.as_ref(), seen.now_ms, status);
        let lost = observed.survey.condition(seen.desired, &acted.done, status);
        if !parent.spec.paused {
            status.upgrade = advance_upgrade(seen, plan);
            if let Next::Resize(step) = &plan.next {
                step.record(status);
            }
        }
        let upgrading = status.upgrade.as_ref().filter(|state| upgrade::is_in_progress(state));
        let pass = Pass {
            upgrading: upgrading.map(|state| state.message.clone()),
            lost: recover::stalled(lost.as_ref()),
            generation: seen.subject.object.metadata.generation,
            desired: seen.desired,
            cluster_id: &plan.cluster_id,
            members: &seen.observed.members,
            images: images(seen.desired, &seen.observed.pods),
            leader: seen.observed.asked.leader,
            group: &seen.observed.asked.group,
            problems: seen.observed.asked.control.is_some().then_some(&seen.observed.asked.problems[..]),
            has_warnings: observed.asked.warnings.as_ref().is_some_and(|warnings| !warnings.is_empty()),
            step: &acted.done,
            control: plan.of_control,
            access: plan.of_access,
            trouble: seen.observed.pods.iter().find_map(kubelet_trouble),
            blocked: acted.failure.as_ref().map(|error| (error.reason().into(), error.to_string())),
            is_paused: seen.subject.object.spec.paused,
            now_ms: seen.now_ms,
        };
        *status = status::status(&pass, status);
        if let Some(lost) = lost {
            conditions::set(&mut status.conditions, lost, pass.generation, seen.now_ms);
        }
    }

    fn is_settled(_: &Seen<'_, Self>, plan: &Plan, acted: &Acted<Step>, status: &ControlPlaneStatus) -> bool {
        let is_ready = conditions::is_true(&status.conditions, "Ready");
        let is_upgrading = status.upgrade.as_ref().is_some_and(upgrade::is_in_progress);
        is_ready
            && !is_upgrading
            && acted.done == Step::Done
            && plan.of_control.is_done
            && plan.of_access.is_done
    }

    fn events(seen: &Seen<'_, Self>, status: &ControlPlaneStatus) -> Vec<Event> {
        let parent = &seen.subject.object;
        let phase_before = parent.status.as_ref().and_then(|status| Some(&status.upgrade.as_ref()?.phase));
        let entered = status.upgrade.as_ref().filter(|state| phase_before != Some(&state.phase));
        let mut events: Vec<Event> =
            entered.iter().map(|state| Event::normal(&state.phase, state.message.clone())).collect();
        let was_ready = parent.status.as_ref().is_some_and(|s| conditions::is_true(&s.conditions, "Ready"));
        if conditions::is_true(&status.conditions, "Ready") && !was_ready {
            events.push(Event::normal("ControlPlaneReady", "all members and processes are ready"));
            return events;
        }
        let was_lost =
            parent.status.as_ref().is_some_and(|s| conditions::is_true(&s.conditions, loss::CONDITION));
        let lost =
            conditions::find(&status.conditions, loss::CONDITION).filter(|c| c.status == "True" && !was_lost);
        let lost = lost.map(|lost| Event::warning(loss::CONDITION, lost.message.clone()));
        events.extend(lost.or_else(|| Event::stalled(parent.status.as_ref(), status)));
        events
    }
}

fn advance_upgrade(seen: &Seen<'_, ControlPlanes>, plan: &Plan) -> Option<UpgradeStatus> {
    let (spec, observed, state) = (&seen.subject.object.spec, seen.observed, seen.desired.upgrade.clone()?);
    let name = &seen.subject.name;
    let is_done = seen.desired.image == state.image && plan.is_access_due && plan.of_access.is_done;
    let progress = || match &plan.next {
        Next::Roll(Step::Wait { reason: upgrade::LEVEL_TOO_LOW, message }) => message.clone(),
        _ => format!("ControlPlane {name} is being updated"),
    };
    let pending = Pending {
        control_plane: followers::pinned(upgrade::CONTROL_PLANE, name, spec.image.as_deref(), &state)
            .or_else(|| (!is_done).then(progress)),
        store_clusters: observed.followers.store_clusters.clone(),
        routers: observed.followers.routers.clone(),
        level: observed.asked.level_pending.clone(),
    };
    Some(upgrade::advance(state, spec.finalized_image.as_deref(), &pending))
}

/// The first problem that only an administrator can fix. The rest of the reconciliation goes on despite it.
#[derive(Default)]
struct Blocked(Option<Error>);

impl Blocked {
    /// Returns whether `outcome` is a success. Other kinds of errors are passed on.
    fn unless(&mut self, outcome: Result<()>) -> Result<bool> {
        match outcome {
            Err(error) if error.needs_a_person() => {
                self.0.get_or_insert(error);
                Ok(false)
            }
            outcome => outcome.map(|()| true),
        }
    }
}

/// `wanted`: the hash of the members' template.
fn next(parent: &ControlPlane, desired: &Desired, observed: &Observed, wanted: &str) -> Next {
    let (members, survey) = (&observed.members, &observed.survey);
    if let Some(next) =
        survey.restart(members, wanted).map(Next::Roll).or_else(|| survey.approved(parent).map(Next::Recover))
    {
        return next;
    }
    let (group, staying) = (&observed.asked.group, &members[..resize::staying(parent, desired) as usize]);
    let candidates = replace::candidates(staying, &desired.member_addresses(), group);
    // Nobody is restarted while a member is being replaced, added or removed.
    if !candidates.is_empty() {
        return Next::Replace(candidates);
    }
    let has_new_image = images(desired, &observed.pods).iter().flatten().any(|image| *image != desired.image);
    let level = observed.asked.level.filter(|_| has_new_image);
    if let Some(message) = level.and_then(|level| upgrade::refuse_roll(level, desired.upgrade.as_ref())) {
        return Next::Roll(Step::Wait { reason: upgrade::LEVEL_TOO_LOW, message });
    }
    let roll = claims::unless_deleted(roll::next(members, wanted, &observed.asked.answers), &observed.claims);
    match resize::next(parent, desired, members, group, &observed.leftovers) {
        // The restart may be what makes the control plane respond.
        Some(Resize::AwaitGroup) if roll != Step::Done => Next::Roll(roll),
        Some(step) => Next::Resize(step),
        None => Next::Roll(roll),
    }
}

fn named_by_label<K: ResourceExt>(object: &K) -> Option<ObjectRef<Named<ControlPlane>>> {
    let name = object.labels().get(LABEL_CONTROL_PLANE)?;
    Some(ObjectRef::new(name).within(&object.namespace()?))
}

fn beside(
    known: &[Arc<Named<ControlPlane>>],
    namespace: Option<String>,
) -> Vec<ObjectRef<Named<ControlPlane>>> {
    let here = known.iter().filter(|found| found.namespace() == namespace);
    here.map(|found| ObjectRef::from_obj(found.as_ref())).collect()
}

/// The id of whose data this is. Of a former object of this name, if its identity was kept.
fn cluster_id(parent: &ControlPlane, identity: Option<&ConfigMap>) -> Result<String> {
    let kept = identity.and_then(|map| map.data.as_ref()?.get(build::CLUSTER_ID).cloned());
    let of_status = || parent.status.as_ref().and_then(|status| status.cluster_id.clone());
    kept.or_else(of_status).or_else(|| parent.uid()).ok_or_else(|| {
        Error::invalid("metadata.uid", "is missing: the object was not read from the API server")
    })
}

/// What is kept as long as the data: it has an owner only while the data goes with the object.
async fn beside_data(ctx: &Ctx, wanted: ConfigMap, found: Option<&ConfigMap>) -> Result<()> {
    let owners = |map: &ConfigMap| map.metadata.owner_references.clone().unwrap_or_default();
    let maps = api::<ConfigMap>(ctx, &wanted.namespace().unwrap_or_default());
    match found {
        None => {
            // A conflict must end this reconciliation, because the other ConfigMap may have another id.
            let created = maps.create(&PostParams::default(), &apply::labelled(ctx, wanted.clone())).await;
            created.map_err(|error| Error::of_write::<ConfigMap>(&wanted.name_any(), error))?;
        }
        Some(found) if owners(found) != owners(&wanted) => {
            if let [owner] = wanted.owner_references() {
                Box::pin(crate::adopt::require_owner(ctx, &apply::namespace(found)?, owner)).await?;
            }
            let mut changed = found.clone();
            changed.metadata.owner_references = wanted.metadata.owner_references;
            maps.replace(&found.name_any(), &PostParams::default(), &changed).await?;
        }
        Some(_) => {}
    }
    Ok(())
}

/// Returns why a provided certificate or provided tokens are not used, if they are not.
async fn secrets(
    ctx: &Ctx,
    namespace: &str,
    parent: &ControlPlane,
    desired: &Desired,
    has_begun: bool,
) -> Result<Option<Error>> {
    // All of the namespace, not only those of this ControlPlane: the metadata that is read here does not say
    // whose they are, and a name too many in the certificate harms nobody.
    let routers = read::named::<Router>(ctx, namespace).await?;
    let stores = read::named::<StoreCluster>(ctx, namespace).await?;
    let routers: Vec<String> = routers.iter().map(ResourceExt::name_any).collect();
    let stores: Vec<String> = stores.iter().map(ResourceExt::name_any).collect();
    let tls = &parent.spec.tls;
    let mut server_names = certs::server_names(namespace, &desired.instance.name, &routers, &stores);
    server_names.extend(tls.extra_dns_names.iter().chain(&tls.extra_ip_addresses).cloned());
    let optional =
        [parent.spec.planner.as_ref().map(|_| Role::Planner), parent.spec.link.as_ref().map(|_| Role::Link)];
    for role in optional.into_iter().flatten() {
        server_names.extend(certs::of_service(&names::service_name(&desired.instance.name, role), namespace));
    }
    let endpoint = parent.spec.link.as_ref().and_then(|link| link.endpoint.as_ref()?.rsplit_once(':'));
    server_names.extend(endpoint.map(|(host, _port)| host.trim_matches(['[', ']']).to_owned()));
    if tls.issuer_ref.is_none() {
        // For clients that name the address of a port-forward. An issuer's policy may forbid it.
        server_names.extend(["127.0.0.1", "::1"].map(String::from));
    }
    server_names.sort();
    server_names.dedup();
    let source = match (&tls.secret_name, &tls.issuer_ref) {
        (Some(name), _) => certs::Source::Secret(name),
        (None, Some(issuer)) => {
            certs::Source::Issuer(issuer, tls.certificate.as_ref(), owner_reference(parent)?)
        }
        (None, None) => certs::Source::Operator,
    };
    let wanted = certs::Wanted {
        namespace,
        control_plane: &desired.instance.name,
        labels: labels(&desired.instance, Role::Access),
        owner: build::data_owner(parent)?,
        server_names: desired.has_tls.then_some(server_names),
        source,
        rotation: parent.annotations().get(ROTATE_CA).cloned().unwrap_or_default(),
        token_source: parent.spec.tokens.secret_name.as_deref(),
        token_rotation: parent.annotations().get(ROTATE_TOKENS).map_or("", |value| value.trim()).to_owned(),
        has_begun,
        endpoint: names::access_endpoint(&desired.instance.name, namespace),
    };
    let mut ensured = certs::Ensured::default();
    let outcome = certs::ensure(ctx, &wanted, &mut ensured).await;
    for (reason, note) in &ensured.warnings {
        tracing::warn!(control_plane = desired.instance.name, note, "tokens changed");
        ctx.event(parent, EventType::Warning, reason, note.clone()).await;
    }
    for done in &ensured.done {
        tracing::info!(control_plane = desired.instance.name, done, "secrets changed");
        ctx.event(parent, EventType::Normal, "SecretsChanged", done.clone()).await;
    }
    if let Some(expires) = ensured.expires {
        let left = expires.saturating_sub(ctx.clock.now_ms() / 1000);
        telemetry::role_certificate_left(namespace, &desired.instance.name, Duration::from_secs(left));
    }
    outcome.map(|()| ensured.problem)
}

/// Services, budgets, network policies: harmless in any order, so always as they should be.
async fn around(ctx: &Ctx, parent: &ControlPlane, desired: &Desired, is_volume_at_risk: bool) -> Result<()> {
    for object in build::services(parent, desired)? {
        keep(ctx, object).await?;
    }
    for object in build::budgets(parent, desired, is_volume_at_risk)? {
        keep(ctx, object).await?;
    }
    for object in build::policies(parent, desired, &ctx.settings.namespace)? {
        keep(ctx, object).await?;
    }
    Ok(())
}

/// Whether what is there was made from what is wanted.
fn is_current<K: Object>(existing: Option<&K>, wanted: K) -> bool {
    existing.is_some() && !apply::stamped(wanted, existing).1
}

fn progress_of_set(parent: &ControlPlane, existing: Option<&StatefulSet>, wanted: &StatefulSet) -> Progress {
    let Some((set, status)) = existing.and_then(|set| Some((set, set.status.as_ref()?))) else {
        return Progress::default();
    };
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    let ready = status.ready_replicas.unwrap_or(0);
    let is_complete = Some(ready) == wanted.spec.as_ref().and_then(|spec| spec.replicas);
    let is_done = status.observed_generation >= set.metadata.generation
        && ready == replicas
        && status.updated_replicas.unwrap_or(0) == replicas
        && status.current_revision == status.update_revision
        // What a paused one has is as it should be for now.
        && (parent.spec.paused || (is_complete && is_current(existing, wanted.clone())));
    Progress { ready: u32::try_from(ready).unwrap_or(0), is_done }
}

fn is_all_ready(members: &[Member]) -> bool {
    members.iter().all(|member| member.pod.as_ref().is_some_and(|pod| pod.is_ready))
}

/// Returns whether the StatefulSet of metadata now has the wanted template.
async fn apply_parts(
    ctx: &Ctx,
    seen: &Seen<'_, ControlPlanes>,
    plan: &Plan,
    blocked: &mut Blocked,
) -> Result<bool> {
    let (namespace, observed) = (&seen.subject.namespace, seen.observed);
    for map in &plan.configs {
        keep(ctx, map.clone()).await?;
    }
    let is_applied = apply_set(ctx, observed.meta.as_ref(), &plan.meta, &observed.pods, blocked).await?;
    // Only a change waits for its turn. The repair of drift does not.
    let (control, access) = (observed.control.as_ref(), observed.access.as_ref());
    // Neither does adoption.
    let owner = owner_reference(&seen.subject.object)?;
    if let Some(control) = control {
        crate::adopt::adopt(ctx, control, &owner).await?;
    }
    if let Some(access) = access {
        crate::adopt::adopt(ctx, access, &owner).await?;
    }
    if plan.is_control_due || control.is_none() || is_current(control, plan.control.clone()) {
        apply_set(ctx, control, &plan.control, &observed.pods, blocked).await?;
    }
    if plan.is_access_due || access.is_none() || is_current(access, plan.access.clone()) {
        apply_if_changed(ctx, plan.access.clone(), access).await?;
    }
    blocked.unless(access.and_then(refusal).map_or(Ok(()), Err))?;
    if plan.is_access_due && plan.of_access.is_done {
        forget(ctx, namespace, seen.desired, &plan.configs, &observed.pods).await?;
    }
    Ok(is_applied)
}

/// Returns false if the StatefulSet keeps its old template, because the new Pods would be refused.
async fn apply_set(
    ctx: &Ctx,
    existing: Option<&StatefulSet>,
    wanted: &StatefulSet,
    pods: &[Pod],
    blocked: &mut Blocked,
) -> Result<bool> {
    if !blocked.unless(Box::pin(admit::change(ctx, existing, wanted, pods)).await)? {
        return Ok(false);
    }
    Box::pin(apply_if_changed(ctx, wanted.clone(), existing)).await?;
    blocked.unless(Box::pin(admit::missing(ctx, existing, wanted, pods)).await)?;
    Ok(true)
}

/// Configurations that nobody uses any more. Only when all is done, so that no template names one.
async fn forget(
    ctx: &Ctx,
    namespace: &str,
    desired: &Desired,
    current: &[ConfigMap],
    pods: &[Pod],
) -> Result<()> {
    let selector = format!(
        "{LABEL_CONTROL_PLANE}={},{LABEL_COMPONENT} in (meta, control, access)",
        desired.instance.name
    );
    let maps = api::<ConfigMap>(ctx, namespace);
    let found = maps.list(&ListParams::default().labels(&selector)).await?.items;
    // IMPORTANT: only configurations, by how their names begin. The identity has the same labels, and a ControlPlane
    // that is made again without it is another cluster, to which the data on the volumes does not belong.
    let ours = [Role::Meta, Role::Control, Role::Access]
        .map(|role| names::config_prefix(&desired.instance.name, role));
    let is_ours = |map: &ConfigMap| ours.iter().any(|prefix| map.name_any().starts_with(prefix));
    let found: Vec<ConfigMap> = found.into_iter().filter(is_ours).collect();
    let templates: [&PodSpec; 0] = [];
    let unused = config::unused(&found, "", pods, &templates);
    for name in unused.into_iter().filter(|name| !current.iter().any(|map| map.name_any() == *name)) {
        let _gone = maps.delete(&name, &DeleteParams::default()).await;
    }
    Ok(())
}
