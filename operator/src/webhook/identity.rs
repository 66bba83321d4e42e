//! The webhook's certificate in this process, and the Secret and bundle that all replicas share.
//!
//! ```text
//! every 10 s: Secret --decide--> keep | renew (new CA into the webhook's caBundle FIRST, then the Secret)
//!             Secret --> the next handshake;  its ca.crt and caller --> caBundle and path, if these differ
//! ```
//! Whichever replica is first makes the Secret (of two, one gets 409 and reads); renewing before the end is the
//! leader's. The API server ignores a webhook that it does not trust (`failurePolicy: Ignore`), and then the
//! closed budgets refuse: rotation can only cost kindness, not safety.

use super::certificate::{self, Data, Material, Step};
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::telemetry;
use crate::workload::FIELD_MANAGER;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use undb_runtime::{Shutdown, TokenCheck};

/// The Secret with certificate, key and bundle.
pub const SECRET: &str = "undb-operator-webhook-tls";
/// The Service by which the API server calls.
pub const SERVICE: &str = "undb-operator-webhook";
const EVERY: Duration = Duration::from_secs(10);

/// What is served now. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    // Leaf lock; read by handshakes.
    served: Arc<RwLock<Served>>,
}

#[derive(Debug, Default)]
struct Served {
    key: Option<Arc<CertifiedKey>>,
    cert_pem: String,
    caller: String,
    is_trusted: bool,
}

impl Identity {
    /// Ready once handshakes work and the API server has been told whom to trust.
    pub fn ready(&self) -> Result<(), String> {
        let served = self.served.read();
        match (&served.key, served.is_trusted) {
            (None, _) => Err(format!("Secret {SECRET} has not been read yet")),
            (Some(_), false) => {
                Err("the caBundle of the webhook configuration has not been written yet".into())
            }
            (Some(_), true) => Ok(()),
        }
    }

    /// Serves this from the next handshake on.
    pub fn load(&self, material: &Material) -> Result<()> {
        let is_served = {
            let served = self.served.read();
            // The API server calls by the path of the newest Secret, whatever the certificate.
            served.cert_pem == material.cert_pem && served.caller == material.caller
        };
        if is_served {
            return Ok(());
        }
        let key = certified(material)?;
        let mut served = self.served.write();
        served.key = Some(Arc::new(key));
        served.cert_pem.clone_from(&material.cert_pem);
        served.caller.clone_from(&material.caller);
        tracing::info!(expires = %material.expires, "webhook certificate loaded");
        Ok(())
    }

    /// Whether a call came by the path that only the API server knows.
    pub fn knows(&self, caller: &str) -> bool {
        let served = self.served.read();
        !served.caller.is_empty() && TokenCheck::new(Some(&served.caller)).matches(caller)
    }

    fn trusted(&self) {
        self.served.write().is_trusted = true;
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.served.read().key.clone()
    }
}

fn certified(material: &Material) -> Result<CertifiedKey> {
    let bad = |problem: String| Error::Certificate { name: format!("Secret {SECRET}"), problem };
    let chain: Result<Vec<CertificateDer<'static>>, _> =
        CertificateDer::pem_slice_iter(material.cert_pem.as_bytes()).collect();
    let chain = chain.map_err(|e| bad(format!("tls.crt: {e}")))?;
    let key = PrivateKeyDer::from_pem_slice(material.key_pem.as_bytes())
        .map_err(|e| bad(format!("tls.key: {e}")))?;
    let provider = undb_runtime::tls::provider();
    CertifiedKey::from_der(chain, key, &provider).map_err(|e| bad(e.to_string()))
}

/// Names that the API server may call by.
pub fn names(namespace: &str) -> Vec<String> {
    vec![format!("{SERVICE}.{namespace}.svc"), format!("{SERVICE}.{namespace}.svc.cluster.local")]
}

/// Keeps all of it in order until the end. `leads`: whether this replica is the leader now.
pub async fn maintain(
    ctx: Arc<Ctx>,
    identity: Identity,
    leads: impl Fn() -> bool + Send + 'static,
    shutdown: Shutdown,
) -> Result<()> {
    loop {
        let renewal = if leads() { Renewal::Ours } else { Renewal::Theirs };
        if let Err(error) = pass(&ctx, &identity, renewal, Timestamp::now()).await {
            tracing::warn!(%error, "cannot load or renew the webhook certificate");
        }
        tokio::select! {
            () = shutdown.begun() => return Ok(()),
            () = tokio::time::sleep(EVERY) => {}
        }
    }
}

/// Who renews a certificate that still works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewal {
    Ours,
    Theirs,
}

/// One look, and at most one new certificate.
pub(super) async fn pass(ctx: &Ctx, identity: &Identity, renewal: Renewal, now: Timestamp) -> Result<()> {
    let names = names(&ctx.settings.namespace);
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &ctx.settings.namespace);
    let mut found = secrets.get_opt(SECRET).await?;
    let step = certificate::decide(found.as_ref().and_then(|s| s.data.as_ref()), &names, now);
    let reason = match step {
        Step::RenewNow { reason } => Some(reason),
        Step::RenewSoon if renewal == Renewal::Ours => {
            Some("two thirds of the certificate's lifetime have passed")
        }
        Step::RenewSoon | Step::Keep => None,
    };
    if let Some(reason) = reason {
        tracing::info!(reason, "issuing a webhook certificate");
        found = renew(ctx, &secrets, found, &names, now).await?;
    }
    let material = found.and_then(|s| Material::read(s.data.as_ref()?)).ok_or_else(|| {
        Error::Certificate { name: format!("Secret {SECRET}"), problem: "the Secret is incomplete".into() }
    })?;
    identity.load(&material)?;
    let left = material.expires.duration_since(now);
    telemetry::certificate_left(Duration::try_from(left).unwrap_or_default());
    // In each pass: who installs the chart again makes a configuration without bundle and path.
    trust(ctx, &material).await?;
    identity.trusted();
    Ok(())
}

