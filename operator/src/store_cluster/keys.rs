//! The key file of encrypted stores, metadata and backups: where a Pod has the user's Secret. Pure; the operator never reads it.

use crate::workload::CONTAINER;
use k8s_openapi::api::core::v1::{KeyToPath, PodSpec, SecretVolumeSource, Volume, VolumeMount};
use undb_spec::EncryptionSpec;

const VOLUME: &str = "undb-encryption";
const DIR: &str = "/etc/undb-encryption";
/// In the Secret, and in the directory.
const NAME: &str = "keys";

/// For a role's configuration.
pub fn file() -> String {
    format!("{DIR}/{NAME}")
}

/// To the Pod of a store, or of a member of metadata.
pub fn add_to(spec: &mut PodSpec, encryption: &EncryptionSpec) {
    // IMPORTANT: an image from before encryption would ignore the setting, and write in the clear. This it refuses.
    mount(spec, encryption, "--encrypted");
}

/// To the Pod of a Backup or a Restore.
pub fn add_to_job(spec: &mut PodSpec, encryption: &EncryptionSpec) {
    mount(spec, encryption, &format!("--encryption-key-file={}", file()));
}

/// A whole directory, without a `subPath`: only so does a change of the Secret reach a process that runs.
fn mount(spec: &mut PodSpec, encryption: &EncryptionSpec, argument: &str) {
    let secret = SecretVolumeSource {
        secret_name: Some(encryption.secret_name.clone()),
        // By name, so that a Secret without it keeps the Pod from starting, with an event that says so.
        items: Some(vec![KeyToPath { key: NAME.into(), path: NAME.into(), mode: None }]),
        default_mode: Some(0o440),
        optional: None,
    };
    let volume = Volume { name: VOLUME.into(), secret: Some(secret), ..Volume::default() };
    spec.volumes.get_or_insert_default().push(volume);
    for container in spec.containers.iter_mut().filter(|container| container.name == CONTAINER) {
        container.args.get_or_insert_default().push(argument.into());
        container.volume_mounts.get_or_insert_default().push(VolumeMount {
            name: VOLUME.into(),
            mount_path: DIR.into(),
            read_only: Some(true),
            ..VolumeMount::default()
        });
    }
}
