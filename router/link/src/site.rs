//! This site's links, as cluster control reports them, and the steps that are recorded there.

use crate::channels::Channels;
use crate::formats::Format;
use crate::staging::StagingBudget;
use crate::{Error, Result, worker};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::task::JoinSet;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::{self, LinkRecord, LinkStage};
use undb_runtime::Clock;
use undb_sdk::{Admin, Client, Options, Table};
use undb_spec::{LinkSite, Object, TableLinkSpec};
use undb_types::{KeyRange, LinkRole, Partitioning, site_of, stamp_time_ms};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const RETRY: Duration = Duration::from_secs(1);
/// Reports that keep changing are not sent more often.
const EXCHANGE_INTERVAL_MIN: Duration = Duration::from_millis(20);
const EXCHANGE_INTERVAL_PER_LINK: Duration = Duration::from_micros(500);

/// A link as of one revision of its table.
#[derive(Clone, Debug)]
pub(crate) struct Linked {
    pub table_id: u64,
    pub revision: u64,
    pub record: LinkRecord,
    pub spec: TableLinkSpec,
    /// The latest report of the link process that works on it.
    pub report: Option<v1::LinkReport>,
    /// Whether the table's stores encrypt their files, if cluster control has said so.
    pub is_encrypted: Option<bool>,
    pub format: Format,
}

impl Linked {
    /// Returns `None` for a removed link, and for one that only a newer version can read. `known` saves parsing the spec again.
    pub fn of(table: v1::LinkedTable, known: Option<&Self>) -> Option<Self> {
        let record = table.link.filter(|link| link.stage() != LinkStage::Removed)?;
        let spec = match known.filter(|known| known.record.spec_json == record.spec_json) {
            Some(known) => known.spec.clone(),
            None => match undb_spec::parse_stored(&record.spec_json) {
                Ok(Object::TableLink(object)) => object.spec,
                _ => return None,
            },
        };
        let is_encrypted = table.is_encrypted.or(known.and_then(|known| known.is_encrypted));
        let format = Format {
            cluster_level: table.cluster_level,
            level: table.format_level,
            awaits_sweep: table.awaits_sweep,
        };
        Some(Self {
            format,
            table_id: table.table_id,
            revision: table.revision,
            record,
            spec,
            report: table.report,
            is_encrypted,
        })
    }

    /// Returns how far this site is behind the others, by the latest report.
    pub fn lag_ms(&self) -> Option<u64> {
        self.report.as_ref()?.peers.iter().filter_map(|peer| peer.lag_ms).max()
    }

    /// Returns true if a site is the primary, or may have been until the current switchover.
    pub fn may_be_primary(&self, site: u8) -> bool {
        site_of(self.record.term) == site || self.record.former_primaries & 1 << site != 0
    }

    /// Returns true if a site has nothing that this one lacks, so that missing some of its changes does no harm.
    pub fn needs_nothing_of(&self, site: u8) -> bool {
        self.is_ready() && !self.record.is_active && !self.may_be_primary(site)
    }

    /// Returns true if the shards take every write. A pending link leaves them in the role that they had before.
    pub fn takes_all_writes(&self) -> bool {
        LinkRole::from(self.record.role.unwrap_or_default()).access.is_primary()
    }

    /// Returns true if the table of another site did not begin as the same table.
    pub fn is_unrelated_to(&self, other: &LinkRecord) -> bool {
        other.origin != self.record.origin && other.origin != 0 && self.record.origin != 0
    }

    pub fn is_ready(&self) -> bool {
        self.record.stage() == LinkStage::Ready
    }

    pub fn is_primary(&self) -> bool {
        self.is_ready() && self.record.opened_term == self.record.term
    }

    /// Returns true if another site holds the same history of the table, and all of its records.
    pub fn can_read(&self, other: &LinkRecord) -> bool {
        other.stage() == LinkStage::Ready
            && (other.origin, other.data_term) == (self.record.origin, self.record.data_term)
            && !self.is_parted_by_recovery(other)
    }

