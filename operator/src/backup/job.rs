//! The Job that carries out an order, and how far it is.
//!
//! Invariant: its Pod has the administrators' token, and whoever writes a Backup or a Restore may not. So they choose where it runs
//! and which bucket it talks to, but never what runs in it, which of its files is read, or where it finds the cluster.

use crate::admission;
use crate::apply::{self, Object, api, owner_reference};
use crate::conditions::time_ms;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Subject, Watched};
use crate::error::{Error, Result};
use crate::scope::Scope;
use crate::store_cluster::desired::image;
use crate::store_cluster::keys;
use crate::workload::{
    CONTAINER, FIELD_MANAGER, FILES_DIR, KUBELET_STALLING, LABEL_COMPONENT, LABEL_MANAGED_BY,
    kubelet_trouble, merge, names, with_default_requests,
};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    ContainerStateTerminated, Pod, PodSpec, PodTemplateSpec, Volume, VolumeMount,
};
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::runtime::watcher;
use serde_json::{Value, json};
use undb_crd::{ControlPlane, PlaceSpec};
use undb_spec::job::{Order, Report, Target, Work};
use undb_spec::{ByteSize, PodTemplate, ResourcesSpec};

const COMPONENT: &str = "backup";
const VOLUME_DIR: &str = "/backups";
const REPORT_FILE: &str = "/dev/termination-log";
/// Of `undb help exit-codes`: those that another attempt would end with again.
const FINAL_EXITS: [i32; 5] = [2, 5, 6, 9, 12];
/// With the pauses of Kubernetes between them, ten minutes of trouble are outlasted.
const RETRIES: i32 = 6;
/// A volume may take so long to be made.
const UNSCHEDULED_MS_MAX: u64 = 60_000;
/// Where `ca.crt` of a place's Secret lies.
const PLACE_DIR: &str = "/etc/undb-place";
/// What of a Pod's spec a template may set.
const TEMPLATE_FIELDS: [&str; 10] = [
    "affinity",
    "imagePullSecrets",
    "nodeSelector",
    "priorityClassName",
    "runtimeClassName",
    "schedulerName",
    "securityContext",
    "serviceAccountName",
    "tolerations",
    "topologySpreadConstraints",
];
/// The keys of a place's Secret that the Job gets. IMPORTANT: none like AWS_WEB_IDENTITY_TOKEN_FILE, which sends a file to a
/// server, or LD_PRELOAD.
const PLACE_KEYS: [&str; 38] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ALLOW_HTTP",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_CHECKSUM_ALGORITHM",
    "AWS_DISABLE_BULK_DELETE",
    "AWS_REQUEST_PAYER",
    "AWS_TIMEOUT",
    "AWS_CONNECT_TIMEOUT",
    "AWS_PROXY_URL",
    "AWS_PROXY_EXCLUDES",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "GOOGLE_TIMEOUT",
    "GOOGLE_CONNECT_TIMEOUT",
    "GOOGLE_PROXY_URL",
    "GOOGLE_PROXY_EXCLUDES",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_SAS_KEY",
    "AZURE_STORAGE_ENDPOINT",
    "AZURE_STORAGE_CLIENT_ID",
    "AZURE_STORAGE_CLIENT_SECRET",
    "AZURE_STORAGE_TENANT_ID",
    "AZURE_TIMEOUT",
    "AZURE_CONNECT_TIMEOUT",
    "AZURE_PROXY_URL",
    "AZURE_PROXY_EXCLUDES",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "NO_PROXY",
    "SSL_CERT_FILE",
];
/// What a Job takes from the ControlPlane's `podTemplate`, unless its own template sets the field.
const INHERITED_FIELDS: [&str; 2] = ["imagePullSecrets", "tolerations"];

/// What a Job is made from.
pub(super) struct Wanted<'a> {
    pub name: String,
    pub order: Order,
    pub pod: WantedPod<'a>,
}

/// What the user chooses for a Pod that works on a backup location.
pub(super) struct WantedPod<'a> {
    pub place: &'a PlaceSpec,
    pub is_read_only: bool,
    pub allows_unencrypted: bool,
    pub bytes_per_second: Option<ByteSize>,
    pub resources: Option<&'a ResourcesSpec>,
    pub pod_template: Option<&'a PodTemplate>,
}

