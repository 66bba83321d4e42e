//! TLS to a Redis server whose own certificate is in the CA file.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and often gives it no host name. The ordinary verification
//! refuses such a certificate from a server, whereas the clients of Redis accept it.

use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use undb_runtime::TlsFiles;

/// Accepts a server that proves it has the key of one of these certificates, unless that certificate has expired.
#[derive(Debug)]
struct PinnedCertificates {
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Returns `None` for any failure. The caller reports why the ordinary verification failed, which also covers the files.
pub async fn connect(address: &str, files: &TlsFiles) -> Option<TlsStream<TcpStream>> {
    let host = address.rsplit_once(':')?.0.trim_matches(['[', ']']);
    let (connector, name) = (connector(files)?, ServerName::try_from(host.to_owned()).ok()?);
    let stream = TcpStream::connect(address).await.ok()?;
    connector.connect(name, stream).await.ok()
}

fn connector(files: &TlsFiles) -> Option<TlsConnector> {
    let provider = Arc::new(undb_runtime::tls::provider());
    let algorithms = provider.signature_verification_algorithms;
    let verifier = PinnedCertificates { certificates: certificates(&files.ca_file)?, algorithms };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().ok()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let config = match (&files.cert_file, &files.key_file) {
        (Some(cert), Some(key)) => {
            let key = PrivateKeyDer::from_pem_slice(&std::fs::read(key).ok()?).ok()?;
            builder.with_client_auth_cert(certificates(cert)?, key).ok()?
        }
        _ => builder.with_no_client_auth(),
    };
    Some(TlsConnector::from(Arc::new(config)))
}

fn certificates(path: &std::path::Path) -> Option<Vec<CertificateDer<'static>>> {
    let pem = std::fs::read(path).ok()?;
    CertificateDer::pem_slice_iter(&pem).map(Result::ok).collect()
}

impl ServerCertVerifier for PinnedCertificates {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.certificates.iter().any(|pinned| pinned[..] == shown[..]) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        match undb_runtime::tls::chain_expiry(&[shown], &[shown]) {
            Some(expiry) if now.as_secs() as i64 <= expiry => Ok(ServerCertVerified::assertion()),
            _ => Err(CertificateError::Expired.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
