//! One other site of a link: its latest greeting, the stream of its changes, and the report about it.

use crate::channels::Traffic;
use crate::peer::{Greeting, Peer, printable};
use crate::pull::{Inbound, Progress, Pull};
use crate::site::{Linked, Site, credible_watermark_ms, now_ms};
use crate::{Result, steps};
use parking_lot::MappedMutexGuard;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use undb_proto::v1::peer_report::State;
use undb_proto::v1::{self, LinkStage};
use undb_sdk::Table;
use undb_spec::{ByteSize, LinkSite};
use undb_types::{KeyRange, site_of};

const GREETS_WITHIN: Duration = Duration::from_millis(2500);
/// A site with many links answers more slowly while all of them change.
const GREETING_TIME_PER_LINK: Duration = Duration::from_millis(5);

/// A stream starts again when the stage or the rate changes.
type StreamSettings = (i32, Option<ByteSize>);

pub(crate) struct Remote {
    pub site: LinkSite,
    pub peer: Option<Peer>,
    /// The latest answer, or why there was none.
    pub greeting: Result<Greeting, String>,
    inbound: Arc<Inbound>,
    /// When the site joined the link, as far as the progress is concerned.
    joined_ms: Option<u64>,
    stream: Option<(JoinHandle<()>, StreamSettings)>,
    stop: CancellationToken,
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.end_stream();
    }
}

impl Remote {
    pub fn new(site: &LinkSite, inbound: Arc<Inbound>) -> Self {
        let (site, greeting) = (site.clone(), Err("it has not answered yet".into()));
        Self {
            site,
            peer: None,
            greeting,
            inbound,
            joined_ms: None,
            stream: None,
            stop: CancellationToken::new(),
        }
    }

