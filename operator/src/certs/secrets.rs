//! The Secrets of a ControlPlane, read and written without a cache.
//!
//! Order of writes: authority, certificate, what clients get. A write names the version that was read,
//! so of two operators one is refused and looks again.

use super::authority::{Authority, Leaf};
use super::decide::{Authorities, Due, decide, leaf_is_due};
use super::names::{dialled_hosts, of_service};
use super::{issuer, provided, tokens};
use crate::adopt;
use crate::apply::{self, api};
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::workload::{Instance, LABEL_COMPONENT, LABEL_CONTROL_PLANE, Role, labels, names};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{ListParams, PostParams};
use kube::{Api, Client, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};
use undb_crd::{CertificateSpec, IssuerRef};

pub(super) type Data = BTreeMap<String, ByteString>;

/// What a ControlPlane needs of its Secrets.
#[derive(Clone, Debug)]
pub struct Wanted<'a> {
    pub namespace: &'a str,
    pub control_plane: &'a str,
    pub labels: BTreeMap<String, String>,
    /// Only where the data goes with the object too: else keys live as long as the data.
    pub owner: Option<OwnerReference>,
    /// Names of the certificate; `None`: no TLS.
    pub server_names: Option<Vec<String>>,
    /// Who signs the certificate.
    pub source: Source<'a>,
    /// Asks for a new authority when it changes.
    pub rotation: String,
    /// The user's Secret with the tokens. `None`: the operator generates them.
    pub token_source: Option<&'a str>,
    /// A new value asks for new tokens.
    pub token_rotation: String,
    /// Whether metadata has started, so that missing tokens are lost tokens.
    pub has_begun: bool,
    /// What clients dial.
    pub endpoint: String,
}

/// Where the certificate comes from.
#[derive(Clone, Debug)]
pub enum Source<'a> {
    /// The operator signs it with its own CA.
    Operator,
    /// The user keeps it in this Secret.
    Secret(&'a str),
    /// cert-manager issues it for a Certificate that has this owner.
    Issuer(&'a IssuerRef, Option<&'a CertificateSpec>, OwnerReference),
}

