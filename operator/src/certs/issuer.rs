//! The Certificate that asks cert-manager for the certificate of a ControlPlane.

use super::secrets::Wanted;
use crate::apply;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Resource;
use kube::core::NamespaceResourceScope;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::net::IpAddr;
use undb_crd::{CertificateSpec, IssuerRef, KeyType};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Certificate {
    metadata: ObjectMeta,
    spec: Value,
}

impl Resource for Certificate {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn group(_: &()) -> Cow<'_, str> {
        "cert-manager.io".into()
    }

    fn version(_: &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn kind(_: &()) -> Cow<'_, str> {
        "Certificate".into()
    }

    fn plural(_: &()) -> Cow<'_, str> {
        "certificates".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The name of the Certificate and of the Secret that cert-manager writes.
pub(super) fn name(control_plane: &str) -> String {
    format!("{control_plane}-tls-issued")
}

/// Creates or updates the Certificate. cert-manager gives its Secret our labels.
pub(super) async fn request(
    ctx: &Ctx,
    wanted: &Wanted<'_>,
    issuer: &IssuerRef,
    settings: Option<&CertificateSpec>,
    owner: &OwnerReference,
    server_names: &[String],
) -> Result<()> {
    let name = name(wanted.control_plane);
    let (addresses, dns_names): (Vec<_>, Vec<_>) =
        server_names.iter().partition(|name| name.parse::<IpAddr>().is_ok());
    let mut labels = ctx.settings.platform.common_labels.clone();
    labels.extend(wanted.labels.clone());
    let mut spec = json!({
        "secretName": name,
        "secretTemplate": {"labels": labels},
        "issuerRef": issuer,
        "subject": {"organizations": ["UNDB"]},
        "dnsNames": dns_names,
        "ipAddresses": addresses,
        "usages": ["digital signature", "key encipherment", "server auth", "client auth"],
    });
    if let Some(settings) = settings {
        add_settings(&mut spec, settings);
    }
    let metadata = ObjectMeta {
        name: Some(name),
        namespace: Some(wanted.namespace.into()),
        labels: Some(wanted.labels.clone()),
        owner_references: Some(vec![owner.clone()]),
        ..ObjectMeta::default()
    };
    match apply::keep(ctx, Certificate { metadata, spec }).await {
        Err(error) if error.is_not_found() => Err(Error::invalid(
            "spec.tls.issuerRef",
            "cert-manager is not installed; install it, or remove the field",
        )),
        outcome => outcome,
    }
}

/// A setting that is absent stays absent, because any change of a Certificate makes cert-manager issue it again.
fn add_settings(spec: &mut Value, settings: &CertificateSpec) {
    if let Some(common_name) = &settings.common_name {
        spec["commonName"] = json!(common_name);
    }
    if let Some(duration) = &settings.duration {
        spec["duration"] = json!(duration);
    }
    let Some(key_type) = settings.key_type else { return };
    let (algorithm, size) = match key_type {
        KeyType::Rsa2048 => ("RSA", Some(2048)),
        KeyType::Rsa3072 => ("RSA", Some(3072)),
        KeyType::Rsa4096 => ("RSA", Some(4096)),
        KeyType::Ecdsa256 => ("ECDSA", Some(256)),
        KeyType::Ecdsa384 => ("ECDSA", Some(384)),
        KeyType::Ed25519 => ("Ed25519", None),
    };
    // With the policy Never, cert-manager would not replace a key of another type.
    spec["privateKey"] = json!({"algorithm": algorithm, "rotationPolicy": "Always"});
    if let Some(size) = size {
        spec["privateKey"]["size"] = json!(size);
    }
    if algorithm != "RSA" {
        // Only an RSA key can be used for key encipherment.
        spec["usages"] = json!(["digital signature", "server auth", "client auth"]);
    }
}