    /// Returns true if another site and this one are on different sides of a forced recovery at a primary site.
    ///
    /// The one that needs a repair must not read the other, whose new writes would replace lost ones before the repair has saved
    /// them. Nor may it be read, because it relays lost writes, except by the site that has made them.
    pub fn is_parted_by_recovery(&self, other: &LinkRecord) -> bool {
        let own = &self.record;
        let needed =
            if self.omits_lost_writes() { own.inherited_recovery.unwrap_or(0) } else { own.last_recovery() };
        !own.has_passed(other.last_recovery()) || !other.has_passed(needed)
    }

    /// Returns true if this site must not get back the writes that a recovery has taken from it, because it may have made others since.
    pub fn omits_lost_writes(&self) -> bool {
        self.record.is_active || self.may_be_primary(self.record.site as u8)
    }

    /// Returns what this site tells the others.
    pub fn state(&self, table: &Table) -> v1::SiteState {
        let mut sites: Vec<v1::LinkSite> = self.spec.sites.iter().map(wire_site).collect();
        sites.sort_by_key(|site| site.id);
        let partitioning = match table.partitioning() {
            Partitioning::Hash => v1::Partitioning::Hash,
            Partitioning::Range => v1::Partitioning::Range,
        };
        v1::SiteState {
            link: Some(LinkRecord { spec_json: String::new(), role: None, ..self.record.clone() }),
            sites,
            partitioning: partitioning.into(),
            hash_tags: table.hash_tags(),
            now_ms: now_ms(),
            // A paused site must not look ready for a switchover.
            lag_ms: self.lag_ms().filter(|_| !self.spec.paused),
            format_level: self.format.level,
            is_converting_keys: table.key_conversion().is_some(),
            is_encrypted: self.is_encrypted,
            allows_unencrypted: self.spec.allow_unencrypted,
            cluster_level: self.format.cluster_level,
            ..Default::default()
        }
    }
}

pub(crate) fn wire_site(site: &LinkSite) -> v1::LinkSite {
    v1::LinkSite { name: site.name.clone(), id: site.id.into() }
}

pub(crate) fn now_ms() -> u64 {
    Clock::real().now_ms()
}

/// Returns 0, which means unknown, for a watermark that a wrong clock has put after `now_ms`. It would cover missing writes.
pub(crate) fn credible_watermark_ms(watermark_ms: u64, now_ms: u64) -> u64 {
    if watermark_ms > now_ms.saturating_add(undb_types::SHARD_AHEAD_MS_MAX) { 0 } else { watermark_ms }
}

/// Returns the later of two watermarks, except that a new one replaces one that is in the future.
pub(crate) fn advance_watermark_ms(old_ms: u64, new_ms: u64) -> u64 {
    if new_ms == 0 { old_ms } else { new_ms.max(credible_watermark_ms(old_ms, now_ms())) }
}

/// Returns a time that is after the start of every shard's change stream, and not after the position of any later change.
pub(crate) async fn present_ms(table: &Table) -> Result<u64> {
    table.change_bounds(&KeyRange::all(), false).await?;
    tokio::time::sleep(Duration::from_millis(2)).await;
    let bounds = table.change_bounds(&KeyRange::all(), true).await?;
    Ok(bounds.iter().map(|(_, bounds)| stamp_time_ms(bounds.clock)).min().unwrap_or(0))
}

/// The cluster of this site.
pub(crate) struct Site {
    options: Options,
    pub admin: Admin,
    /// It connects when the first link needs it.
    client: OnceCell<Client>,
    pub secrets_dir: PathBuf,
    pub channels: Channels,
    pub staging: Arc<StagingBudget>,
    /// The random id of this process.
    process: u64,
    /// The ids of this site's link processes.
    processes: Mutex<Vec<u64>>,
    /// By the name of the table. A worker ends when its sender is dropped.
    links: Mutex<HashMap<String, watch::Sender<Arc<Linked>>>>,
    /// The reports that cluster control does not have yet, by table.
    reports: Mutex<HashMap<u64, v1::LinkReport>>,
    has_news: Notify,
    /// Cluster control has listed the links at least once.
    knows_links: AtomicBool,
}