/// How it stands.
#[derive(Debug, Default)]
pub struct Ensured {
    /// What was done, for an event; empty: nothing.
    pub done: Vec<String>,
    /// The reasons and notes of warning events.
    pub warnings: Vec<(&'static str, String)>,
    /// When the certificate ends, in seconds since 1970.
    pub expires: Option<u64>,
    /// Why the provided certificate or tokens are not used. The previous ones stay in use.
    pub problem: Option<Error>,
}

/// Makes, renews and rotates what is due; at most one step of the authorities.
///
/// `ensured` is filled in as the work proceeds, so that a later failure does not hide an earlier change.
pub async fn ensure(ctx: &Ctx, wanted: &Wanted<'_>, ensured: &mut Ensured) -> Result<()> {
    let (clients, admins) =
        (names::client_secret(wanted.control_plane), names::admin_secret(wanted.control_plane));
    let found = [read(ctx, wanted, &clients).await?, read(ctx, wanted, &admins).await?];
    let tokens = Box::pin(tokens::ensure(ctx, wanted, &found, ensured)).await?;
    let mut bundle = None;
    if let Some(server_names) = &wanted.server_names {
        let server_names = Box::pin(with_existing_services(ctx, wanted, server_names)).await?;
        bundle = Some(match wanted.source {
            Source::Operator => certificates(ctx, wanted, &server_names, ensured).await?,
            _ => Box::pin(copy_provided(ctx, wanted, &server_names, ensured)).await?,
        });
    }
    let [of_clients, of_admins] = found;
    callers(ctx, wanted, &clients, of_clients, &tokens.client, bundle.as_deref()).await?;
    callers(ctx, wanted, &admins, of_admins, &tokens.admin, bundle.as_deref()).await
}

/// Adds the names of the Services of stores and routers. After an orphaning deletion, their Pods still serve although no
/// resource asks for these names.
async fn with_existing_services(ctx: &Ctx, wanted: &Wanted<'_>, names: &[String]) -> Result<Vec<String>> {
    let components = [Role::Store, Role::Proxy, Role::Graph, Role::GroupRouting].map(Role::component);
    let selector = format!(
        "{LABEL_CONTROL_PLANE}={},{LABEL_COMPONENT} in ({})",
        wanted.control_plane,
        components.join(", ")
    );
    let services =
        api::<Service>(ctx, wanted.namespace).list(&ListParams::default().labels(&selector)).await?;
    let mut all: BTreeSet<String> = names.iter().cloned().collect();
    all.extend(services.iter().flat_map(|service| of_service(&service.name_any(), wanted.namespace)));
    Ok(all.into_iter().collect())
}

/// Whether a `NAME-tls` Secret holds a certificate for this host: a Pod that is started before would be
/// refused by others until its files follow.
pub fn covers(secret: &Secret, host: &str) -> bool {
    let Some(data) = &secret.data else { return false };
    let Some(leaf) = leaf(data) else { return provided::has_name(data, host) };
    let parent = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    leaf.names.iter().any(|name| name == host || Some(name) == parent.as_ref())
}

/// The bundle to trust.
async fn certificates(
    ctx: &Ctx,
    wanted: &Wanted<'_>,
    server_names: &[String],
    ensured: &mut Ensured,
) -> Result<String> {
    let now = ctx.clock.now_ms() / 1000;
    let (ca_name, tls_name) =
        (names::ca_secret(wanted.control_plane), names::tls_secret(wanted.control_plane));
    let found_ca = read(ctx, wanted, &ca_name).await?;
    let found_tls = read(ctx, wanted, &tls_name).await?;
    let leaf_now = found_tls.as_ref().and_then(|secret| leaf(secret.data.as_ref()?));
    let trusted = found_tls.as_ref().and_then(|secret| text(secret.data.as_ref()?, "ca.crt"));
    let known = found_ca.as_ref().and_then(|secret| authorities(secret.data.as_ref()?));
    let known = known.or_else(|| orphaned(leaf_now.as_ref()?, trusted.as_deref()?, now));

    let due = decide(known.as_ref(), leaf_now.as_ref(), &wanted.rotation, now);
    let subject = format!("{}/{}", wanted.namespace, wanted.control_plane);
    let authorities = step(known, due, &subject, &wanted.rotation, now)?;
    if due != Due::Nothing {
        ensured.done.push(format!("certificate authority: {}", text_of(due)));
    }
    // Before the certificate. A crash between the two would leave one whose authority's key nobody has, and
    // for an hour, until a successor may sign, no new Service would get its name into it.
    let data = authorities_data(&authorities);
    write(ctx, wanted, found_ca, secret(wanted, &ca_name, "Opaque", data)).await?;

    let mut leaf = leaf_now;
    let why = leaf_is_due(leaf.as_ref(), &authorities.current, server_names, now);
    if why.is_some() {
        leaf = Some(authorities.current.sign(server_names, now)?);
    }
    let mut bundle = authorities.bundle();
    if let Some(leaf) = leaf {
        let mut data = leaf_data(&leaf, &bundle);
        let current = found_tls.as_ref().and_then(|secret| secret.data.as_ref());
        if current.is_some_and(provided::is_in_use) {
            data = provided::roll_over(current, data, now);
            bundle = bundle_of(&data);
        }
        if let Some(why) = why.filter(|_| text(&data, "tls.crt") == Some(leaf.cert_pem)) {
            ensured.done.push(format!("issued a certificate: {why}"));
        }
        ensured.expires = number(&data, "expires");
        write(ctx, wanted, found_tls, secret(wanted, &tls_name, "kubernetes.io/tls", data)).await?;
    }
    Ok(bundle)
}

fn bundle_of(data: &Data) -> String {
    format!("{}\n", text(data, "ca.crt").unwrap_or_default())
}

/// Copies the certificate of the user or of cert-manager into the Pods' Secret, and returns the bundle to trust.
async fn copy_provided(
    ctx: &Ctx,
    wanted: &Wanted<'_>,
    server_names: &[String],
    ensured: &mut Ensured,
) -> Result<String> {
    let (name, now) = (names::tls_secret(wanted.control_plane), ctx.clock.now_ms() / 1000);
    if matches!(wanted.source, Source::Secret(own) if own == name) {
        let problem = format!("the operator keeps its copy in {name}; give your Secret another name");
        return Err(Error::invalid("spec.tls.secretName", problem));
    }
    let found = read(ctx, wanted, &name).await?;
    let current = found.as_ref().and_then(|secret| secret.data.as_ref());
    let hosts = required_hosts(ctx, wanted, current).await?;
    let data = match (offered(ctx, wanted, server_names, &hosts).await, current) {
        (Ok(offered), _) => provided::roll_over(current, offered, now),
        (Err(error), Some(current)) if error.needs_a_person() || matches!(error, Error::Missing { .. }) => {
            ensured.problem = Some(error);
            current.clone()
        }
        (Err(error), _) => return Err(error),
    };
    let has_changed = |key: &str| current.and_then(|current| current.get(key)) != data.get(key);
    if has_changed("tls.crt") {
        ensured.done.push("the provided certificate is now in use".into());
    } else if has_changed("ca.crt") {
        ensured.done.push("the trusted CAs have changed".into());
    }
    ensured.expires = number(&data, "expires");
    let bundle = bundle_of(&data);
    write(ctx, wanted, found, secret(wanted, &name, "kubernetes.io/tls", data)).await?;
    Ok(bundle)
}

/// The names that a provided certificate must have: those of the ControlPlane, and those of its stores and router
/// groups that the current certificate has. A new StoreCluster or Router waits for its name and reports that itself.
async fn required_hosts(ctx: &Ctx, wanted: &Wanted<'_>, current: Option<&Data>) -> Result<Vec<String>> {
    let Wanted { namespace, control_plane, .. } = wanted;
    let own = [Role::Access, Role::Routing, Role::Control, Role::Meta].into_iter();
    let mut hosts: Vec<String> = own
        .flat_map(|role| dialled_hosts(namespace, &names::service_name(control_plane, role), role))
        .collect();
    for role in [Role::Store, Role::GroupRouting] {
        let selector =
            format!("{LABEL_CONTROL_PLANE}={control_plane},{LABEL_COMPONENT}={}", role.component());
        let services = api::<Service>(ctx, namespace).list(&ListParams::default().labels(&selector)).await?;
        let dialled = services.iter().flat_map(|service| dialled_hosts(namespace, &service.name_any(), role));
        hosts.extend(dialled.filter(|host| current.is_some_and(|current| provided::has_name(current, host))));
    }
    Ok(hosts)
}

/// The verified content of the user's or cert-manager's Secret.
async fn offered(ctx: &Ctx, wanted: &Wanted<'_>, server_names: &[String], hosts: &[String]) -> Result<Data> {
    let issued = issuer::name(wanted.control_plane);
    let (name, found, remedy) = match &wanted.source {
        Source::Issuer(issuer, settings, owner) => {
            // First, because cert-manager would overwrite a Secret of somebody else.
            let found = read(ctx, wanted, &issued).await?;
            issuer::request(ctx, wanted, issuer, *settings, owner, server_names).await?;
            let remedy = format!("waiting for cert-manager; see `kubectl describe certificate {issued}`");
            (issued.as_str(), found, remedy)
        }
        Source::Secret(name) => {
            let found = api::<Secret>(ctx, wanted.namespace).get_opt(name).await?;
            (*name, found, "create it with tls.crt, tls.key and ca.crt".to_owned())
        }
        Source::Operator => return Err(Error::Fatal("internal error: no certificate is provided".into())),
    };
    let found = found.ok_or_else(|| Error::Missing { what: "Secret", name: name.into(), remedy })?;
    provided::verify(&found.data.unwrap_or_default(), hosts, ctx.clock.now_ms() / 1000)
        .map_err(|problem| Error::CertificateUnusable { secret: name.into(), problem })
}

/// The Secret of the authority is gone, but Pods trust it and show what it signed: it stays trusted,
/// and a successor takes over in order.
fn orphaned(leaf: &Leaf, trusted: &str, now: u64) -> Option<Authorities> {
    // Nobody accepts it any more, so there is nothing to go over from: a new authority may sign at once.
    if leaf.expires <= now {
        return None;
    }
    const END: &str = "-----END CERTIFICATE-----";
    let mut certificates = trusted.split_inclusive(END).map(str::trim).filter(|pem| pem.ends_with(END));
    let current = certificates.find(|pem| crate::apply::hash(pem) == leaf.authority)?;
    Some(Authorities {
        current: Authority {
            cert_pem: current.into(),
            key_pem: None,
            name: String::new(),
            issued: leaf.issued,
            expires: leaf.expires,
        },
        next: None,
        previous: None,
        rotated_for: String::new(),
    })
}

fn text_of(due: Due) -> &'static str {
    match due {
        Due::Nothing => "nothing to do",
        Due::Make => "made",
        Due::Begin => "the new CA is now trusted",
        Due::Promote => "the new CA now signs certificates",
        Due::Forget => "the old CA is no longer trusted",
    }
}

