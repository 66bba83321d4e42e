//! Compares a table at this site with another site, and makes it equal. Only the keys and values that differ travel.

use crate::peer::{Greeting, Peer};
use crate::pull::replicate;
use crate::records::{digest, read_some};
use crate::serve::seal;
use crate::site::{Linked, Site, present_ms};
use crate::{Error, Result};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::site_record::Presence;
use undb_proto::v1::{self, LinkRecord, LinkStage, SiteRecord};
use undb_sdk::{Key, Options, Table};
use undb_types::{ERASED_VERSION, KeyRange, Replicated, Replication, decode_key, site_of, stamp_time_ms};

const ANSWERS_WITHIN: Duration = Duration::from_secs(60);
const SEALS_WITHIN: Duration = Duration::from_secs(60);
/// Differences are collected up to this number before they are checked again.
const SUSPECTS_MAX: usize = 100_000;
const FETCH_KEYS_MAX: usize = 100;
/// The reported lag is up to this old.
const LAG_AGE: Duration = Duration::from_secs(2);
const LAG_WAIT_MAX: Duration = Duration::from_secs(15);
const CLOCK_WAIT_MS_MAX: u64 = 60_000;

/// A key whose record differs between two sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The key.
    pub key: Key,
    /// The version at this site, or 0 if there is no record.
    pub own_version: u64,
    /// The version at the other site, or 0.
    pub other_version: u64,
}

/// What a repair is about to replace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The key.
    pub key: Key,
    /// The record at this site, or `None` if it was deleted here.
    pub record: Option<SiteRecord>,
    /// The record was written at this site. Otherwise it may merely be out of date.
    pub is_own: bool,
}

/// The counts of a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The records at this site.
    pub records: u64,
    /// The keys that differ.
    pub differences: u64,
}

/// The versions of encoded keys at this site and at the other.
type Versions = BTreeMap<Bytes, (u64, u64)>;