    pub fn progress(&self) -> MappedMutexGuard<'_, Progress> {
        self.inbound.progress(self.site.id)
    }

    pub fn is_streaming(&self) -> bool {
        self.stream.as_ref().is_some_and(|(task, _)| !task.is_finished())
    }

    /// The stream first completes the group that it is writing.
    pub fn end_stream(&self) {
        self.stop.cancel();
    }

    /// Fails only if this site cannot record what it has heard.
    pub async fn greet(&mut self, site: &Site, linked: &Arc<Linked>, table: &Table) -> Result<()> {
        let term = linked.record.term;
        let wants_seal = steps::is_opening(linked)
            && self.progress().seal.as_ref().is_none_or(|(sealed, _)| *sealed != term);
        let greeting = async {
            let peer = self
                .peer
                .clone()
                .map_or_else(|| Peer::new(linked, &self.site, &site.channels, Traffic::Calls), Ok)?;
            let within = site.for_all_links(GREETING_TIME_PER_LINK).clamp(GREETS_WITHIN, 2 * GREETS_WITHIN);
            let greeting = peer
                .greet(linked, table, v1::GreetRequest { wants_seal, ..Default::default() }, within)
                .await?;
            Ok::<_, crate::Error>((peer, greeting))
        };
        // A failure drops the connection, so that the next one sees a corrected Secret.
        (self.peer, self.greeting) = match greeting.await {
            Ok((peer, greeting)) => (Some(peer), Ok(greeting)),
            Err(error) => (None, Err(error.to_string())),
        };
        let Some(greeting) =
            self.greeting.as_mut().ok().filter(|other| !linked.is_unrelated_to(&other.record))
        else {
            return Ok(());
        };
        let seal = greeting.state.seal.take().and_then(|seal| seal.to_positions());
        if let Some(seal) =
            seal.filter(|seal| greeting.record.term == term && seal.range() == KeyRange::all())
        {
            self.inbound.progress(self.site.id).seal = Some((term, seal));
        }
        site.hear(linked.clone(), &greeting.record).await.map(drop)
    }

    /// Starts, restarts or ends the stream from this site.
    pub fn keep_stream(
        &mut self,
        site: &Arc<Site>,
        linked: &Arc<Linked>,
        current: &watch::Receiver<Arc<Linked>>,
        table: &Table,
    ) {
        let settings = (linked.record.stage, linked.spec.bytes_per_second);
        if linked.spec.paused || !matches!(linked.record.stage(), LinkStage::Copying | LinkStage::Ready) {
            return self.end_stream();
        }
        let Ok(Greeting { record: other, .. }) = &self.greeting else { return };
        if !linked.can_read(other) {
            return self.end_stream();
        }
        if self.joined_ms.is_some_and(|joined_ms| joined_ms != other.joined_ms) {
            // The site was repaired, so nothing that is known about its changes holds any more.
            self.end_stream();
            let mut progress = self.progress();
            *progress =
                Progress { records: progress.records, conflicts: progress.conflicts, ..Progress::default() };
        }
        self.joined_ms = Some(other.joined_ms);
        if linked.needs_nothing_of(self.site.id) {
            self.progress().broken.clear();
        }
        let is_current = self.stream.as_ref().is_some_and(|(_, known)| *known == settings);
        if (is_current && self.is_streaming() && !self.stop.is_cancelled())
            || !self.progress().broken.is_empty()
        {
            return;
        }
        std::mem::take(&mut self.stop).cancel();
        let pull = Pull {
            site: site.clone(),
            linked: linked.clone(),
            current: current.clone(),
            table: table.clone(),
            peer: self.site.clone(),
            other: v1::LinkRecord { site: self.site.id.into(), ..other.clone() },
            inbound: self.inbound.clone(),
            stop: self.stop.clone(),
        };
        let previous = self.stream.take();
        // Detached: aborting it could leave a group half written, so `stop` ends it.
        let task = tokio::spawn(async move {
            if let Some((previous, _)) = previous {
                let _ended = previous.await;
            }
            pull.run().await;
        });
        self.stream = Some((task, settings));
    }

    pub fn report(&self, linked: &Linked) -> v1::PeerReport {
        let (state, reason) = self.state(linked);
        let Progress { watermark_ms, records, conflicts, .. } = *self.progress();
        let other = self.greeting.as_ref().ok();
        // The watermark is by the other site's clock.
        let their_now_ms = other.map_or_else(now_ms, |other| {
            other.state.now_ms.saturating_add(other.heard.elapsed().as_millis() as u64)
        });
        let watermark_ms = credible_watermark_ms(watermark_ms, their_now_ms);
        let theirs = other.and_then(|other| other.state.report.clone()).unwrap_or_default();
        v1::PeerReport {
            site: self.site.name.clone(),
            id: self.site.id.into(),
            state: state.into(),
            reason,
            watermark_ms,
            lag_ms: (watermark_ms > 0).then(|| their_now_ms.saturating_sub(watermark_ms)),
            peer_lag_ms: other.and_then(|other| other.state.lag_ms),
            records,
            conflicts,
            peer_state: theirs.state,
            peer_reason: printable(&theirs.reason),
        }
    }

    fn state(&self, linked: &Linked) -> (State, String) {
        let (table, own, progress) = (&linked.spec.table, &linked.spec.site, self.progress());
        let repair = |from: &str, at: &str| {
            format!("run `undb link repair {table} --from {from} --save FILE` at site {at}")
        };
        let primary = linked.spec.site_name(site_of(linked.record.term));
        let repair_standby = repair(&primary, if primary == *own { &self.site.name } else { own });
        let source = if primary == self.site.name { own } else { &primary };
        let other = match &self.greeting {
            _ if matches!(linked.record.stage(), LinkStage::NeedsRepair | LinkStage::Repairing) => {
                return (State::NeedsRepair, "this site needs a repair".into());
            }
            Err(why) => return (State::Interrupted, why.clone()),
            Ok(other) => &other.record,
        };
        let is_outdated = other.data_term < linked.record.data_term;
        match other.stage() {
            _ if linked.is_unrelated_to(other) => (
                State::NeedsRepair,
                format!(
                    "the two tables have different histories, because one was replaced; to keep the primary's, {repair_standby}"
                ),
            ),
            LinkStage::Pending if linked.is_ready() => (
                State::Interrupted,
                "it has not accepted the link yet; `undb get links` there says why".into(),
            ),
            stage if is_outdated || matches!(stage, LinkStage::NeedsRepair | LinkStage::Repairing) => (
                State::NeedsRepair,
                format!("it may have writes that this site lacks; {}", repair(source, &self.site.name)),
            ),
            LinkStage::Ready if linked.is_parted_by_recovery(other) => {
                let is_behind = !linked.record.has_passed(other.last_recovery());
                let advice = match [own, &self.site.name].contains(&&primary) {
                    true => repair_standby,
                    false => repair(&primary, if is_behind { own } else { &self.site.name }),
                };
                let who = if is_behind { "this site" } else { "it" };
                (
                    State::NeedsRepair,
                    format!(
                        "{who} may have writes that a forced recovery at the primary has discarded; {advice}"
                    ),
                )
            }
            _ if !linked.can_read(other) => (
                State::Waiting,
                "it has no complete copy of the table yet; `undb get links` there says why".into(),
            ),
            _ if !progress.broken.is_empty()
                && other.recovered_ms > other.joined_ms
                && primary != self.site.name =>
            {
                (State::NeedsRepair, format!("{}; {}", progress.broken, repair(&primary, &self.site.name)))
            }
            _ if !progress.broken.is_empty() => {
                (State::NeedsRepair, format!("{}; {repair_standby}", progress.broken))
            }
            _ if linked.spec.paused && !self.is_streaming() => (State::Paused, "spec.paused is set".into()),
            _ if progress.ahead_ms > 0 => (
                State::ClockAhead,
                format!(
                    "a change is {} s ahead of this site's clock; correct the clocks, or raise spec.maxClockSkewSeconds",
                    progress.ahead_ms / 1000
                ),
            ),
            _ if !progress.failure.is_empty() => (State::Interrupted, progress.failure.clone()),
            _ if progress.watermark_ms == 0 => (State::Copying, String::new()),
            _ => (State::Replicating, String::new()),
        }
    }
}
