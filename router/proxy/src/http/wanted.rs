//! What if-match and if-none-match ask for (RFC 9110, 13.1).
//!
//! Caches and proxies on the way send etags of others beside ours, and mark ours as weak (`W/"7"`) when they have
//! packed the value. So every list of etags is understood; one that is not ours names no record.

use super::{Refused, bad};
use axum::http::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};
use undb_sdk::Expect;

/// No record has it. 0 is no such version: the store takes it for "there is no record".
const NO_VERSION: u64 = u64::MAX;

/// The records that one of the headers names.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Named {
    Any,
    Versions(Vec<u64>),
}

impl Named {
    /// `marks` are what an etag that counts may have before its quotes.
    fn from(headers: &HeaderMap, name: HeaderName, marks: &[&str]) -> Result<Option<Self>, Refused> {
        let lines = headers.get_all(&name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let lines: Vec<_> = lines.collect();
        if lines.is_empty() {
            return Ok(None);
        }
        let text = lines.join(",");
        if text.trim() == "*" {
            return Ok(Some(Named::Any));
        }
        // An etag may hold commas, so its quotes part the list: what is before an etag, the etag, and so on.
        let parts: Vec<&str> = text.split('"').collect();
        let (tags, rest) = parts.as_chunks::<2>();
        // x-undb-version has the number without quotes.
        let bare: Option<u64> = text.trim().parse().ok();
        // As an etag that is not ours, "*" would let if-none-match overwrite what it was meant to keep.
        let is_list = !tags.is_empty() && rest.len() == 1 && tags.iter().all(|[_, tag]| *tag != "*");
        if bare.is_none() && !is_list {
            return Err(bad(&format!("{name} takes quoted etags, as GET returns them, or * without quotes")));
        }
        let counts = |before: &str| marks.contains(&before.trim_matches([' ', '\t', ',']));
        let versions =
            tags.iter().filter(|[before, _]| counts(before)).filter_map(|[_, tag]| tag.parse().ok());
        Ok(Some(Named::Versions(versions.chain(bare).filter(|version| *version != 0).collect())))
    }

    fn has(&self, version: Option<u64>) -> bool {
        version.is_some_and(|version| match self {
            Named::Any => true,
            Named::Versions(versions) => versions.contains(&version),
        })
    }
}

/// Both headers of a call.
#[derive(Clone, Debug)]
pub struct Wanted {
    only: Option<Named>,
    unless: Option<Named>,
}

impl Wanted {
    /// Refuses what is no list of etags.
    pub fn from(headers: &HeaderMap) -> Result<Self, Refused> {
        // A weak etag says that the value is much the same: too little for if-match.
        let (only, unless) =
            (Named::from(headers, IF_MATCH, &[""])?, Named::from(headers, IF_NONE_MATCH, &["", "W/"])?);
        Ok(Self { only, unless })
    }

    /// True where if-match lets a call go on; `version` is that of the record, if there is one.
    pub fn has_match(&self, version: Option<u64>) -> bool {
        self.only.as_ref().is_none_or(|named| named.has(version))
    }

    /// True where if-none-match names the record.
    pub fn is_known(&self, version: Option<u64>) -> bool {
        self.unless.as_ref().is_some_and(|named| named.has(version))
    }

    /// What the store checks in the same step as a change. It cannot check every list; then it refuses, and
    /// tells what there is.
    pub fn expectation(&self) -> Option<Expect> {
        match (&self.only, &self.unless) {
            (None, None) => None,
            (Some(Named::Any), None) => Some(Expect::Present),
            (None, Some(_)) => Some(Expect::Absent),
            (Some(Named::Versions(versions)), None) => {
                Some(Expect::Version(versions.first().copied().unwrap_or(NO_VERSION)))
            }
            (Some(_), Some(_)) => Some(Expect::Version(NO_VERSION)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etags_compare_as_rfc_9110_says() {
        // Of a record with version 7: does if-match let it pass, does if-none-match know it?
        for (sent, want) in [
            ("*", Some((true, true))),
            ("\"7\"", Some((true, true))),
            ("7", Some((true, true))),
            ("W/\"7\"", Some((false, true))),
            ("\"x\", \"7\"", Some((true, true))),
            ("\"a,b\",W/\"7\" , \"8\"", Some((false, true))),
            ("\"abc\"", Some((false, false))),
            ("\"7-gzip\"", Some((false, false))),
            ("\"\"", Some((false, false))),
            ("\"*\"", None),
            ("\"7", None),
            ("abc", None),
            ("", None),
        ] {
            let wanted =
                |name| Wanted::from(&HeaderMap::from_iter([(name, sent.parse().expect("valid"))])).ok();
            let found = wanted(IF_MATCH).zip(wanted(IF_NONE_MATCH));
            let found = found.map(|(only, unless)| (only.has_match(Some(7)), unless.is_known(Some(7))));
            assert_eq!(found, want, "{sent}");
        }
    }

    #[test]
    fn a_list_on_several_lines_is_one_list() {
        let mut headers = HeaderMap::new();
        for tag in ["\"6\"", "\"7\""] {
            headers.append(IF_MATCH, tag.parse().expect("valid"));
        }
        let Ok(wanted) = Wanted::from(&headers) else { panic!("a valid list is refused") };
        assert!(wanted.has_match(Some(7)) && !wanted.has_match(Some(8)) && !wanted.has_match(None));
    }
}