fn step(known: Option<Authorities>, due: Due, of: &str, desired: &str, now: u64) -> Result<Authorities> {
    let Some(mut known) = known else {
        let current = Authority::make(of, now)?;
        return Ok(Authorities { current, next: None, previous: None, rotated_for: desired.into() });
    };
    match due {
        Due::Nothing | Due::Make => {}
        Due::Begin => {
            known.next = Some((Authority::make(of, now)?, now));
            // The request that this one is for: one that is made meanwhile begins another rotation after it.
            known.rotated_for = desired.into();
        }
        Due::Promote => {
            if let Some((next, _)) = known.next.take() {
                let old = std::mem::replace(&mut known.current, next);
                known.previous = Some((old.cert_pem, now));
            }
        }
        Due::Forget => known.previous = None,
    }
    Ok(known)
}

async fn callers(
    ctx: &Ctx,
    wanted: &Wanted<'_>,
    name: &str,
    found: Option<Secret>,
    token: &str,
    bundle: Option<&str>,
) -> Result<()> {
    let mut data = Data::from([bytes("token", token), bytes("endpoint", &wanted.endpoint)]);
    data.extend(bundle.map(|bundle| bytes("ca.crt", bundle)));
    write(ctx, wanted, found, secret(wanted, name, "Opaque", data)).await
}

