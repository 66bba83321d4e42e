//! The cold backup of a ControlPlane: from the user's Secret to the members, and how far behind it is.
//!
//! ```text
//! the user's Secret --checked, taken apart--> our copy --password--> a file of each member, which may be missing
//!                                                      '--URL, without it--> their configuration
//! ```
//! No Pod names the user's Secret: one that is deleted, or holds what a member would refuse, must not keep metadata from
//! starting. Then the copy holds. IMPORTANT: no message repeats what the Secret says.

use super::desired::Desired;
use crate::apply::{self, FIELD_MANAGER, api, owner_reference};
use crate::conditions::{self, Condition, Status};
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::{Error, Result};
use crate::workload::{CONTAINER, Role, labels};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{PodTemplateSpec, Secret, SecretVolumeSource, Volume, VolumeMount};
use kube::api::PostParams;
use std::collections::BTreeMap;
use undb_crd::{ColdBackupSpec, ControlPlane, ControlPlaneStatus};
use undb_proto::v1;

pub(super) const CONDITION: &str = "ColdBackupCurrent";
const URL: &str = "url";
const PASSWORD: &str = "password";
const VOLUME: &str = "undb-cold-backup";
const DIR: &str = "/etc/undb-cold-backup";
/// A write that has not failed, and only takes its time, is no news before.
const LAG_BORNE_SECONDS: u64 = 30;
/// Each change of the status is a write, and another pass.
const LAG_STEP_SECONDS: u64 = 10;

type Entries = BTreeMap<String, ByteString>;

/// What the Secrets say.
#[derive(Default)]
pub(super) struct Cold {
    copy: Option<Secret>,
    /// What the copy is to hold.
    entries: Entries,
    /// Of the user's Secret.
    problem: Option<String>,
}

fn copy_name(control_plane: &str) -> String {
    format!("{control_plane}-meta-cold-copy")
}

pub(super) async fn observe(ctx: &Ctx, subject: &Subject<ControlPlane>, desired: &Desired) -> Result<Cold> {
    let (parent, secrets) = (&subject.object, api::<Secret>(ctx, &subject.namespace));
    let spec = parent.spec.metadata.cold_backup.as_ref();
    let had_one =
        parent.status.as_ref().is_some_and(|s| conditions::find(&s.conditions, CONDITION).is_some());
    if spec.is_none() && !had_one {
        return Ok(Cold::default());
    }
    let mut ours = Secret::default();
    ours.metadata.name = Some(copy_name(&subject.name));
    ours.metadata.namespace = Some(subject.namespace.clone());
    ours.metadata.labels = Some(labels(&desired.instance, Role::Meta));
    let copy = apply::get_ours(ctx, &ours).await?;
    let Some(spec) = spec else { return Ok(Cold { copy, ..Cold::default() }) };
    Ok(match take_apart(spec, secrets.get_opt(&spec.secret_name).await?) {
        Ok(entries) => Cold { copy, entries, problem: None },
        Err(problem) => {
            let entries = copy.as_ref().and_then(|copy| copy.data.clone()).unwrap_or_default();
            Cold { copy, entries, problem: Some(format!("Secret {} {problem}", spec.secret_name)) }
        }
    })
}

/// Refuses all that a member would.
fn take_apart(spec: &ColdBackupSpec, secret: Option<Secret>) -> Result<Entries, String> {
    let found = secret.ok_or("was not found; create it")?.data.unwrap_or_default();
    let text = |key: &str| found.get(key).map(|bytes| String::from_utf8_lossy(&bytes.0).into_owned());
    let key = &spec.key;
    let written =
        text(key).ok_or_else(|| format!("has no entry `{key}`; add it, or name another in `key`"))?;
    let no_url = || {
        format!(
            "has no valid URL in `{key}`; use postgres://USER@HOST:PORT/DATABASE, and put the \
             password in the entry `{PASSWORD}`"
        )
    };
    let mut url = url::Url::parse(written.trim()).map_err(|_| no_url())?;
    let password = url.password().map(decoded).or_else(|| text(PASSWORD)).unwrap_or_default();
    url.set_password(None).map_err(|()| no_url())?;
    // A password with `/`, `?` or `#` in it leaves its `@` behind the host. With `$` the members would read their environment.
    let has_stray = url.as_str().matches('@').count() > usize::from(!url.username().is_empty())
        || url.as_str().contains('$')
        || url.query_pairs().any(|(name, _)| name.to_lowercase().contains("pass"));
    if has_stray || !["postgres", "postgresql"].contains(&url.scheme()) {
        return Err(no_url());
    }
    let entry = |key: &str, value: String| (key.to_owned(), ByteString(value.into_bytes()));
    Ok(Entries::from([entry(URL, url.into()), entry(PASSWORD, password)]))
}

/// As the value of a form, but for what only forms give a meaning.
fn decoded(password: &str) -> String {
    let form = format!("p={}", password.replace('+', "%2B").replace('&', "%26"));
    url::form_urlencoded::parse(form.as_bytes()).map(|(_, value)| value.into_owned()).collect()
}

impl Cold {
    /// Without its password.
    pub fn url(&self) -> Option<String> {
        self.entries.get(URL).map(|bytes| String::from_utf8_lossy(&bytes.0).into_owned())
    }