/// A table at this site, and a connection to another site.
pub struct Comparison {
    site: Site,
    linked: Arc<Linked>,
    table: Table,
    peer: Peer,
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
        let tables = site.admin.exchange_links(Default::default()).await?.tables;
        let linked = tables.into_iter().filter(|linked| linked.name == table).find_map(Linked::of);
        let linked = linked.ok_or_else(|| {
            Error::Invalid(format!("table {table} has no link; `undb get links` lists the links"))
        })?;
        let peers: Vec<_> =
            linked.spec.peers().filter(|site| other.is_none_or(|other| site.name == other)).collect();
        let [peer] = peers[..] else {
            let names: Vec<&str> = linked.spec.peers().map(|site| site.name.as_str()).collect();
            return Err(Error::Invalid(format!("name one of the link's other sites: {}", names.join(", "))));
        };
        let (peer, table) = (Peer::new(&linked, peer, &site.secrets_dir)?, site.table(&linked).await?);
        Ok(Self { site, linked: Arc::new(linked), table, peer })
    }

    /// Returns the name of the other site.
    pub fn other_site(&self) -> &str {
        &self.peer.site.name
    }

    async fn greet(&self, wants_present: bool) -> Result<Greeting> {
        let request = v1::GreetRequest { wants_present, ..Default::default() };
        let other = self.peer.greet(&self.linked, &self.table, request, ANSWERS_WITHIN).await?;
        match other.record.stage() {
            LinkStage::Ready => Ok(other),
            _ => Err(Error::Invalid("it is still being filled, or needs a repair itself".into())),
        }
    }

    /// Reports the keys that differ and stay unchanged for longer than the link's lag. Both sites may be in use.
    pub async fn verify(&self, mut found: impl FnMut(Difference)) -> Result<Tally> {
        let lag_ms = self.greet(false).await?.state.lag_ms.max(self.linked.lag_ms).unwrap_or(0);
        let (mut tally, mut next, mut suspects) = (Tally::default(), Some(Bytes::new()), Versions::new());
        while let Some(start) = next {
            next = self.compare(start, &mut suspects, &mut tally).await?;
            if suspects.is_empty() || (next.is_some() && suspects.len() < SUSPECTS_MAX) {
                continue;
            }
            tokio::time::sleep((Duration::from_millis(lag_ms) + LAG_AGE).min(LAG_WAIT_MAX)).await;
            let keys: Vec<Bytes> = suspects.keys().cloned().collect();
            let mut rest = &keys[..];
            while !rest.is_empty() {
                for (own, other) in self.read_both(&mut rest, true).await? {
                    if suspects.get(&own.key) == Some(&(own.version, other.version)) {
                        tally.differences += 1;
                        found(Difference {
                            key: self.key(&own)?,
                            own_version: own.version,
                            other_version: other.version,
                        });
                    }
                }
            }
            suspects.clear();
        }
        Ok(tally)
    }

    /// Stops writes at this site, replaces its records with the other site's, and joins the link again.
    ///
    /// `save` must make its records durable, because they are replaced next. After an error the repair can be run again.
    pub async fn repair(mut self, mut save: impl FnMut(&[Lost]) -> std::io::Result<()>) -> Result<Tally> {
        let source = self.greet(true).await?;
        self.linked = self.site.hear(self.linked.clone(), &source.record).await?;
        if source.record.data_term < self.linked.record.forced_term {
            return Err(Error::Invalid(
                "it has missed a forced failover; repair from the current primary".into(),
            ));
        }
        if self.linked.is_primary() && !self.linked.record.is_active {
            return Err(Error::Invalid(
                "this site is the primary, and would lose its latest writes; run the repair at the standby"
                    .into(),
            ));
        }
        self.await_clock(source.state.now_ms).await?;
        self.linked = self.site.change(&self.linked, Change::Enter(LinkStage::Repairing.into())).await?;
        if seal(&self.table, self.linked.record.term, Instant::now() + SEALS_WITHIN).await?.is_none() {
            return Err(Error::Unreachable("not every shard at this site has stopped taking writes".into()));
        }
        // Writes up to the seal may have moved the clock again.
        self.await_clock(self.greet(true).await?.state.now_ms).await?;
        let (mut tally, mut next) = (Tally::default(), Some(Bytes::new()));
        while let Some(start) = next {
            let mut differences = Versions::new();
            next = self.compare(start, &mut differences, &mut tally).await?;
            tally.differences += differences.len() as u64;
            let keys: Vec<Bytes> = differences.into_keys().collect();
            let mut rest = &keys[..];
            while !rest.is_empty() {
                self.replace(self.read_both(&mut rest, false).await?, &mut save).await?;
            }
        }
        let joined = LinkRecord {
            joined_ms: present_ms(&self.table).await?,
            read_from_ms: source.state.now_ms,
            ..source.record
        };
        self.site.change(&self.linked, Change::Join(joined)).await?;
        Ok(tally)
    }

    /// The tombstones of this site stay, so they must be older than whatever the other site writes from now on.
    async fn await_clock(&self, other_now_ms: u64) -> Result<()> {
        let bounds = self.table.change_bounds(&KeyRange::all(), false).await?;
        let own_ms = bounds.iter().map(|(_, bounds)| stamp_time_ms(bounds.changed)).max().unwrap_or(0);
        let ahead_ms = (own_ms + 1).saturating_sub(other_now_ms);
        if ahead_ms > CLOCK_WAIT_MS_MAX {
            return Err(Error::Invalid(format!(
                "this site has writes that are {} s ahead of that site's clock; wait for that long, or link a new table",
                ahead_ms / 1000
            )));
        }
        tokio::time::sleep(Duration::from_millis(ahead_ms)).await;
        Ok(())
    }

    /// Compares some keys from `start` on, and returns the key after them.
    async fn compare(
        &self,
        start: Bytes,
        differences: &mut Versions,
        tally: &mut Tally,
    ) -> Result<Option<Bytes>> {
        let (mut own, end) =
            self.table.versions(KeyRange { start: start.clone(), end: Bytes::new() }).await?;
        let mut range = KeyRange { start, end: end.unwrap_or_default() };
        let request = v1::CompareRequest {
            call: Some(self.peer.call.clone()),
            range: Some(range.clone().into()),
            digest: digest(&own),
        };
        let other = self.peer.answer(ANSWERS_WITHIN, self.peer.client.clone().compare(request)).await?;
        if !other.next.is_empty() {
            if !range.contains(&other.next) || other.next == range.start {
                return Err(Error::Invalid("it has answered with keys outside the range".into()));
            }
            range.end = other.next;
            own.retain(|record| range.contains(&record.key));
        }
        tally.records += own.len() as u64;
        if !other.is_equal {
            let mut versions: Versions =
                own.into_iter().map(|record| (record.key, (record.version, 0))).collect();
            for record in other.records {
                versions.entry(record.key).or_default().1 = record.version;
            }
            differences.extend(versions.into_iter().filter(|(_, (own, other))| own != other));
        }
        Ok(Some(range.end).filter(|end| !end.is_empty()))
    }

    /// Reads the first of some keys at both sites, and takes them out of `keys`.
    async fn read_both(&self, keys: &mut &[Bytes], keys_only: bool) -> Result<Vec<(SiteRecord, SiteRecord)>> {
        let own = read_some(&self.table, &keys[..keys.len().min(FETCH_KEYS_MAX)], keys_only).await?;
        let request = v1::FetchRequest {
            call: Some(self.peer.call.clone()),
            keys: keys[..own.len()].to_vec(),
            keys_only,
        };
        let other = self.peer.answer(ANSWERS_WITHIN, self.peer.client.clone().fetch(request)).await?.records;
        let pairs: Vec<_> = own.into_iter().zip(other).collect();
        if pairs.is_empty() || pairs.iter().any(|(own, other)| own.key != other.key) {
            return Err(Error::Invalid("it has answered with other keys than were asked for".into()));
        }
        *keys = &keys[pairs.len()..];
        Ok(pairs)
    }

    async fn replace(
        &self,
        mut pairs: Vec<(SiteRecord, SiteRecord)>,
        save: &mut impl FnMut(&[Lost]) -> std::io::Result<()>,
    ) -> Result<()> {
        pairs.retain(|(own, other)| own.version != other.version);
        let fence = self.linked.record.fence;
        // Where this site has no record, only the conflict rule can tell a lost delete from a write that never arrived.
        let missing: Vec<SiteRecord> =
            pairs.iter().filter(|(own, _)| own.version == 0).map(|(_, other)| other.clone()).collect();
        let outcomes = replicate(&self.table, &missing, fence, Replication::Copy).await?;
        let mut lost = Vec::new();
        for (record, _) in
            missing.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Replicated::Superseded)
        {
            lost.push(Lost { key: self.key(record)?, record: None, is_own: true });
        }
        for (own, _) in pairs.iter().filter(|(own, _)| own.version != 0) {
            let has_own_stamp =
                u32::from(site_of(own.version)) == self.linked.record.site && stamp_time_ms(own.version) > 0;
            // What a site had before it first joined has no site in its versions.
            let is_own = has_own_stamp || self.linked.record.joined_ms == 0;
            lost.push(Lost { key: self.key(own)?, record: Some(own.clone()), is_own });
        }
        save(&lost).map_err(Error::Save)?;
        let replacement = |(_, other): (SiteRecord, SiteRecord)| match other.version {
            0 => SiteRecord { version: ERASED_VERSION, presence: Presence::Deleted.into(), ..other },
            _ => other,
        };
        let records: Vec<SiteRecord> = pairs.into_iter().map(replacement).collect();
        replicate(&self.table, &records, fence, Replication::Force).await.map(drop)
    }

    fn key(&self, record: &SiteRecord) -> Result<Key> {
        let (hash, sort) = decode_key(self.table.partitioning(), &record.key)
            .map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Key { hash, sort })
    }
}