pub(super) fn secret(wanted: &Wanted<'_>, name: &str, kind: &str, data: Data) -> Secret {
    Secret {
        metadata: ObjectMeta {
            name: Some(name.into()),
            namespace: Some(wanted.namespace.into()),
            labels: Some(wanted.labels.clone()),
            owner_references: wanted.owner.clone().map(|owner| vec![owner]),
            ..ObjectMeta::default()
        },
        type_: Some(kind.into()),
        data: Some(data),
        ..Secret::default()
    }
}

pub(super) async fn read(ctx: &Ctx, wanted: &Wanted<'_>, name: &str) -> Result<Option<Secret>> {
    read_ours(&ctx.client, wanted.namespace, wanted.control_plane, name).await
}

/// Reads one of the Secrets of a ControlPlane. Fails if the Secret of that name belongs to somebody else.
pub async fn read_ours(
    client: &Client,
    namespace: &str,
    control_plane: &str,
    name: &str,
) -> Result<Option<Secret>> {
    let Some(found) = Api::<Secret>::namespaced(client.clone(), namespace).get_opt(name).await? else {
        return Ok(None);
    };
    let instance = Instance {
        namespace: namespace.into(),
        name: control_plane.into(),
        control_plane: control_plane.into(),
    };
    let mut ours = Secret::default();
    ours.metadata.labels = Some(labels(&instance, Role::Access));
    apply::check_ours(&found, &ours)?;
    Ok(Some(found))
}

