//! Looks after one link, in rounds: it greets the other sites, keeps a stream from each, takes the next step, and reports.

use crate::ledger::table_marks;
use crate::pull::{Inbound, explain};
use crate::remote::Remote;
use crate::site::{Linked, Site, now_ms};
use crate::{Result, bookmarks, formats, rejoin, steps};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use undb_proto::v1::peer_report::State;
use undb_proto::v1::{self, LinkStage};
use undb_sdk::Table;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// With many links, rounds become less frequent, but their reports must not expire.
const ROUND_INTERVAL_PER_LINK: Duration = Duration::from_millis(3);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// While clients wait for this site to open, or a new link waits for its next stage.
const HURRIED_INTERVAL: Duration = Duration::from_millis(50);
const HURRIED_INTERVAL_PER_LINK: Duration = Duration::from_micros(500);
const HURRY_FOR: Duration = Duration::from_secs(10);
/// A round that waits for this site's cluster still reports this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// What is known about the other sites. It is void once the link has a new fence, or a shard is recovered by force.
#[derive(Default)]
struct Knowledge {
    basis: (u64, u64),
    inbound: Arc<Inbound>,
    remotes: Vec<Remote>,
    /// The recorded progress has been read.
    is_loaded: bool,
    /// Why this active site cannot rejoin without a repair.
    obstacle: Option<String>,
    /// Since when the table is known to have the latest format level.
    converting_since: Option<Instant>,
}

struct Worker {
    site: Arc<Site>,
    link: watch::Receiver<Arc<Linked>>,
    known: Knowledge,
    /// The term, and since when it has been known.
    term: (u64, Instant),
    /// What the last report said, without its figures.
    said: (String, Vec<(i32, i32)>, bool),
    unsettled_ms: u64,
}

/// Runs until the link is gone.
pub(crate) async fn run(site: Arc<Site>, mut link: watch::Receiver<Arc<Linked>>) {
    let (known, said) = Default::default();
    let mut worker = Worker {
        site: site.clone(),
        link: link.clone(),
        known,
        term: (0, Instant::now()),
        said,
        unsettled_ms: 0,
    };
    let mut changed = Instant::now();
    loop {
        let linked = link.borrow_and_update().clone();
        let is_pausing = linked.spec.paused && worker.known.remotes.iter().any(Remote::is_streaming);
        let is_waiting =
            steps::is_opening(&linked) || !linked.is_ready() || linked.record.former_primaries != 0;
        let pause = match (is_waiting || is_pausing) && changed.elapsed() < HURRY_FOR {
            true => site.for_all_links(HURRIED_INTERVAL_PER_LINK).clamp(HURRIED_INTERVAL, ROUND_INTERVAL),
            false => site.for_all_links(ROUND_INTERVAL_PER_LINK).clamp(ROUND_INTERVAL, ROUND_INTERVAL_MAX),
        };
        let round = async {
            if site.is_assigned(linked.table_id) {
                worker.run_round(&linked).await;
            } else {
                worker.forget(&linked);
            }
            tokio::time::sleep(pause).await;
        };
        tokio::select! {
            () = round => {}
            next = link.changed() => match next {
                Ok(()) => changed = Instant::now(),
                Err(_) => return worker.forget(&linked),
            },
        }
    }
}

impl Worker {
    async fn run_round(&mut self, linked: &Arc<Linked>) {
        self.follow_spec(linked);
        let (site, mut slow) =
            (self.site.clone(), self.report(linked, "a request to a cluster is taking long".into()));
        for peer in slow.peers.iter_mut().filter(|peer| peer.state() < State::Interrupted) {
            peer.set_state(State::Interrupted);
        }
        let keep_reporting = async {
            loop {
                tokio::time::sleep(REPORT_INTERVAL).await;
                site.report(slow.clone(), false);
            }
        };
        let waits_for = tokio::select! {
            done = self.round(linked) => done.unwrap_or_else(|error| error.to_string()),
            never = keep_reporting => never,
        };
        let report = self.report(linked, waits_for);
        report.peers.iter().for_each(|peer| measure(linked, &peer.site, peer));
        let states = report.peers.iter().map(|peer| (peer.state, peer.peer_state)).collect();
        let is_news =
            std::mem::replace(&mut self.said, (report.waits_for.clone(), states, report.is_unsettled))
                != self.said;
        if is_news {
            let states: Vec<_> =
                report.peers.iter().map(|peer| (&peer.site, peer.state(), &peer.reason)).collect();
            let v1::LinkReport { waits_for, is_unsettled, .. } = &report;
            tracing::info!(
                table = linked.spec.table,
                waits_for,
                is_unsettled,
                ?states,
                "the state of a link has changed"
            );
        }
        self.site.report(report, is_news);
    }

