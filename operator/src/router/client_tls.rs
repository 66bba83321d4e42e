//! Whether the clients of a Router's proxies must use TLS, if its spec does not say.
//!
//! New proxies require TLS, and running proxies keep their mode, because a change would lock their clients out. The status
//! records the mode. A default in the CRD cannot do this, because it would also apply to stored Routers without the field.

use super::build::Desired;
use crate::apply::api;
use crate::config;
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::{Error, Result};
use crate::workload::{Role, names};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use undb_crd::{Router, RouterStatus};

/// Fills in the modes that the status lacks, because it was lost or an earlier operator wrote it.
pub(super) async fn inherit(ctx: &Ctx, subject: &mut Subject<Router>) -> Result<()> {
    let (namespace, name) = (&subject.namespace, &subject.name);
    let has_graph = subject.object.spec.graph.is_some();
    let status = subject.object.status.get_or_insert_default();
    // This operator writes an endpoint together with its mode. For an earlier one, an unset field meant plaintext.
    if status.proxy_tls.is_none() {
        let running = running_mode(ctx, namespace, name, Role::Proxy, "resp_tls").await?;
        status.proxy_tls = running.or(status.endpoint.as_ref().map(|_| false));
    }
    if status.graph_tls.is_none() && has_graph {
        let running = running_mode(ctx, namespace, name, Role::Graph, "client_tls").await?;
        status.graph_tls = running.or(status.graph_endpoint.as_ref().map(|_| false));
    }
    Ok(())
}

/// Reads `setting` from the configuration of a role's Deployment, if there is one.
async fn running_mode(
    ctx: &Ctx,
    namespace: &str,
    router: &str,
    role: Role,
    setting: &str,
) -> Result<Option<bool>> {
    let deployment = api::<Deployment>(ctx, namespace).get_opt(&names::service_name(router, role)).await?;
    let Some(pod) = deployment.and_then(|found| found.spec?.template.spec) else { return Ok(None) };
    let prefix = names::config_prefix(router, role);
    let Some(name) = config::names_in(&pod).into_iter().find(|name| name.starts_with(&prefix)) else {
        return Ok(None);
    };
    let text =
        api::<ConfigMap>(ctx, namespace).get_opt(name).await?.and_then(|map| map.data?.remove(config::KEY));
    let settings = text.and_then(|text| toml::from_str::<toml::Table>(&text).ok());
    Ok(settings.map(|settings| settings.get(setting).and_then(toml::Value::as_bool) == Some(true)))
}

/// Records the modes in the status.
pub(super) fn record(desired: &Desired, status: &mut RouterStatus) {
    status.proxy_tls = desired.requires_client_tls(Role::Proxy);
    status.graph_tls = desired.requires_client_tls(Role::Graph);
}

/// Holds new proxies back while the ControlPlane's certificate lacks their name. A Pod that started with that certificate
/// would be ready a minute before its clients could verify it.
pub(super) async fn await_certificate(ctx: &Ctx, subject: &Subject<Router>, desired: &Desired) -> Result<()> {
    // The operator does not choose the names in a user's own certificate.
    let is_users_own = subject.control_plane()?.spec.tls.secret_name.is_some();
    if is_users_own || desired.requires_client_tls(Role::Proxy) != Some(true) {
        return Ok(());
    }
    let secret = names::tls_secret(&desired.instance.control_plane);
    let host = format!("{}.{}.svc", names::service_name(&subject.name, Role::Proxy), subject.namespace);
    let found = api::<Secret>(ctx, &subject.namespace).get_opt(&secret).await?;
    if found.is_none_or(|found| crate::certs::covers(&found, &host)) {
        return Ok(());
    }
    let remedy = format!("waiting for the ControlPlane to add it to Secret {secret}");
    Err(Error::Missing { what: "a certificate for", name: host, remedy })
}