/// Creates it, or replaces the version that was read; nothing when it is as it should be.
pub(super) async fn write(
    ctx: &Ctx,
    wanted: &Wanted<'_>,
    found: Option<Secret>,
    secret: Secret,
) -> Result<()> {
    let mut secret = apply::labelled(ctx, secret);
    let name = secret.name_any();
    let refused = |error| Error::of_write::<Secret>(&name, error);
    let api = api::<Secret>(ctx, wanted.namespace);
    let params =
        PostParams { field_manager: Some(crate::apply::FIELD_MANAGER.into()), ..PostParams::default() };
    let Some(found) = found else {
        api.create(&params, &secret).await.map_err(refused)?;
        return Ok(());
    };
    let is_same = found.data == secret.data
        && secret.labels().iter().all(|(key, value)| found.labels().get(key) == Some(value))
        && found.metadata.owner_references.clone().unwrap_or_default()
            == secret.metadata.owner_references.clone().unwrap_or_default();
    if is_same {
        return Ok(());
    }
    if let Some(owner) = wanted.owner.as_ref().filter(|owner| !adopt::is_owned_by(&found, owner)) {
        Box::pin(adopt::require_owner(ctx, wanted.namespace, owner)).await?;
    }
    let mut labels = found.metadata.labels.clone().unwrap_or_default();
    labels.extend(secret.metadata.labels.take().unwrap_or_default());
    secret.metadata.labels = Some(labels);
    secret.metadata.annotations = found.metadata.annotations.clone();
    secret.metadata.resource_version = found.metadata.resource_version.clone();
    secret.metadata.uid = found.metadata.uid.clone();
    // The API server lets nobody change it.
    secret.type_ = found.type_.clone();
    api.replace(&name, &params, &secret).await.map_err(refused)?;
    Ok(())
}

pub(super) fn bytes(key: &str, text: &str) -> (String, ByteString) {
    (key.into(), ByteString(text.as_bytes().to_vec()))
}

pub(super) fn text(data: &Data, key: &str) -> Option<String> {
    let text = String::from_utf8(data.get(key)?.0.clone()).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

pub(super) fn number(data: &Data, key: &str) -> Option<u64> {
    text(data, key)?.parse().ok()
}

pub(super) fn authorities_data(authorities: &Authorities) -> Data {
    let mut data = Data::new();
    let mut put = |who: &str, authority: &Authority| {
        data.extend([
            bytes(&format!("{who}.crt"), &authority.cert_pem),
            bytes(&format!("{who}.name"), &authority.name),
            bytes(&format!("{who}.issued"), &authority.issued.to_string()),
            bytes(&format!("{who}.expires"), &authority.expires.to_string()),
        ]);
        data.extend(authority.key_pem.iter().map(|key| bytes(&format!("{who}.key"), key)));
    };
    put("ca", &authorities.current);
    if let Some((next, since)) = &authorities.next {
        put("next", next);
        data.extend([bytes("next.since", &since.to_string())]);
    }
    if let Some((pem, since)) = &authorities.previous {
        data.extend([bytes("previous.crt", pem), bytes("previous.since", &since.to_string())]);
    }
    data.extend([bytes("rotated-for", &authorities.rotated_for)]);
    data
}

pub(super) fn authorities(data: &Data) -> Option<Authorities> {
    let authority = |who: &str| {
        Some(Authority {
            cert_pem: text(data, &format!("{who}.crt"))?,
            key_pem: text(data, &format!("{who}.key")),
            name: text(data, &format!("{who}.name")).unwrap_or_default(),
            issued: number(data, &format!("{who}.issued"))?,
            expires: number(data, &format!("{who}.expires"))?,
        })
    };
    Some(Authorities {
        current: authority("ca")?,
        next: authority("next").zip(number(data, "next.since")),
        previous: text(data, "previous.crt").zip(number(data, "previous.since")),
        rotated_for: text(data, "rotated-for").unwrap_or_default(),
    })
}

pub(super) fn leaf_data(leaf: &Leaf, bundle: &str) -> Data {
    Data::from([
        bytes("tls.crt", &leaf.cert_pem),
        bytes("tls.key", &leaf.key_pem),
        bytes("ca.crt", bundle),
        bytes("names", &leaf.names.join("\n")),
        bytes("authority", &leaf.authority),
        bytes("issued", &leaf.issued.to_string()),
        bytes("expires", &leaf.expires.to_string()),
    ])
}

pub(super) fn leaf(data: &Data) -> Option<Leaf> {
    Some(Leaf {
        cert_pem: text(data, "tls.crt")?,
        key_pem: text(data, "tls.key")?,
        names: text(data, "names")?.lines().map(String::from).collect(),
        authority: text(data, "authority")?,
        issued: number(data, "issued")?,
        expires: number(data, "expires")?,
    })
}
