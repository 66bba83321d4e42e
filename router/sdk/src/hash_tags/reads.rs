//! Reads a name whose records may still be in the tagged form. These reads change nothing, so they also work at a standby site.

use super::moves::{merged, tagged_span};
use super::{has_tag, placed};
use crate::scan::keyed;
use crate::table::ValueWanted;
use crate::{Consistency, ErrorCode, Key, Record, Result, Scan, ScanOptions, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use undb_proto::v1::{KeyAccess, SiteRule};
use undb_types::{KeyRange, TRANSACTION_RECORDS_MAX, encode_key, prefix_end};

type Page = Vec<(Key, Record)>;

impl Table {
    /// Returns true if a read of these keys must go through [`Table::read_names`].
    pub(crate) fn has_two_forms(&self, keys: &[Key]) -> bool {
        self.is_converting() && keys.iter().any(|key| has_tag(&key.hash))
    }

    /// Returns true if this handle's reads are answered by a site that receives the table through a link.
    pub(crate) fn reads_link_copy(&self) -> bool {
        let is_local = match self.sites {
            SiteRule::Any => true,
            SiteRule::Writable => self.is_at_secondary_site() || self.consistency == Consistency::Any,
            SiteRule::Primary => false,
        };
        is_local && !self.route.current().link.access.is_primary()
    }

    /// Reads both forms of each key at one moment. `is_whole` allows any site to answer from its own copy.
    pub(crate) fn read_names<'a>(
        &'a self,
        keys: &'a [Key],
        wanted: ValueWanted,
        is_whole: bool,
    ) -> BoxFuture<'a, Result<Vec<Option<Record>>>> {
        Box::pin(async move {
            let table = Self { key_access: KeyAccess::Converter, ..self.clone() };
            if self.is_at_snapshot() {
                // The records were moved before the snapshot was opened.
                self.refuse_conflicts(&keys.iter().map(|key| key.hash.clone()).collect()).await?;
                return Ok(table.read_many(keys.to_vec(), wanted).await?.0);
            }
            let (with_values, is_whole) =
                (matches!(wanted, ValueWanted::Yes), is_whole || self.reads_link_copy());
            let mut found = Vec::with_capacity(keys.len());
            for keys in keys.chunks(TRANSACTION_RECORDS_MAX / 2) {
                let both = match table.read_moment(with_tagged_forms(keys), with_values, is_whole).await {
                    // The user has no right on the tag, and must wait for the proxies if the name may still be stored there.
                    Err(error) if error.code() == ErrorCode::PermissionDenied => {
                        let mut literal = table.read_moment(keys.to_vec(), with_values, is_whole).await?;
                        if literal.iter().any(Option::is_none) {
                            self.await_conversion().await?;
                            literal = table.read_moment(keys.to_vec(), with_values, is_whole).await?;
                        }
                        literal
                    }
                    both => both?,
                };
                let mut tagged = both[keys.len()..].iter();
                for (key, literal) in keys.iter().zip(&both) {
                    let tagged = has_tag(&key.hash).then(|| tagged.next()).flatten().and_then(Option::as_ref);
                    found.push(match (literal, tagged) {
                        (Some(literal), Some(tagged)) => {
                            Some(self.merge(key, literal, tagged, with_values).await?)
                        }
                        (literal, tagged) => literal.as_ref().or(tagged).cloned(),
                    });
                }
            }
            Ok(found)
        })
    }

    async fn read_moment(
        &self,
        keys: Vec<Key>,
        with_values: bool,
        is_whole: bool,
    ) -> Result<Vec<Option<Record>>> {
        match is_whole {
            true => self.get_whole(keys, with_values).await,
            false => self.reading(Consistency::Linearizable).get_atomic(keys, with_values).await,
        }
    }

    /// Returns the record of a key that exists in both forms, or fails if their values differ.
    async fn merge(&self, key: &Key, literal: &Record, tagged: &Record, has_values: bool) -> Result<Record> {
        let may_be_equal =
            has_values || self.for_converter().conflicts_among(vec![placed(key.clone())]).await?.is_empty();
        merged(literal, tagged).filter(|_| may_be_equal).ok_or_else(|| self.conflict(&key.hash))
    }

    /// Reads the first page of `left`, which is a range of one name, from a link's copy. Also returns what is left after the page.
    pub(crate) fn read_name_page<'a>(
        &'a self,
        name: &'a Bytes,
        options: &'a ScanOptions,
        left: &'a KeyRange,
    ) -> BoxFuture<'a, Result<(Page, Option<KeyRange>)>> {
        Box::pin(async move {
            let (table, partitioning) =
                (Self { key_access: KeyAccess::Converter, ..self.clone() }, self.partitioning());
            let (literal_start, tagged_start) =
                (encode_key(partitioning, name, b""), tagged_span(name).encode(partitioning)?.start);
            let tagged_left = rebased(left, &literal_start, &tagged_start);
            let (tagged, tagged_rest) = Scan::read_page(&table, options, &tagged_left, false).await?;
            // A link can deliver the deletion of a tagged record before its put. This read waits for the rest of such transactions.
            table.get_whole(with_tagged_forms(&[Key::new(name.clone(), Bytes::new())]), false).await?;
            let (literal, literal_rest) = Scan::read_page(&table, options, left, false).await?;

            let tagged_rest = tagged_rest.map(|rest| rebased(&rest, &tagged_start, &literal_start));
            let mut rest =
                tagged_rest.into_iter().chain(literal_rest).reduce(|a, b| if a.covers(&b) { a } else { b });
            let records =
                keyed(partitioning, tagged.records).into_iter().chain(keyed(partitioning, literal.records));
            let mut by_key = BTreeMap::new();
            for (key, record) in records {
                let key = super::named(key);
                by_key.insert(key.encode(partitioning)?, (key, record));
            }
            by_key.retain(|key, _| !rest.as_ref().is_some_and(|rest| rest.contains(key)));
            let mut page: Vec<_> = by_key.into_iter().collect();
            if options.reverse {
                page.reverse();
            }
            if let Some((next, _)) = page.split_off(page.len().min(options.page_len as usize)).first() {
                rest = Some(match options.reverse {
                    true => KeyRange { end: [&next[..], &[0]].concat().into(), ..left.clone() },
                    false => KeyRange { start: next.clone(), ..left.clone() },
                });
            }
            Ok((page.into_iter().map(|(_, record)| record).collect(), rest))
        })
    }
}

/// Returns the keys, followed by the tagged forms of those that have one.
pub(super) fn with_tagged_forms(keys: &[Key]) -> Vec<Key> {
    let tagged = keys.iter().filter(|key| has_tag(&key.hash)).cloned().map(placed);
    keys.iter().cloned().chain(tagged).collect()
}

/// Translates a range of the keys that begin with `from` to the same keys behind `to`.
fn rebased(range: &KeyRange, from: &[u8], to: &[u8]) -> KeyRange {
    let translate = |key: &Bytes| Some(Bytes::from([to, key.strip_prefix(from)?].concat()));
    KeyRange {
        start: translate(&range.start).unwrap_or_else(|| Bytes::copy_from_slice(to)),
        end: translate(&range.end).unwrap_or_else(|| prefix_end(to)),
    }
}
