//! TLS between processes, with identities that change while a process runs: rustls with ring, under a
//! listener and a dialler of our own.
//!
//! ```text
//! cert, key, CA files --watch--> the next handshake uses what is good; what is bad changes nothing
//! ```
//! Connections that are open go on with what they began with. The CA file is a bundle: a certificate of
//! any of its authorities is accepted, so that a CA is replaced by first adding the new one everywhere,
//! then changing certificates, then removing the old one.
//!
//! Invariant: a session is never resumed, so that every connection is checked against the newest CA.
//!
//! There is no mixed mode: a cluster changes between plain and TLS by stopping.

mod dial;
mod identity;
mod validity;

pub(crate) use dial::Dialer;
pub use dial::{DialError, connect};
pub use validity::chain_expiry;
pub(crate) use validity::common_name;

use crate::watch::{self, Watch};
use crate::{Concern, Concerns, RaisedConcern, RuntimeError};
use identity::Identity;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;

/// Where the certificates of a process lie: the table `[tls]` of a configuration. PEM files, read again
/// when they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// Certificates of the authorities that peers are checked against, in both directions; a bundle.
    pub ca_file: PathBuf,
    /// The own certificate, followed by those between it and the CA. A listener needs one; clients of
    /// tables do not.
    #[serde(default)]
    pub cert_file: Option<PathBuf>,
    /// Its private key.
    #[serde(default)]
    pub key_file: Option<PathBuf>,
}

/// The same in memory, for who keeps certificates elsewhere than in files.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPem {
    /// As `ca_file`.
    pub ca: Vec<u8>,
    /// As `cert_file`.
    pub cert: Option<Vec<u8>>,
    /// As `key_file`.
    pub key: Option<Vec<u8>>,
}

impl std::fmt::Debug for TlsPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TlsPem(certificate: {})", self.cert.is_some())
    }
}

/// Where certificates come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsOptions {
    /// Files, read again when they change.
    Files(TlsFiles),
    /// Memory; it stays as it is.
    Pem(TlsPem),
}

impl From<TlsFiles> for TlsOptions {
    fn from(files: TlsFiles) -> Self {
        Self::Files(files)
    }
}

impl From<TlsPem> for TlsOptions {
    fn from(pem: TlsPem) -> Self {
        Self::Pem(pem)
    }
}

/// What a process shows to peers and checks them against, always the newest. Clones are the same.
#[derive(Clone)]
pub struct Tls(Arc<Inner>);

struct Inner {
    options: TlsOptions,
    // Leaf lock, held for a clone.
    now: Mutex<Arc<Identity>>,
    watch: Watch,
    /// Set while the certificate in use has expired. Taken before `now`.
    expired: Mutex<Option<RaisedConcern>>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tls({:?})", self.0.options)
    }
}

impl Tls {
    /// Reads the certificates; an error names the file and what is wrong with it. Inside a tokio runtime
    /// files are watched from now on, for as long as a clone lives.
    pub fn open(options: impl Into<TlsOptions>) -> Result<Self, RuntimeError> {
        let options = options.into();
        let identity = Identity::read(&options)?;
        identity.report();
        let is_in_files = matches!(options, TlsOptions::Files(_));
        let watch = Watch::new("tls certificates", "undb_tls_reload_failures_total");
        let (now, expired) = (Mutex::new(Arc::new(identity)), Mutex::default());
        let tls = Self(Arc::new(Inner { options, now, watch, expired }));
        tls.check_expiry();
        if is_in_files {
            watch::keep(&tls.0, |inner| {
                let tls = Tls(inner);
                tls.0.watch.report(tls.reload());
                tls.check_expiry();
            });
        }
        Ok(tls)
    }

    /// For a process that listens: it must have a certificate.
    pub fn open_server(files: &TlsFiles) -> Result<Self, RuntimeError> {
        let tls = Self::open(files.clone())?;
        match tls.has_certificate() {
            true => Ok(tls),
            false => Err(RuntimeError::Tls {
                file: "[tls]".into(),
                problem:
                    "names no certificate, but a process that listens needs one: set cert_file and key_file"
                        .into(),
            }),
        }
    }

    /// Returns the TLS of a listener for clients, which the role's `setting` has `switched` on or off. If that is unset,
    /// a role with a certificate requires TLS.
    pub fn open_for_clients(
        files: Option<&TlsFiles>,
        setting: &'static str,
        switched: Option<bool>,
    ) -> Result<Option<Self>, RuntimeError> {
        match (files.filter(|files| files.cert_file.is_some()), switched) {
            (_, Some(false)) | (None, None) => Ok(None),
            (Some(files), _) => Self::open_server(files).map(Some),
            (None, Some(true)) => Err(RuntimeError::NoCertificate { setting }),
        }
    }

    /// True when there is a certificate to show.
    pub fn has_certificate(&self) -> bool {
        self.now().server.is_some()
    }

    /// Certificates in the CA bundle that is in use.
    pub fn bundle_len(&self) -> usize {
        self.now().bundle_len
    }

    /// Looks at the files now. True: they have changed and are used from now on.
    pub fn reload(&self) -> Result<bool, RuntimeError> {
        let old = self.now();
        let next = Identity::read(&self.0.options)?;
        if next.content == old.content {
            return Ok(false);
        }
        if next.has_expired() && !old.has_expired() {
            let problem = "has expired already; the previous certificate stays in use";
            return Err(RuntimeError::Tls { file: next.name(), problem: problem.into() });
        }
        next.report();
        *self.0.now.lock() = Arc::new(next);
        Ok(true)
    }

    fn check_expiry(&self) {
        const EXPIRED: &str =
            "the certificate has expired, or one of its CAs has, so peers reject it; renew it";
        let (mut expired, identity) = (self.0.expired.lock(), self.now());
        if !identity.has_expired() {
            *expired = None;
        } else if expired.is_none() {
            let file = identity.name();
            tracing::error!(file = %file.display(), in_status = true, "{EXPIRED}");
            let concern = Concern::problem("expired certificate", format!("{EXPIRED} ({})", file.display()));
            *expired = Some(Concerns::of_process().raise(concern));
        }
    }

    /// What the next handshake uses.
    pub(crate) fn now(&self) -> Arc<Identity> {
        self.0.now.lock().clone()
    }
}

/// Returns the cryptography of every TLS connection, which is that of ring.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would be a second crypto library"
)]
pub fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes ring the default TLS provider of the process, for libraries that cannot be given a provider.
pub fn install_default_provider() {
    let _already_installed = provider().install_default();
}
