//! What a ControlPlane's spec comes to. Pure.

use super::{resize, upgrade};
use crate::apply;
use crate::config::{self, Place, Tuning};
use crate::error::{Error, Result};
use crate::store_cluster::desired::image;
use crate::store_cluster::keys;
use crate::workload::{ANNOTATION_RESTART, Instance, Platform, Restart, Role, names, restart_hash};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;
use undb_crd::{ControlPlane, UpgradeStatus};
use undb_spec::{EncryptionSpec, ResourcesSpec, ServerSettings, VolumeRetention};

/// Annotation of a ControlPlane: another text asks for another certificate authority.
pub const ROTATE_CA: &str = "undb.io/rotate-ca";
/// Annotation of a ControlPlane: a new value that is not empty asks for new tokens.
pub const ROTATE_TOKENS: &str = "undb.io/rotate-tokens";
pub(super) const MEMBERS: [u32; 3] = [1, 3, 5];
/// Two processes of control are one and its spare, which restarts without anybody noticing. Who asks for more wants them to work.
const SHARING_REPLICAS_MIN: u32 = 3;

/// Resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct Desired {
    /// Whose.
    pub instance: Instance,
    /// The image of all roles.
    pub image: String,
    pub has_tls: bool,
    /// Without TLS, the Pods are told that plaintext is intended.
    pub declares_plaintext: bool,
    /// The members of metadata that have a Pod now. `resize` brings this to the number in the spec.
    pub members: u32,
    /// The state of `spec.databaseImage`, with any change of that field.
    pub upgrade: Option<UpgradeStatus>,
    /// The server settings of the roles that have any.
    settings: BTreeMap<Role, ServerSettings>,
    /// What users and tests set of cluster control.
    pub tuning: Tuning,
    /// The ServiceAccount as which access asks whose a token is.
    pub token_reviewer: Option<String>,
    /// The user's, as JSON.
    pub pod_template: Option<Value>,
    pub platform: Platform,
    /// A new value restarts all Pods.
    restarted_at: Option<String>,
    /// Without its password. It is in a Secret, so only the plan knows it.
    pub cold_backup_url: Option<String>,
    /// Where the keys of metadata are, if it is encrypted.
    pub planner: undb_crd::PlannerSpec,
    /// The settings of the link processes, if there are any.
    pub link: undb_crd::LinkProcessSpec,
    pub encryption: Option<EncryptionSpec>,
    /// By role.
    resources: [Option<Value>; 5],
}

#[derive(Serialize)]
struct Settings<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tuning: Option<&'a Tuning>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cold_backup_url: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption: Option<&'a EncryptionSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restarted_at: Option<&'a str>,
    members: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<&'a ServerSettings>,
}

/// From the spec. `default_image`: of the operator, used only when nothing was resolved before.
pub fn resolve(parent: &ControlPlane, default_image: &str, is_gate_off: GateOff) -> Result<Desired> {
    let spec = &parent.spec;
    let upgrade = upgrade::begin(parent)?;
    let due = upgrade.as_ref().and_then(|upgrade| upgrade::image_for(upgrade, upgrade::CONTROL_PLANE));
    let image = image(spec.image.clone().or(due), parent, default_image)?;
    let mut settings = BTreeMap::from([
        (Role::Meta, spec.metadata.settings.clone()),
        (Role::Control, spec.control.settings.clone()),
        (Role::Access, spec.access.settings.clone()),
    ]);
    settings.extend(spec.planner.iter().map(|planner| (Role::Planner, planner.settings.clone())));
    settings.extend(spec.link.iter().map(|link| (Role::Link, link.settings.clone())));
    settings.retain(|_, settings| !settings.0.is_empty());
    settings.iter().try_for_each(|(role, settings)| config::settings::check(*role, settings))?;
    let members = spec.metadata.replicas;
    // An even number survives no more failures than the odd one below it.
    if !MEMBERS.contains(&members) {
        return Err(Error::invalid(
            "spec.metadata.replicas",
            format!("{members} is not valid; use 1, 3 or 5"),
        ));
    }
    if let Some(wrong) = spec.tls.extra_ip_addresses.iter().find(|text| text.parse::<IpAddr>().is_err()) {
        let problem = format!("{wrong:?} is not an IP address; put DNS names into extraDnsNames");
        return Err(Error::invalid("spec.tls.extraIpAddresses", problem));
    }
    let json = |resources: &Option<ResourcesSpec>| {
        resources.as_ref().and_then(|resources| serde_json::to_value(resources).ok())
    };
    Ok(Desired {
        instance: Instance {
            namespace: apply::namespace(parent)?,
            name: parent.name_any(),
            control_plane: parent.name_any(),
        },
        image,
        has_tls: spec.tls.enabled,
        declares_plaintext: true,
        members: resize::member_count(parent),
        upgrade,
        settings,
        tuning: Tuning {
            balance_replicas: spec.tuning.balance_replicas,
            disconnected_seconds: spec.tuning.disconnected_seconds,
            down_seconds: spec.tuning.down_seconds,
            shares_work: spec.tuning.shares_work.unwrap_or(spec.control.replicas >= SHARING_REPLICAS_MIN),
            unsafe_gate_off: is_gate_off == GateOff::Yes,
        },
        token_reviewer: spec.token_review.as_ref().map(|review| review.service_account_name.clone()),
        pod_template: spec.pod_template.as_ref().and_then(|template| serde_json::to_value(template).ok()),
        platform: Platform::default(),
        restarted_at: parent.annotations().get(ANNOTATION_RESTART).cloned(),
        cold_backup_url: None,
        encryption: spec.metadata.encryption.clone(),
        planner: spec.planner.clone().unwrap_or_default(),
        link: spec.link.clone().unwrap_or_default(),
        resources: [
            json(&spec.metadata.resources),
            json(&spec.control.resources),
            json(&spec.access.resources),
            spec.planner.as_ref().and_then(|planner| json(&planner.resources)),
            spec.link.as_ref().and_then(|link| json(&link.resources)),
        ],
    })
}

