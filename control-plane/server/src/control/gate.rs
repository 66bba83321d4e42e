//! The availability gate, asked: leases that let stores be down are acquired, kept, moved on, released.
//!
//! ```text
//! question --> ask the stores --> decide(mirror at R, their answers) --granted--> propose --CONFLICT--> decide again
//!                                                                   '--denied--> which shards block, and why
//! ```
//! Stores are asked once for a question (`gate_ask`); the gate itself refuses answers that have become old. A denial
//! is an answer, not an error. Nothing here waits for a drain: who wants SAFE_TO_STOP asks until it is so.

use super::shared::Control;
use std::collections::BTreeSet;
use undb_meta::destruction::StoreHolds;
use undb_meta::gate::{self, Decision, Denial, Inquiry, Question, Step};
use undb_meta::plan::Subject;
use undb_meta::{DECISION_MS_MAX, State};
use undb_proto::v1::{self, DisruptionPhase as Phase, ErrorCode, meta_command::Op};
use undb_proto::wire_error;

type Answer = Result<v1::DisruptionResponse, v1::Error>;

/// Decisions for one question, while metadata changes under them.
const ATTEMPTS_MAX: usize = 8;

/// An error is a part of the answer.
pub(super) fn answer(answer: Answer) -> v1::DisruptionResponse {
    answer.unwrap_or_else(|error| v1::DisruptionResponse { error: Some(error), ..Default::default() })
}

/// A question, and what stores have answered for it.
pub(super) struct Asked {
    question: Question,
    inquiry: Inquiry,
}

impl Control {
    /// A lease, or who blocks it.
    pub(super) async fn acquire(&self, request: v1::AcquireDisruptionRequest) -> Answer {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let stores: BTreeSet<u64> = request.stores.iter().copied().collect();
        let question = Question { kind: request.kind(), stores, step: Step::Acquire };
        let step = if request.dry_run { "dry_run" } else { "acquire" };
        // A holder that lost the answer asks again. The gate would refuse it because of its own lease.
        let held = |question: &Question| held_by(&self.0.meta.state(), &request.holder, question).cloned();
        if let Some(lease) = held(&question) {
            return Ok(self.respond(true, &self.unasked(question), Some(lease)));
        }
        let subject = Subject::Store(request.stores.first().copied().unwrap_or(0));
        let frozen = |state: &State| {
            let reject = state.check_disruption(&request).err()?;
            Some(Denial { refusal: self.held(subject, reject).message, ..Denial::default() })
        };
        if let Some(denial) = frozen(&self.0.meta.state()) {
            return Ok(self.denied(denial, &self.unasked(question), None));
        }
        let asked = self.ask(epoch, question, &request.stopped_stores).await;
        for _ in 0..ATTEMPTS_MAX {
            // IMPORTANT: both by one state. Metadata refuses a decision that is older than a person's freeze.
            let decision = {
                let state = self.0.meta.state();
                frozen(&state).map_or_else(|| self.judge(&state, &asked), Decision::Denied)
            };
            // After the decision, so that the lease is found if it was the reason of a denial.
            if let Some(lease) = held(&asked.question) {
                return Ok(self.respond(true, &asked, Some(lease)));
            }
            count(request.kind(), step, &decision);
            if let (Decision::Denied(denial), false) = (&decision, request.dry_run) {
                self.note_denial(subject, denial);
            }
            let decision = match decision {
                Decision::Denied(denial) => return Ok(self.denied(denial, &asked, None)),
                Decision::Granted(_) if request.dry_run => return Ok(self.respond(true, &asked, None)),
                Decision::Granted(decision) => decision,
            };
            let op = Op::AcquireDisruption(v1::AcquireDisruption {
                kind: request.kind,
                stores: asked.question.stores.iter().copied().collect(),
                holder: request.holder.clone(),
                ttl_ms: request.ttl_ms,
                max_duration_ms: request.max_duration_ms,
                decision: Some(decision),
            });
            if let Some(result) = self.propose_decided(epoch, decision.revision, op).await? {
                self.0.reports.stirred.notify_one();
                return Ok(self.respond(true, &asked, result.disruption_lease));
            }
        }
        Err(unsettled())
    }

