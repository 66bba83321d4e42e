//! Gathers the answers to the gets that one caller sends to a store in one request.
//!
//! The request has one waiter and one deadline, however many gets it holds. The store may still answer each get by itself, so the
//! answers are kept here until the last one has arrived. If the request times out, the caller gets those that have arrived.
//!
//! The id of every request is a multiple of [`ID_STEP`]. The ids of its gets follow it, so an answer's id names its request.

use super::{Answer, Sent, lost};
use crate::login::Issued;
use crate::retry::Trouble;
use parking_lot::Mutex;
use std::sync::Arc;
use undb_proto::GET_BATCH_LEN_MAX;
use undb_proto::v1::{self, kv_response};
use undb_runtime::Waiters;

pub(super) const ID_STEP: u64 = 2 * GET_BATCH_LEN_MAX as u64;

/// The record of one get, or the reason why its attempt has failed.
pub(crate) type GetAnswer = Result<Option<v1::Record>, Box<Trouble>>;

#[derive(Debug)]
struct Gathered {
    answers: Vec<Option<GetAnswer>>,
    missing: usize,
}

/// The calls that wait for answers on one connection.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub waiters: Waiters<Answer>,
    /// By request id. Only the lock of `waiters` is taken under this one.
    gathered: Mutex<foldhash::HashMap<u64, Gathered>>,
}

impl Pending {
    /// Gives ids to the gets of the request with this id, and prepares for their answers.
    pub fn expect(&self, id: u64, gets: &mut [v1::BatchedGet]) {
        gets.iter_mut().zip(id + 1..).for_each(|(get, id)| get.id = id);
        self.gathered.lock().insert(id, Gathered { answers: vec![None; gets.len()], missing: gets.len() });
    }

    /// Ends the gathering for a request, and returns the answers that have arrived.
    pub fn take(&self, id: u64) -> Vec<Option<GetAnswer>> {
        self.gathered.lock().remove(&id).map(|gathered| gathered.answers).unwrap_or_default()
    }

    /// Hands a store's response to the calls that wait for it.
    pub fn deliver(&self, response: v1::KvResponse) {
        let id = response.id;
        let answer = match response.result {
            Some(kv_response::Result::Get(shared)) if !shared.batch_ids.is_empty() => {
                let mut gathered = self.gathered.lock();
                for (id, found) in shared.batch_ids.into_iter().zip(shared.records) {
                    if id.is_multiple_of(ID_STEP) {
                        let get = v1::GetResponse { records: vec![found], ..Default::default() };
                        self.waiters.answer(id, Ok(kv_response::Result::Get(get)));
                    } else {
                        self.gather(&mut gathered, id, Ok(found.record));
                    }
                }
                return;
            }
            Some(result) if id.is_multiple_of(ID_STEP) => return self.waiters.answer(id, Ok(result)),
            // This build does not know the kind of the answer, so the caller learns that there is none.
            None if id.is_multiple_of(ID_STEP) => return drop(self.waiters.forget(id)),
            Some(kv_response::Result::Get(mut get)) if get.records.len() == 1 => {
                Ok(get.records.remove(0).record)
            }
            Some(kv_response::Result::Error(error)) => Err(Trouble::Wire(error)),
            _ => Err(lost("the store sent a response of an unexpected type")),
        };
        self.gather(&mut self.gathered.lock(), id, answer.map_err(Box::new));
    }

    fn gather(&self, requests: &mut foldhash::HashMap<u64, Gathered>, id: u64, answer: GetAnswer) {
        let (request, position) = (id - id % ID_STEP, (id % ID_STEP - 1) as usize);
        let Some(Gathered { answers, missing }) = requests.get_mut(&request) else { return };
        let Some(place @ None) = answers.get_mut(position) else { return };
        (*place, *missing) = (Some(answer), *missing - 1);
        if *missing == 0 {
            // The empty response only wakes the caller, which then takes the answers.
            self.waiters.answer(request, Ok(kv_response::Result::Get(v1::GetResponse::default())));
        }
    }
}

/// A request with several gets that is queued or sent. Dropping it withdraws the request, if it has not left yet.
pub(crate) struct SentGets(pub(super) Sent);

impl SentGets {
    /// Waits until all gets are answered, or the request fails. Returns how the request has ended, and each get's answer if
    /// there is one.
    pub async fn answers(mut self, issued: Option<&Arc<Issued>>) -> (Answer, Vec<Option<GetAnswer>>) {
        let end = self.0.answer(issued).await;
        let answers = self.0.connection.pending.take(self.0.id);
        for trouble in answers.iter().flatten().filter_map(|answer| answer.as_ref().err()) {
            if let Trouble::Wire(error) = &**trouble {
                self.0.connection.note_refusal(error, issued);
            }
        }
        (end, answers)
    }
}

impl Drop for SentGets {
    fn drop(&mut self) {
        self.0.connection.pending.take(self.0.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(version: u64) -> v1::MaybeRecord {
        v1::MaybeRecord { record: Some(v1::Record { version, ..Default::default() }) }
    }

    fn response(id: u64, result: kv_response::Result) -> v1::KvResponse {
        v1::KvResponse { id, result: Some(result), ..Default::default() }
    }

    fn shared(ids: &[u64]) -> v1::KvResponse {
        let records = ids.iter().copied().map(found).collect();
        let get = v1::GetResponse { records, batch_ids: ids.to_vec(), checks: Vec::new() };
        response(0, kv_response::Result::Get(get))
    }

    fn summary(answers: Vec<Option<GetAnswer>>) -> Vec<String> {
        let text = |answer: Option<GetAnswer>| match answer {
            Some(Ok(Some(v1::Record { version, .. }))) => version.to_string(),
            Some(Ok(None)) => "absent".into(),
            Some(Err(trouble)) => trouble.label().into(),
            None => "missing".into(),
        };
        answers.into_iter().map(text).collect()
    }

    #[test]
    fn a_caller_is_woken_by_the_last_answer_in_whatever_form_and_order_they_arrive() {
        let (pending, mut gets) = (Pending::default(), vec![v1::BatchedGet::default(); 4]);
        let [mut several, mut single] = [64, 128].map(|id| pending.waiters.wait(id).expect("open"));
        pending.expect(64, &mut gets);
        assert_eq!(gets.iter().map(|get| get.id).collect::<Vec<_>>(), [65, 66, 67, 68]);

        // Repeated answers and unknown ids do not count.
        pending.deliver(shared(&[68, 128, 65, 65, 69, 193]));
        let Ok(Ok(kv_response::Result::Get(get))) = single.try_recv() else { panic!("it was answered") };
        assert_eq!(get.records, [found(128)]);
        let refusal = undb_proto::wire_error(v1::ErrorCode::NotLeader, "");
        pending.deliver(response(67, kv_response::Result::Error(refusal)));
        assert!(several.try_recv().is_err());

        let absent = v1::GetResponse { records: vec![v1::MaybeRecord::default()], ..Default::default() };
        pending.deliver(response(66, kv_response::Result::Get(absent)));
        assert!(several.try_recv().is_ok_and(|end| end.is_ok()));
        assert_eq!(summary(pending.take(64)), ["65", "absent", "NOT_LEADER", "68"]);
    }

    #[test]
    fn a_get_without_an_answer_does_not_cost_the_others_theirs() {
        let pending = Pending::default();
        pending.expect(64, &mut vec![v1::BatchedGet::default(); 2]);
        pending.deliver(shared(&[66]));
        assert_eq!(summary(pending.take(64)), ["missing", "66"]);
        pending.deliver(shared(&[65]));
        assert!(pending.gathered.lock().is_empty());
    }
}
