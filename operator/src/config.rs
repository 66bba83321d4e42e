//! The configuration files of the roles, from specs. Pure.
//!
//! ```text
//! Place { namespace, control plane, members, tls } + what the role needs --> TOML --> ConfigMap NAME-config-HASH
//! ```
//! Values that differ from Pod to Pod are references to its environment, `${POD_NAME}`, which the role
//! replaces when it starts. A ConfigMap never changes: another text is another ConfigMap, and the Pods
//! that were made with the old one keep it until they are gone.
//!
//! A StoreCluster's `engine.memory` becomes `engine.memory_bytes`, capped at 70% of the limit, and the store still scales it
//! down if it does not fit.

pub mod settings;

use crate::store_cluster::build::{POD_DIR, ZONE_FILE};
use crate::store_cluster::{keys, volumes};
use crate::workload::SITE_SECRETS_DIR;
use crate::workload::names::{
    self, HTTP_PORT, Instance, Role, access_endpoint, meta_addresses, store_address,
};
use crate::workload::{BEGUN, DATA_DIR, FILES_DIR, labels};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use undb_spec::{EncryptionSpec, EngineSpec, ServerSettings, StorageSpec};

/// The key of the text in its ConfigMap.
pub const KEY: &str = "config.toml";

/// Where a role finds the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place<'a> {
    pub namespace: &'a str,
    pub control_plane: &'a str,
    /// How many metadata members it has.
    pub members: u32,
    pub has_tls: bool,
    /// The role listens on IPv6 as well as on IPv4.
    pub has_ipv6: bool,
    /// The user's settings, which [`settings::check`] has accepted. They replace those of the operator.
    pub settings: Option<&'a ServerSettings>,
}

impl Place<'_> {
    fn listen(&self, port: i32) -> String {
        crate::workload::listen_address(self.has_ipv6, port)
    }

    fn meta(&self) -> Vec<String> {
        meta_addresses(self.control_plane, self.namespace, self.members)
    }
}

/// What users may set of cluster control.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tuning {
    /// False: no replica is moved for balance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance_replicas: Option<bool>,
    /// Seconds of silence until nothing new is placed on a store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disconnected_seconds: Option<u32>,
    /// Seconds of silence until its replicas are made again elsewhere.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub down_seconds: Option<u32>,
    /// Its processes share the tables.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shares_work: bool,
    /// A test setting: the gate answers yes to everything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unsafe_gate_off: bool,
}

/// What a store is told beside where it is.
#[derive(Clone, Debug)]
pub struct StoreSettings<'a> {
    pub store_cluster: &'a str,
    /// How it keeps data.
    pub engine: &'a EngineSpec,
    /// Its volumes.
    pub storage: &'a StorageSpec,
    /// Where its keys are, if it is encrypted.
    pub encryption: Option<&'a EncryptionSpec>,
    /// What its container may use, if bounded.
    pub memory_bytes: Option<u64>,
}

/// A metadata member. `cluster_id` is the same for as long as the data lives.
pub fn meta(place: &Place<'_>, cluster_id: &str) -> String {
    let service = names::service_name(place.control_plane, Role::Meta);
    let members: Vec<Value> = (1..)
        .zip(place.meta())
        .map(|(id, address): (u32, _)| json!({"id": id, "address": address}))
        .collect();
    let text = render(
        place,
        Role::Meta,
        json!({
            "advertise": in_service(place, &service, Role::Meta),
            "dir": format!("{DATA_DIR}/meta"),
            "cluster_id": cluster_id,
            "begun_file": format!("{FILES_DIR}/{BEGUN}"),
            "members": members,
        }),
    );
    // A number, so it stands without quotes.
    format!("member_id = ${{POD_INDEX+1}}\n{text}")
}

/// A member of cluster control.
pub fn control(place: &Place<'_>, tuning: &Tuning) -> String {
    let service = names::service_name(place.control_plane, Role::Control);
    let mut decides = json!({ "stores_expected": 3 });
    let milliseconds = |seconds: Option<u32>| seconds.map(|s| u64::from(s) * 1000);
    set(&mut decides, "disconnected_ms", milliseconds(tuning.disconnected_seconds));
    set(&mut decides, "down_ms", milliseconds(tuning.down_seconds));
    set(&mut decides, "balance_moves_per_store_max", (tuning.balance_replicas == Some(false)).then_some(0));
    set(&mut decides, "shares_work", tuning.shares_work.then_some(true));
    set(&mut decides, "unsafe_gate_off", tuning.unsafe_gate_off.then_some(true));
    render(
        place,
        Role::Control,
        json!({
            "advertise": in_service(place, &service, Role::Control),
            "meta": place.meta(),
            "tuning": decides,
        }),
    )
}

