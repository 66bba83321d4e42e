//! Lends the Go and Python clients to other cases.

use super::adapter::{Adapter, Config, Kind, Programs};
use crate::harness::Result;
use serde_json::Value;
use std::path::PathBuf;

/// The default of the SDKs.
const TIMEOUT_MS: u64 = 10_000;

/// The programs of both clients.
pub(in crate::case) struct SdkPrograms(Programs);

/// A running client, which takes the requests of e2e/sdks/behaviours.yaml.
pub(in crate::case) struct SdkProcess(Adapter);

impl SdkPrograms {
    pub async fn build() -> Result<Self> {
        Programs::build().await.map(Self)
    }

    /// Starts the Go client. It connects at its first request, and does not try again if that fails.
    pub fn start_go(
        &self,
        endpoint: &str,
        token: Option<&str>,
        ca_file: Option<PathBuf>,
    ) -> Result<SdkProcess> {
        self.start(Kind::Go, token, Config { ca_file, ..Config::new(endpoint, Vec::new()) })
    }

    /// Starts the Python client for a gateway without TLS.
    pub fn start_python(&self, gateway: &str, token: Option<&str>) -> Result<SdkProcess> {
        self.start(Kind::Python, token, Config::new("", vec![gateway.into()]))
    }

    fn start(&self, kind: Kind, token: Option<&str>, config: Config) -> Result<SdkProcess> {
        let config = Config { token: token.map(String::from), timeout_ms: TIMEOUT_MS, ..config };
        self.0.start(kind, &config).map(SdkProcess)
    }
}

impl SdkProcess {
    /// Returns the response to a request on a table. A failure is a response with `error`.
    pub async fn ask(&self, table: &str, request: Value) -> Value {
        self.0.ask(table, request).await
    }
}
