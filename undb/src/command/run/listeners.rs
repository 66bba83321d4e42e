//! Decides on which addresses a role may listen.
//!
//! A listener that other machines can reach must authenticate its clients, and must use TLS unless plaintext was chosen
//! explicitly. `undb run` and `undb upgrade check` both apply this rule.

use crate::exit::Failure;
use std::io::ErrorKind;
use undb_runtime::{RuntimeError, TlsFiles};

/// What a configuration says about the listeners of a role.
pub struct Listeners<'a> {
    /// The name and the value of each setting that is a listen address.
    pub addresses: Vec<(&'static str, &'a str)>,
    /// The settings that make the role ask for a token.
    pub token_settings: &'static str,
    pub has_token: bool,
    pub tls: Option<&'a TlsFiles>,
    /// The name and the value of the setting that switches TLS for clients. The cluster's own roles have none.
    pub tls_switch: Option<(&'static str, Option<bool>)>,
}

impl Listeners<'_> {
    pub fn has_certificate(&self) -> bool {
        self.tls.is_some_and(|files| files.cert_file.is_some())
    }

    /// Returns each reason why the role must not listen where its configuration says.
    pub async fn refusals(&self, allows_plaintext: bool) -> Vec<Failure> {
        // Without a token, the cluster's own roles ask for a client certificate.
        let authenticates = self.has_token || (self.tls_switch.is_none() && self.has_certificate());
        let is_tls_off = matches!(self.tls_switch, Some((_, Some(false))));
        let is_transport_allowed = self.has_certificate() || is_tls_off || allows_plaintext;
        if authenticates && is_transport_allowed {
            return Vec::new();
        }
        let exposed = match self.exposed().await {
            Ok(exposed) if exposed.is_empty() => return Vec::new(),
            Ok(exposed) => exposed.join(", "),
            Err(error) => return vec![error.into()],
        };
        let mut refusals = Vec::new();
        if !authenticates {
            refusals.push(Failure::invalid(format!(
                "refusing to listen on {exposed} without authentication: anybody who can reach it could read, \
                 change and delete all data; set {}, or listen on 127.0.0.1",
                self.token_settings
            )));
        }
        if !is_transport_allowed {
            let choice = match self.tls_switch {
                Some((setting, _)) => format!("set {setting} = false"),
                None => "set the environment variable UNDB_ALLOW_PLAINTEXT=true".into(),
            };
            refusals.push(Failure::invalid(format!(
                "refusing to listen on {exposed} without TLS: tokens and values would travel in plaintext; add \
                 [tls] with a certificate, or listen on 127.0.0.1, or on a trusted network {choice}"
            )));
        }
        refusals
    }

    /// Describes the addresses that other machines can reach.
    async fn exposed(&self) -> Result<Vec<String>, RuntimeError> {
        let mut exposed = Vec::new();
        for &(setting, address) in &self.addresses {
            match tokio::net::lookup_host(address).await {
                Ok(mut resolved) => {
                    if resolved.any(|resolved| !resolved.ip().is_loopback()) {
                        exposed.push(format!("{address} ({setting})"));
                    }
                }
                // The role cannot bind a malformed address, and reports that itself.
                Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                Err(source) => {
                    return Err(RuntimeError::Bind { what: setting.into(), address: address.into(), source });
                }
            }
        }
        Ok(exposed)
    }
}
