//! What a Router's spec comes to, and its objects. Pure.

use crate::apply::{self, owner_reference};
use crate::config::{self, ClientTls, Place};
use crate::control_plane::{member_count, upgrade};
use crate::error::{Error, Result};
use crate::store_cluster::build::{POD_DIR, ZONE_FILE, add_zone_file};
use crate::store_cluster::desired::image;
use crate::workload::names::{HTTP_SERVICE_PORT, RESP_SERVICE_PORT};
use crate::workload::{
    ANNOTATION_RESTART, Data, Instance, Platform, Replicas, Restart, Role, RolePod, budget,
    can_declare_plaintext, deployment, expose, labels, names, narrow, network_policy, restart_hash, selector,
};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use undb_crd::{ControlPlane, NetworkPolicySpec, ProxySpec, Router, ServiceOptions, ServiceType};
use undb_spec::{ResourcesSpec, ServerSettings, is_default};

/// Resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct Desired {
    /// Whose.
    pub instance: Instance,
    /// The image of all roles.
    pub image: String,
    pub has_tls: bool,
    /// Members of metadata.
    pub members: u32,
    proxy: Proxies,
    graph: Option<Proxies>,
    sites: Vec<undb_crd::OtherSiteSpec>,
    /// With tenants, one that the Service of everybody else leaves out.
    pub routing: Role,
    pub(super) pod_template: Option<Value>,
    pub(super) platform: Platform,
    /// The Pods can learn their zone after they have started.
    has_zone_file: bool,
    /// Pods that serve without TLS are told that this is intended.
    declares_plaintext: bool,
    routing_resources: Option<Value>,
    routing_settings: ServerSettings,
    restarted_at: Option<String>,
    /// The ControlPlane's lists, unless the Router has its own.
    allowed: NetworkPolicySpec,
}

/// Those of one kind: for keys, or for graphs.
#[derive(Clone, Debug, PartialEq)]
struct Proxies {
    replicas: u32,
    client_tls: ClientTls,
    tables: Vec<String>,
    resources: Option<Value>,
    service_type: ServiceType,
    service_annotations: BTreeMap<String, String>,
    service: ServiceOptions,
    shutdown_delay_seconds: Option<u32>,
    settings: ServerSettings,
}

#[derive(Serialize)]
struct Settings<'a> {
    control_plane: &'a str,
    members: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    tables: Option<&'a [String]>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    client_tls: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    restarted_at: Option<&'a str>,
    #[serde(skip_serializing_if = "is_default")]
    server: ServerSettings,
}

/// From the spec and its ControlPlane. Where no image is named it is that of the ControlPlane when the
/// Router is first seen.
pub fn resolve(parent: &Router, control_plane: &ControlPlane, default_image: &str) -> Result<Desired> {
    let spec = &parent.spec;
    let kept = parent.status.as_ref().and_then(|status| status.image.clone());
    let due = upgrade::due_image(control_plane, upgrade::ROUTER);
    let image = image(spec.image.clone().or(due).or(kept), control_plane, default_image)?;
    config::settings::check(Role::Routing, &spec.routing.settings)?;
    config::settings::check(Role::Proxy, &spec.proxy.settings)?;
    spec.graph.as_ref().map_or(Ok(()), |graph| config::settings::check(Role::Graph, &graph.settings))?;
    let status = parent.status.as_ref();
    let (proxy_tls, graph_tls) = status.map_or((None, None), |status| (status.proxy_tls, status.graph_tls));
    let proxy = proxies("spec.proxy.tls.enabled", &spec.proxy, proxy_tls, control_plane)?;
    let graph =
        spec.graph.as_ref().map(|graph| proxies("spec.graph.tls.enabled", graph, graph_tls, control_plane));
    let mut allowed = control_plane.spec.network_policy.clone();
    allowed.routing = spec.network_policy.routing.clone().or(allowed.routing);
    allowed.proxies = spec.network_policy.proxies.clone().or(allowed.proxies);
    Ok(Desired {
        instance: Instance {
            namespace: apply::namespace(parent)?,
            name: parent.name_any(),
            control_plane: control_plane.name_any(),
        },
        image,
        has_tls: control_plane.spec.tls.enabled,
        members: member_count(control_plane),
        proxy,
        graph: graph.transpose()?,
        sites: spec.sites.clone(),
        routing: if spec.tenants.is_empty() { Role::Routing } else { Role::GroupRouting },
        pod_template: spec.pod_template.as_ref().and_then(|template| serde_json::to_value(template).ok()),
        platform: Platform::default(),
        has_zone_file: false,
        declares_plaintext: true,
        routing_settings: spec.routing.settings.clone(),
        routing_resources: json(spec.routing.resources.as_ref()),
        restarted_at: parent.annotations().get(ANNOTATION_RESTART).cloned(),
        allowed,
    })
}

