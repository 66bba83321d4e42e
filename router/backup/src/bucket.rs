//! Builds the clients of object stores from their environment variables.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore};
use std::str::FromStr;
use std::sync::Arc;
use url::{Host, Url};

/// The default limit for one request. Sixteen uploads run at once, and each may hold a value of 16 MiB, so the library's 30
/// seconds would need 9 MB/s.
const TIMEOUT: &str = "10m";

/// The clients of one prefix in a bucket.
pub(crate) struct Bucket {
    pub store: Arc<dyn ObjectStore>,
    /// For S3, a client that sends a checksum with each upload. Object Lock requires that, but some servers reject it.
    pub with_checksums: Option<Arc<dyn ObjectStore>>,
}

/// Opens `SCHEME://BUCKET/PREFIX`, where `rest` is the part after `://`.
pub(crate) fn open(scheme: &str, rest: &str, variables: &[(String, String)]) -> Result<Bucket, String> {
    // The HTTP client uses the process's default provider.
    undb_runtime::tls::install_default_provider();
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
    let (url, timeout) = (format!("{scheme}://{bucket}"), ClientConfigKey::Timeout);
    let mut with_checksums = None;
    let store = match scheme {
        "s3" => {
            let mut builder = AmazonS3Builder::new().with_config(AmazonS3ConfigKey::Client(timeout), TIMEOUT);
            for (key, value) in settings("AWS_", variables) {
                builder = builder.with_config(key, value);
            }
            let builder = address_bucket(builder.with_url(url), bucket)?;
            let checked = builder.clone().with_checksum_algorithm(Checksum::SHA256);
            with_checksums = Some(below(checked.build(), &prefix)?);
            below(builder.build(), &prefix)
        }
        "gs" => {
            let mut builder = GoogleCloudStorageBuilder::from_env().with_url(url);
            if !settings("GOOGLE_", variables)
                .any(|(key, _): (GoogleConfigKey, _)| key == GoogleConfigKey::Client(timeout))
            {
                builder = builder.with_config(GoogleConfigKey::Client(timeout), TIMEOUT);
            }
            below(builder.build(), &prefix)
        }
        "az" => {
            let mut builder = MicrosoftAzureBuilder::from_env().with_url(url);
            if !settings("AZURE_", variables)
                .any(|(key, _): (AzureConfigKey, _)| key == AzureConfigKey::Client(timeout))
            {
                builder = builder.with_config(AzureConfigKey::Client(timeout), TIMEOUT);
            }
            below(builder.build(), &prefix)
        }
        _ => Err("give a directory, or a URL that starts with s3://, gs:// or az://".into()),
    }?;
    Ok(Bucket { store, with_checksums })
}

/// Returns the variables with this prefix that the library knows.
fn settings<'a, K: FromStr>(
    prefix: &'a str,
    variables: &'a [(String, String)],
) -> impl Iterator<Item = (K, &'a str)> {
    let named = variables.iter().filter(move |(name, _)| name.starts_with(prefix));
    named.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value.as_str())))
}

/// With virtual-hosted requests, the library expects a custom endpoint to name the bucket, and otherwise leaves the bucket out.
fn address_bucket(mut builder: AmazonS3Builder, bucket: &str) -> Result<AmazonS3Builder, String> {
    let style = builder.get_config_value(&AmazonS3ConfigKey::VirtualHostedStyleRequest).unwrap_or_default();
    if !["1", "true", "on", "yes", "y"].contains(&style.to_ascii_lowercase().as_str()) {
        return Ok(builder);
    }
    for key in [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint] {
        if let Some(endpoint) = builder.get_config_value(&key) {
            builder = builder.with_config(key, endpoint_of_bucket(&endpoint, bucket)?);
        }
    }
    Ok(builder)
}

fn endpoint_of_bucket(endpoint: &str, bucket: &str) -> Result<String, String> {
    let invalid = |error: url::ParseError| format!("AWS_ENDPOINT is not a valid URL: {error}");
    let mut url = Url::parse(endpoint).map_err(invalid)?;
    if url.path().split('/').any(|segment| segment == bucket) {
        return Ok(endpoint.into());
    }
    let Some(Host::Domain(host)) = url.host() else {
        return Err("AWS_VIRTUAL_HOSTED_STYLE_REQUEST needs a host name in AWS_ENDPOINT; with an IP \
                    address, unset AWS_VIRTUAL_HOSTED_STYLE_REQUEST"
            .into());
    };
    if format!("{host}.").starts_with(&format!("{bucket}.")) {
        return Ok(endpoint.into());
    }
    let host = format!("{bucket}.{host}");
    url.set_host(Some(&host)).map_err(invalid)?;
    Ok(url.as_str().trim_end_matches('/').into())
}

fn below(
    store: object_store::Result<impl ObjectStore>,
    prefix: &Path,
) -> Result<Arc<dyn ObjectStore>, String> {
    Ok(Arc::new(PrefixStore::new(store.map_err(|error| error.to_string())?, prefix.clone())))
}

#[cfg(test)]
mod tests;
