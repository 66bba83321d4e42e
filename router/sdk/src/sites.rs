//! Tables that are linked between sites: which site serves a call, and waiting through a switchover.
//!
//! The client reads the primary from the routes of the sites that it was given. It never follows an address from an error. A
//! route may be out of date, but the shards refuse what their site must not serve.

use crate::route::RouteTable;
use crate::{Client, Consistency, Error, ErrorCode, Kind, Options, Result, Table};
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{OnceCell, SetOnce};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use undb_proto::v1::{SiteRule, kv_request};
use undb_types::SiteAccess;

const REFUSAL_PAUSE: Duration = Duration::from_millis(50);
const OPEN_INTERVAL: Duration = Duration::from_secs(1);
/// Opening a linked table waits this long for the other sites.
const OTHER_SITES_WITHIN: Duration = Duration::from_secs(2);
/// No further table waits for a site that was too slow, for this long. A lost site would otherwise delay each of them.
const OVERDUE_FOR: Duration = Duration::from_secs(60);

/// One of `Options::sites`.
#[derive(Debug, Default)]
pub(crate) struct OtherSite {
    client: OnceCell<Client>,
    overdue_until: Mutex<Option<Instant>>,
}

/// A table at another site.
#[derive(Debug)]
struct Slot {
    table: ArcSwapOption<Table>,
    /// The first attempt to open it has ended, or has passed the deadline.
    was_tried: SetOnce<()>,
    deadline: Instant,
}

/// A table at each other site, and the tasks that open them. They start with the first call after the table was linked.
#[derive(Debug, Default)]
pub(crate) struct Elsewhere(OnceLock<(Vec<Arc<Slot>>, JoinSet<()>)>);

impl Elsewhere {
    fn tables<'a>(&'a self, home: &Table) -> impl Iterator<Item = Arc<Table>> + 'a {
        let opened = self.slots(home).iter().filter_map(|slot| slot.table.load_full());
        opened.filter(|table| !table.route.is_gone())
    }

    fn slots(&self, home: &Table) -> &[Arc<Slot>] {
        let (slots, _) = self.0.get_or_init(|| {
            let (mut slots, mut tasks) = (Vec::new(), JoinSet::new());
            for (nth, options) in home.core.options.sites.iter().enumerate() {
                let slot = Arc::new(Slot {
                    table: ArcSwapOption::empty(),
                    was_tried: SetOnce::new(),
                    deadline: Instant::now() + OTHER_SITES_WITHIN,
                });
                let (sites, name) = (home.core.sites.clone(), home.name().to_owned());
                let options = Options {
                    timeouts: home.core.options.timeouts,
                    raw_records: home.core.options.raw_records,
                    sites: Vec::new(),
                    ..options.clone()
                };
                slots.push(slot.clone());
                tasks.spawn(async move { keep_open(&sites[nth].client, options, &name, &slot).await });
            }
            (slots, tasks)
        });
        slots
    }
}

async fn keep_open(client: &OnceCell<Client>, options: Options, name: &str, slot: &Slot) {
    let mut has_warned = false;
    loop {
        if slot.table.load().as_ref().is_none_or(|table| table.route.is_gone()) {
            let open = async {
                client.get_or_try_init(|| Client::connect(options.clone())).await?.open_here(name).await
            };
            match open.await {
                Ok(table) => slot.table.store(Some(Arc::new(table))),
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(table = name, site = ?options.endpoints, %error, "cannot open the table at another site");
                }
                Err(_) => {}
            }
            let _was_set = slot.was_tried.set(());
        }
        tokio::time::sleep(OPEN_INTERVAL).await;
    }
}

/// Says in a read which sites may answer it.
pub(crate) fn stamp(rule: SiteRule, op: &mut kv_request::Op) {
    match op {
        kv_request::Op::Get(get) => get.set_sites(rule),
        kv_request::Op::Scan(scan) => scan.set_sites(rule),
        kv_request::Op::Query(query) => query.set_sites(rule),
        kv_request::Op::SiteWrites(asked) => asked.set_sites(rule),
        kv_request::Op::Write(_)
        | kv_request::Op::GuardedWrite(_)
        | kv_request::Op::Turn(_)
        | kv_request::Op::Commit(_)
        | kv_request::Op::Validate(_)
        | kv_request::Op::Step(_)
        | kv_request::Op::Snapshot(_)
        | kv_request::Op::ChangeBounds(_) => {}
    }
}

impl Table {
    /// Returns the same table, with all calls served by its primary site. In an active-active table, reads then see every
    /// compare-and-set and increment. It makes no difference to other tables.
    pub fn at_primary(&self) -> Self {
        Self { sites: SiteRule::Primary, ..self.clone() }
    }

    /// Returns the same table, with all calls served by the site to which the client is connected. A standby then answers
    /// reads too, with what has reached it.
    pub fn at_this_site(&self) -> Self {
        Self { sites: SiteRule::Any, ..self.clone() }
    }

