//! Looks after one link, in rounds: it greets the other sites, keeps a stream from each, takes the next step, and reports.

use crate::bookmarks::Bookmarks;
use crate::peer::{Greeting, Peer};
use crate::pull::{Progress, Pull};
use crate::site::{Linked, Site, now_ms};
use crate::{Result, steps};
use futures::future::join_all;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use undb_proto::v1::peer_report::State;
use undb_proto::v1::{self, LinkBookmark, LinkStage};
use undb_sdk::Table;
use undb_spec::LinkSite;
use undb_types::Positions;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// While clients wait for this site to open, or a new link waits for its next stage.
const HURRIED_INTERVAL: Duration = Duration::from_millis(50);
const HURRY_FOR: Duration = Duration::from_secs(10);
const GREETS_WITHIN: Duration = Duration::from_millis(2500);
/// An unavailable system table must not hold up a link for long.
const BOOKMARKS_WITHIN: Duration = Duration::from_secs(1);

/// What this site knows of another.
pub(crate) struct Remote {
    pub site: LinkSite,
    peer: Option<Peer>,
    /// The latest answer, or why there was none.
    pub greeting: Result<Greeting, String>,
    /// A term, and the positions at which the site was sealed in it.
    pub seal: Option<(u64, Positions)>,
    pub progress: Arc<Mutex<Progress>>,
    saved: LinkBookmark,
    /// Holds the stream while it runs. Dropping it ends the stream.
    stream: JoinSet<()>,
    /// The link as the stream knows it.
    streaming: Option<Arc<Linked>>,
}

struct Worker {
    site: Arc<Site>,
    owner: u64,
    bookmarks: Option<Bookmarks>,
    has_lease: bool,
    remotes: Vec<Remote>,
    /// The term, and since when it has been known.
    term: (u64, Instant),
    /// What the last report said, without its figures.
    said: (String, Vec<i32>),
}