/// A Job as it was found.
#[derive(Debug, Default)]
pub struct Found {
    pub progress: Progress,
    pub attempts: u32,
    /// What it was told.
    pub order: Option<Order>,
}

/// How far it is.
#[derive(Debug, Default)]
pub enum Progress {
    #[default]
    Absent,
    /// With what a person may want to know.
    Going(String),
    /// Its Pod does not start by waiting: a word, and a sentence.
    Stuck(String, String),
    Succeeded(Box<Report>),
    /// Its Pod went before the report was read. The same order gives it again.
    Unreported,
    Failed(String),
}

/// With the uid: the Job of an earlier object of this name may still be there.
pub(super) fn name(parent: &impl ResourceExt, step: &str) -> String {
    format!("{:.45}-{step}-{:.8}", parent.name_any(), apply::hash(&parent.uid()))
}

/// As the Pod names it.
pub(super) fn place_name(place: &PlaceSpec) -> String {
    let top = place.url.as_deref().unwrap_or(VOLUME_DIR).trim_end_matches('/');
    place.path.as_ref().map_or_else(|| top.into(), |path| format!("{top}/{path}"))
}

/// Whether both mean the same files.
pub(super) fn is_same_place(one: &PlaceSpec, other: &PlaceSpec) -> bool {
    one.claim_name == other.claim_name && place_name(one) == place_name(other)
}

pub(super) fn watch<K: Object + Send + Sync + 'static>(controller: Watched<K>, scope: &Scope) -> Watched<K> {
    controller.owns(
        scope.api::<Job>(),
        watcher::Config::default().labels(&format!("{LABEL_COMPONENT}={COMPONENT}")),
    )
}