    /// Looks at a lease, keeps it alive, moves it on.
    pub(super) async fn keep(&self, request: v1::DisruptionStatusRequest) -> Answer {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let wanted = request.wanted();
        if request.ttl_ms == 0 && wanted == Phase::Unspecified {
            let lease = lease_of(&self.0.meta.state(), request.lease_id)?.clone();
            return Ok(self.look(epoch, lease).await);
        }
        let lease = held_lease(&self.0.meta.state(), request.lease_id, request.token)?.clone();
        if wanted == Phase::SafeToStop && lease.phase() != Phase::Stopped {
            let asked = self.ask(epoch, Question::stop(&lease), &request.stopped_stores).await;
            return self.make_safe(epoch, &request, &asked).await;
        }
        let op = renew(&request, wanted, None);
        let result = self.0.meta.propose(epoch, op).await.map_err(v1::Error::from)?;
        self.0.reports.stirred.notify_one();
        let lease = result.disruption_lease.unwrap_or_default();
        let done = wanted == Phase::Unspecified || lease.phase() == wanted;
        Ok(self.respond(done, &self.unasked(Question::stop(&lease)), Some(lease)))
    }

    /// SAFE_TO_STOP, as soon as the gate allows. A lease that has it already is judged again: the holder
    /// asks because it has not stopped anything yet.
    async fn make_safe(&self, epoch: u64, request: &v1::DisruptionStatusRequest, asked: &Asked) -> Answer {
        for _ in 0..ATTEMPTS_MAX {
            let state = self.0.meta.state();
            let mut lease = held_lease(&state, request.lease_id, request.token)?.clone();
            let (decision, revision) = (self.judge(&state, asked), state.revision());
            drop(state);
            count(lease.kind(), "stop", &decision);
            let (granted, denial) = match decision {
                Decision::Granted(decision) => (Some(decision), None),
                Decision::Denied(denial) => (None, Some(denial)),
            };
            let moves = granted.is_some() && lease.phase() != Phase::SafeToStop;
            // After a denial, because asking keeps the lease alive, and a drain may take longer than its ttl. IMPORTANT: with
            // a yes always. A process that was paused with its machine takes what it heard before for new, and may have lost
            // the control lease since: only metadata can tell.
            if granted.is_some() || request.ttl_ms > 0 {
                let phase = if moves { Phase::SafeToStop } else { Phase::Unspecified };
                let op = renew(request, phase, granted);
                let Some(result) = self.propose_decided(epoch, revision, op).await? else { continue };
                lease = result.disruption_lease.unwrap_or_default();
            }
            if let Some(denial) = denial {
                return Ok(self.denied(denial, asked, Some(lease)));
            }
            let decided_ms = granted.map_or(0, |decision| decision.at_ms);
            if self.now().wall_ms.saturating_sub(decided_ms) > DECISION_MS_MAX {
                return Err(unsettled());
            }
            // Its holder has begun to give it back meanwhile.
            if lease.phase() != Phase::SafeToStop {
                continue;
            }
            if lease.expires_at_ms <= self.now().wall_ms {
                let refusal = format!(
                    "disruption lease {} has expired; stop the disruption, wait for its stores to catch \
                     up, and release the lease",
                    lease.lease_id
                );
                let denial = Denial { refusal, ..Denial::default() };
                return Ok(self.denied(denial, asked, Some(lease)));
            }
            return Ok(self.respond(true, asked, Some(lease)));
        }
        Err(unsettled())
    }

    /// What a lease is and what it waits for.
    async fn look(&self, epoch: u64, lease: v1::DisruptionLease) -> v1::DisruptionResponse {
        let question = Question::stop(&lease);
        if !matches!(lease.phase(), Phase::Draining | Phase::CatchingUp) {
            return self.respond(true, &self.unasked(question), Some(lease));
        }
        let asked = self.ask(epoch, question, &[]).await;
        let waits_for = match lease.phase() {
            Phase::Draining => self.judge(&self.0.meta.state(), &asked),
            _ => self.judge_back(&self.0.meta.state(), &asked, &lease),
        };
        let denial = match waits_for {
            Decision::Granted(_) => Denial::default(),
            Decision::Denied(denial) => denial,
        };
        v1::DisruptionResponse { done: true, ..self.denied(denial, &asked, Some(lease)) }
    }