impl Site {
    pub fn new(options: Options, secrets_dir: PathBuf) -> Result<Self> {
        let (admin, client) = (Admin::new(&options)?, OnceCell::new());
        let (links, reports, has_news, staging, processes) = Default::default();
        let (channels, process) = (Channels::new(secrets_dir.clone()), rand::random::<u64>().max(1));
        Ok(Self {
            options,
            admin,
            client,
            secrets_dir,
            channels,
            staging,
            process,
            processes,
            links,
            reports,
            has_news,
            knows_links: AtomicBool::new(false),
        })
    }

    /// Returns true if this process is to work on a link. The processes divide the links by rendezvous hashing.
    pub fn is_assigned(&self, table_id: u64) -> bool {
        let weight = |process: u64| xxh3_64_with_seed(&table_id.to_le_bytes(), process);
        self.processes.lock().iter().all(|other| weight(*other) <= weight(self.process))
    }

    /// Returns `each` for every link of the site. Intervals grow by it, so that many links do not overload the site.
    pub fn for_all_links(&self, each: Duration) -> Duration {
        each * self.links.lock().len() as u32
    }

    pub async fn client(&self) -> Result<&Client> {
        Ok(self.client.get_or_try_init(|| Client::connect(self.options.clone().with_raw_records())).await?)
    }

    pub async fn table(&self, linked: &Linked) -> Result<Table> {
        let table = self.client().await?.table(&linked.spec.table).await?;
        match table.id() == linked.table_id {
            true => Ok(table.at_this_site().with_stored_keys()),
            false => Err(Error::Unreachable(format!("table {} has no current route yet", linked.spec.table))),
        }
    }

    /// Returns false while a link that is not listed may still exist.
    pub fn knows_links(&self) -> bool {
        self.knows_links.load(Ordering::Acquire)
    }

    pub fn link_of(&self, table: &str) -> Option<Arc<Linked>> {
        self.links.lock().get(table).map(|link| link.borrow().clone())
    }

    /// Passes a report on to cluster control, at once if it `is_news`.
    pub fn report(&self, report: v1::LinkReport, is_news: bool) {
        self.reports.lock().insert(report.table_id, report);
        if is_news {
            self.has_news.notify_one();
        }
    }

    /// Records a step, and returns the link after it.
    pub async fn change(&self, linked: &Linked, change: Change) -> Result<Arc<Linked>> {
        let request = v1::ChangeLinkRequest {
            table_id: linked.table_id,
            fence: linked.record.fence,
            change: Some(change),
        };
        let v1::ChangeLinkResponse { link, revision, .. } = self.admin.change_link(request).await?;
        let changed = Linked::of(
            v1::LinkedTable {
                table_id: linked.table_id,
                revision,
                link,
                report: linked.report.clone(),
                cluster_level: linked.format.cluster_level,
                // A table that begins to be filled by another site forgets its format.
                format_level: if linked.record.stage() == LinkStage::Pending {
                    0
                } else {
                    linked.format.level
                },
                awaits_sweep: linked.format.awaits_sweep,
                ..Default::default()
            },
            Some(linked),
        );
        let changed = changed.ok_or_else(|| Error::Invalid("the link has been removed".into()))?;
        let changed = Arc::new(changed);
        if let Some(link) = self.links.lock().get(&linked.spec.table) {
            publish(link, changed.clone());
        }
        Ok(changed)
    }

    /// Records what another site knows of the terms, if that is more.
    pub async fn hear(&self, linked: Arc<Linked>, other: &LinkRecord) -> Result<Arc<Linked>> {
        let own = &linked.record;
        let ends_switch = own.former_primaries != 0 && other.opened_term == own.term;
        let is_news = other.term > own.term || other.forced_term > own.forced_term || ends_switch;
        if !is_news || own.origin == 0 || own.origin != other.origin {
            return Ok(linked);
        }
        self.change(&linked, Change::Hear(other.clone())).await
    }

