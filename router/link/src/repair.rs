//! Makes a table at this site equal to another site, and saves what that replaces.
//!
//! The first pass saves each value that has a lost write, with all its records, and erases it, top record first. The second
//! pass copies the other site's records. A repair that is run again therefore never saves a mixture of the two sites as a value.

use crate::compare::{Comparison, Pairs, Tally};
use crate::fork::{Fork, SeenVersions};
use crate::ledger::{replace_mark, table_marks, with_fence};
use crate::lost::{LostWrites, UNKNOWN_GROUP};
use crate::peer::Greeting;
use crate::records::{bytes_of, is_graph, read_some, site_record};
use crate::serve::seal;
use crate::site::present_ms;
use crate::{Error, Result};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::site_record::Presence;
use undb_proto::v1::{LinkRecord, LinkStage, SiteRecord};
use undb_sdk::Key;
use undb_types::{
    ERASED_VERSION, KeyRange, LinkMark, LinkRole, Positions, Replication, SiteAccess, encode_key,
    first_stamp_at, prefix_end, redis_kind, stamp_time_ms,
};

const SEALS_WITHIN: Duration = Duration::from_secs(60);
const CLOCK_WAIT_MS_MAX: u64 = 60_000;
/// Values are saved and erased together until they have this size.
const SAVE_BYTES: usize = 8 << 20;

/// What a repair is about to replace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replaced {
    /// The key.
    pub key: Key,
    /// The record at this site, or `None` if it was deleted here.
    pub record: Option<SiteRecord>,
    /// The fields or pages of a lost Redis value.
    pub parts: Vec<(Key, SiteRecord)>,
    /// For a write that the other site lacks: what this site had seen of the key. Other records are merely out of date.
    pub lost_after: Option<SeenVersions>,
    /// For a write that the other site lacks: the values with the same id are valid only together. It may be [`UNKNOWN_GROUP`]
    /// or [`NO_GROUP`](crate::NO_GROUP).
    pub group: u64,
    /// The other site has a later write of the key, and may have received this one through a third site before that.
    pub may_have_arrived: bool,
    /// The record belongs to a graph.
    pub is_graph: bool,
}

type Save<'a> = &'a mut (dyn FnMut(&[Replaced]) -> std::io::Result<()> + Send);

fn erased(key: Bytes) -> SiteRecord {
    SiteRecord { key, version: ERASED_VERSION, presence: Presence::Deleted.into(), ..Default::default() }
}

/// Returns the tombstone for a key as the source has answered for it. It keeps the version of a deletion there, so that a replay
/// at this site does not undo the deletion.
fn tombstone(other: SiteRecord) -> SiteRecord {
    SiteRecord { version: other.position.max(ERASED_VERSION), ..erased(other.key) }
}

impl Comparison {
    /// Stops writes at this site, replaces its records with the other site's, and joins the link again.
    ///
    /// `save` must make its records durable, because they are replaced next. After an error the repair can be run again.
    pub async fn repair(mut self, save: Save<'_>) -> Result<Tally> {
        let source = self.greet(true).await?;
        self.linked = self.site.hear(self.linked.clone(), &source.record).await?;
        self.check_direction(&source)?;
        // Stores that cannot show tombstones refuse this before anything has changed.
        self.table.last_versions(&[encode_key(self.table.partitioning(), b"", b"")]).await?;
        self.await_clock(source.state.now_ms).await?;
        self.linked = self.site.change(&self.linked, Change::Enter(LinkStage::Repairing.into())).await?;
        if seal(&self.table, self.linked.record.term, Instant::now() + SEALS_WITHIN).await?.is_none() {
            return Err(Error::Unreachable("not every shard at this site has stopped taking writes".into()));
        }
        // An active site takes plain writes until its shards have the new fence. A claimed mark also stops whole reads.
        let sites: Vec<u8> = self.linked.spec.peers().map(|site| site.id).collect();
        for site in sites {
            crate::ledger::claim(&self.table, site, self.linked.record.fence, 0).await?;
        }
        // Writes up to the seal may have moved the clock again.
        let latest = self.greet(true).await?;
        self.await_clock(latest.state.now_ms).await?;
        let fork = Fork::new(&self.linked.record, table_marks(&self.table).await?, &latest)?;
        let is_graph = is_graph(&self.table).await?;
        let mut lost = LostWrites::read(&self.table, self.linked.record.site as u8, &fork).await?;
        let (mut tally, mut next) =
            (Tally { is_unrelated: !fork.is_related(), ..Tally::default() }, Some(Bytes::new()));
        while let Some(start) = next {
            let mut differences = Pairs::new();
            next = self.compare(start, &mut differences, &mut tally).await?;
            tally.differences += differences.len() as u64;
            self.set_aside(differences, &fork, &mut lost, is_graph, save).await?;
        }
        let mut next = (tally.differences > 0).then(Bytes::new);
        while let Some(start) = next {
            let mut differences = Pairs::new();
            next = self.compare(start, &mut differences, &mut Tally::default()).await?;
            self.copy(differences.into_keys().collect(), is_graph, save).await?;
        }
        self.adopt_marks(&fork, source.state.now_ms).await?;
        let joined = LinkRecord {
            joined_ms: present_ms(&self.table).await?,
            read_from_ms: source.state.now_ms,
            ..source.record
        };
        self.site.change(&self.linked, Change::Join(joined)).await?;
        Ok(tally)
    }

