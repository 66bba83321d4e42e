//! The certificate of the webhook: what a Secret holds, and whether it is to be made anew. Pure, but for keys.
//!
//! ```text
//! issued ------------ 2/3: the leader renews ------------ expires: anybody does
//! ```
//! Each issue has a CA of its own whose key is thrown away; `ca.crt` holds the newest CA and the one before, so
//! that the API server trusts replicas that still serve the old certificate.

use crate::error::{Error, Result};
use k8s_openapi::ByteString;
use k8s_openapi::jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use std::collections::BTreeMap;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How long a certificate lives.
pub const LIFE: Duration = Duration::from_secs(365 * 24 * 3600);
/// Clocks of API servers may be behind.
const BACKDATED: Duration = Duration::from_secs(24 * 3600);

/// A Secret's data.
pub type Data = BTreeMap<String, ByteString>;

/// What a Secret holds.
#[derive(Clone, PartialEq, Eq)]
pub struct Material {
    pub cert_pem: String,
    pub key_pem: String,
    /// The newest CA first, then the one before it.
    pub ca_pem: String,
    pub issued: Timestamp,
    pub expires: Timestamp,
    /// DNS names, separated by commas.
    pub names: String,
    /// The end of the path that the API server calls: who does not know it is not the API server.
    pub caller: String,
}

impl std::fmt::Debug for Material {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Material({} until {})", self.names, self.expires)
    }
}

/// What is to be done about a Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Keep,
    /// It works: the leader renews it when it comes to it.
    RenewSoon,
    /// It does not work: whoever sees it makes another.
    RenewNow {
        reason: &'static str,
    },
}

impl Material {
    /// From a Secret; `None`: something is missing or is not text.
    pub fn read(data: &Data) -> Option<Self> {
        let text = |key: &str| Some(String::from_utf8(data.get(key)?.0.clone()).ok()?.trim().to_owned());
        let time = |key: &str| text(key)?.parse::<Timestamp>().ok();
        Some(Self {
            cert_pem: text("tls.crt")?,
            key_pem: text("tls.key")?,
            ca_pem: text("ca.crt")?,
            issued: time("issued")?,
            expires: time("expires")?,
            names: text("names")?,
            caller: text("caller").filter(|caller| caller.len() >= CALLER_CHARS)?,
        })
    }

    /// As a Secret's data.
    pub fn data(&self) -> Data {
        let bytes = |text: String| ByteString(text.into_bytes());
        BTreeMap::from([
            ("tls.crt".to_owned(), bytes(self.cert_pem.clone())),
            ("tls.key".to_owned(), bytes(self.key_pem.clone())),
            ("ca.crt".to_owned(), bytes(self.ca_pem.clone())),
            ("issued".to_owned(), bytes(self.issued.to_string())),
            ("expires".to_owned(), bytes(self.expires.to_string())),
            ("names".to_owned(), bytes(self.names.clone())),
            ("caller".to_owned(), bytes(self.caller.clone())),
        ])
    }
}

/// Whether a certificate for these names is to be made.
pub fn decide(data: Option<&Data>, names: &[String], now: Timestamp) -> Step {
    let Some(found) = data.and_then(Material::read) else {
        return Step::RenewNow { reason: "the Secret is incomplete" };
    };
    if found.names != names.join(",") {
        return Step::RenewNow { reason: "the DNS names changed" };
    }
    if now >= found.expires {
        return Step::RenewNow { reason: "the certificate has expired" };
    }
    let life = found.expires.duration_since(found.issued);
    if now.duration_since(found.issued) >= life / 3 * 2 {
        return Step::RenewSoon;
    }
    Step::Keep
}

/// Of a caller's secret: 128 bits in hexadecimal digits.
const CALLER_CHARS: usize = 32;

