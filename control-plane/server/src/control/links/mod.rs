//! The admin calls for links. Cluster control stores a link and tells the shards its role; link processes do the rest.

mod status;

pub(super) use status::{objects, paused_warning, problems, summary};

use super::shared::Control;
use super::table_spec::parse_stored;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::State;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::{self, ErrorCode, LinkRecord, LinkStage, TableState, meta_command::Op};
use undb_proto::wire_error;
use undb_spec::{LinkMode, Object, TableLink};
use undb_types::{link_term, site_of, term_epoch};

/// A link process reports every second, and a report waits for unreachable sites.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);
/// The links of a process that has been silent for this long pass to the other processes.
const PROCESS_LIFETIME: Duration = Duration::from_secs(4);
const EXCHANGE_WAIT: Duration = Duration::from_secs(1);
const EXCHANGE_POLL: Duration = Duration::from_millis(25);

/// What link processes have said lately.
#[derive(Default)]
pub(super) struct LinkReports {
    by_table: HashMap<u64, (Instant, v1::LinkReport)>,
    endpoint: Option<(Instant, String)>,
    /// When each link process last called, by its id.
    processes: HashMap<u64, Instant>,
    /// When a copy last began or received records.
    copies_advanced_at: Option<Instant>,
}

impl LinkReports {
    fn add(&mut self, report: v1::LinkReport) {
        if copied_records(&report)
            .is_some_and(|now| self.of(report.table_id).and_then(copied_records) != Some(now))
        {
            self.copies_advanced_at = Some(Instant::now());
        }
        self.by_table.insert(report.table_id, (Instant::now(), report));
    }

    /// Returns for how long no copy has advanced, if any is under way. Copies take turns, so a single one may wait.
    fn copies_idle_for(&self) -> Option<Duration> {
        let is_copying = self.by_table.keys().any(|id| self.of(*id).and_then(copied_records).is_some());
        self.copies_advanced_at.filter(|_| is_copying).map(|at| at.elapsed())
    }

    fn of(&self, table_id: u64) -> Option<&v1::LinkReport> {
        self.by_table
            .get(&table_id)
            .filter(|(at, _)| at.elapsed() < REPORT_LIFETIME)
            .map(|(_, report)| report)
    }
}

/// Returns how many records a table has received from the sites that it is copying, if there are any.
fn copied_records(report: &v1::LinkReport) -> Option<u64> {
    let copying = report.peers.iter().filter(|peer| peer.state() == v1::peer_report::State::Copying);
    copying.map(|peer| peer.records).reduce(u64::saturating_add)
}

/// Returns the tables that have a link, including removed ones.
fn linked(state: &State) -> impl Iterator<Item = (&v1::TableRecord, &LinkRecord)> {
    let live = state.tables().filter(|table| table.state() != TableState::TableDeleted);
    live.filter_map(|table| Some((table, table.link.as_ref()?)))
}

/// Returns a number that changes with any link.
fn version(state: &State) -> u64 {
    linked(state).map(|(table, _)| table.revision).fold(0, u64::wrapping_add)
}

fn named<'a>(state: &'a State, name: &str) -> Option<(&'a v1::TableRecord, &'a LinkRecord)> {
    linked(state).find(|(_, link)| link.name == name && link.stage() != LinkStage::Removed)
}

