//! What a person or the operator wants of a store: nothing new, nothing at all, or never again.
//!
//! Each action is idempotent and answers with what is left on the store, so that asking again is how to
//! follow it. The plan does the work; nothing here waits for it.

use super::describe::{short_words, store_counts};
use super::gate::blocking_shard;
use super::registration::replacing;
use super::shared::{Control, no_store};
use super::usage::system::is_system;
use undb_meta::destruction::StoreHolds;
use undb_meta::gate::{Decision, Denial};
use undb_meta::plan::plan_and_waits;
use undb_proto::v1::{self, ErrorCode, StoreAction, StoreState, meta_command::Op};
use undb_proto::wire_error;
use undb_types::counted;

type Answer = Result<v1::SetStoreResponse, v1::Error>;

/// How often a write is made again while metadata changes under it.
const ATTEMPTS_MAX: usize = 8;

impl Control {
    /// Cordons, uncordons, drains or removes.
    pub(super) async fn change_store(&self, request: v1::SetStoreRequest) -> Answer {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let id = request.store_id;
        if request.lost && request.action() != StoreAction::StoreRemove {
            return Err(wire_error(ErrorCode::InvalidArgument, "`lost` applies only to removing a store"));
        }
        for _ in 0..ATTEMPTS_MAX {
            let state = self.0.meta.state();
            if request.action() != StoreAction::StoreRemove {
                crate::error::require_serving(&state)?;
            }
            let Some(known) = state.store(id) else { return Err(no_store(id)) };
            let wanted = match request.action() {
                StoreAction::Unspecified => {
                    let message =
                        "this version does not support the action; use cordon, uncordon, drain or remove";
                    return Err(wire_error(ErrorCode::NotSupported, message));
                }
                StoreAction::StoreRemove => StoreState::StoreRemoved,
                _ if known.state() == StoreState::StoreRemoved => {
                    let message = format!(
                        "store {id} was permanently removed; start a new store with an empty directory"
                    );
                    return Err(wire_error(ErrorCode::Fenced, message));
                }
                // Draining is more: it gets nothing new either.
                StoreAction::StoreCordon if known.state() == StoreState::StoreDraining => known.state(),
                StoreAction::StoreCordon => StoreState::StoreCordoned,
                StoreAction::StoreUncordon => StoreState::StoreUp,
                StoreAction::StoreDrain => StoreState::StoreDraining,
            };
            let before = known.state();
            if before == wanted {
                return Ok(self.answer(id, request.action(), before));
            }
            let mut op = v1::SetStoreState {
                store_id: id,
                state: wanted as i32,
                expected_revision: known.revision,
                ..Default::default()
            };
            if wanted == StoreState::StoreRemoved {
                match self.may_remove(epoch, &state, id, request.lost).await? {
                    Ok(decision) => op.lost = decision,
                    Err(denial) => return Ok(self.refused(id, denial)),
                }
            }
            match self.0.meta.propose(epoch, Op::SetStoreState(op)).await {
                Ok(_) => {
                    tracing::info!(store = id, ?before, ?wanted, "store changed by request");
                    self.0.reports.stirred.notify_one();
                    return Ok(self.answer(id, request.action(), before));
                }
                Err(error) if error.code() == ErrorCode::Conflict => {
                    if self.0.meta.state().revision() == state.revision() {
                        return Err(error.into());
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(wire_error(
            ErrorCode::Unavailable,
            "metadata kept changing while the request was evaluated; try again",
        ))
    }

    /// A store that says that it is empty may go. One that is lost with its replicas may, when the gate bears it.
    async fn may_remove(
        &self,
        epoch: u64,
        state: &undb_meta::State,
        id: u64,
        lost: bool,
    ) -> Result<Result<Option<v1::GateDecision>, Denial>, v1::Error> {
        let (holds, fresh, silent_ms) = self.view(state, |view| {
            (StoreHolds::of(state, id, view.held(id)), view.is_fresh(id), view.silent_ms(id))
        });
        let Some(refusal) = holds.refusal(id) else { return Ok(Ok(None)) };
        if !lost {
            return Err(wire_error(ErrorCode::Conflict, refusal));
        }
        if fresh {
            let message = format!(
                "store {id} sent a heartbeat {silent_ms} ms ago, so it is not lost; drain it, or stop its \
                 process first"
            );
            return Err(wire_error(ErrorCode::Conflict, message));
        }
        // The gate judges what metadata lists, and nobody knows where the keys of a hole are.
        if let Some(v1::TableRecord { name, .. }) = state.table_with_hole() {
            let message = format!(
                "cannot remove store {id}: it may have the keys that table {name} is missing, and they \
                 could not be recovered afterwards. If they are lost, first run `undb meta recover --config \
                 FILE --accept-data-loss {name}`"
            );
            return Err(wire_error(ErrorCode::Conflict, message));
        }
        if !state.is_serving() {
            return self
                .view(state, |view| super::level::judge_loss(view, id))
                .map(|granted| Ok(Some(granted)));
        }
        // A person says that it does not run. The gate believes that only of a store that is also silent.
        let asked = self.ask(epoch, replacing(state, id), &[id]).await;
        // IMPORTANT: by metadata as it is now. Asking takes time, and a change meanwhile can undo a decision.
        Ok(match self.judge(&self.0.meta.state(), &asked) {
            Decision::Granted(decision) => Ok(Some(decision)),
            Decision::Denied(denial) => Err(denial),
        })
    }

    /// The gate refuses: an answer, not an error, with the shards that would not bear it.
    fn refused(&self, id: u64, denial: Denial) -> v1::SetStoreResponse {
        self.note_denial(undb_meta::plan::Subject::Store(id), &denial);
        let message = match denial.refusal.is_empty() {
            false => format!("cannot remove store {id}: {}", denial.refusal),
            true => format!(
                "cannot remove store {id}: {} would be left with too few replicas; bring their \
                 other replicas back first, or see `undb help recover` if those are lost too",
                counted(denial.blocking_count, "shard")
            ),
        };
        let blocking = denial.blocking.into_iter().map(blocking_shard).collect();
        v1::SetStoreResponse { message, blocking, ..self.counted(id) }
    }

    fn counted(&self, id: u64) -> v1::SetStoreResponse {
        let state = self.0.meta.state();
        let (replicas, leaders) = self.view(&state, |view| store_counts(view, id));
        let small = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
        v1::SetStoreResponse {
            store: state.store(id).cloned(),
            leaders_left: small(leaders),
            replicas_left: small(replicas),
            ..Default::default()
        }
    }

    fn answer(&self, id: u64, action: StoreAction, before: StoreState) -> v1::SetStoreResponse {
        let answer = self.counted(id);
        let (replicas, leaders) = (answer.replicas_left, answer.leaders_left);
        let blocked = match action {
            StoreAction::StoreDrain if replicas > 0 => self.short_of(id).unwrap_or_default(),
            _ => String::new(),
        };
        let message = match action {
            StoreAction::StoreCordon if before == StoreState::StoreDraining => {
                format!("store {id} is being drained, so it already gets no new replicas")
            }
            StoreAction::StoreCordon => {
                format!(
                    "store {id} is cordoned: it keeps its {} and gets no new replicas",
                    counted(replicas, "replica")
                )
            }
            StoreAction::StoreUncordon if before == StoreState::StoreDraining => {
                format!(
                    "the drain of store {id} is cancelled; it keeps the {} that it has",
                    counted(replicas, "replica")
                )
            }
            StoreAction::StoreUncordon => format!("store {id} takes replicas and leaders"),
            StoreAction::StoreDrain if replicas == 0 => {
                format!(
                    "store {id} is drained: it holds nothing; `undb remove store {id}` removes it \
                     permanently"
                )
            }
            StoreAction::StoreDrain => {
                let why = if blocked.is_empty() { String::new() } else { format!("; {blocked}") };
                format!(
                    "store {id} is being drained: {} and {} are still to move{why}",
                    counted(replicas, "replica"),
                    counted(leaders, "leader")
                )
            }
            StoreAction::StoreRemove | StoreAction::Unspecified => {
                format!(
                    "store {id} is permanently removed; delete its directory before you start the process \
                     again"
                )
            }
        };
        v1::SetStoreResponse { message, blocked, ..answer }
    }

    /// Why its replicas find no other store, if so.
    fn short_of(&self, id: u64) -> Option<String> {
        let state = self.0.meta.state();
        let plan =
            self.view(&state, |view| plan_and_waits(&state, view.observations, view.settings, view.now));
        let holds = |table_id: &u64| {
            let on =
                |s: &&v1::ShardRecord| s.shard.iter().flat_map(|s| &s.replicas).any(|r| r.store_id == id);
            state.table_shards(*table_id).iter().any(on)
        };
        // A system table is about to give way.
        let is_of_user = |table_id: &u64| !state.table(*table_id).is_some_and(is_system);
        let (_, condition) =
            plan.short.iter().find(|(table_id, _)| is_of_user(table_id) && holds(table_id))?;
        Some(short_words(condition))
    }
}