async fn renew(
    ctx: &Ctx,
    secrets: &Api<Secret>,
    before: Option<Secret>,
    names: &[String],
    now: Timestamp,
) -> Result<Option<Secret>> {
    let material = certificate::issue(names, before.as_ref().and_then(|s| s.data.as_ref()), now)?;
    let written = match before {
        // IMPORTANT: trusted before it is served, so that no call fails while replicas change over.
        Some(before) => {
            trust(ctx, &material).await?;
            let metadata = before.metadata.clone();
            let secret = Secret { metadata, ..secret(ctx, material.data()) };
            secrets.replace(SECRET, &PostParams::default(), &secret).await
        }
        None => secrets.create(&PostParams::default(), &secret(ctx, material.data())).await,
    };
    match written.map_err(Error::from) {
        Ok(secret) => Ok(Some(secret)),
        // Another replica was first: theirs counts.
        Err(error) if error.is_conflict() => Ok(secrets.get_opt(SECRET).await?),
        Err(error) => Err(error),
    }
}

fn secret(ctx: &Ctx, data: Data) -> Secret {
    let labels = BTreeMap::from([
        ("app.kubernetes.io/name".to_owned(), "undb-operator".to_owned()),
        ("app.kubernetes.io/managed-by".to_owned(), FIELD_MANAGER.to_owned()),
    ]);
    let metadata = ObjectMeta {
        name: Some(SECRET.into()),
        namespace: Some(ctx.settings.namespace.clone()),
        labels: Some(labels),
        ..ObjectMeta::default()
    };
    Secret { metadata, data: Some(data), type_: Some("kubernetes.io/tls".into()), ..Secret::default() }
}

/// The name of our webhook's configuration.
pub fn configuration_name(namespace: &str) -> String {
    format!("undb-eviction-{namespace}")
}

/// The path that the API server calls by. Nothing else tells a Pod that asks for the eviction of a store from the
/// API server, which shows webhooks no certificate of its own. Who may read the configuration of webhooks, or the
/// Secret, knows it: that is who runs the cluster.
pub fn path(caller: &str) -> String {
    format!("{EVICT}{caller}")
}

/// What the path begins with.
pub const EVICT: &str = "/evict/";

/// Whether the API server refuses an eviction that the webhook does not answer.
pub async fn fails_closed(ctx: &Ctx) -> Result<bool> {
    let api: Api<ValidatingWebhookConfiguration> = Api::all(ctx.client.clone());
    let found = api.get_opt(&configuration_name(&ctx.settings.namespace)).await?;
    Ok(found.and_then(|found| found.webhooks).unwrap_or_default().iter().any(|webhook| {
        webhook.name == "eviction.undb.io"
            && webhook.failure_policy.as_deref() == Some("Fail")
            && webhook.rules.as_ref().is_some_and(|rules| !rules.is_empty())
    }))
}

/// Writes the bundle and the path into both configurations.
async fn trust(ctx: &Ctx, material: &Material) -> Result<()> {
    let namespace = &ctx.settings.namespace;
    let validating = ApiResource::erase::<ValidatingWebhookConfiguration>(&());
    trust_in(ctx, &validating, &configuration_name(namespace), material).await?;
    let mutating = ApiResource::erase::<MutatingWebhookConfiguration>(&());
    match trust_in(ctx, &mutating, &format!("undb-zone-{namespace}"), material).await {
        // An earlier chart grants no access to it. Proxies then have no zone.
        Err(error) if error.code() == Some(403) => Ok(()),
        outcome => outcome,
    }
}

/// Does nothing if the configuration is not installed, because then nobody calls the webhook.
async fn trust_in(ctx: &Ctx, kind: &ApiResource, name: &str, material: &Material) -> Result<()> {
    let api: Api<DynamicObject> = Api::all_with(ctx.client.clone(), kind);
    let Some(found) = api.get_opt(name).await? else {
        tracing::debug!(name, "no webhook is configured");
        return Ok(());
    };
    let bundle = serde_json::json!(k8s_openapi::ByteString(material.ca_pem.as_bytes().to_vec()));
    let path = path(&material.caller);
    // The changes name webhooks by position: they are refused if somebody has changed the list meanwhile.
    let mut operations = vec![serde_json::json!({
        "op": "test", "path": "/metadata/resourceVersion", "value": found.resource_version(),
    })];
    for (at, webhook) in found.data["webhooks"].as_array().into_iter().flatten().enumerate() {
        let client = &webhook["clientConfig"];
        if client["caBundle"] != bundle {
            let at_bundle = format!("/webhooks/{at}/clientConfig/caBundle");
            operations.push(serde_json::json!({"op": "add", "path": at_bundle, "value": bundle}));
        }
        if client["service"].is_object() && client["service"]["path"] != path {
            let at_path = format!("/webhooks/{at}/clientConfig/service/path");
            operations.push(serde_json::json!({"op": "add", "path": at_path, "value": path}));
        }
    }
    if operations.len() == 1 {
        return Ok(());
    }
    let patch = serde_json::from_value(serde_json::Value::Array(operations))
        .map_err(|e| Error::Fatal(format!("cannot build the caBundle patch: {e}")))?;
    api.patch(name, &PatchParams::default(), &Patch::<()>::Json(patch)).await?;
    tracing::info!(name, "caBundle and path written");
    Ok(())
}
