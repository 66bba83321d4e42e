//! Stores that come: new ones, known ones, those with an empty disk at the address of a known one, and copies.

use super::execute::{Answers, who_answers};
use super::shared::{Control, again};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use undb_meta::gate::{Decision, Question, Step};
use undb_meta::plan::{Held, Subject};
use undb_meta::rebuild::is_nameless;
use undb_meta::{DEFAULT_NAME, State};
use undb_proto::v1::{self, DisruptionKind, ErrorCode, StoreState, meta_command::Op};
use undb_proto::wire_error;
use undb_types::counted;

/// How often a registration is made again while metadata changes under it.
const ATTEMPTS_MAX: usize = 8;
/// A refused store exits, and Kubernetes restarts it within five minutes.
const REUSED_ID_SHOWN: Duration = Duration::from_secs(360);

impl Control {
    pub(super) async fn register_store(
        &self,
        request: v1::RegisterStoreRequest,
    ) -> Result<v1::StoreRecord, v1::Error> {
        self.outgrow(v1::RaiseIncarnation {
            seen_incarnation: request.seen_incarnation,
            seen_control_lease: request.seen_control_lease,
            seen_id: request.store_id,
            seen_revision: 0,
        })
        .await;
        self.refuse_reused_id(&request).await?;
        let epoch = self.owned_or_redirect(request.store_id)?;
        self.refuse_copy(epoch, &request).await?;
        let store_cluster = match request.store_cluster.is_empty() {
            true => DEFAULT_NAME.to_owned(),
            false => request.store_cluster.clone(),
        };
        for _ in 0..ATTEMPTS_MAX {
            let state = self.0.meta.state();
            let now_ms = self.monotonic_ms();
            state.admit_build("this store", request.level)?;
            if state.store_cluster(&store_cluster).is_none() && store_cluster == DEFAULT_NAME {
                return Err(again("the cluster is being set up; try again"));
            }
            let part = state.stores().filter(|s| s.state() != StoreState::StoreRemoved);
            let disconnected = self.0.reports.disconnected(part, now_ms);
            let is_unknown = state.store_by_uuid(&request.uuid).is_none();
            if is_unknown && request.empty && request.lacks_encryption {
                self.view(&state, |view| super::encryption::check_unencrypted_store(view, &store_cluster))?;
            }
            let op = Op::RegisterStore(v1::RegisterStore {
                uuid: request.uuid.clone(),
                address: request.address.clone(),
                zone: request.zone.clone(),
                store_cluster: store_cluster.clone(),
                empty: request.empty,
                replaces: self.may_take_place(epoch, &state, &request, &disconnected).await?,
                disconnected,
                gated: true,
                store_id: if is_unknown { request.store_id } else { 0 },
            });
            let store = match self.0.meta.propose(epoch, op).await {
                Ok(result) => result.store,
                Err(error) if error.code() == ErrorCode::Conflict => {
                    if self.0.meta.state().revision() != state.revision() {
                        continue;
                    }
                    return Err(error.into());
                }
                // Its predecessor at this address may still be alive.
                Err(error) if error.code() == ErrorCode::AlreadyExists => {
                    return Err(again(&error.to_string()));
                }
                Err(error) => return Err(error.into()),
            };
            let Some(store) = store else {
                return Err(wire_error(ErrorCode::Internal, "metadata did not register the store"));
            };
            // Again: the level may have risen just before it was written down.
            self.0.meta.state().admit_build("this store", request.level)?;
            self.0.reports.registered(store.store_id, now_ms);
            if request.empty {
                self.0.reports.listed(store.store_id, v1::ListReplicasResponse::default(), now_ms);
            }
            tracing::info!(store = store.store_id, address = store.address, "store registered");
            return Ok(store);
        }
        Err(again("metadata kept changing during the registration; try again"))
    }