    /// Before a Pod names it. One that is not wanted any more is emptied: the operator deletes no Secret.
    pub async fn keep_copy(&self, ctx: &Ctx, parent: &ControlPlane, desired: &Desired) -> Result<()> {
        let owner = owner_reference(parent)?;
        let is_orphan = self.copy.as_ref().is_some_and(|copy| crate::adopt::is_orphan(copy, &owner));
        if !is_orphan
            && self.copy.as_ref().and_then(|copy| copy.data.clone()).unwrap_or_default() == self.entries
        {
            return Ok(());
        }
        if is_orphan {
            Box::pin(crate::adopt::require_owner(ctx, &desired.instance.namespace, &owner)).await?;
        }
        let (instance, mut copy) = (&desired.instance, self.copy.clone().unwrap_or_default());
        let name = copy_name(&instance.name);
        (copy.metadata.name, copy.data) = (Some(name.clone()), Some(self.entries.clone()));
        copy.metadata.namespace = Some(instance.namespace.clone());
        copy.metadata.labels.get_or_insert_default().extend(labels(instance, Role::Meta));
        copy.metadata.owner_references = Some(vec![owner]);
        let params = PostParams { field_manager: Some(FIELD_MANAGER.into()), ..PostParams::default() };
        let secrets = api::<Secret>(ctx, &instance.namespace);
        let copy = apply::labelled(ctx, copy);
        let written = match self.copy {
            Some(_) => secrets.replace(&name, &params, &copy).await,
            None => secrets.create(&params, &copy).await,
        };
        written.map_err(|error| Error::of_write::<Secret>(&name, error))?;
        Ok(())
    }

    /// Of a ControlPlane that asks for one. `leader`: what the leader of metadata says, if it can be asked.
    pub fn condition(&self, leader: Option<&v1::MetaStatusResponse>) -> Condition {
        let not = |reason: &str, message: String| Condition::new(CONDITION, false, reason, message);
        if let Some(problem) = &self.problem {
            let meanwhile = if self.entries.is_empty() {
                "there is no SQL copy of the metadata"
            } else {
                "the last valid settings stay in use"
            };
            return not("SecretUnusable", format!("{problem}. Until then, {meanwhile}"));
        }
        let Some(leader) = leader else {
            let message = "the metadata service cannot be reached. On its very first start, and only then, it \
                 waits until the SQL database confirms that it holds no backup of this cluster";
            return Condition::new(CONDITION, Status::Unknown, "ControlPlaneUnreachable", message);
        };
        let Some(state) = &leader.cold_backup else {
            return not(
                "NotConfigured",
                "the metadata leader has not been restarted with this setting yet, or its version is \
                 too old"
                    .into(),
            );
        };
        match (lag_seconds(state), state.problem.as_str()) {
            (0..LAG_BORNE_SECONDS, "") if state.is_written => {
                Condition::new(CONDITION, true, "Written", "the SQL copy of the metadata is up to date")
            }
            (0..LAG_BORNE_SECONDS, "") => {
                not("NotWritten", "the metadata leader has not written the SQL copy yet".into())
            }
            (lag, why) => {
                let why = if why.is_empty() { "the SQL database does not respond" } else { why };
                not(
                    "Behind",
                    format!(
                        "the SQL copy is at least {lag} s behind, which does not block the cluster: {why}"
                    ),
                )
            }
        }
    }

    pub fn report(
        &self,
        parent: &ControlPlane,
        leader: Option<&v1::MetaStatusResponse>,
        now_ms: u64,
        status: &mut ControlPlaneStatus,
    ) {
        let state = leader.and_then(|leader| leader.cold_backup.as_ref());
        status.cold_backup_lag_seconds = state.map(lag_seconds);
        match parent.spec.metadata.cold_backup {
            Some(_) => {
                conditions::set(
                    &mut status.conditions,
                    self.condition(leader),
                    parent.metadata.generation,
                    now_ms,
                );
            }
            // The condition says that there is a copy to be emptied.
            None if parent.spec.paused => {}
            None => status.conditions.retain(|condition| condition.type_ != CONDITION),
        }
    }
}

fn lag_seconds(state: &v1::ColdBackupState) -> u64 {
    state.lag_ms / 1000 / LAG_STEP_SECONDS * LAG_STEP_SECONDS
}

/// The first lines of a member's configuration.
pub(super) fn settings(url: Option<&str>) -> String {
    let lines =
        |url| format!("cold_backup_url = {url:?}\ncold_backup_password_file = \"{DIR}/{PASSWORD}\"\n");
    url.map(lines).unwrap_or_default()
}

/// The Pod of a member with the copy in it. A whole directory: so another password reaches one that runs.
pub(super) fn mounted(mut template: PodTemplateSpec, desired: &Desired) -> PodTemplateSpec {
    let Some(spec) = template.spec.as_mut().filter(|_| desired.cold_backup_url.is_some()) else {
        return template;
    };
    let secret = SecretVolumeSource {
        secret_name: Some(copy_name(&desired.instance.name)),
        default_mode: Some(0o440),
        optional: Some(true),
        items: None,
    };
    spec.volumes.get_or_insert_default().push(Volume {
        name: VOLUME.into(),
        secret: Some(secret),
        ..Volume::default()
    });
    for container in spec.containers.iter_mut().filter(|container| container.name == CONTAINER) {
        let mount = VolumeMount {
            name: VOLUME.into(),
            mount_path: DIR.into(),
            read_only: Some(true),
            ..VolumeMount::default()
        };
        container.volume_mounts.get_or_insert_default().push(mount);
    }
    template
}