/// `running_tls` is the mode of the proxies that the Router has already.
fn proxies(
    tls_field: &str,
    spec: &ProxySpec,
    running_tls: Option<bool>,
    control_plane: &ControlPlane,
) -> Result<Proxies> {
    let has_tls = spec.tls.enabled.or(running_tls).unwrap_or(control_plane.spec.tls.enabled);
    // Without certificates a proxy would serve in the clear those for whom the user asked for TLS.
    if has_tls && !control_plane.spec.tls.enabled {
        let problem = "requires certificates, but the ControlPlane has TLS disabled; set it to false, or use a \
             ControlPlane with spec.tls.enabled";
        return Err(Error::invalid(tls_field, problem));
    }
    Ok(Proxies {
        replicas: spec.replicas,
        client_tls: if has_tls { ClientTls::Required } else { ClientTls::Plain },
        tables: spec.tables.clone(),
        resources: json(spec.resources.as_ref()),
        service_type: spec.service_type,
        service_annotations: spec.service_annotations.clone(),
        service: spec.service.clone(),
        shutdown_delay_seconds: spec.shutdown_delay_seconds,
        settings: spec.settings.clone(),
    })
}

fn json(resources: Option<&ResourcesSpec>) -> Option<Value> {
    resources.and_then(|resources| serde_json::to_value(resources).ok())
}

impl Desired {
    /// Returns the same with the defaults that the Pods of a role get, given its existing Deployment.
    pub fn for_workload(&self, role: Role, existing: Option<&Deployment>) -> Self {
        let mut desired = self.clone();
        let template = existing.and_then(|found| Some(&found.spec.as_ref()?.template));
        desired.has_zone_file = role == Role::Proxy
            && !desired.proxy.settings.0.contains_key("zone")
            && template.is_none_or(|found| super::zone::can_mount_file(found, &desired.template_hash(role)));
        desired.declares_plaintext = can_declare_plaintext(template, &desired.template_hash(role));
        desired
    }

    /// Whether the clients of a kind of proxy must use TLS. Returns `None` if the Router has no such proxies.
    pub fn requires_client_tls(&self, role: Role) -> Option<bool> {
        self.proxies(role).map(|proxies| proxies.client_tls == ClientTls::Required)
    }

    fn settings(&self, role: Role) -> &ServerSettings {
        self.proxies(role).map_or(&self.routing_settings, |proxies| &proxies.settings)
    }

    /// The configuration file of a role.
    pub fn config(&self, role: Role) -> String {
        let mut settings = self.settings(role).clone();
        if role == Role::Proxy {
            settings.0.entry("zone").or_insert_with(|| "${POD_ZONE}".into());
        }
        if self.has_zone_file {
            settings.0.insert("zone_file".into(), format!("{POD_DIR}/{ZONE_FILE}").into());
        }
        let place = Place {
            namespace: &self.instance.namespace,
            control_plane: &self.instance.control_plane,
            members: self.members,
            has_tls: self.has_tls,
            has_ipv6: self.platform.has_ipv6,
            settings: Some(&settings),
        };
        let group = self.has_tenants().then_some(self.instance.name.as_str());
        let tls = |proxies: &Proxies| match proxies.client_tls {
            ClientTls::Plain if !self.declares_plaintext => ClientTls::Undeclared,
            mode => mode,
        };
        match (role, self.proxies(role)) {
            (Role::Graph, Some(graph)) => {
                config::other_sites(&self.sites) + &config::graph(&place, &graph.tables, tls(graph), group)
            }
            (_, Some(proxy)) => {
                config::other_sites(&self.sites) + &config::proxy(&place, &proxy.tables, tls(proxy), group)
            }
            (_, None) => config::routing(&place, group),
        }
    }

    /// Those that it has processes of.
    pub fn roles(&self) -> Vec<Role> {
        [self.routing, Role::Proxy].into_iter().chain(self.graph.as_ref().map(|_| Role::Graph)).collect()
    }

    fn proxies(&self, role: Role) -> Option<&Proxies> {
        match role {
            Role::Proxy => Some(&self.proxy),
            Role::Graph => self.graph.as_ref(),
            _ => None,
        }
    }

    pub fn has_tenants(&self) -> bool {
        self.routing == Role::GroupRouting
    }

    fn resources(&self, role: Role) -> Option<&Value> {
        self.proxies(role).map_or(&self.routing_resources, |proxies| &proxies.resources).as_ref()
    }

    fn template_hash(&self, role: Role) -> String {
        let proxies = self.proxies(role);
        restart_hash(&Restart {
            image: &self.image,
            resources: self.resources(role),
            pod_template: self.pod_template.as_ref(),
            tls: self.has_tls,
            settings: Settings {
                control_plane: &self.instance.control_plane,
                // Proxies do not connect to the members, so their clients need not reconnect when the number changes.
                members: if role.is_proxy() { 0 } else { self.members },
                tables: proxies.map(|proxies| &proxies.tables[..]).filter(|tables| !tables.is_empty()),
                client_tls: proxies.is_some_and(|proxies| proxies.client_tls == ClientTls::Required),
                restarted_at: self.restarted_at.as_deref(),
                server: self.settings(role).clone(),
            },
        })
    }
}

