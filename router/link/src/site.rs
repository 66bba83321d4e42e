//! This site's links, as cluster control reports them, and the steps that are recorded there.

use crate::{Error, Result, worker};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::task::JoinSet;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::{self, LinkRecord, LinkStage};
use undb_runtime::Clock;
use undb_sdk::{Admin, Client, Options, Table};
use undb_spec::{LinkSite, Object, TableLinkSpec};
use undb_types::{KeyRange, Partitioning, stamp_time_ms};

const RETRY: Duration = Duration::from_secs(1);
/// Reports that keep changing are not sent more often.
const EXCHANGE_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// A link as of one revision of its table.
#[derive(Clone, Debug)]
pub(crate) struct Linked {
    pub table_id: u64,
    pub revision: u64,
    pub record: LinkRecord,
    pub spec: TableLinkSpec,
    /// How far this site is behind the others, by the latest report.
    pub lag_ms: Option<u64>,
}

impl Linked {
    /// Returns `None` for a removed link, and for one that only a newer version can read.
    pub fn of(table: v1::LinkedTable) -> Option<Self> {
        let record = table.link.filter(|link| link.stage() != LinkStage::Removed)?;
        let Ok(Object::TableLink(object)) = undb_spec::parse_stored(&record.spec_json) else { return None };
        let lag_ms = table.report.and_then(|report| report.peers.iter().filter_map(|peer| peer.lag_ms).max());
        Some(Self { table_id: table.table_id, revision: table.revision, record, spec: object.spec, lag_ms })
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
            lag_ms: self.lag_ms.filter(|_| !self.spec.paused),
            seal: None,
            splits_blocked: table.splits_blocked(),
        }
    }
}

pub(crate) fn wire_site(site: &LinkSite) -> v1::LinkSite {
    v1::LinkSite { name: site.name.clone(), id: site.id.into() }
}

pub(crate) fn now_ms() -> u64 {
    Clock::real().now_ms()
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
    /// By the name of the table. A worker ends when its sender is dropped.
    links: Mutex<HashMap<String, watch::Sender<Arc<Linked>>>>,
    /// The reports that cluster control does not have yet, by table.
    reports: Mutex<HashMap<u64, v1::LinkReport>>,
    has_news: Notify,
}

impl Site {
    pub fn new(options: Options, secrets_dir: PathBuf) -> Result<Self> {
        let (admin, client) = (Admin::new(&options)?, OnceCell::new());
        let (links, reports, has_news) = Default::default();
        Ok(Self { options, admin, client, secrets_dir, links, reports, has_news })
    }

    pub async fn client(&self) -> Result<&Client> {
        Ok(self.client.get_or_try_init(|| Client::connect(self.options.clone())).await?)
    }

    pub async fn table(&self, linked: &Linked) -> Result<Table> {
        let table = self.client().await?.table(&linked.spec.table).await?;
        match table.id() == linked.table_id {
            true => Ok(table.at_this_site()),
            false => Err(Error::Unreachable(format!("table {} has no current route yet", linked.spec.table))),
        }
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
        let changed =
            Linked::of(v1::LinkedTable { table_id: linked.table_id, revision, link, ..Default::default() });
        let changed = changed.ok_or_else(|| Error::Invalid("the link has been removed".into()))?;
        let changed = Arc::new(Linked { lag_ms: linked.lag_ms, ..changed });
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
            let reports = self.reports.lock().values().cloned().collect();
            let request = v1::ExchangeLinksRequest { endpoint: endpoint.clone(), reports, known };
            let answer = tokio::select! {
                answer = self.admin.exchange_links(request.clone()) => answer,
                () = self.has_news.notified(), if known.is_some() => {
                    known = None;
                    continue;
                }
            };
            match answer {
                Ok(answer) => {
                    self.reports.lock().retain(|_, report| !request.reports.contains(report));
                    known = Some(answer.version);
                    self.take_links(answer.tables, &mut workers);
                    tokio::time::sleep(EXCHANGE_INTERVAL_MIN).await;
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
        for linked in tables.into_iter().filter_map(Linked::of).map(Arc::new) {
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