    /// Cancels a drain, or ends a lease whose stores are proven up. Of several, those that are leave it.
    pub(super) async fn release(&self, request: v1::ReleaseDisruptionRequest) -> Answer {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let v1::ReleaseDisruptionRequest { lease_id, token } = request;
        let held = |state: &State| {
            state.disruption_lease(lease_id).map(|_| held_lease(state, lease_id, token).cloned())
        };
        let gone = || Ok(v1::DisruptionResponse { done: true, ..Default::default() });
        let Some(lease) = held(&self.0.meta.state()).transpose()? else { return gone() };
        // In the other phases metadata knows by itself whether the lease may end.
        let asked = match lease.phase() {
            Phase::CatchingUp => self.ask(epoch, Question::stop(&lease), &[]).await,
            _ => self.unasked(Question::stop(&lease)),
        };
        for _ in 0..ATTEMPTS_MAX {
            let state = self.0.meta.state();
            let Some(lease) = held(&state).transpose()? else { return gone() };
            let mut op = v1::ReleaseDisruption { lease_id, token, ..Default::default() };
            let mut others = None;
            if lease.phase() == Phase::CatchingUp {
                let decision = self.judge_back(&state, &asked, &lease);
                count(lease.kind(), "release", &decision);
                match decision {
                    Decision::Denied(denial) => {
                        let seen = asked.inquiry.observations();
                        let back = gate::some_proven_up(&state, seen, &self.0.gate, self.now(), &lease);
                        let Some((back, decision)) = back else {
                            return Ok(self.denied(denial, &asked, Some(lease)));
                        };
                        (op.proven_up, op.decision, others) = (back, Some(decision), Some(denial));
                    }
                    Decision::Granted(decision) => {
                        (op.proven_up, op.decision) = (lease.stores, Some(decision))
                    }
                }
            }
            let revision = state.revision();
            drop(state);
            if let Some(result) = self.propose_decided(epoch, revision, Op::ReleaseDisruption(op)).await? {
                self.0.reports.stirred.notify_one();
                return Ok(match others.zip(result.disruption_lease) {
                    Some((denial, lease)) => self.denied(denial, &asked, Some(lease)),
                    None => self.respond(true, &asked, None),
                });
            }
        }
        Err(unsettled())
    }

    /// Every lease there is, expired ones too: their stores count as down.
    pub(super) fn disruptions(&self) -> v1::ListDisruptionsResponse {
        if let Err((error, _)) = self.owned() {
            return v1::ListDisruptionsResponse { error: Some(error), ..Default::default() };
        }
        let leases = self.0.meta.state().disruption_leases().cloned().collect();
        v1::ListDisruptionsResponse { leases, error: None, now_ms: self.now().wall_ms }
    }

    /// Collects the evidence. `stopped`: of the stores asked for, those that the caller sees not running.
    pub(super) async fn ask(&self, epoch: u64, question: Question, stopped: &[u64]) -> Asked {
        if self.0.tuning.unsafe_gate_off {
            return self.unasked(question);
        }
        Asked { inquiry: self.inquire(epoch, &question, stopped).await, question }
    }

    fn unasked(&self, question: Question) -> Asked {
        Asked { inquiry: Inquiry::new(&question, self.monotonic_ms()), question }
    }

    /// May these stores be disrupted?
    pub(super) fn judge(&self, state: &State, asked: &Asked) -> Decision {
        if self.0.tuning.unsafe_gate_off {
            return Decision::Granted(gate::granted(state, self.now()));
        }
        gate::decide(state, asked.inquiry.observations(), &self.0.gate, self.now(), &asked.question)
    }

    fn judge_back(&self, state: &State, asked: &Asked, lease: &v1::DisruptionLease) -> Decision {
        if self.0.tuning.unsafe_gate_off {
            return Decision::Granted(gate::granted(state, self.now()));
        }
        gate::proven_up(state, asked.inquiry.observations(), &self.0.gate, self.now(), lease)
    }

