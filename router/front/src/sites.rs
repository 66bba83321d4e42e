//! The other sites of linked tables, to which a proxy follows a switchover.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_sdk::{Options, TlsFiles};

/// An entry of the setting `sites`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OtherSite {
    /// The addresses of that cluster's access servers.
    pub endpoints: Vec<String>,
    /// The file with that cluster's client token.
    pub token_file: Option<PathBuf>,
    /// That cluster's CA certificates, if it uses TLS.
    pub ca_file: Option<PathBuf>,
}

impl OtherSite {
    /// Returns how the SDK reaches the site.
    pub fn options(&self) -> Options {
        let tls =
            self.ca_file.clone().map(|ca_file| TlsFiles { ca_file, cert_file: None, key_file: None }.into());
        let mut options = Options::new(self.endpoints.clone()).tls(tls);
        options.token_file.clone_from(&self.token_file);
        options
    }
}
