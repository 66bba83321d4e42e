//! Compares a table at this site with another site. Only the keys and values that differ travel.

use crate::channels::Traffic;
use crate::peer::{FETCH_KEYS_MAX, Greeting, Peer};
use crate::records::{digest, read_some, summaries};
use crate::site::{Linked, Site};
use crate::{Error, Result};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use undb_proto::v1::{self, LinkStage, SiteRecord};
use undb_sdk::{Key, Options, Table};
use undb_types::{KeyRange, decode_key};

const ANSWERS_WITHIN: Duration = Duration::from_secs(60);

/// The counts of a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The records at this site.
    pub records: u64,
    /// The keys that differ.
    pub differences: u64,
    /// The keys that kept changing, and that were never seen to arrive.
    pub unchecked: u64,
    /// A repair has found no common history, so a write that it saves as lost may merely be out of date.
    pub is_unrelated: bool,
}

/// The versions and kinds of encoded keys at this site and at the other. An absent record has the version 0.
pub(crate) type Pairs = BTreeMap<Bytes, (SiteRecord, SiteRecord)>;

/// A table at this site, and a connection to another site.
pub struct Comparison {
    pub(crate) site: Site,
    pub(crate) linked: Arc<Linked>,
    pub(crate) table: Table,
    pub(crate) peer: Peer,
}

impl Comparison {
    /// Opens a linked table. Without `other`, the link must have exactly one other site.
    pub async fn open(
        options: Options,
        secrets_dir: PathBuf,
        table: &str,
        other: Option<&str>,
    ) -> Result<Self> {
        let site = Site::new(options, secrets_dir)?;
        let found = site.admin.linked_table(table).await?;
        let linked = found.and_then(|linked| Linked::of(linked, None)).ok_or_else(|| {
            Error::Invalid(format!("table {table} has no link; `undb get links` lists the links"))
        })?;
        let peers: Vec<_> =
            linked.spec.peers().filter(|site| other.is_none_or(|other| site.name == other)).collect();
        let [peer] = peers[..] else {
            let names: Vec<&str> = linked.spec.peers().map(|site| site.name.as_str()).collect();
            return Err(Error::Invalid(format!("name one of the link's other sites: {}", names.join(", "))));
        };
        let (peer, table) =
            (Peer::new(&linked, peer, &site.channels, Traffic::Calls)?, site.table(&linked).await?);
        Ok(Self { site, linked: Arc::new(linked), table, peer })
    }

    /// Returns the name of the other site.
    pub fn other_site(&self) -> &str {
        &self.peer.site.name
    }

    pub(crate) async fn greet(&self, is_repair: bool) -> Result<Greeting> {
        let request =
            v1::GreetRequest { wants_present: is_repair, wants_marks: is_repair, ..Default::default() };
        let other = self.peer.greet(&self.linked, &self.table, request, ANSWERS_WITHIN).await?;
        match other.record.stage() {
            LinkStage::Ready => Ok(other),
            _ => Err(Error::Invalid("it is still being filled, or needs a repair itself".into())),
        }
    }

    /// Compares some keys from `start` on, and returns the key after them.
    pub(crate) async fn compare(
        &self,
        start: Bytes,
        differences: &mut Pairs,
        tally: &mut Tally,
    ) -> Result<Option<Bytes>> {
        let (mut own, end) =
            summaries(&self.table, KeyRange { start: start.clone(), end: Bytes::new() }, true).await?;
        let mut range = KeyRange { start, end: end.unwrap_or_default() };
        let request = v1::CompareRequest {
            call: Some(self.peer.call.clone()),
            range: Some(range.clone().into()),
            digest: digest(&own),
            wants_checksums: true,
        };
        let other = self.peer.answer(ANSWERS_WITHIN, self.peer.client().compare(request)).await?;
        if !other.next.is_empty() {
            if !range.contains(&other.next) || other.next == range.start {
                return Err(Error::Invalid("it has answered with keys outside the range".into()));
            }
            range.end = other.next;
            own.retain(|record| range.contains(&record.key));
        }
        tally.records += own.len() as u64;
        if !other.is_equal {
            let mut pairs: Pairs =
                own.into_iter().map(|record| (record.key.clone(), (record, SiteRecord::default()))).collect();
            for record in other.records {
                let pair = pairs.entry(record.key.clone()).or_default();
                pair.1 = record;
            }
            pairs.retain(|_, (own, other)| (own.version, &own.value) != (other.version, &other.value));
            differences.extend(pairs);
        }
        Ok(Some(range.end).filter(|end| !end.is_empty()))
    }

    /// Reads the first of some keys at both sites, and takes them out of `keys`.
    pub(crate) async fn read_both(
        &self,
        keys: &mut &[Bytes],
        keys_only: bool,
    ) -> Result<Vec<(SiteRecord, SiteRecord)>> {
        let own = read_some(&self.table, &keys[..keys.len().min(FETCH_KEYS_MAX)], keys_only).await?;
        let other = self.peer.fetch(&keys[..own.len()], keys_only).await?;
        let pairs: Vec<_> = own.into_iter().zip(other).collect();
        *keys = &keys[pairs.len()..];
        Ok(pairs)
    }

    pub(crate) fn key(&self, encoded: &[u8]) -> Result<Key> {
        let (hash, sort) = decode_key(self.table.partitioning(), encoded)
            .map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Key { hash, sort })
    }
}