    /// None: metadata has changed since the decision, so decide again.
    async fn propose_decided(
        &self,
        epoch: u64,
        revision: u64,
        op: Op,
    ) -> Result<Option<v1::MetaResult>, v1::Error> {
        match self.0.meta.propose(epoch, op).await {
            Ok(result) => Ok(Some(result)),
            Err(error)
                if error.code() == ErrorCode::Conflict && self.0.meta.state().revision() != revision =>
            {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn respond(
        &self,
        done: bool,
        asked: &Asked,
        lease: Option<v1::DisruptionLease>,
    ) -> v1::DisruptionResponse {
        let state = self.0.meta.state();
        let replicas = |id: &u64| {
            let reported = asked.inquiry.observations().store(*id).map(|seen| seen.held.clone());
            match StoreHolds::of(&state, *id, reported) {
                StoreHolds::Replicas(count) => count,
                StoreHolds::Nothing | StoreHolds::Unknown => 0,
            }
        };
        let small = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        v1::DisruptionResponse {
            done,
            lease,
            leaders_left: small(asked.inquiry.leaders_left()),
            replicas_left: small(asked.question.stores.iter().map(replicas).sum()),
            ..Default::default()
        }
    }

    fn denied(
        &self,
        mut denial: Denial,
        asked: &Asked,
        lease: Option<v1::DisruptionLease>,
    ) -> v1::DisruptionResponse {
        let now_ms = self.now().wall_ms;
        self.0.blocked_since.lock().date(&mut denial.blocking, now_ms);
        v1::DisruptionResponse {
            refusal: denial.refusal,
            blocking_count: u32::try_from(denial.blocking_count).unwrap_or(u32::MAX),
            blocking: denial.blocking.into_iter().map(blocking_shard).collect(),
            ..self.respond(false, asked, lease)
        }
    }
}

fn held_by<'a>(state: &'a State, holder: &str, question: &Question) -> Option<&'a v1::DisruptionLease> {
    state.disruption_leases().find(|l| {
        l.holder == holder && l.kind() == question.kind && l.stores.iter().eq(question.stores.iter())
    })
}

fn lease_of(state: &State, lease_id: u64) -> Result<&v1::DisruptionLease, v1::Error> {
    let missing = || wire_error(ErrorCode::NotFound, format!("there is no disruption lease {lease_id}"));
    state.disruption_lease(lease_id).ok_or_else(missing)
}

fn held_lease(state: &State, lease_id: u64, token: u64) -> Result<&v1::DisruptionLease, v1::Error> {
    let lease = lease_of(state, lease_id)?;
    if lease.token != token {
        let message = format!("token {token} does not match disruption lease {lease_id}");
        return Err(wire_error(ErrorCode::Fenced, message));
    }
    Ok(lease)
}

fn renew(request: &v1::DisruptionStatusRequest, phase: Phase, decision: Option<v1::GateDecision>) -> Op {
    Op::RenewDisruption(v1::RenewDisruption {
        lease_id: request.lease_id,
        token: request.token,
        ttl_ms: request.ttl_ms,
        phase: phase as i32,
        decision,
    })
}

fn unsettled() -> v1::Error {
    let message = "metadata kept changing while the request was evaluated; try again";
    v1::Error { retry_after_ms: 200, ..wire_error(ErrorCode::Unavailable, message) }
}

/// A shard that blocks, for the wire.
pub(super) fn blocking_shard(blocking: gate::Blocking) -> v1::BlockingShard {
    v1::BlockingShard {
        shard_id: blocking.shard_id,
        table: blocking.table,
        range: Some(blocking.range),
        reason: blocking.reason.word().into(),
        message: blocking.reason.to_string(),
        since_ms: blocking.since_ms.unwrap_or(0),
    }
}

fn count(kind: v1::DisruptionKind, step: &'static str, decision: &Decision) {
    let kind = match kind {
        v1::DisruptionKind::Unspecified => "unspecified",
        v1::DisruptionKind::Restart => "restart",
        v1::DisruptionKind::Remove => "remove",
        v1::DisruptionKind::Replace => "replace",
    };
    let (decision, reason) = match decision {
        Decision::Granted(_) => ("granted", ""),
        Decision::Denied(denial) => {
            ("denied", denial.blocking.first().map_or("Refused", |b| b.reason.word()))
        }
    };
    metrics::counter!(
        "undb_control_gate_decisions_total",
        "kind" => kind, "step" => step, "decision" => decision, "reason" => reason
    )
    .increment(1);
}