/// Pure.
pub(super) fn build<K: Object>(
    subject: &Subject<K>,
    wanted: &Wanted<'_>,
    settings: &Settings,
) -> Result<Job> {
    let mut args = ["backup", "job", "--report", REPORT_FILE, "--timeout", "60"].map(String::from).to_vec();
    args.extend(wanted.pod.bytes_per_second.map(|rate| format!("--rate={}", rate.bytes())));
    args.push(json!(wanted.order).to_string());
    let mut template = template(subject, &wanted.pod, &args, settings)?;
    if let (Work::Take(_) | Work::Fill(Target { time_ms: Some(_), .. }), Some(pod)) =
        (&wanted.order.work, &mut template.spec)
    {
        add_temporary_directory(pod);
    }
    let job = json!({
        "metadata": {
            "name": wanted.name, "namespace": subject.namespace, "labels": labels(),
            "ownerReferences": [owner_reference(&subject.object)?],
        },
        "spec": {
            "template": template,
            "backoffLimit": RETRIES,
            // The next begins when the last has ended, not when it is told to.
            "podReplacementPolicy": "Failed",
            "podFailurePolicy": {"rules": [
                {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
                {"action": "FailJob", "onExitCodes": {"containerName": CONTAINER, "operator": "In", "values": FINAL_EXITS}},
            ]},
        },
    });
    Ok(serde_json::from_value(job).map_err(kube::Error::SerdeError)?)
}

/// A backup, and a restore to a time, sort changes in a file.
fn add_temporary_directory(pod: &mut PodSpec) {
    let volume = Volume { name: "tmp".into(), empty_dir: Some(Default::default()), ..Volume::default() };
    pod.volumes.get_or_insert_default().push(volume);
    for container in &mut pod.containers {
        let mount = VolumeMount { name: "tmp".into(), mount_path: "/tmp".into(), ..VolumeMount::default() };
        container.volume_mounts.get_or_insert_default().push(mount);
    }
}

/// Returns the template of a Pod that runs `undb` with these arguments, and has access to the cluster and the location.
pub(super) fn template<K>(
    subject: &Subject<K>,
    wanted: &WantedPod<'_>,
    args: &[String],
    settings: &Settings,
) -> Result<PodTemplateSpec> {
    let control_plane = subject.control_plane()?;
    let own = pod(wanted, args, control_plane, &image(None, control_plane, &settings.image)?);
    let own: PodTemplateSpec = serde_json::from_value(own).map_err(kube::Error::SerdeError)?;
    wanted.pod_template.map_or(Ok(()), check_template)?;
    let mut theirs = wanted.pod_template.map(|template| json!(template));
    for field in INHERITED_FIELDS {
        let inherited =
            control_plane.spec.pod_template.as_ref().and_then(|template| template.spec.get(field));
        if let Some(value) = inherited
            && wanted.pod_template.is_none_or(|template| !template.spec.contains_key(field))
        {
            theirs.get_or_insert(Value::Null)["spec"][field] = value.clone();
        }
    }
    crate::workload::default_pull_secrets(&mut theirs, &settings.image_pull_secrets);
    settings.platform.add_to(&mut theirs, None);
    let mut template =
        merge(own, theirs.as_ref()).map_err(|error| Error::invalid(error.path, error.problem))?;
    if let (Some(encryption), Some(pod)) = (&wanted.place.encryption, &mut template.spec) {
        keys::add_to_job(pod, encryption);
    }
    Ok(template)
}

/// Annotations too are refused: they make webhooks add containers and volumes.
fn check_template(template: &PodTemplate) -> Result<()> {
    let other = template.spec.keys().find(|field| !TEMPLATE_FIELDS.contains(&field.as_str()));
    let path = match other {
        Some(field) => format!("spec.podTemplate.spec.{field}"),
        None if template.metadata.annotations.is_empty() => return Ok(()),
        None => "spec.podTemplate.metadata.annotations".into(),
    };
    let allowed = TEMPLATE_FIELDS.join(", ");
    Err(Error::invalid(
        path,
        format!(
            "cannot be set, because this Pod holds the administrators' token; the allowed fields are \
             labels, {allowed}"
        ),
    ))
}

/// Not that of the ControlPlane: its Pods are the cluster's own, and this is a client.
pub(super) fn labels() -> Value {
    json!({"app.kubernetes.io/name": "undb", LABEL_COMPONENT: COMPONENT, LABEL_MANAGED_BY: FIELD_MANAGER})
}

fn pod(wanted: &WantedPod<'_>, args: &[String], control_plane: &ControlPlane, image: &str) -> Value {
    let admin = names::admin_secret(&control_plane.name_any());
    // Else the kubelet would put the environment in for `$(NAME)`, and an error would show it.
    let args: Vec<String> = args.iter().map(|arg| arg.replace('$', "$$")).collect();
    let mut env = vec![
        json!({"name": "UNDB_ENDPOINT", "valueFrom": {"secretKeyRef": {"name": admin, "key": "endpoint"}}}),
        json!({"name": "UNDB_TOKEN_FILE", "value": format!("{FILES_DIR}/token")}),
    ];
    if control_plane.spec.tls.enabled {
        env.push(json!({"name": "UNDB_CA_FILE", "value": format!("{FILES_DIR}/ca.crt")}));
    }
    // The previous release, which runs this Pod until the database is upgraded, would refuse the flag.
    if wanted.allows_unencrypted {
        env.push(json!({"name": "UNDB_BACKUP_ALLOW_UNENCRYPTED", "value": "true"}));
    }
    let mut env_from = Vec::new();
    let mut volumes = vec![json!({"name": "files", "secret": {"secretName": admin, "defaultMode": 0o440}})];
    let mut mounts = vec![json!({"name": "files", "mountPath": FILES_DIR, "readOnly": true})];
    if let Some(name) = &wanted.place.secret_name {
        let key = |key: &str| json!({"name": key, "valueFrom": {"secretKeyRef": {"name": name, "key": key, "optional": true}}});
        env.extend(PLACE_KEYS.map(key));
        // Nothing reads these. They keep the Pod from starting while the Secret is missing, and make it say so.
        env_from.push(json!({"prefix": "UNUSED_", "secretRef": {"name": name}}));
        let items = json!([{"key": "ca.crt", "path": "ca.crt"}]);
        volumes
            .push(json!({"name": "place", "secret": {"secretName": name, "items": items, "optional": true}}));
        mounts.push(json!({"name": "place", "mountPath": PLACE_DIR, "readOnly": true}));
    }
    if let Some(claim) = &wanted.place.claim_name {
        volumes.push(json!({"name": "data", "persistentVolumeClaim": {"claimName": claim}}));
        mounts.push(json!({"name": "data", "mountPath": VOLUME_DIR, "readOnly": wanted.is_read_only}));
    }
    json!({
        "metadata": {"labels": labels()},
        "spec": {
            "restartPolicy": "Never", "automountServiceAccountToken": false, "enableServiceLinks": false,
            // It has nothing to finish: what is not written down is done again.
            "terminationGracePeriodSeconds": 1,
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 65532, "runAsGroup": 65532, "fsGroup": 65532,
                "fsGroupChangePolicy": "OnRootMismatch", "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [{
                "name": CONTAINER, "image": image, "args": args, "env": env, "envFrom": env_from, "volumeMounts": mounts,
                "resources": with_default_requests(wanted.resources.map(undb_crd::resource_requirements), None),
                // A panic, or an image that is too old to know the command, writes no report.
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "securityContext": {
                    "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]},
                },
            }],
            "volumes": volumes,
        },
    })
}