/// A new CA, and a certificate for these names that it signed. `before`: what the Secret holds, of which the
/// bundle stays trusted and the caller's secret stays, so that replicas that change over later still know it.
pub fn issue(names: &[String], before: Option<&Data>, now: Timestamp) -> Result<Material> {
    let text = |key: &str| Some(String::from_utf8_lossy(&before?.get(key)?.0).trim().to_owned());
    let caller = text("caller").filter(|caller| caller.len() >= CALLER_CHARS);
    // The certificate lives a day longer (`params`): who finds it at this end renews one that still works.
    let expires = now.checked_add(LIFE).map_err(|e| problem(&e))?;
    let mut authority = params(&[], now, "undb-operator webhook CA")?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    let authority_key = KeyPair::generate().map_err(|e| problem(&e))?;
    let authority_cert = authority.self_signed(&authority_key).map_err(|e| problem(&e))?;
    let issuer = Issuer::new(authority, authority_key);
    let mut leaf = params(names, now, "undb-operator webhook")?;
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate().map_err(|e| problem(&e))?;
    let cert = leaf.signed_by(&key, &issuer).map_err(|e| problem(&e))?;
    Ok(Material {
        cert_pem: cert.pem(),
        key_pem: key.serialize_pem(),
        ca_pem: bundle(&authority_cert.pem(), &text("ca.crt").unwrap_or_default()),
        issued: now,
        expires,
        names: names.join(","),
        caller: caller.unwrap_or_else(|| format!("{:0CALLER_CHARS$x}", rand::random::<u128>())),
    })
}

fn params(names: &[String], now: Timestamp, common_name: &str) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names.to_vec()).map_err(|e| problem(&e))?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    let since_epoch = Duration::from_secs(u64::try_from(now.as_second()).unwrap_or_default());
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + since_epoch.saturating_sub(BACKDATED);
    params.not_after = epoch + since_epoch + LIFE + DAY;
    Ok(params)
}

fn problem(error: &dyn std::fmt::Display) -> Error {
    Error::Certificate { name: "of the webhook".into(), problem: error.to_string() }
}

/// The new CA and the newest of those before.
fn bundle(new: &str, before: &str) -> String {
    const END: &str = "-----END CERTIFICATE-----";
    let newest = before.find(END).map(|at| before[..at + END.len()].trim());
    match newest {
        Some(old) => format!("{}\n{old}\n", new.trim()),
        None => format!("{}\n", new.trim()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Vec<String> {
        vec!["undb-operator-webhook.ops.svc".into()]
    }

    fn at(days: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + days * 24 * 3600).expect("a time")
    }

    #[test]
    fn a_certificate_is_kept_for_two_thirds_of_its_life_and_renewed_by_anybody_after_it() {
        let data = issue(&names(), None, at(0)).expect("issued").data();
        let step = |days| decide(Some(&data), &names(), at(days));
        assert_eq!(step(0), Step::Keep);
        assert_eq!(step(242), Step::Keep);
        assert_eq!(step(244), Step::RenewSoon);
        assert!(matches!(step(365), Step::RenewNow { .. }));
        assert!(matches!(decide(Some(&data), &["other".into()], at(0)), Step::RenewNow { .. }));
        assert!(matches!(decide(None, &names(), at(0)), Step::RenewNow { .. }));
        let mut broken = data.clone();
        broken.insert("tls.key".into(), ByteString(vec![0xff]));
        assert!(matches!(decide(Some(&broken), &names(), at(0)), Step::RenewNow { .. }));
    }

    #[test]
    fn a_bundle_holds_the_new_and_one_old_authority() {
        let first = issue(&names(), None, at(0)).expect("issued");
        let second = issue(&names(), Some(&first.data()), at(1)).expect("issued");
        let third = issue(&names(), Some(&second.data()), at(2)).expect("issued");
        let count = |m: &Material| m.ca_pem.matches("BEGIN CERTIFICATE").count();
        assert_eq!([count(&first), count(&second), count(&third)], [1, 2, 2]);
        assert!(second.ca_pem.ends_with(&first.ca_pem));
        assert!(!third.ca_pem.contains(first.ca_pem.trim()));
        assert_eq!(Material::read(&third.data()).map(|m| m.key_pem), Some(third.key_pem.trim().into()));
        assert!(
            first.caller == third.caller
                && first.caller != issue(&names(), None, at(0)).expect("issued").caller
        );
    }

    #[test]
    fn a_secret_of_an_older_version_gets_what_it_lacks_and_stays_trusted() {
        let first = issue(&names(), None, at(0)).expect("issued");
        let mut data = first.data();
        data.remove("caller");
        assert!(matches!(decide(Some(&data), &names(), at(0)), Step::RenewNow { .. }));
        let second = issue(&names(), Some(&data), at(0)).expect("issued");
        assert!(second.caller.len() == CALLER_CHARS && second.ca_pem.ends_with(&first.ca_pem));
    }
}