    /// Keeps a worker for each link. It never returns.
    pub async fn keep_links(self: Arc<Self>, endpoint: String) {
        let (mut workers, mut known) = (JoinSet::new(), None);
        loop {
            let sent = self.reports.lock().clone();
            let (reports, process) = (sent.values().cloned().collect(), self.process);
            let request = v1::ExchangeLinksRequest {
                endpoint: endpoint.clone(),
                reports,
                known,
                process,
                table: String::new(),
                level: undb_types::LEVEL,
            };
            let answer = tokio::select! {
                answer = self.admin.exchange_links(request) => answer,
                () = self.has_news.notified(), if known.is_some() => {
                    known = None;
                    continue;
                }
            };
            match answer {
                Ok(answer) => {
                    self.reports.lock().retain(|table_id, report| sent.get(table_id) != Some(report));
                    known = Some(answer.version);
                    *self.processes.lock() = answer.processes;
                    self.take_links(answer.tables, &mut workers);
                    self.knows_links.store(true, Ordering::Release);
                    tokio::time::sleep(
                        self.for_all_links(EXCHANGE_INTERVAL_PER_LINK).clamp(EXCHANGE_INTERVAL_MIN, RETRY),
                    )
                    .await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot read the links from cluster control");
                    tokio::time::sleep(RETRY).await;
                }
            }
            while workers.try_join_next().is_some() {}
        }
    }

    fn take_links(self: &Arc<Self>, tables: Vec<v1::LinkedTable>, workers: &mut JoinSet<()>) {
        let mut links = self.links.lock();
        let mut before = std::mem::take(&mut *links);
        for table in tables {
            let known = before.get(&table.name).map(|link| link.borrow().clone());
            let Some(linked) = Linked::of(table, known.as_deref()).map(Arc::new) else { continue };
            let is_running = |link: &watch::Sender<Arc<Linked>>| {
                link.borrow().table_id == linked.table_id && !link.is_closed()
            };
            let link = before.remove(&linked.spec.table).filter(is_running).unwrap_or_else(|| {
                let (link, changes) = watch::channel(linked.clone());
                workers.spawn(worker::run(self.clone(), changes));
                link
            });
            publish(&link, linked.clone());
            links.insert(linked.spec.table.clone(), link);
        }
    }
}

/// Wakes the worker only for a new revision, and never goes back to an older one.
fn publish(link: &watch::Sender<Arc<Linked>>, next: Arc<Linked>) {
    link.send_if_modified(|known| {
        let is_newer = next.revision > known.revision;
        if next.revision >= known.revision {
            *known = next;
        }
        is_newer
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::link_term;

    /// Site 1 is the primary, and has had the recovery 100.
    fn site(id: u32, is_active: bool, inherited: u64) -> Linked {
        let record = LinkRecord {
            site: id,
            is_active,
            stage: LinkStage::Ready.into(),
            term: link_term(1, 1),
            joined_ms: 1,
            own_recovery: if id == 1 { 100 } else { 0 },
            inherited_recovery: Some(inherited),
            ..Default::default()
        };
        Linked {
            table_id: 1,
            revision: 1,
            record,
            spec: Default::default(),
            report: None,
            is_encrypted: None,
            format: Format::default(),
        }
    }

    #[test]
    fn a_site_with_lost_writes_reads_no_site_without_them_and_only_their_writer_reads_it() {
        for is_active in [false, true] {
            let mut sites = [(1, 0), (2, 100), (3, 0)].map(|(id, inherited)| site(id, is_active, inherited));
            let readable = |sites: &[Linked; 3]| {
                sites.each_ref().map(|own| sites.each_ref().map(|other| own.can_read(&other.record)))
            };
            assert_eq!(readable(&sites), [[true, true, true], [true, true, false], [false, false, true]]);
            sites.iter_mut().for_each(|site| site.record.term = link_term(2, 2));
            let after_switchover = [[true, true, is_active], [true, true, false], [false, false, true]];
            assert_eq!(readable(&sites), after_switchover);
        }
    }

    #[test]
    fn a_watermark_in_the_future_is_not_reported_and_gives_way_to_a_true_one() {
        let (true_ms, future_ms) = (now_ms(), now_ms() + 3_600_000);
        assert_eq!(credible_watermark_ms(future_ms, true_ms), 0);
        assert_eq!(credible_watermark_ms(true_ms + 1_000, true_ms), true_ms + 1_000);
        assert_eq!(advance_watermark_ms(future_ms, true_ms), true_ms);
        assert_eq!(advance_watermark_ms(true_ms, true_ms - 1_000), true_ms);
        assert_eq!(advance_watermark_ms(true_ms, 0), true_ms);
    }
}