/// Where clients begin.
pub fn access(place: &Place<'_>) -> String {
    render(place, Role::Access, of_access(place))
}

/// The same where Pods log in with their ServiceAccounts. Its own Pod has the token that Kubernetes mounts.
pub fn access_with_token_review(place: &Place<'_>) -> String {
    const MOUNTED: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
    let mut fields = of_access(place);
    fields["kubernetes"] = json!({
        "api_server": "https://kubernetes.default.svc",
        "ca_file": format!("{MOUNTED}/ca.crt"),
        "token_file": format!("{MOUNTED}/token"),
        "audience": names::audience(place.control_plane, place.namespace),
    });
    render(place, Role::Access, fields)
}

fn of_access(place: &Place<'_>) -> Value {
    json!({ "meta": place.meta(), "routers": [names::routing_endpoint(place.control_plane, place.namespace)] })
}

/// A routing process of a Router. `group`: the name of that, if it has tenants.
pub fn routing(place: &Place<'_>, group: Option<&str>) -> String {
    let advertise = match group {
        Some(router) => names::group_endpoint(router, place.namespace),
        None => names::routing_endpoint(place.control_plane, place.namespace),
    };
    let mut fields = json!({ "advertise": advertise, "meta": place.meta() });
    set(&mut fields, "group", group);
    render(place, Role::Routing, fields)
}

/// A proxy of a Router. With `client_tls` Redis and HTTP clients must speak TLS.
pub fn proxy(place: &Place<'_>, tables: &[String], client_tls: ClientTls, group: Option<&str>) -> String {
    let tables = if tables.is_empty() { vec!["default".to_string()] } else { tables.to_vec() };
    let mut fields = json!({
        "resp": place.listen(Role::Proxy.port()),
        "grpc": place.listen(names::GATEWAY_PORT),
        "http": place.listen(HTTP_PORT),
        "endpoints": [access_endpoint(place.control_plane, place.namespace)],
        "tables": tables,
    });
    set(&mut fields, "resp_tls", client_tls.setting(place));
    set(&mut fields, "group", group);
    finish(place, Role::Proxy, fields)
}

/// A graph proxy of a Router.
pub fn graph(place: &Place<'_>, tables: &[String], client_tls: ClientTls, group: Option<&str>) -> String {
    let mut fields = json!({
        "bolt": place.listen(Role::Graph.port()),
        "http": place.listen(HTTP_PORT),
        "endpoints": [access_endpoint(place.control_plane, place.namespace)],
    });
    set(&mut fields, "tables", (!tables.is_empty()).then(|| tables.to_vec()));
    set(&mut fields, "client_tls", client_tls.setting(place));
    set(&mut fields, "group", group);
    finish(place, Role::Graph, fields)
}

/// The planner. Its console uses TLS if the cluster does.
pub fn planner(place: &Place<'_>, spec: &undb_crd::PlannerSpec) -> String {
    let mut fields = json!({
        "listen": place.listen(Role::Planner.port()),
        "endpoints": [access_endpoint(place.control_plane, place.namespace)],
        "admin_token_file": format!("{FILES_DIR}/admin-token"),
        "console_tls": place.has_tls,
        // The operator does that.
        "executes_plans": false,
        "auto_approve": spec.auto_approve,
    });
    set(&mut fields, "plan_seconds", spec.plan_seconds);
    set(&mut fields, "sample_seconds", spec.plan_seconds.filter(|seconds| *seconds < 60));
    set(&mut fields, "tls", tls(place));
    to_toml(place, fields)
}

/// The link processes.
pub fn link(place: &Place<'_>, spec: &undb_crd::LinkProcessSpec) -> String {
    let (service, port) =
        (crate::workload::names::service_name(place.control_plane, Role::Link), Role::Link.port());
    let mut fields = json!({
        "listen": place.listen(port),
        "advertise": spec.endpoint.clone().unwrap_or_else(|| format!("{service}.{}.svc:{port}", place.namespace)),
        "endpoints": [access_endpoint(place.control_plane, place.namespace)],
        "admin_token_file": format!("{FILES_DIR}/admin-token"),
        "secrets_dir": SITE_SECRETS_DIR,
    });
    set(&mut fields, "tls", tls(place));
    to_toml(place, fields)
}