/// The Deployment of a role.
pub fn pods(parent: &Router, desired: &Desired, role: Role, config_map: &str) -> Result<Deployment> {
    let control_plane = &desired.instance.control_plane;
    let (token, tls) = (names::token_secret(control_plane), names::tls_secret(control_plane));
    let mut pod_template = desired.pod_template.clone();
    desired.platform.add_to(&mut pod_template, Some(role));
    let template = RolePod {
        instance: &desired.instance,
        role,
        image: &desired.image,
        config_map,
        token_secret: &token,
        tls_secret: desired.has_tls.then_some(tls.as_str()),
        allows_plaintext: desired.declares_plaintext
            && !desired.requires_client_tls(role).unwrap_or(desired.has_tls),
        resources: desired.resources(role),
        data: Data::Routes,
        pod_template: pod_template.as_ref(),
        template_hash: &desired.template_hash(role),
        store: None,
        has_ipv6: desired.platform.has_ipv6,
    };
    let mut template = template.template().map_err(|error| Error::invalid(error.path, error.problem))?;
    if role.is_proxy() {
        crate::workload::mount_site_secrets(
            &mut template,
            desired.sites.iter().map(|site| &site.secret_name),
        );
    }
    if let Some(seconds) = desired.proxies(role).and_then(|proxies| proxies.shutdown_delay_seconds) {
        crate::workload::set_shutdown_delay(template.spec.get_or_insert_default(), seconds);
    }
    if desired.has_zone_file {
        add_zone_file(template.spec.get_or_insert_default());
    }
    let replicas = desired.proxies(role).map_or(parent.spec.routing.replicas, |proxies| proxies.replicas);
    let mut object = deployment(&desired.instance, role, template, Replicas(replicas));
    object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    Ok(object)
}

/// Where clients connect: one for each kind of proxy.
pub fn services(parent: &Router, desired: &Desired) -> Result<Vec<Service>> {
    let of_role = |role| Some(service(parent, desired, role, desired.proxies(role)?));
    desired.roles().into_iter().filter_map(of_role).collect()
}

fn service(parent: &Router, desired: &Desired, role: Role, proxies: &Proxies) -> Result<Service> {
    let port = |name: &str, port: i32| ServicePort {
        name: Some(name.into()),
        port,
        target_port: Some(IntOrString::String(name.into())),
        ..ServicePort::default()
    };
    let mut ports = vec![port(role.port_name(), service_port(role)), port("http", HTTP_SERVICE_PORT)];
    if role == Role::Proxy {
        // The target is a number, because naming the port in the Pods would restart them when the operator is upgraded.
        ports.push(ServicePort {
            target_port: Some(IntOrString::Int(names::GATEWAY_PORT)),
            ..port("grpc", names::GATEWAY_PORT)
        });
    }
    let mut service = Service {
        metadata: ObjectMeta {
            name: Some(names::service_name(&desired.instance.name, role)),
            namespace: Some(desired.instance.namespace.clone()),
            labels: Some(labels(&desired.instance, role)),
            owner_references: Some(vec![owner_reference(parent)?]),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            selector: Some(selector(&desired.instance, role)),
            ports: Some(ports),
            ..ServiceSpec::default()
        }),
        status: None,
    };
    expose(&mut service, proxies.service_type, &proxies.service_annotations, &proxies.service)?;
    Ok(service)
}

fn service_port(role: Role) -> i32 {
    if role == Role::Proxy { RESP_SERVICE_PORT } else { role.port() }
}

/// Where its tenants get routes. Everybody else does at the ControlPlane's own Service.
pub fn group_service(parent: &Router, desired: &Desired) -> Result<Service> {
    let (instance, role) = (&desired.instance, Role::GroupRouting);
    let mut object = crate::workload::service(instance, role, selector(instance, role));
    object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    Ok(object)
}

/// How many of a part may be away on purpose.
pub fn budgets(parent: &Router, desired: &Desired) -> Result<Vec<PodDisruptionBudget>> {
    let mut all: Vec<_> = desired.roles().into_iter().map(|role| budget(&desired.instance, role)).collect();
    for object in &mut all {
        object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    }
    Ok(all)
}

/// Who may connect.
pub fn policies(parent: &Router, desired: &Desired, operator: &str) -> Result<Vec<NetworkPolicy>> {
    let policy = |role| {
        let mut object = network_policy(&desired.instance, role);
        narrow(&mut object, &desired.instance, role, &desired.allowed, operator)?;
        object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
        Ok(object)
    };
    desired.roles().into_iter().map(policy).collect()
}

/// Where the Redis or Bolt clients of a kind of proxy connect, inside the cluster.
pub fn endpoint(desired: &Desired, role: Role) -> String {
    let service = names::service_name(&desired.instance.name, role);
    names::address(&service, &desired.instance.namespace, service_port(role))
}
