//! The certificates and tokens of a run with TLS. All sites share them, and the certificate is renewed in every round.
//!
//! TLS comes with tokens, because proxies and link processes show no certificate to other sites. The proxies serve their own clients
//! without TLS.

use super::plan::SITE_NAMES;
use super::site::Site;
use super::{Result, eventually};
use crate::harness::{HarnessError, Role, Tokens};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use undb_sdk::{Options, TlsFiles};

pub const TOKENS: Tokens = Tokens { client: "chaos-client-token", admin: "chaos-admin-token" };
const PROXIES: [&str; 3] = ["proxy", "graph", "graph-2"];
const EXPIRY_METRIC: &str = "undb_tls_certificate_expiry_seconds";
/// Each certificate expires a year after the one before it, so its expiry identifies it.
const FIRST_EXPIRY_YEAR: i32 = 2200;

pub struct Tls {
    dir: PathBuf,
    authority: CertifiedIssuer<'static, KeyPair>,
    /// Renewals keep the key, so that a process that is starting cannot read a certificate with the wrong key.
    key: KeyPair,
    expiry_year: Cell<i32>,
}

fn failed(error: rcgen::Error) -> HarnessError {
    HarnessError::Other(format!("making a certificate: {error}"))
}

impl Tls {
    /// Writes the files of all sites into `dir`.
    pub fn create(dir: &Path) -> Result<Self> {
        let mut params = CertificateParams::new(Vec::new()).map_err(failed)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "undb chaos");
        let authority =
            CertifiedIssuer::self_signed(params, KeyPair::generate().map_err(failed)?).map_err(failed)?;
        let key = KeyPair::generate().map_err(failed)?;
        let tls = Self { dir: dir.join("secrets"), authority, key, expiry_year: FIRST_EXPIRY_YEAR.into() };
        for site in SITE_NAMES {
            std::fs::create_dir_all(tls.dir.join(site)).map_err(HarnessError::io("creating a Secret"))?;
            tls.write(&format!("{site}/token"), &format!("link-token-of-{site}"))?;
            tls.write(&format!("{site}/ca.crt"), &tls.authority.pem())?;
        }
        tls.write("ca.crt", &tls.authority.pem())?;
        tls.write("tls.key", &tls.key.serialize_pem())?;
        TOKENS.write(&tls.dir).map_err(HarnessError::io("writing the tokens"))?;
        tls.renew().map(|()| tls)
    }

    fn write(&self, name: &str, text: &str) -> Result {
        let next = self.dir.join("next");
        let written = std::fs::write(&next, text).and_then(|()| std::fs::rename(&next, self.dir.join(name)));
        Ok(written.map_err(HarnessError::io(format!("writing {name}")))?)
    }

    /// Replaces the certificate, without waiting for the processes to load it.
    pub fn renew(&self) -> Result {
        self.expiry_year.update(|year| year + 1);
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).map_err(failed)?;
        params.not_after = rcgen::date_time_ymd(self.expiry_year.get(), 1, 1);
        self.write("tls.crt", &params.signed_by(&self.key, &self.authority).map_err(failed)?.pem())
    }

    /// Waits until every server of a site uses the latest certificate.
    pub async fn await_renewal(&self, site: &Site) -> Result {
        let expiry = rcgen::date_time_ymd(self.expiry_year.get(), 1, 1).unix_timestamp().cast_unsigned();
        for name in site.addresses.keys().filter(|name| !PROXIES.contains(&name.as_str())) {
            eventually(
                &format!("{name} at site {} to load the renewed certificate", site.name),
                async || match site.process(name).await.counter(EXPIRY_METRIC).await {
                    Some(found) if found == expiry => Ok(()),
                    found => Err(format!("{EXPIRY_METRIC} is {found:?} instead of {expiry}")),
                },
            )
            .await?;
        }
        Ok(())
    }

    /// This must be the last change of a configuration, because it appends a table.
    pub fn add_to(&self, role: &mut Role) {
        let file = |name| self.dir.join(name);
        if role.role == "link" {
            role.config +=
                &format!("admin_token_file = {:?}\nsecrets_dir = {:?}\n", file("admin-token"), self.dir);
        } else {
            TOKENS.add_to(role, &self.dir);
        }
        role.config += &format!("[tls]\nca_file = {:?}\n", file("ca.crt"));
        if !PROXIES.contains(&role.role) {
            role.config += &format!("cert_file = {:?}\nkey_file = {:?}\n", file("tls.crt"), file("tls.key"));
        }
    }

    pub fn ca_file(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    /// Returns the fields that an entry of a proxy's `sites` needs besides its endpoints.
    pub fn site_fields(&self) -> String {
        format!(", token_file = {:?}, ca_file = {:?}", self.dir.join("token"), self.dir.join("ca.crt"))
    }

    /// Adds an administrator's credentials to the options of an SDK client.
    pub fn secure(&self, options: Options) -> Options {
        let files = TlsFiles { ca_file: self.dir.join("ca.crt"), cert_file: None, key_file: None };
        options.token(Some(TOKENS.admin.into())).tls(Some(files.into()))
    }

    /// Returns an administrator's credentials for the command line.
    pub fn env(&self) -> [(&'static str, PathBuf); 3] {
        [
            ("UNDB_TOKEN_FILE", self.dir.join("admin-token")),
            ("UNDB_CA_FILE", self.dir.join("ca.crt")),
            ("UNDB_LINK_SECRETS", self.dir.clone()),
        ]
    }
}