/// Returns the line that tells a proxy of other sites, or nothing if there are none. It must precede the tables of the file.
pub fn other_sites(sites: &[undb_crd::OtherSiteSpec]) -> String {
    let site = |site: &undb_crd::OtherSiteSpec| {
        let file = |name: &str| json!(format!("{SITE_SECRETS_DIR}/{}/{name}", site.secret_name));
        let ca_file = if site.plaintext { String::new() } else { format!(", ca_file = {}", file("ca.crt")) };
        format!("{{endpoints = [{}], token_file = {}{ca_file}}}", json!(site.endpoint), file("token"))
    };
    let sites: Vec<String> = sites.iter().map(site).collect();
    if sites.is_empty() { String::new() } else { format!("sites = [{}]\n", sites.join(", ")) }
}

/// How clients of a proxy connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientTls {
    /// In the clear.
    Plain,
    /// With TLS only.
    Required,
    /// In plaintext, without the setting that says so, because adding it would restart the Pods.
    Undeclared,
}

impl ClientTls {
    fn setting(self, place: &Place<'_>) -> Option<bool> {
        match self {
            Self::Plain => Some(false),
            Self::Required => place.has_tls.then_some(true),
            Self::Undeclared => None,
        }
    }
}

pub fn store(place: &Place<'_>, settings: &StoreSettings<'_>) -> String {
    let memory = memory(settings);
    let mut fields = json!({
        "dir": format!("{DATA_DIR}/store"),
        "listen": place.listen(Role::Store.port()),
        "advertise": store_address("${POD_NAME}", settings.store_cluster, place.namespace),
        "control": control_addresses(place),
        // Known when the Pod has a node; the operator writes it then.
        "zone_file": format!("{POD_DIR}/{ZONE_FILE}"),
        "store_cluster": settings.store_cluster,
        "label": "${POD_NAME}",
        // Within the Pod's grace, with time left for the end of the process.
        "stop_deadline_ms": 30_000,
        "request_memory_bytes": memory.requests,
        "engine": { "memory_bytes": memory.engine },
        "log": { "cache_bytes": memory.log },
    });
    set(&mut fields, "capacity_bytes", settings.storage.size.map(|size| size.bytes()));
    // Only where they are set: the image may be older than these settings.
    set(&mut fields, "storage", volumes::settings(settings.storage));
    set(&mut fields, "encryption_key_file", settings.encryption.map(|_| keys::file()));
    set(&mut fields["engine"], "cache", settings.engine.cache.map(|mode| mode.as_str()));
    set(
        &mut fields["engine"],
        "disk_bytes_per_s",
        settings.engine.disk_bytes_per_second.map(|rate| rate.bytes()),
    );
    set(&mut fields["engine"], "space_amplification_max", settings.engine.space_amplification_max);
    finish(place, Role::Store, fields)
}

struct Memory {
    engine: u64,
    requests: u64,
    log: u64,
}

/// Shares of what the container may use; without a bound, those of the role's defaults. An engine
/// budget that the user set is kept, and leaves the rest for requests and log.
fn memory(settings: &StoreSettings<'_>) -> Memory {
    const MIB: u64 = 1 << 20;
    let wanted = settings.engine.memory.map(|size| size.bytes());
    let Some(total) = settings.memory_bytes else {
        return Memory { engine: wanted.unwrap_or(256 * MIB), requests: 256 * MIB, log: 64 * MIB };
    };
    let cache = settings.storage.cache.as_ref().filter(|cache| cache.in_memory);
    let total = total.saturating_sub(cache.map_or(0, |cache| cache.size.bytes()));
    let engine = wanted.unwrap_or(total * 2 / 5).min(total * 7 / 10).max(16 * MIB);
    let rest = total.saturating_sub(engine);
    Memory {
        engine,
        requests: (rest / 3).clamp(16 * MIB, 1024 * MIB),
        log: (rest / 6).clamp(8 * MIB, 256 * MIB),
    }
}

/// Cluster control as stores reach it: any of its Pods by the Service's name.
fn control_addresses(place: &Place<'_>) -> Vec<String> {
    vec![names::control_endpoint(place.control_plane, place.namespace)]
}

/// The name of the Pod below its headless Service: it is in the certificate, an IP address is not.
fn in_service(place: &Place<'_>, service: &str, role: Role) -> String {
    names::address(&format!("${{POD_NAME}}.{service}"), place.namespace, role.port())
}