pub(super) async fn create<K>(ctx: &Ctx, subject: &Subject<K>, job: &Job) -> Result<()> {
    check_admin_secret(ctx, subject).await?;
    apply::create(ctx, job).await
}

/// Fails unless the Secret that a Pod will mount belongs to the ControlPlane.
pub(super) async fn check_admin_secret<K>(ctx: &Ctx, subject: &Subject<K>) -> Result<()> {
    let control_plane = subject.control_plane()?.name_any();
    let mounted = names::admin_secret(&control_plane);
    crate::certs::read_ours(&ctx.client, &subject.namespace, &control_plane, &mounted).await?;
    Ok(())
}

/// A Job that has the given name and the labels of ours.
fn named(namespace: &str, name: &str) -> Result<Job> {
    let job = json!({"metadata": {"name": name, "namespace": namespace, "labels": labels()}});
    Ok(serde_json::from_value(job).map_err(kube::Error::SerdeError)?)
}

/// With its Pods, which would keep a claim from being deleted.
pub(super) async fn delete(ctx: &Ctx, namespace: &str, name: &str) -> Result<()> {
    let jobs = api::<Job>(ctx, namespace);
    let ours = named(namespace, name)?;
    if let Some(found) = jobs.get_opt(name).await?.filter(|found| apply::is_ours(found, &ours)) {
        let same = Preconditions { uid: found.uid(), resource_version: None };
        jobs.delete(name, &DeleteParams::background().preconditions(same)).await?;
    }
    Ok(())
}

pub(super) async fn find(ctx: &Ctx, namespace: &str, name: &str) -> Result<Found> {
    let Some(job) = apply::get_ours(ctx, &named(namespace, name)?).await? else {
        return Ok(Found::default());
    };
    let selector = format!("batch.kubernetes.io/controller-uid={}", job.uid().unwrap_or_default());
    let mut pods = api::<Pod>(ctx, namespace).list(&ListParams::default().labels(&selector)).await?.items;
    pods.sort_by_key(|pod| (pod.creation_timestamp(), pod.name_any()));
    // Pods that were deleted are only counted; those that were evicted are only there.
    let counts = job.status.iter().flat_map(|status| [status.active, status.failed, status.succeeded]);
    let counted = u32::try_from(counts.flatten().fold(0, i32::saturating_add)).unwrap_or(0);
    let attempts = counted.max(u32::try_from(pods.len()).unwrap_or(u32::MAX));
    let mut progress = progress(&job, &pods, ctx.clock.now_ms());
    if matches!(progress, Progress::Going(_))
        && pods.iter().all(has_ended)
        && let Some(error) = refusal(ctx, &job, &selector).await?
    {
        progress = Progress::Stuck(error.reason().into(), error.to_string());
    }
    Ok(Found { progress, attempts, order: order_of(&job) })
}

fn has_ended(pod: &Pod) -> bool {
    matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Failed" | "Succeeded"))
}