    /// Keeps a `Remote` for each other site.
    fn follow_spec(&mut self, linked: &Linked) {
        if self.term.0 != linked.record.term {
            self.term = (linked.record.term, Instant::now());
        }
        let (known, basis) = (&mut self.known, (linked.record.fence, linked.record.recovered_ms));
        for gone in
            known.remotes.extract_if(.., |remote| linked.spec.peers().all(|site| *site != remote.site))
        {
            measure(linked, &gone.site.name, &v1::PeerReport::default());
            *gone.progress() = Default::default();
        }
        if known.basis != basis {
            *known = Knowledge { basis, ..Knowledge::default() };
        }
        for site in linked.spec.peers() {
            if known.remotes.iter().all(|remote| remote.site != *site) {
                known.remotes.push(Remote::new(site, known.inbound.clone()));
                known.is_loaded = false;
            }
        }
    }

    async fn round(&mut self, linked: &Arc<Linked>) -> Result<String> {
        let (site, table) = (&self.site, self.site.table(linked).await?);
        let greet = |remote| Remote::greet(remote, site, linked, &table);
        join_all(self.known.remotes.iter_mut().map(greet)).await.into_iter().collect::<Result<()>>()?;
        if let Err(error) = self.load(linked, &table).await {
            self.known.remotes.iter().for_each(|remote| remote.progress().failure = explain(&error));
        }
        let Knowledge { inbound, remotes, obstacle, converting_since, .. } = &mut self.known;
        for remote in remotes.iter_mut() {
            remote.keep_stream(&self.site, linked, &self.link, &table);
        }
        if let Err(error) = formats::advance(linked, &table, remotes, converting_since).await {
            tracing::debug!(table = linked.spec.table, %error, "failed to record a step of a conversion; retrying later");
        }
        if linked.record.stage() == LinkStage::NeedsRepair {
            if obstacle.is_none() {
                *obstacle = rejoin::attempt(&self.site, linked, &table, remotes).await?;
            }
            return Ok(obstacle.clone().unwrap_or_default());
        }
        steps::advance(&self.site, linked, &table, inbound, remotes, self.term.1.elapsed()).await
    }

    /// Reads the recorded progress for the sites that have no stream. A failover needs it when the other site is gone.
    async fn load(&mut self, linked: &Linked, table: &Table) -> Result<()> {
        let is_wanted = |remote: &&Remote| {
            !remote.is_streaming() && (!self.known.is_loaded || remote.progress().is_unsettled)
        };
        let wanted: Vec<&Remote> = self.known.remotes.iter().filter(is_wanted).collect();
        if wanted.is_empty() || !linked.is_ready() {
            return Ok(());
        }
        let mut marks = table_marks(table).await?;
        for remote in wanted {
            if let Some(mark) = marks.sites.remove(&remote.site.id) {
                let mut progress = remote.progress();
                progress.watermark_ms = progress.watermark_ms.max(mark.watermark_ms);
                (progress.positions, progress.is_unsettled) = (Some(mark.positions), mark.is_unsettled);
            } else if linked.record.recovered_ms == 0
                && let Some(bookmark) = bookmarks::load(&self.site, linked, remote.site.id).await?
            {
                remote.progress().watermark_ms = bookmark.watermark_ms;
            }
        }
        self.known.is_loaded = true;
        Ok(())
    }

    fn report(&mut self, linked: &Linked, waits_for: String) -> v1::LinkReport {
        let peers = self.known.remotes.iter().map(|remote| remote.report(linked)).collect();
        let is_unsettled = steps::is_unsettled(linked, &self.known.remotes);
        // Another process may have worked on the link before.
        let before_ms = linked.report.as_ref().map_or(0, |report| report.unsettled_ms);
        self.unsettled_ms = if is_unsettled { now_ms() } else { self.unsettled_ms.max(before_ms) };
        v1::LinkReport {
            table_id: linked.table_id,
            waits_for,
            peers,
            is_unsettled,
            unsettled_ms: self.unsettled_ms,
        }
    }

    fn forget(&mut self, linked: &Linked) {
        for remote in std::mem::take(&mut self.known).remotes {
            measure(linked, &remote.site.name, &v1::PeerReport::default());
        }
    }
}

fn measure(linked: &Linked, site: &str, report: &v1::PeerReport) {
    let labels = [("table", linked.spec.table.clone()), ("site", site.to_owned())];
    let is_stopped = report.state().max(report.peer_state()) >= State::Interrupted;
    let lag_ms = report.lag_ms.filter(|_| report.state() != State::Paused).unwrap_or(0);
    metrics::gauge!("undb_link_lag_seconds", &labels).set(lag_ms as f64 / 1000.0);
    metrics::gauge!("undb_link_stopped", &labels).set(f64::from(u8::from(is_stopped)));
}