/// What all roles but proxy and store have in common, and the role's own fields.
fn render(place: &Place<'_>, role: Role, mut fields: Value) -> String {
    fields["listen"] = json!(place.listen(role.port()));
    finish(place, role, fields)
}

fn finish(place: &Place<'_>, role: Role, mut fields: Value) -> String {
    fields["token_file"] = json!(format!("{FILES_DIR}/token"));
    if !role.is_proxy() {
        fields["admin_token_file"] = json!(format!("{FILES_DIR}/admin-token"));
    }
    set(&mut fields, "tls", tls(place));
    set(
        &mut fields,
        "last_good_file",
        (role == Role::Routing).then(|| format!("{DATA_DIR}/routes/last-good")),
    );
    set(&mut fields, "cache_dir", role.is_proxy().then(|| format!("{DATA_DIR}/routes")));
    to_toml(place, fields)
}

fn tls(place: &Place<'_>) -> Option<Value> {
    place.has_tls.then(|| {
        json!({
            "cert_file": format!("{FILES_DIR}/tls/tls.crt"),
            "key_file": format!("{FILES_DIR}/tls/tls.key"),
            "ca_file": format!("{FILES_DIR}/tls/ca.crt"),
        })
    })
}

fn set(fields: &mut Value, name: &str, value: Option<impl Into<Value>>) {
    if let (Some(map), Some(value)) = (fields.as_object_mut(), value) {
        map.insert(name.into(), value.into());
    }
}

/// Simple values first, tables after them, as TOML wants it.
fn to_toml(place: &Place<'_>, mut fields: Value) -> String {
    if let Some(theirs) = place.settings {
        settings::overlay(&mut fields, theirs);
    }
    let empty = Map::new();
    let (tables, simple): (BTreeMap<_, _>, BTreeMap<_, _>) =
        fields.as_object().unwrap_or(&empty).iter().partition(|(_, value)| value.is_object());
    let text = |part: &BTreeMap<&String, &Value>| {
        toml::to_string(part).expect("texts, numbers, lists and tables are TOML")
    };
    let mut out = text(&simple);
    if !tables.is_empty() {
        out.push('\n');
        out.push_str(&text(&tables));
    }
    out
}

/// The ConfigMap of a text. Its name is of its content, and it cannot be changed.
pub fn config_map(instance: &Instance, role: Role, text: &str, owner: Option<OwnerReference>) -> ConfigMap {
    let hash = crate::apply::hash(&text);
    let prefix = names::config_prefix(&instance.name, role);
    ConfigMap {
        metadata: ObjectMeta {
            name: Some(format!("{prefix}{}", hash.get(..8).unwrap_or(&hash))),
            namespace: Some(instance.namespace.clone()),
            labels: Some(labels(instance, role)),
            owner_references: owner.map(|owner| vec![owner]),
            ..ObjectMeta::default()
        },
        immutable: Some(true),
        data: Some(BTreeMap::from([(KEY.to_string(), text.to_string())])),
        ..ConfigMap::default()
    }
}

/// ConfigMaps of a role that nobody uses any more: not the current one, not in a Pod, not in a
/// template from which Pods are made.
pub fn unused(found: &[ConfigMap], current: &str, pods: &[Pod], templates: &[&PodSpec]) -> Vec<String> {
    let specs = pods.iter().filter_map(|pod| pod.spec.as_ref()).chain(templates.iter().copied());
    let mut used: BTreeSet<&str> = specs.flat_map(names_in).collect();
    used.insert(current);
    let names = found.iter().filter_map(|map| map.metadata.name.as_deref());
    names.filter(|name| !used.contains(name)).map(String::from).collect()
}

/// Returns the names of the ConfigMaps that a Pod mounts.
pub(crate) fn names_in(spec: &PodSpec) -> Vec<&str> {
    let volumes = spec.volumes.as_deref().unwrap_or_default();
    let projected = volumes.iter().filter_map(|volume| volume.projected.as_ref());
    let sources = projected.flat_map(|projected| projected.sources.as_deref().unwrap_or_default());
    let direct = volumes.iter().filter_map(|volume| Some(volume.config_map.as_ref()?.name.as_str()));
    sources.filter_map(|source| Some(source.config_map.as_ref()?.name.as_str())).chain(direct).collect()
}

#[cfg(test)]
mod tests;
