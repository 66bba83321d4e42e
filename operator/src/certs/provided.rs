//! A certificate that the user or cert-manager provides. Pure.
//!
//! It is verified the way the roles verify each other, and only then copied into the Secret that the Pods mount. A
//! bad renewal therefore never reaches a Pod.
//!
//! The operator verifies a provided certificate within 30 seconds of a change, and only then copies it to `NAME-tls`.

use super::decide::SPREAD_SECONDS;
use super::secrets::{Data, bytes, number, text};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, RootCertStore};
use std::sync::Arc;
use std::time::Duration;

/// Since when the bundle has a new CA whose certificate is not in use yet.
const TRUSTING_SINCE: &str = "trusting.since";
/// Since when the bundle has a CA that is no longer needed.
const PREVIOUS_SINCE: &str = "previous.since";
/// Marks a certificate that the operator did not sign.
const PROVIDED: &str = "provided";

fn certificates(data: &Data, key: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = text(data, key).ok_or_else(|| format!("it has no entry {key}"))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| format!("{key} holds no PEM certificate"))
}

/// Whether `tls.crt` is valid for a host. `*.DOMAIN` asks for all hosts of a domain.
pub(super) fn has_name(data: &Data, host: &str) -> bool {
    let check = || {
        let chain = certificates(data, "tls.crt").ok()?;
        let name = ServerName::try_from(host.replacen('*', "any-pod", 1)).ok()?;
        rustls::client::verify_server_name(&ParsedCertificate::try_from(chain.first()?).ok()?, &name).ok()
    };
    check().is_some()
}

/// Returns the entries to use, or says what is wrong with the Secret and what to do.
pub(super) fn verify(data: &Data, hosts: &[String], now: u64) -> Result<Data, String> {
    let provider = Arc::new(undb_runtime::tls::provider());
    let chain = certificates(data, "tls.crt")?;
    let key = text(data, "tls.key").and_then(|pem| PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok());
    let key = key.ok_or("tls.key holds no unencrypted PEM private key")?;
    rustls::sign::CertifiedKey::from_der(chain.clone(), key, &provider).map_err(
        |_| "tls.key is not the key of the first certificate in tls.crt, or its type is not supported",
    )?;
    let mut roots = RootCertStore::empty();
    for certificate in certificates(data, "ca.crt")? {
        roots.add(certificate).map_err(|_| "ca.crt holds an invalid certificate")?;
    }
    let lacking: Vec<&str> = hosts.iter().map(String::as_str).filter(|host| !has_name(data, host)).collect();
    if !lacking.is_empty() {
        return Err(format!("the certificate lacks the DNS names {}", lacking.join(", ")));
    }
    let roots = Arc::new(roots);
    let of_servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
    let of_servers = of_servers.map_err(|error| error.to_string())?;
    let of_clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
    let of_clients = of_clients.map_err(|error| error.to_string())?;
    let (leaf, intermediates) = chain.split_first().ok_or("tls.crt is empty")?;
    let host = hosts.first().map_or("localhost".into(), |host| host.replacen('*', "any-pod", 1));
    let host = ServerName::try_from(host).map_err(|error| error.to_string())?;
    let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
    of_servers.verify_server_cert(leaf, intermediates, &host, &[], at(now)).map_err(explain)?;
    of_clients.verify_client_cert(leaf, intermediates, at(now)).map_err(explain)?;

    let mut usable = data.clone();
    usable.retain(|key, _| ["tls.crt", "tls.key", "ca.crt"].contains(&key.as_str()));
    usable.extend([bytes(PROVIDED, "true")]);
    let expiry = undb_runtime::tls::chain_expiry(&chain, &certificates(data, "ca.crt")?);
    usable.extend(expiry.map(|seconds| bytes("expires", &seconds.to_string())));
    Ok(usable)
}

/// The library's messages contain the current time, which would change the status at every reconciliation.
fn explain(error: rustls::Error) -> String {
    use CertificateError::{
        BadSignature, ExpiredContext, InvalidPurposeContext, NotValidYetContext, UnknownIssuer,
    };
    match error {
        rustls::Error::InvalidCertificate(ExpiredContext { .. }) => "the certificate has expired".into(),
        rustls::Error::InvalidCertificate(NotValidYetContext { .. }) => {
            "the certificate is not valid yet".into()
        }
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "no CA in ca.crt has signed the certificate, or tls.crt lacks an intermediate certificate".into()
        }
        rustls::Error::InvalidCertificate(InvalidPurposeContext { .. }) => {
            "the certificate must allow both server and client authentication".into()
        }
        other => other.to_string(),
    }
}

/// Whether a return to the operator's own CA is due or under way, and so must go through [`roll_over`].
pub(super) fn is_in_use(current: &Data) -> bool {
    current.contains_key(PROVIDED) || current.contains_key(PREVIOUS_SINCE)
}

pub(super) fn is_unexpired(current: &Data, now: u64) -> bool {
    number(current, "expires").is_some_and(|expires| expires > now)
}

/// The next content of the Pods' Secret on the way from `current` to `offered`. A new CA is trusted for an hour before
/// its certificate is used, and the old CA for an hour afterwards, so that no handshake fails.
pub(super) fn roll_over(current: Option<&Data>, mut offered: Data, now: u64) -> Data {
    let Some(current) = current.filter(|current| is_unexpired(current, now)) else { return offered };
    let (trusted, wanted) = (bundle(current), bundle(&offered));
    let added: Vec<&String> = wanted.iter().filter(|pem| !trusted.contains(pem)).collect();
    let both: String = trusted.iter().chain(added.iter().copied()).map(|pem| format!("{pem}\n")).collect();
    let is_recent = |since: &u64| now < since.saturating_add(SPREAD_SECONDS);
    // The wait is cut short if the old certificate is about to expire.
    let can_wait = is_unexpired(current, now + SPREAD_SECONDS / 4);
    let trusting_since = if added.is_empty() { number(current, TRUSTING_SINCE) } else { Some(now) };
    if let Some(since) = trusting_since.filter(|since| is_recent(since) && can_wait) {
        let mut next = current.clone();
        next.remove(PREVIOUS_SINCE);
        next.extend([bytes("ca.crt", &both), bytes(TRUSTING_SINCE, &since.to_string())]);
        return next;
    }
    let since = number(current, PREVIOUS_SINCE).unwrap_or(now);
    if trusted.iter().any(|pem| !wanted.contains(pem)) && is_recent(&since) {
        offered.extend([bytes("ca.crt", &both), bytes(PREVIOUS_SINCE, &since.to_string())]);
    }
    offered
}

/// The PEM blocks of `ca.crt`, without the text around them.
fn bundle(data: &Data) -> Vec<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let all = text(data, "ca.crt").unwrap_or_default().replace('\r', "");
    let blocks = all.split_inclusive(END).filter(|block| block.ends_with(END));
    blocks.filter_map(|block| Some(block[block.rfind("-----BEGIN CERTIFICATE-----")?..].to_owned())).collect()
}
