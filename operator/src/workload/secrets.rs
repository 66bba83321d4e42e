//! Mounts Secrets that the user names, each in a directory of its own.

use super::CONTAINER;
use k8s_openapi::api::core::v1::{PodTemplateSpec, SecretVolumeSource, Volume, VolumeMount};
use std::collections::BTreeSet;

/// Holds the Secrets with which a Pod reaches other sites. It is the default of `undb link --secrets`.
pub const SITE_SECRETS_DIR: &str = "/etc/undb-links";

/// A missing Secret does not keep the Pod from starting, because the Pod has other sites and tables to serve.
pub fn mount_site_secrets<'a>(template: &mut PodTemplateSpec, names: impl IntoIterator<Item = &'a String>) {
    let Some(pod) = &mut template.spec else { return };
    for (nth, secret) in BTreeSet::from_iter(names).into_iter().enumerate() {
        let name = format!("undb-site-{nth}");
        let source = SecretVolumeSource {
            secret_name: Some(secret.clone()),
            default_mode: Some(0o440),
            optional: Some(true),
            items: None,
        };
        pod.volumes.get_or_insert_default().push(Volume {
            name: name.clone(),
            secret: Some(source),
            ..Volume::default()
        });
        let mount = VolumeMount {
            name,
            mount_path: format!("{SITE_SECRETS_DIR}/{secret}"),
            read_only: Some(true),
            ..VolumeMount::default()
        };
        for container in pod.containers.iter_mut().filter(|container| container.name == CONTAINER) {
            container.volume_mounts.get_or_insert_default().push(mount.clone());
        }
    }
}