    fn check_direction(&self, source: &Greeting) -> Result<()> {
        let (own, role) = (&self.linked.record, self.linked.record.role.map(LinkRole::from));
        // A pending link can have the role that its shards kept when the metadata was lost.
        let is_primary =
            role.is_some_and(|role| role.access == SiteAccess::Primary && role.term >= source.record.term);
        let why = match () {
            () if self.linked.is_unrelated_to(&source.record) => return Ok(()),
            () if source.record.data_term < own.forced_term => {
                "it has missed a forced failover; repair from the current primary"
            }
            () if is_primary => {
                "this site is the primary, and would lose its latest writes; run the repair at the standby, and then \
                 `undb link replay` here to get the writes that only the standby had"
            }
            () => return Ok(()),
        };
        Err(Error::Invalid(why.into()))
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

    /// Saves and erases the values that have lost writes.
    async fn set_aside(
        &self,
        mut differences: Pairs,
        fork: &Fork,
        lost: &mut LostWrites,
        is_graph: bool,
        save: Save<'_>,
    ) -> Result<()> {
        // A lost deletion of a field or a page has changed the top record too.
        let is_part = |kind: u32| !is_graph && (kind == redis_kind::FIELD || redis_kind::is_internal(kind));
        differences.retain(|_, (own, other)| own.version != 0 || !is_part(other.kind));
        let absent: Vec<Bytes> =
            differences.iter().filter(|(_, (own, _))| own.version == 0).map(|(key, _)| key.clone()).collect();
        let tombstones: BTreeMap<_, _> =
            absent.iter().zip(self.table.last_versions(&absent).await?).collect();
        // The version of each lost top record, or 0 if only fields are lost.
        let (mut tops, mut fields) = (BTreeMap::new(), Vec::new());
        for (key, (own, other)) in differences {
            let version = tombstones.get(&key).map_or(own.version, |(version, _)| *version);
            let is_late_part = version != other.version && lost.is_late_part(&key, version);
            match is_late_part || fork.is_lost(&key, version, other.version) {
                true if !is_part(own.kind) => _ = tops.insert(key, version),
                true if own.kind == redis_kind::FIELD => {
                    let Key { hash, sort } = self.key(&key)?;
                    // Other clients can give a record this kind too.
                    let top = redis_kind::top_of_field(&sort)
                        .map(|top| encode_key(self.table.partitioning(), &hash, top));
                    let (top, version) = top.map_or((key.clone(), version), |top| (top, 0));
                    tops.entry(top).or_insert(version);
                    fields.push(erased(key));
                }
                _ => {}
            }
        }
        let keys: Vec<Bytes> = tops.keys().cloned().collect();
        let (mut done, mut values, mut bytes) = (0, Vec::new(), 0);
        while done < keys.len() {
            for top in read_some(&self.table, &keys[done..], false).await? {
                done += 1;
                let version = tops.get(&top.key).copied().unwrap_or(0);
                if version == 0 && top.kind != redis_kind::HASH {
                    continue;
                }
                let parts = if is_graph { Vec::new() } else { self.parts_of(&top).await? };
                bytes += bytes_of(&top) + parts.iter().map(|(_, part)| bytes_of(part)).sum::<usize>();
                let versions = parts.iter().map(|(_, part)| part.version).chain([version, top.version]);
                let newest = versions.clone().max().unwrap_or(version);
                let (key, lost_after) = (self.key(&top.key)?, Some(fork.seen(&top.key, versions)));
                let group = lost.group_of(&top.key, newest);
                let is_uncertain = lost.is_uncertain(&top.key, newest) && !fork.is_lost(&top.key, newest, 0);
                let record = (top.version != 0).then_some(top);
                let may_be_relayed =
                    fork.may_be_relayed(newest, record.as_ref().map(|top| top.kind), is_graph);
                let value =
                    Replaced { key, record, parts, lost_after, group, may_have_arrived: false, is_graph };
                values.push((value, (may_be_relayed || is_uncertain).then_some(newest)));
                if bytes >= SAVE_BYTES {
                    self.save_and_erase(std::mem::take(&mut values), save).await?;
                    bytes = 0;
                }
            }
        }
        self.save_and_erase(values, save).await?;
        self.force(fields).await
    }

    async fn parts_of(&self, top: &SiteRecord) -> Result<Vec<(Key, SiteRecord)>> {
        let Some(prefix) = redis_kind::parts_prefix(top.kind, &top.value) else { return Ok(Vec::new()) };
        let start = Bytes::from([&top.key[..], &prefix].concat());
        let (mut scan, mut parts) =
            (self.table.scan_encoded(KeyRange { end: prefix_end(&start), start }), Vec::new());
        while let Some((key, record)) = scan.next().await? {
            let encoded = encode_key(self.table.partitioning(), &key.hash, &key.sort);
            parts.push((key, site_record(encoded, record)));
        }
        Ok(parts)
    }

    /// Each value comes with its version if the other site may have received it, for example through a third site.
    async fn save_and_erase(&self, values: Vec<(Replaced, Option<u64>)>, save: Save<'_>) -> Result<()> {
        if values.is_empty() {
            return Ok(());
        }
        let (mut values, relayed): (Vec<_>, Vec<_>) = values.into_iter().unzip();
        let erase = |key: &Key| erased(encode_key(self.table.partitioning(), &key.hash, &key.sort));
        let keys: Vec<_> = values.iter().map(|value| erase(&value.key).key).collect();
        let (mut rest, mut theirs) = (&keys[..], Vec::new());
        while !rest.is_empty() {
            theirs.extend(self.read_both(&mut rest, true).await?.into_iter().map(|(_, other)| other));
        }
        for ((value, relayed), other) in values.iter_mut().zip(relayed).zip(&theirs) {
            value.may_have_arrived =
                relayed.is_some_and(|version| other.version.max(other.position) > version);
        }
        save(&values).map_err(Error::Save)?;
        let parts: Vec<_> = values.iter().flat_map(|value| &value.parts).map(|(key, _)| erase(key)).collect();
        self.force(theirs.into_iter().map(tombstone).collect()).await?;
        self.force(parts).await
    }

    /// Replaces some records with the other site's.
    async fn copy(&self, keys: Vec<Bytes>, is_graph: bool, save: Save<'_>) -> Result<()> {
        let mut rest = &keys[..];
        while !rest.is_empty() {
            let (mut outdated, mut records) = (Vec::new(), Vec::new());
            for (own, other) in
                self.read_both(&mut rest, false).await?.into_iter().filter(|(own, other)| own != other)
            {
                if own.version != 0 {
                    let key = self.key(&own.key)?;
                    outdated.push(Replaced {
                        key,
                        record: Some(own),
                        parts: Vec::new(),
                        lost_after: None,
                        group: UNKNOWN_GROUP,
                        may_have_arrived: false,
                        is_graph,
                    });
                }
                records.push(if other.version == 0 { tombstone(other) } else { other });
            }
            save(&outdated).map_err(Error::Save)?;
            self.force(records).await?;
        }
        Ok(())
    }

    async fn force(&self, mut records: Vec<SiteRecord>) -> Result<()> {
        records.sort_by(|a, b| a.key.cmp(&b.key));
        with_fence(|| self.table.replicate(&records, self.linked.record.fence, Replication::Force))
            .await
            .map(drop)
    }

    /// This site now holds the source's history, with its fork points. The source was in use while it was copied, so the copy is
    /// unsettled until the link has caught up.
    async fn adopt_marks(&self, fork: &Fork, copied_from_ms: u64) -> Result<()> {
        // A site that has left the link may have left an unsettled mark.
        let mut sites: BTreeSet<u8> = table_marks(&self.table).await?.sites.into_keys().collect();
        sites.extend(self.linked.spec.peers().map(|site| site.id));
        for site in sites {
            let is_source = site == self.peer.site.id;
            let LinkMark { mut positions, mut gaps, relayed, .. } =
                fork.source_marks.sites.get(&site).cloned().unwrap_or_default();
            if is_source {
                positions = Positions::new(KeyRange::all(), first_stamp_at(copied_from_ms).saturating_sub(1));
                gaps = fork.source_marks.rollback.clone();
            }
            let mark = LinkMark { positions, gaps, relayed, is_unsettled: is_source, ..LinkMark::default() };
            replace_mark(&self.table, site, self.linked.record.fence, mark).await?;
        }
        Ok(())
    }
}