    /// Refuses a store whose ID belongs to another store. Metadata that was lost or restored has then given out the ID again.
    async fn refuse_reused_id(&self, request: &v1::RegisterStoreRequest) -> Result<(), v1::Error> {
        let (state, id) = (self.0.meta.state(), request.store_id);
        let is_other = |store: &v1::StoreRecord| store.uuid != request.uuid && !is_nameless(store);
        if !state.store(id).is_some_and(is_other) || state.store_by_uuid(&request.uuid).is_some() {
            return Ok(());
        }
        let what = format!(
            "the store at {} has the ID {id}, which this metadata has given to another store. If the metadata was lost and has \
             started empty, see \"The members started empty\" in docs/operate/runbooks/lost-metadata.md; otherwise check that the \
             store's directory belongs to this cluster",
            request.address
        );
        if state.is_unused() {
            self.outgrow(v1::RaiseIncarnation { seen_id: state.cluster().next_id, ..Default::default() })
                .await;
            return Err(again(&what));
        }
        *self.0.reused_id.lock() = Some((Instant::now(), what.clone()));
        Err(wire_error(ErrorCode::Conflict, what))
    }

    /// Returns the problem for `undb status` if a store has lately come with the ID of another store.
    pub(super) fn reused_id_problem(&self) -> Option<String> {
        self.0.reused_id.lock().clone().filter(|(at, _)| at.elapsed() < REUSED_ID_SHOWN).map(|(_, what)| what)
    }

    /// A store may move, and its directory with it. IMPORTANT: not while its process still answers at the address that it
    /// had: then this one runs on a copy. Both have the votes of one member, and two leaders of one term could each have a
    /// majority.
    async fn refuse_copy(&self, epoch: u64, request: &v1::RegisterStoreRequest) -> Result<(), v1::Error> {
        let state = self.0.meta.state();
        let known = state.store_by_uuid(&request.uuid).filter(|s| s.state() != StoreState::StoreRemoved);
        let moves = |s: &&v1::StoreRecord| !s.address.is_empty() && s.address != request.address;
        let Some(known) = known.filter(moves) else { return Ok(()) };
        let (id, address) = (known.store_id, &known.address);
        // Also of one that is silent: it may reach its shards and not us.
        let answers = who_answers(self, epoch, id, address).await;
        // One that has another name now is asked about itself, and one port belongs to one process.
        if matches!(answers, Answers::Another) || is_same_place(address, &request.address).await {
            return Ok(());
        }
        if matches!(answers, Answers::Itself) {
            let what = format!("a duplicate of store {id} is trying to register at {}", request.address);
            self.note_held([Held { rule: v1::Rule::TakenAddress, subject: Subject::Store(id), what }]);
            let message = format!(
                "store {id} is running at {address}, and this process uses a copy of its directory: never run both"
            );
            let rule = v1::Rule::TakenAddress as i32;
            return Err(v1::Error { rule, ..wire_error(ErrorCode::AlreadyExists, message) });
        }
        // Nobody can be asked at an address that is gone, as of a Pod. One that runs would have said so several times.
        // An older copy waits longer, so that it does not take the place of an original that is only restarting.
        let (now_ms, settings) = (self.monotonic_ms(), &self.0.settings);
        let patience_ms = if request.is_rolled_back { settings.disconnected_ms } else { settings.fresh_ms() };
        if self.0.reports.read(|seen| seen.silent_ms(id, now_ms)) > patience_ms {
            return Ok(());
        }
        Err(again(&format!(
            "store {id} was at {address} and may still be running there; it can register at this address \
             after the old one has been unresponsive for {} s",
            patience_ms.div_ceil(1000)
        )))
    }