impl Control {
    pub(super) async fn apply_link(
        &self,
        epoch: u64,
        object: &TableLink,
        dry_run: bool,
        warnings: &mut Vec<String>,
    ) -> Result<&'static str, v1::Error> {
        let (state, spec) = (self.0.meta.state(), &object.spec);
        let missing =
            || wire_error(ErrorCode::TableNotFound, format!("spec.table: there is no table {}", spec.table));
        let table = state.live_table(&spec.table).ok_or_else(missing)?;
        super::restoring::refuse_link(table)?;
        let known = table.link.as_ref().filter(|link| link.stage() != LinkStage::Removed);
        if let Some(link) = known.filter(|link| link.name != object.name()) {
            let message = format!(
                "spec.table: table {} already has the link {}; add sites to that one",
                table.name, link.name
            );
            return Err(wire_error(ErrorCode::AlreadyExists, message));
        }
        let wanted = Object::TableLink(object.clone());
        let is_changed = match named(&state, object.name()) {
            Some((_, link)) => match undb_spec::changes(&parse_stored(&link.spec_json)?, &wanted) {
                Ok(changes) => !changes.is_empty(),
                Err(refused) => {
                    let lines: Vec<String> = refused.iter().map(ToString::to_string).collect();
                    return Err(wire_error(ErrorCode::InvalidArgument, lines.join("\n")));
                }
            },
            None => true,
        };
        let id_of = |name: &str| spec.site_named(name).map_or(0, |site| site.id);
        let term = link_term(spec.primary.epoch, id_of(&spec.primary.site));
        if let Some(link) =
            known.filter(|link| link.stage() != LinkStage::Pending && site_of(link.term) != site_of(term))
        {
            let (epoch, primary) = (term_epoch(link.term), spec.site_name(site_of(link.term)));
            if epoch == spec.primary.epoch && is_changed && term > link.term {
                let message = format!(
                    "spec.primary.epoch: site {primary} is the primary of epoch {epoch}; use {}",
                    epoch + 1
                );
                return Err(wire_error(ErrorCode::InvalidArgument, message));
            }
            if term < link.term {
                warnings.push(format!(
                    "spec.primary: it has no effect, because site {primary} is the primary of epoch {epoch}"
                ));
            }
        }
        if !is_changed {
            return Ok("unchanged");
        }
        let put = LinkRecord {
            name: object.name().into(),
            spec_json: wanted.to_json(),
            site: id_of(&spec.site).into(),
            is_active: spec.mode == LinkMode::Active,
            term,
            ..Default::default()
        };
        let request =
            v1::ChangeLinkRequest { table_id: table.table_id, fence: 0, change: Some(Change::Put(put)) };
        if dry_run {
            State::clone(&state).apply(v1::MetaCommand {
                op: Some(Op::ChangeLink(request)),
                control_lease: epoch,
                ..Default::default()
            })?;
        } else {
            self.propose_link(epoch, request).await?;
        }
        Ok(if known.is_some() { "configured" } else { "created" })
    }

    pub(super) async fn delete_link(&self, epoch: u64, name: &str) -> Result<String, v1::Error> {
        let missing = || wire_error(ErrorCode::NotFound, format!("there is no link {name}"));
        let table_id = named(&self.0.meta.state(), name).ok_or_else(missing)?.0.table_id;
        let request =
            v1::ChangeLinkRequest { table_id, fence: 0, change: Some(Change::Remove(v1::Empty {})) };
        let table = self.propose_link(epoch, request).await?;
        let role = undb_types::LinkRole::from(table.link.and_then(|link| link.role).unwrap_or_default());
        Ok(match role.access.is_primary() {
            true => format!("link {name} deleted; table {} stays writable", table.name),
            false => format!(
                "link {name} deleted; table {0} stays read-only, until you delete it or run `undb link remove {0} --writable`",
                table.name
            ),
        })
    }

    pub(super) async fn record_link_change(
        &self,
        request: v1::ChangeLinkRequest,
    ) -> Result<v1::ChangeLinkResponse, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let state = self.0.meta.state();
        if matches!(request.change, Some(Change::Put(_))) {
            return Err(wire_error(ErrorCode::InvalidArgument, "a link's spec is changed with Apply"));
        }
        let before = state.table(request.table_id).and_then(|table| table.link.clone());
        let table = self.propose_link(epoch, request).await?;
        Ok(v1::ChangeLinkResponse {
            error: None,
            changed: table.link != before,
            link: table.link,
            revision: table.revision,
        })
    }

    /// Tells the links of some shards' tables that these shards are about to lose their latest entries.
    pub(super) async fn announce_recovery(&self, epoch: u64, shards: Vec<u64>) -> Result<(), v1::Error> {
        let state = self.0.meta.state();
        let table_of = |id: u64| Some(state.shard(id)?.shard.as_ref()?.table_id);
        let tables: std::collections::HashSet<u64> = shards.into_iter().filter_map(table_of).collect();
        let affected: Vec<_> = linked(&state).filter(|(table, _)| tables.contains(&table.table_id)).collect();
        for (table, link) in affected {
            if matches!(link.stage(), LinkStage::Pending | LinkStage::Removed) {
                continue;
            }
            let change = Change::RecoveredMs(undb_runtime::Clock::real().now_ms());
            let request =
                v1::ChangeLinkRequest { table_id: table.table_id, fence: link.fence, change: Some(change) };
            self.propose_link(epoch, request).await?;
            self.0.links.lock().by_table.remove(&table.table_id);
        }
        Ok(())
    }

    async fn propose_link(
        &self,
        epoch: u64,
        request: v1::ChangeLinkRequest,
    ) -> Result<v1::TableRecord, v1::Error> {
        // A forced recovery must be recorded although the table's shards have no leader.
        if !matches!(request.change, Some(Change::RecoveredMs(_))) {
            self.confirm_options(request.table_id)?;
        }
        let result = self.0.meta.propose(epoch, Op::ChangeLink(request)).await?;
        self.0.reports.stirred.notify_one();
        Ok(result.table.unwrap_or_default())
    }

    pub(super) async fn exchange(
        &self,
        request: v1::ExchangeLinksRequest,
    ) -> Result<v1::ExchangeLinksResponse, v1::Error> {
        self.owned().map_err(|(error, _)| error)?;
        let began = Instant::now();
        {
            let mut reports = self.0.links.lock();
            reports.by_table.retain(|_, (at, _)| at.elapsed() < REPORT_LIFETIME);
            request.reports.into_iter().for_each(|report| reports.add(report));
            reports.processes.retain(|_, at| at.elapsed() < PROCESS_LIFETIME);
            if request.process != 0 {
                reports.processes.insert(request.process, began);
            }
            if !request.endpoint.is_empty() {
                reports.endpoint = Some((began, request.endpoint));
            }
        }
        let mut state = self.0.meta.state();
        let mut current = version(&state);
        while request.known == Some(current) && began.elapsed() < EXCHANGE_WAIT {
            // Without links, nothing is urgent.
            tokio::time::sleep(if current == 0 { EXCHANGE_WAIT } else { EXCHANGE_POLL }).await;
            let before = std::mem::replace(&mut state, self.0.meta.state());
            if before.revision() != state.revision() {
                current = version(&state);
            }
        }
        let store_clusters: BTreeSet<&str> =
            linked(&state).map(|(table, _)| table.store_cluster.as_str()).collect();
        let encrypted: HashMap<&str, Option<bool>> = match store_clusters.is_empty() {
            true => HashMap::new(),
            false => self.view(&state, |view| {
                store_clusters
                    .iter()
                    .map(|name| (*name, super::encryption::of_store_cluster(view, name)))
                    .collect()
            }),
        };
        let reports = self.0.links.lock();
        let table = |(table, link): (&v1::TableRecord, &LinkRecord)| v1::LinkedTable {
            name: table.name.clone(),
            table_id: table.table_id,
            revision: table.revision,
            link: Some(link.clone()),
            report: reports.of(table.table_id).cloned(),
            is_encrypted: encrypted.get(table.store_cluster.as_str()).copied().flatten(),
            cluster_level: state.cluster().level,
            format_level: table.format.as_ref().map_or(0, |format| format.level),
            awaits_sweep: table.format.as_ref().is_some_and(|format| format.sweep_from_ms == 0),
        };
        let endpoint = reports.endpoint.as_ref().filter(|(at, _)| at.elapsed() < REPORT_LIFETIME);
        let endpoint = endpoint.map(|(_, endpoint)| endpoint.clone()).unwrap_or_default();
        Ok(v1::ExchangeLinksResponse {
            error: None,
            version: current,
            endpoint,
            tables: linked(&state)
                .filter(|(table, _)| request.table.is_empty() || table.name == request.table)
                .map(table)
                .collect(),
            processes: reports.processes.keys().copied().collect(),
            has_marks: true,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::peer_report::State as PeerState;

    #[tokio::test(start_paused = true)]
    async fn copies_are_idle_only_while_none_of_them_advances() {
        let mut reports = LinkReports::default();
        let mut after_a_second = async |tables: &[(u64, PeerState, u64)]| {
            tokio::time::advance(Duration::from_secs(1)).await;
            for &(table_id, state, records) in tables {
                let peers = vec![v1::PeerReport { state: state as i32, records, ..Default::default() }];
                reports.add(v1::LinkReport { table_id, peers, ..Default::default() });
            }
            reports.copies_idle_for().map(|idle| idle.as_secs())
        };
        assert_eq!(after_a_second(&[(1, PeerState::Copying, 0), (2, PeerState::Copying, 0)]).await, Some(0));
        assert_eq!(after_a_second(&[(1, PeerState::Copying, 9), (2, PeerState::Copying, 0)]).await, Some(0));
        assert_eq!(
            after_a_second(&[(1, PeerState::Replicating, 20), (2, PeerState::Copying, 0)]).await,
            Some(1)
        );
        assert_eq!(after_a_second(&[(2, PeerState::Replicating, 5)]).await, None);
    }
}