/// The test setting of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateOff {
    /// The gate decides.
    No,
    /// The gate answers yes to everything.
    Yes,
}

/// True when data goes with the object, so that keys and identity go as well.
pub fn goes_with_the_object(parent: &ControlPlane) -> bool {
    parent.spec.persistent_volume_claim_retention_policy.when_deleted == VolumeRetention::Delete
}

impl Desired {
    /// With what the Secret of its cold backup says.
    pub fn with_cold_backup(&self, cold_backup_url: Option<String>) -> Self {
        Self { cold_backup_url, ..self.clone() }
    }

    /// Returns the same with the defaults that the Pods of a role without data get, given their existing template.
    pub fn for_workload(&self, role: Role, existing: Option<&PodTemplateSpec>) -> Self {
        let hash = self.template_hash(role, "");
        let declares_plaintext = crate::workload::can_declare_plaintext(existing, &hash);
        Self { declares_plaintext, ..self.clone() }
    }

    /// Where a role finds the others.
    fn place(&self, role: Role) -> Place<'_> {
        Place {
            namespace: &self.instance.namespace,
            control_plane: &self.instance.control_plane,
            members: self.members,
            has_tls: self.has_tls,
            has_ipv6: self.platform.has_ipv6,
            settings: self.settings.get(&role),
        }
    }

    /// Of the members of metadata, by ordinal.
    pub fn member_addresses(&self) -> Vec<String> {
        names::meta_addresses(&self.instance.control_plane, &self.instance.namespace, self.members)
    }

    /// The configuration file of a role.
    pub fn config(&self, role: Role, cluster_id: &str) -> String {
        match role {
            Role::Meta => {
                let key_file =
                    self.encryption.as_ref().map(|_| format!("encryption_key_file = \"{}\"\n", keys::file()));
                key_file.unwrap_or_default()
                    + &super::cold::settings(self.cold_backup_url.as_deref())
                    + &config::meta(&self.place(role), cluster_id)
            }
            Role::Control => config::control(&self.place(role), &self.tuning),
            Role::Planner => config::planner(&self.place(role), &self.planner),
            Role::Link => config::link(&self.place(role), &self.link),
            _ if self.token_reviewer.is_some() => config::access_with_token_review(&self.place(role)),
            _ => config::access(&self.place(role)),
        }
    }

    /// CPU and memory of a role.
    pub fn resources(&self, role: Role) -> Option<&Value> {
        let index = match role {
            Role::Meta => 0,
            Role::Control => 1,
            Role::Planner => 3,
            Role::Link => 4,
            _ => 2,
        };
        self.resources.get(index)?.as_ref()
    }

    /// What a running Pod of a role must be restarted for.
    pub fn template_hash(&self, role: Role, cluster_id: &str) -> String {
        restart_hash(&Restart {
            image: &self.image,
            resources: self.resources(role),
            pod_template: self.pod_template.as_ref(),
            tls: self.has_tls,
            settings: Settings {
                cluster_id: (role == Role::Meta).then_some(cluster_id),
                tuning: (role == Role::Control).then_some(&self.tuning),
                cold_backup_url: self.cold_backup_url.as_deref().filter(|_| role == Role::Meta),
                encryption: self.encryption.as_ref().filter(|_| role == Role::Meta),
                restarted_at: self.restarted_at.as_deref(),
                members: self.members,
                server: self.settings.get(&role),
            },
        })
    }
}