/// Why a Job that has no active Pod cannot create one, if it cannot.
async fn refusal(ctx: &Ctx, job: &Job, selector: &str) -> Result<Option<Error>> {
    let Some(spec) = &job.spec else { return Ok(None) };
    let pod = admission::pod_of(job, &spec.template, &job.name_any())?;
    let error = match admission::check(ctx, &pod, None).await {
        Err(error @ Error::Refused { .. }) => error,
        outcome => return outcome.map(|()| None),
    };
    // The Job's own Pod may have used up the quota in the meantime.
    let pods = api::<Pod>(ctx, &apply::namespace(job)?).list(&ListParams::default().labels(selector)).await?;
    Ok(pods.iter().all(has_ended).then_some(error))
}

fn order_of(job: &Job) -> Option<Order> {
    let containers = &job.spec.as_ref()?.template.spec.as_ref()?.containers;
    let args = containers.iter().find(|container| container.name == CONTAINER)?.args.as_ref()?;
    args.iter().find_map(|arg| serde_json::from_str(arg).ok())
}

/// Pure. The Pods are oldest first.
fn progress(job: &Job, pods: &[Pod], now_ms: u64) -> Progress {
    let name = job.name_any();
    let condition = |type_: &str| {
        let all = job.status.as_ref()?.conditions.as_ref()?;
        all.iter().find(|found| found.type_ == type_ && found.status == "True")
    };
    // By the container, not by the Job: a sidecar may never end.
    if let Some(end) = pods.iter().filter_map(end_of).find(|end| end.exit_code == 0) {
        return match report_of(end) {
            Some(report) => Progress::Succeeded(Box::new(report)),
            None => Progress::Failed(format!(
                "the Job's Pod succeeded but left no report; see `kubectl logs job/{name}`"
            )),
        };
    }
    if condition("Complete").is_some() {
        return Progress::Unreported;
    }
    let last_error = pods.iter().rev().find_map(end_of).map(error_of);
    if let Some(failed) = condition("Failed") {
        let why = last_error.or_else(|| failed.message.clone()).unwrap_or_default();
        return Progress::Failed(format!("{why} (see `kubectl logs job/{name}`)"));
    }
    let Some(newest) = pods.last() else {
        return Progress::Going(format!(
            "Job {name} has no Pod yet; if this persists, see `kubectl describe job {name}`"
        ));
    };
    match (stuck(newest, now_ms), last_error) {
        (Some((reason, sentence)), _) => Progress::Stuck(reason, sentence),
        (None, Some(error)) => Progress::Going(format!("Job {name} is retrying after an error: {error}")),
        (None, None) => Progress::Going(format!("follow the progress with `kubectl logs -f job/{name}`")),
    }
}

fn end_of(pod: &Pod) -> Option<&ContainerStateTerminated> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers.iter().find(|container| container.name == CONTAINER)?.state.as_ref()?.terminated.as_ref()
}

fn report_of(end: &ContainerStateTerminated) -> Option<Report> {
    serde_json::from_str(end.message.as_ref()?).ok()
}

fn error_of(end: &ContainerStateTerminated) -> String {
    report_of(end).and_then(|report| report.error).unwrap_or_else(|| match end.reason.as_deref() {
        Some("OOMKilled") => "the Job's Pod ran out of memory; raise spec.resources".into(),
        _ => format!(
            "the Job's Pod exited with {}: {:.400}",
            end.exit_code,
            end.message.as_deref().unwrap_or_default().trim()
        ),
    })
}

fn stuck(pod: &Pod, now_ms: u64) -> Option<(String, String)> {
    if let Some(trouble) =
        kubelet_trouble(pod).filter(|(reason, _)| KUBELET_STALLING.contains(&reason.as_str()))
    {
        return Some(trouble);
    }
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let waits = conditions.iter().find(|found| found.type_ == "PodScheduled" && found.status == "False")?;
    let age_ms = now_ms.saturating_sub(time_ms(&pod.creation_timestamp()?));
    let sentence = format!(
        "Pod {} cannot be scheduled: {}",
        pod.name_any(),
        waits.message.as_deref().unwrap_or_default()
    );
    (age_ms >= UNSCHEDULED_MS_MAX).then(|| ("Unschedulable".into(), sentence))
}