    /// An empty store at the address of a silent one: either its disk was lost, or it was not mounted. Only
    /// where every shard bears the loss is the old one given up; else the new one waits, and the old one may
    /// come back.
    async fn may_take_place(
        &self,
        epoch: u64,
        state: &State,
        request: &v1::RegisterStoreRequest,
        disconnected: &[u64],
    ) -> Result<Option<v1::GateDecision>, v1::Error> {
        let holds =
            |s: &&v1::StoreRecord| s.address == request.address && s.state() != StoreState::StoreRemoved;
        let Some(old) = state.stores().find(holds).filter(|s| disconnected.contains(&s.store_id)) else {
            return Ok(None);
        };
        // One that has been a store before takes the address alone: the copies of the other are given up by nobody, and
        // shards may need this one to be led again.
        if request.store_id > 0 || state.store_by_uuid(&request.uuid).is_some() {
            return Ok(None);
        }
        let id = old.store_id;
        // Another process is at its address, so its own does not run. Silence alone would not prove that.
        let asked = self.ask(epoch, replacing(state, id), &[id]).await;
        // IMPORTANT: by metadata as it is now. Asking takes time, and a change meanwhile can undo a decision.
        match self.judge(&self.0.meta.state(), &asked) {
            Decision::Granted(decision) => Ok(Some(decision)),
            Decision::Denied(denial) => {
                let why = match denial.refusal.is_empty() {
                    false => denial.refusal,
                    true => format!(
                        "{} would be left with too few replicas",
                        counted(denial.blocking_count, "shard")
                    ),
                };
                Err(again(&format!(
                    "this store is empty, but store {id} used the address {} before: {why}. If the disk is \
                     just not mounted, mount it and restart; if it is permanently lost, run `undb remove \
                     store {id} --lost`",
                    request.address
                )))
            }
        }
    }

    /// A store has seen what comes after metadata: that was restored from an older copy, and begins a new
    /// incarnation before it decides anything.
    pub(super) async fn outgrow(&self, seen: v1::RaiseIncarnation) {
        let is_news =
            |state: &State| state.is_older_than(&seen) || seen.seen_id > 0 && !state.has_had_stores();
        if !is_news(&self.0.meta.state()) {
            return;
        }
        // Metadata itself compares: our mirror may only be late.
        if let Err(error) = self.0.meta.propose(0, Op::RaiseIncarnation(seen)).await {
            tracing::warn!(%error, ?seen, "metadata is older than a revision that a store has already seen");
        }
    }
}

/// True when two names are of one port.
async fn is_same_place(one: &str, other: &str) -> bool {
    let (one, other) = tokio::join!(resolved(one), resolved(other));
    one.iter().any(|address| other.contains(address))
}

async fn resolved(name: &str) -> Vec<SocketAddr> {
    const WITHIN: Duration = Duration::from_millis(300);
    match tokio::time::timeout(WITHIN, tokio::net::lookup_host(name)).await {
        Ok(Ok(found)) => found.collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// May the copies on this store be given up?
pub(super) fn replacing(state: &State, store_id: u64) -> Question {
    let lease = state.disruption_leases().find(|l| l.stores.contains(&store_id));
    let step = lease.map_or(Step::Acquire, |l| Step::Stop { lease_id: l.lease_id });
    Question { kind: DisruptionKind::Replace, stores: BTreeSet::from([store_id]), step }
}

/// The newest authority and the highest id that a store knows of.
pub(super) fn seen_by(request: &v1::HeartbeatRequest) -> v1::RaiseIncarnation {
    let shards = request.replicas.iter().filter_map(|r| Some((r.replica_id, r.shard.as_ref()?)));
    let ids = shards.flat_map(|(replica_id, shard)| {
        let members = shard.replicas.iter().flat_map(|r| [r.replica_id, r.store_id]);
        members.chain([replica_id, shard.shard_id, shard.table_id])
    });
    v1::RaiseIncarnation {
        seen_incarnation: request.seen_incarnation,
        seen_control_lease: request.seen_control_lease,
        seen_id: ids.max().unwrap_or(0).max(request.store_id).max(request.left_out_id_max),
        seen_revision: request.replicas.iter().map(|report| report.options_revision).max().unwrap_or(0),
    }
}
