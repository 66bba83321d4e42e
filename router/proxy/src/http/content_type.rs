//! The content type of a value and how it is packed, kept as the kind of its record.
//!
//! ```text
//! kind:   place in ENCODINGS from 1, or 0: u16 | UTF8: 1 bit | 16 + place in TYPES, or 0: 15 bits
//! ```
//! Values with such kinds are on disks: add at the end of both, change nothing.

use crate::command::FIRST_TYPED_KIND;
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};

/// Of values without a type, and of those with one that is not below.
const BYTES: &str = "application/octet-stream";

const TYPES: [&str; 40] = [
    "application/json",
    "text/plain",
    "text/plain; charset=utf-8",
    "text/html",
    "text/html; charset=utf-8",
    "text/css",
    "text/css; charset=utf-8",
    "text/csv",
    "text/csv; charset=utf-8",
    "text/markdown",
    "text/markdown; charset=utf-8",
    "text/xml",
    "text/xml; charset=utf-8",
    "text/javascript",
    "text/javascript; charset=utf-8",
    "application/xml",
    "application/yaml",
    "application/toml",
    "application/x-ndjson",
    "application/x-protobuf",
    "application/msgpack",
    "application/cbor",
    "application/pdf",
    "application/zip",
    "application/gzip",
    "application/zstd",
    "application/wasm",
    "image/png",
    "image/jpeg",
    "image/gif",
    "image/webp",
    "image/avif",
    "image/svg+xml",
    "image/x-icon",
    "audio/mpeg",
    "audio/ogg",
    "video/mp4",
    "video/webm",
    "font/woff2",
    "application/graphql",
];

/// What a value may be packed with.
pub const ENCODINGS: [&str; 4] = ["gzip", "deflate", "br", "zstd"];
const ENCODING_SHIFT: u32 = 16;
/// `; charset=utf-8` follows the type. A proxy that is older than this bit answers with `BYTES`.
const UTF8: u32 = 1 << 15;

/// The kind for what a client says of a value. None: it is packed in a way that could not be said again, and
/// nobody could read it.
pub fn kind(headers: &HeaderMap) -> Option<u32> {
    let mut packed = 0;
    for sent in headers.get_all(CONTENT_ENCODING) {
        let sent = sent.to_str().ok()?.trim().to_ascii_lowercase();
        if sent.is_empty() || sent == "identity" {
            continue;
        }
        let place = ENCODINGS.iter().position(|known| *known == sent.trim_start_matches("x-"))?;
        if packed != 0 {
            return None;
        }
        packed = place as u32 + 1;
    }
    Some(packed << ENCODING_SHIFT | type_kind(headers))
}

fn type_kind(headers: &HeaderMap) -> u32 {
    kind_of_type(headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or(BYTES))
}

/// Returns the kind for a content type, without a content encoding.
pub fn kind_of_type(sent: &str) -> u32 {
    let sent = sent.to_ascii_lowercase();
    let mut parts = sent.split(';').map(str::trim);
    let (name, parameter) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let is_utf8 = parameter == "charset=utf-8" || parameter == "charset=\"utf-8\"";
    let kind = match name {
        // JSON is UTF-8 whatever is said of it.
        _ if parameter.is_empty() || (is_utf8 && name == "application/json") => listed(name),
        // The list first: older proxies know those kinds too.
        _ if is_utf8 => listed(&with_utf8(name)).or_else(|| Some(listed(name)? | UTF8)),
        _ => None,
    };
    kind.unwrap_or(0)
}

fn listed(name: &str) -> Option<u32> {
    TYPES.iter().position(|known| *known == name).map(|place| FIRST_TYPED_KIND + place as u32)
}

fn with_utf8(name: &str) -> String {
    format!("{name}; charset=utf-8")
}

/// The type that a value is sent back with.
pub fn content_type(kind: u32) -> String {
    let place = (kind & (UTF8 - 1)).checked_sub(FIRST_TYPED_KIND);
    match place.and_then(|place| TYPES.get(place as usize)).copied() {
        Some(name) if kind & UTF8 != 0 => with_utf8(name),
        name => name.unwrap_or(BYTES).to_owned(),
    }
}

/// What a value is packed with, if it is.
pub fn content_encoding(kind: u32) -> Option<&'static str> {
    let place = (kind >> ENCODING_SHIFT).checked_sub(1)?;
    ENCODINGS.get(place as usize).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_comes_back_as_it_was_sent() {
        for (sent, want) in [
            ("application/json", "application/json"),
            ("Application/JSON; charset=UTF-8", "application/json"),
            ("text/html;charset=utf-8", "text/html; charset=utf-8"),
            ("text/html", "text/html"),
            ("application/xml; charset=utf-8", "application/xml; charset=utf-8"),
            ("image/svg+xml;charset=\"UTF-8\"", "image/svg+xml; charset=utf-8"),
            ("application/unknown; charset=utf-8", BYTES),
            ("text/html; charset=latin1", BYTES),
            ("application/x-www-form-urlencoded", BYTES),
            ("nonsense", BYTES),
        ] {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, sent.parse().expect("valid"))]);
            assert_eq!(kind(&headers).map(content_type).as_deref(), Some(want), "{sent}");
        }
        assert_eq!(kind(&HeaderMap::new()), Some(0));
    }

    #[test]
    fn a_kind_on_disk_keeps_its_type() {
        assert_eq!((&*content_type(16), &*content_type(55)), ("application/json", "application/graphql"));
        assert_eq!(
            (&*content_type(0x1_0010), content_encoding(0x1_0010)),
            ("application/json", Some("gzip"))
        );
        assert_eq!((&*content_type(0x4_0000), content_encoding(0x4_0000)), (BYTES, Some("zstd")));
        assert_eq!(content_type(0x1_801f), "application/xml; charset=utf-8");
        let text =
            HeaderMap::from_iter([(CONTENT_TYPE, "text/plain; charset=utf-8".parse().expect("valid"))]);
        assert_eq!(kind(&text), Some(18), "as before there was a bit for it");
        assert_eq!((content_encoding(0), content_encoding(16)), (None, None));
    }
}
