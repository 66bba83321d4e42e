//! Makes a commit pay its rate quotas in all its shards or in none, before it takes any lock.
//!
//! Normally each Prepare pays for itself. In a table that is at its quota, most attempts would then be refused by one shard after the
//! others have done their work. So once a table has refused a commit, this store's commits in that table pay in advance. That takes
//! one more round trip, and no log entry. Work that has been done is never refunded, and a lost refund only costs its tokens.

use super::Answer;
use super::home::CommitScheduler;
use super::route::Origin;
use super::step::TransactionParticipant;
use crate::protocol::route::Route;
use crate::replica::Open;
use crate::replica::router::Target;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::step_request::Payment;
use undb_proto::v1::{self, ErrorCode};

/// What a commit owes one shard. All parts of the shard pay together, or the debt of the first would always refuse the second.
struct Bill {
    /// The number of the shard's first part.
    part: u32,
    route: Route,
    step: v1::StepRequest,
}

fn bills(parts: &[v1::TransactionPart]) -> Vec<Bill> {
    let mut bills = BTreeMap::new();
    for (number, part) in (0..).zip(parts) {
        let route = Route::of(part);
        let Bill { step, .. } =
            bills.entry((route.address.table_id, route.address.shard_id)).or_insert_with(|| {
                let (parts, payment) = (vec![v1::TransactionPart::default()], Payment::Pay.into());
                Bill { part: number, route, step: v1::StepRequest { parts, payment, ..Default::default() } }
            });
        step.parts[0].checks.extend_from_slice(&part.checks);
        for mutation in &part.mutations {
            let mut mutation = v1::Mutation { condition: None, ..mutation.clone() };
            if let Some(v1::mutation::Op::Put(put)) = &mut mutation.op {
                step.omitted_bytes += std::mem::take(&mut put.value).len() as u64;
            }
            step.parts[0].mutations.push(mutation);
        }
    }
    bills.into_values().collect()
}

impl CommitScheduler {
    /// Pays for all parts of a commit. Otherwise it returns the number of a part that was refused, and the reason.
    pub(super) async fn pay_in_advance(
        self: &Arc<Self>,
        parts: &[v1::TransactionPart],
        origin: &Origin<'_>,
    ) -> Result<(), (u32, v1::Error)> {
        let bills = bills(parts);
        let answers =
            join_all(bills.iter().map(|bill| self.steps.send_step(&bill.route, &bill.step, Some(origin))))
                .await;
        let (mut paid, mut refusals) = (Vec::new(), Vec::new());
        for (bill, answer) in bills.into_iter().zip(answers) {
            match answer.map_err(|undelivered| undelivered.error) {
                Ok(_) => paid.push(bill),
                Err(error) => {
                    self.throttled.note(bill.route.address.table_id, &error);
                    refusals.push((bill.part, error));
                }
            }
        }
        let severity =
            |(_, error): &(u32, v1::Error)| (error.code() != ErrorCode::QuotaExceeded, error.retry_after_ms);
        let Some(refusal) = refusals.into_iter().max_by_key(severity) else { return Ok(()) };
        paid.iter_mut().for_each(|bill| bill.step.set_payment(Payment::Refund));
        // A refund is sent even after the deadline, but its answer is then not awaited.
        join_all(paid.iter().map(|bill| self.steps.send_step(&bill.route, &bill.step, Some(origin)))).await;
        Err(refusal)
    }
}

impl TransactionParticipant {
    /// Serves a payment or its refund at a shard's leader.
    pub(super) fn serve_payment(&self, target: &Target, open: &Open, step: v1::StepRequest) -> Answer {
        let (payment, op) = (step.payment(), Op::Step(step));
        let mut tally = self.load.tally(&target.replica, open, &op);
        if payment == Payment::Refund {
            tally.refund(&op);
            return Ok(());
        }
        // An admitted part counts as load when it runs.
        let admitted = tally.admit(open, &op);
        admitted.inspect_err(|error| tally.answered(&v1::kv_response::Result::Error(error.clone())))
    }
}
