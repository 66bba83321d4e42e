//! The HTTP client that sends batches of spans to the collector.

use super::encode;
use super::settings::Settings;
use crate::exit::{Failure, Outcome};
use flate2::Compression;
use flate2::write::GzEncoder;
use opentelemetry_proto::tonic::resource::v1::Resource;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, StatusCode, Url};
use std::error::Error;
use std::io::Write;
use undb_runtime::trace::FinishedSpan;

/// Why a batch did not reach the collector.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("cannot compress the spans: {0}")]
    Compress(#[from] std::io::Error),
    #[error("{}", root_cause(.0))]
    Request(reqwest::Error),
    #[error("the collector answered {0}")]
    Rejected(StatusCode),
}

/// The connection to a collector.
pub struct Collector {
    client: Client,
    endpoint: Url,
    uses_gzip: bool,
    resource: Resource,
}

impl Collector {
    /// Prepares the client. It connects when the first batch is sent.
    pub fn new(settings: &Settings) -> Outcome<Self> {
        undb_runtime::tls::install_default_provider();
        // A redirect could take the credentials in the headers to another host.
        let mut builder = Client::builder()
            .no_proxy()
            .redirect(Policy::none())
            .timeout(settings.timeout)
            .default_headers(settings.headers.clone());
        if let Some(file) = &settings.ca_file {
            let pem = std::fs::read(&file.value)
                .map_err(|error| file.invalid(&format!("the path of a readable file ({error})")))?;
            let roots = Certificate::from_pem_bundle(&pem).ok().filter(|roots| !roots.is_empty());
            builder =
                builder.tls_certs_only(roots.ok_or_else(|| file.invalid("a file of PEM certificates"))?);
        } else if settings.endpoint.scheme() == "http" {
            // Plain HTTP must also work in an image that has no CA certificates.
            builder = builder.tls_certs_only(Vec::<Certificate>::new());
        }
        let client = builder.build().map_err(|error| {
            Failure::local(format!(
                "cannot set up TLS for the trace collector: {}; set OTEL_EXPORTER_OTLP_CERTIFICATE to its CA file",
                root_cause(&error)
            ))
        })?;
        let (endpoint, resource) = (settings.endpoint.clone(), encode::resource(&settings.resource));
        Ok(Self { client, endpoint, uses_gzip: settings.uses_gzip, resource })
    }

    /// Sends one batch. The body of the answer is not read, so its size does not matter.
    pub async fn send(&self, spans: Vec<FinishedSpan>) -> Result<(), ExportError> {
        let mut body = encode::request(self.resource.clone(), spans);
        let mut request =
            self.client.post(self.endpoint.clone()).header(CONTENT_TYPE, "application/x-protobuf");
        if self.uses_gzip {
            body = gzip(&body)?;
            request = request.header(CONTENT_ENCODING, "gzip");
        }
        // The URL may contain a password, and the error is logged.
        let response =
            request.body(body).send().await.map_err(|error| ExportError::Request(error.without_url()))?;
        let status = response.status();
        if status.is_success() { Ok(()) } else { Err(ExportError::Rejected(status)) }
    }
}

fn gzip(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// The outer errors of the HTTP client say only that a request failed.
fn root_cause(error: &reqwest::Error) -> String {
    let mut cause: &dyn Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