/// Runs until the link is gone.
pub(crate) async fn run(site: Arc<Site>, mut link: watch::Receiver<Arc<Linked>>) {
    let (owner, term) = (rand::random(), (0, Instant::now()));
    let mut worker = Worker {
        site,
        owner,
        bookmarks: None,
        has_lease: false,
        remotes: Vec::new(),
        term,
        said: Default::default(),
    };
    let mut changed = Instant::now();
    loop {
        let linked = link.borrow_and_update().clone();
        let is_waiting =
            steps::is_opening(&linked) || !linked.is_ready() || linked.record.former_primaries != 0;
        let pause =
            if is_waiting && changed.elapsed() < HURRY_FOR { HURRIED_INTERVAL } else { ROUND_INTERVAL };
        let round = async {
            let waits_for = worker.round(&linked).await.unwrap_or_else(|error| error.to_string());
            worker.report(&linked, waits_for);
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
    async fn round(&mut self, linked: &Arc<Linked>) -> Result<String> {
        if self.term.0 != linked.record.term {
            self.term = (linked.record.term, Instant::now());
        }
        let table = self.site.table(linked).await?;
        if !self.keep_lease(linked).await? {
            return Ok(String::new());
        }
        let site = &self.site;
        let greet = |remote| Remote::greet(remote, site, linked, &table);
        join_all(self.remotes.iter_mut().map(greet)).await.into_iter().collect::<Result<()>>()?;
        for remote in &mut self.remotes {
            remote.keep_stream(linked, &table);
        }
        let waits_for =
            steps::advance(&self.site, linked, &table, &self.remotes, self.term.1.elapsed()).await?;
        self.save().await;
        Ok(waits_for)
    }

    /// Returns true if this process is to work on the link, and then has a `Remote` for each other site.
    async fn keep_lease(&mut self, linked: &Linked) -> Result<bool> {
        let bookmarks = match self.bookmarks.take() {
            Some(bookmarks) => self.bookmarks.insert(bookmarks),
            None => self.bookmarks.insert(Bookmarks::open(&self.site, linked.table_id, self.owner).await?),
        };
        match timeout(BOOKMARKS_WITHIN, bookmarks.keep_lease()).await {
            Ok(Ok(has_lease)) => self.has_lease = has_lease,
            Ok(Err(error)) => {
                // The table may have been deleted.
                self.bookmarks = None;
                return if self.has_lease { Ok(true) } else { Err(error) };
            }
            Err(_) => {}
        }
        if !self.has_lease {
            self.forget(linked);
            return Ok(false);
        }
        for gone in self.remotes.extract_if(.., |remote| linked.spec.peers().all(|site| *site != remote.site))
        {
            measure(linked, &gone.site.name, &v1::PeerReport::default());
        }
        for site in linked.spec.peers() {
            if self.remotes.iter().all(|remote| remote.site != *site) {
                self.remotes.push(Remote::new(site, bookmarks.load(site.id).await?));
            }
        }
        Ok(true)
    }

    /// A bookmark that is not saved only means that some changes are read again.
    async fn save(&mut self) {
        let Some(bookmarks) = &self.bookmarks else { return };
        for remote in &mut self.remotes {
            let bookmark = remote.progress.lock().bookmark.clone();
            if bookmark != remote.saved
                && let Ok(Ok(true)) =
                    timeout(BOOKMARKS_WITHIN, bookmarks.save(remote.site.id, &bookmark)).await
            {
                remote.saved = bookmark;
            }
        }
    }

    fn report(&mut self, linked: &Linked, waits_for: String) {
        if !self.has_lease && waits_for.is_empty() {
            return;
        }
        let peers: Vec<v1::PeerReport> = self.remotes.iter().map(|remote| remote.report(linked)).collect();
        peers.iter().for_each(|peer| measure(linked, &peer.site, peer));
        let said = (waits_for.clone(), peers.iter().map(|peer| peer.state).collect());
        let is_news = std::mem::replace(&mut self.said, said) != self.said;
        if is_news {
            let states: Vec<_> = peers.iter().map(|peer| (&peer.site, peer.state(), &peer.reason)).collect();
            tracing::info!(table = linked.spec.table, waits_for, ?states, "the state of a link has changed");
        }
        self.site.report(v1::LinkReport { table_id: linked.table_id, waits_for, peers }, is_news);
    }

    fn forget(&mut self, linked: &Linked) {
        for remote in self.remotes.drain(..) {
            measure(linked, &remote.site.name, &v1::PeerReport::default());
        }
    }
}

fn measure(linked: &Linked, site: &str, report: &v1::PeerReport) {
    let labels = [("table", linked.spec.table.clone()), ("site", site.to_owned())];
    let is_stopped = matches!(report.state(), State::Interrupted | State::ClockAhead | State::NeedsRepair);
    let lag_ms = report.lag_ms.filter(|_| report.state() != State::Paused).unwrap_or(0);
    metrics::gauge!("undb_link_lag_seconds", &labels).set(lag_ms as f64 / 1000.0);
    metrics::gauge!("undb_link_stopped", &labels).set(f64::from(u8::from(is_stopped)));
}

impl Remote {
    fn new(site: &LinkSite, saved: LinkBookmark) -> Self {
        Self {
            site: site.clone(),
            peer: None,
            greeting: Err("it has not answered yet".into()),
            seal: None,
            progress: Arc::new(Mutex::new(Progress { bookmark: saved.clone(), ..Progress::default() })),
            saved,
            stream: JoinSet::new(),
            streaming: None,
        }
    }

    /// Fails only if this site cannot record what it has heard.
    async fn greet(&mut self, site: &Site, linked: &Arc<Linked>, table: &Table) -> Result<()> {
        let term = linked.record.term;
        let wants_seal =
            steps::is_opening(linked) && self.seal.as_ref().is_none_or(|(sealed, _)| *sealed != term);
        let greeting = async {
            let peer =
                self.peer.clone().map_or_else(|| Peer::new(linked, &self.site, &site.secrets_dir), Ok)?;
            let greeting = peer
                .greet(linked, table, v1::GreetRequest { wants_seal, ..Default::default() }, GREETS_WITHIN)
                .await?;
            Ok::<_, crate::Error>((peer, greeting))
        };
        // A failure drops the connection, so that the next one sees a corrected Secret.
        (self.peer, self.greeting) = match greeting.await {
            Ok((peer, greeting)) => (Some(peer), Ok(greeting)),
            Err(error) => (None, Err(error.to_string())),
        };
        let Ok(greeting) = &mut self.greeting else { return Ok(()) };
        // The application may run here after a switchover. A new site hears this before its first copy.
        if greeting.state.splits_blocked && !table.splits_blocked() {
            table.hold_splits().await?;
        }
        let seal = greeting.state.seal.take().and_then(|seal| seal.to_positions());
        if let Some(seal) =
            seal.filter(|seal| greeting.record.term == term && seal.range() == undb_types::KeyRange::all())
        {
            self.seal = Some((term, seal));
        }
        site.hear(linked.clone(), &greeting.record).await.map(drop)
    }

    /// Starts, restarts or ends the stream from this site.
    fn keep_stream(&mut self, linked: &Arc<Linked>, table: &Table) {
        let basis = |linked: &Linked| {
            let spec = &linked.spec;
            (
                linked.record.fence,
                linked.record.stage,
                spec.paused,
                spec.bytes_per_second,
                spec.max_clock_skew_seconds,
                linked.is_primary(),
            )
        };
        let has_ended = self.stream.try_join_next().is_some();
        if has_ended || self.streaming.as_ref().is_some_and(|known| basis(known) != basis(linked)) {
            self.end_stream();
        }
        let (Ok(greeting), Some(peer)) = (self.greeting.clone(), self.peer.clone()) else { return };
        let (fence, peer_joined_ms) = (linked.record.fence, greeting.record.joined_ms);
        let reads = matches!(linked.record.stage(), LinkStage::Copying | LinkStage::Ready);
        if !reads || linked.spec.paused || !linked.can_read(&greeting.record) {
            return self.end_stream();
        }
        let bookmark = self.progress.lock().bookmark.clone();
        if (bookmark.fence, bookmark.peer_joined_ms) != (fence, peer_joined_ms) {
            self.end_stream();
            self.seal = None;
            self.progress.lock().bookmark = LinkBookmark { fence, peer_joined_ms, ..Default::default() };
        } else if !bookmark.broken.is_empty() {
            return;
        }
        if self.streaming.is_none() {
            let (linked, table, progress) = (linked.clone(), table.clone(), self.progress.clone());
            self.streaming = Some(linked.clone());
            self.stream.spawn(Pull { linked, table, peer, other: greeting.record, progress }.run());
        }
    }

    /// The stream may still be running for a moment, so it keeps the old progress to itself.
    fn end_stream(&mut self) {
        (self.stream, self.streaming) = (JoinSet::new(), None);
        let progress = Progress { ahead_ms: 0, ..self.progress.lock().clone() };
        self.progress = Arc::new(Mutex::new(progress));
    }

    fn report(&self, linked: &Linked) -> v1::PeerReport {
        let Progress { bookmark, failure, ahead_ms, records, conflicts } = self.progress.lock().clone();
        let repair = format!(
            "run `undb link repair {} --from SITE --save FILE` at the site that is to be replaced",
            linked.spec.table
        );
        let (state, reason) = match &self.greeting {
            _ if matches!(linked.record.stage(), LinkStage::NeedsRepair | LinkStage::Repairing) => {
                (State::NeedsRepair, "this site needs a repair".into())
            }
            Err(why) => (State::Interrupted, why.clone()),
            Ok(other)
                if other.record.stage() == LinkStage::NeedsRepair
                    || other.record.data_term < linked.record.data_term =>
            {
                let (table, own) = (&linked.spec.table, &linked.spec.site);
                (
                    State::NeedsRepair,
                    format!(
                        "it may have writes that this site lacks; run `undb link repair {table} --from {own} --save FILE` there"
                    ),
                )
            }
            Ok(other) if !linked.can_read(&other.record) => (
                State::Waiting,
                "it has no complete copy of the table yet; `undb get links` there says why".into(),
            ),
            Ok(_) if !bookmark.broken.is_empty() => {
                (State::NeedsRepair, format!("{}; {repair}", bookmark.broken))
            }
            Ok(_) if linked.spec.paused => (State::Paused, "spec.paused is set".into()),
            Ok(_) if ahead_ms > 0 => (
                State::ClockAhead,
                format!(
                    "a change is {} s ahead of this site's clock; correct the clocks, or raise spec.maxClockSkewSeconds",
                    ahead_ms / 1000
                ),
            ),
            Ok(_) if !failure.is_empty() => (State::Interrupted, failure),
            Ok(_) if bookmark.watermark_ms == 0 => (State::Copying, String::new()),
            Ok(_) => (State::Replicating, String::new()),
        };
        // The watermark is by the other site's clock.
        let their_now_ms = self.greeting.as_ref().map_or_else(|_| now_ms(), |other| other.state.now_ms);
        let watermark_ms = if bookmark.fence == linked.record.fence { bookmark.watermark_ms } else { 0 };
        v1::PeerReport {
            site: self.site.name.clone(),
            state: state.into(),
            reason,
            watermark_ms,
            lag_ms: (watermark_ms > 0).then(|| their_now_ms.saturating_sub(watermark_ms)),
            peer_lag_ms: self.greeting.as_ref().ok().and_then(|other| other.state.lag_ms),
            records,
            conflicts,
        }
    }
}
