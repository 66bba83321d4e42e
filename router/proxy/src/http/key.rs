//! Keys and values that may be any bytes, in paths and in JSON.

use super::{Refused, bad};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::Deserialize;

/// How the key in a path is written, after percent-decoding.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum KeyEncoding {
    Text,
    Base64,
}

/// The parameters of a request that takes only a key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyQuery {
    pub key_encoding: Option<KeyEncoding>,
}

/// The table and key of `/v1/tables/TABLE/RESOURCE/KEY`. Unlike axum's `Path`, it accepts keys that are not UTF-8.
pub(super) struct KeyPath {
    /// The token, if the path begins with `/v1/snapshots/TOKEN/tables`.
    pub snapshot: Option<String>,
    table: String,
    key: Vec<u8>,
}

impl<S: Send + Sync> FromRequestParts<S> for KeyPath {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Refused> {
        let path = parts.uri.path().strip_prefix("/v1/").unwrap_or_default();
        let (snapshot, path) = match path.strip_prefix("snapshots/").and_then(|rest| rest.split_once('/')) {
            Some((token, rest)) => (Some(percent_decode_str(token).decode_utf8_lossy().into_owned()), rest),
            None => (None, path),
        };
        let mut segments = path.splitn(4, '/').skip(1).step_by(2).map(percent_decode_str);
        let (Some(table), Some(key)) = (segments.next(), segments.next()) else {
            return Err(bad("the path has no key"));
        };
        // These are refused for every method, because ignoring them would address another record, or another moment.
        let has_parameter = |wanted: &str| {
            let pairs = parts.uri.query().unwrap_or_default().split('&');
            pairs
                .filter_map(|pair| pair.split('=').next())
                .any(|name| percent_decode_str(name).eq(wanted.bytes()))
        };
        if has_parameter("snapshot") {
            return Err(bad(
                "snapshot is not a parameter; read a snapshot with GET /v1/snapshots/TOKEN/tables/TABLE/kv/KEY",
            ));
        }
        if has_parameter("sort_key") {
            return Err(bad("HTTP cannot address a record by its sort key; use an SDK or the gRPC gateway"));
        }
        let table = table.decode_utf8().map_err(|_| bad("the table name is not UTF-8"))?;
        Ok(Self { snapshot, table: table.into_owned(), key: key.collect() })
    }
}

impl KeyPath {
    /// Returns the table and the key.
    pub fn decode(self, encoding: Option<KeyEncoding>) -> Result<(String, Bytes), Refused> {
        let key = match encoding {
            Some(KeyEncoding::Base64) => from_base64("the key", &self.key).map_err(|why| bad(&why))?,
            Some(KeyEncoding::Text) | None => self.key.into(),
        };
        Ok((self.table, key))
    }
}

/// Accepts the standard and the URL-safe alphabet, with or without padding.
pub(super) fn from_base64(what: &str, text: &[u8]) -> Result<Bytes, String> {
    let standard = |byte: &u8| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => *other,
    };
    let unpadded = text.strip_suffix(b"==").or(text.strip_suffix(b"=")).unwrap_or(text);
    let decoded = STANDARD_NO_PAD.decode(unpadded.iter().map(standard).collect::<Vec<u8>>());
    decoded.map(Bytes::from).map_err(|error| format!("{what} is not valid base64: {error}"))
}

/// Returns the bytes of the field `name`, or of its alternative `NAME_base64`.
pub(super) fn text_or_base64(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("give {name} or {name}_base64, not both")),
        (None, Some(base64)) => from_base64(&format!("{name}_base64"), base64.as_bytes()).map(Some),
        (text, None) => Ok(text.map(Bytes::from)),
    }
}