    /// Returns the same table, whose writes never get an earlier version than a change that this client has seen in any shard.
    /// It makes a difference only while the table is linked.
    #[doc(hidden)] // For graphs.
    pub fn in_causal_order(&self) -> Self {
        Self { is_causal: true, ..self.clone() }
    }

    /// Returns the table at the site that serves this handle's calls now. A handle of another site does not follow a switchover,
    /// and does not see this client's writes at a secondary site.
    #[doc(hidden)] // For graphs, which write only at the primary.
    pub fn at_serving_site(&self) -> Self {
        self.other_site(self.sites, self.consistency).as_deref().unwrap_or(self).clone()
    }

    /// Returns true if the table is linked to other sites that take writes too.
    pub fn is_active_active(&self) -> bool {
        self.route.current().link.access.is_active()
    }

    /// Returns true if this site takes plain writes, and leaves all others to the primary.
    #[doc(hidden)] // For proxies.
    pub fn is_at_secondary_site(&self) -> bool {
        self.route.current().link.access == SiteAccess::ActiveSecondary
    }

    /// Returns the table at the primary site, if a call must go there and not to this site.
    pub(crate) fn other_site(&self, rule: SiteRule, consistency: Consistency) -> Option<Arc<Table>> {
        if self.core.sites.is_empty() || rule == SiteRule::Any || self.moment.is_some() {
            return None;
        }
        let own = self.route.current().link;
        let others = (own.site != 0).then(|| self.route.elsewhere.tables(self))?;
        let may_be_local = rule == SiteRule::Writable;
        if may_be_local && (own.access == SiteAccess::ActiveSecondary || consistency == Consistency::Any) {
            return None;
        }
        // The primary of an active link keeps serving through a switchover, but not once another site has replaced it.
        let stays = may_be_local && own.access == SiteAccess::ActivePrimary;
        let claims = others.map(|table| (table.route.current().link, table));
        let primaries = claims
            .filter(|(link, _)| link.is_named_primary() && link.site != own.site && link.term >= own.term)
            .filter(|(link, _)| !stays || link.access.is_primary());
        let (_, primary) = primaries.max_by_key(|(link, _)| link.term)?;
        let has_same_view = self.records == primary.records && self.key_access == primary.key_access;
        if !self.is_causal && !self.omits_versions && self.turn.is_none() && has_same_view {
            return Some(primary);
        }
        let (is_causal, omits_versions, turn) = (self.is_causal, self.omits_versions, self.turn.clone());
        Some(Arc::new(Self {
            is_causal,
            omits_versions,
            turn,
            records: self.records,
            key_access: self.key_access,
            ..Self::clone(&primary)
        }))
    }

    /// Waits briefly for the routes of the other sites, because this site may not have heard of a failover yet.
    pub(crate) async fn await_other_sites(&self) {
        if self.core.sites.is_empty() || self.route.current().link.site == 0 {
            return;
        }
        let slots = self.route.elsewhere.slots(self);
        let is_overdue = |site: &OtherSite| site.overdue_until.lock().is_some_and(|end| Instant::now() < end);
        for (slot, site) in slots.iter().zip(self.core.sites.iter()).filter(|(_, site)| !is_overdue(site)) {
            if timeout_at(slot.deadline, slot.was_tried.wait()).await.is_err() {
                *site.overdue_until.lock() = Some(Instant::now() + OVERDUE_FOR);
                let _was_set = slot.was_tried.set(());
            }
        }
    }

    /// Returns the routes of the site that serves writes.
    pub(crate) fn serving_routes(&self) -> Arc<RouteTable> {
        self.other_site(self.sites, self.consistency)
            .map_or_else(|| self.route.current(), |table| table.route.current())
    }

    /// Prepares the next attempt of a call that has failed, or returns the error if there is to be none.
    pub(crate) async fn await_primary(
        &self,
        error: Error,
        rule: &mut SiteRule,
        deadline: Instant,
    ) -> Result<()> {
        let may_follow = !self.core.sites.is_empty() || error.kind() == Kind::Retry;
        // A snapshot stays at its site. `SnapshotRuns` begins another one.
        let may_follow = may_follow && self.moment.is_none();
        if error.code() != ErrorCode::NotPrimary || *rule == SiteRule::Any || !may_follow {
            return Err(error);
        }
        let own = self.route.current().link;
        if own.access == SiteAccess::ActiveSecondary
            && std::mem::replace(rule, SiteRule::Primary) == SiteRule::Writable
        {
            return Ok(());
        }
        self.route.refresh_soon(&self.core);
        self.route.elsewhere.tables(self).for_each(|table| table.route.refresh_soon(&table.core));
        let next = Instant::now() + REFUSAL_PAUSE.mul_f64(0.5 + rand::random::<f64>());
        // An attempt that has too little time would end in doubt.
        if next + 4 * REFUSAL_PAUSE >= deadline {
            return Err(Error::Unavailable { code: ErrorCode::NotPrimary, message: error.to_string() });
        }
        tokio::time::sleep_until(next).await;
        Ok(())
    }
}
