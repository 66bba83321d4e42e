//! Checks and commits of the scripted cluster. All shards share one map, so a commit is one step.

use super::World;
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap, VecDeque};
use undb_proto::v1::{self, ErrorCode, commit_response::Outcome, kv_response, validate_response::Verdict};
use undb_proto::wire_error;
use undb_types::KeyRange;

#[derive(Default)]
pub struct Transactions {
    /// Leaders cannot tell whether a record has come and gone.
    pub is_unsure: bool,
    /// For each of the next commits, the error of its last part, if any. The home then does not look up the id.
    pub part_errors: VecDeque<Option<v1::Error>>,
    /// Every attempt that has reached the home.
    pub attempts: Vec<(v1::RequestId, v1::CommitRequest)>,
    pub validations: u64,
    decided: HashMap<(u64, u64), v1::CommitResponse>,
}

fn with_outcome(outcome: Outcome) -> v1::CommitResponse {
    v1::CommitResponse { outcome: outcome.into(), ..Default::default() }
}

impl World {
    pub(super) fn check_of_key(&self, key: &Bytes) -> v1::Check {
        let position = self.records.get(key).map_or(0, |record| record.version);
        v1::Check { count: u64::from(position != 0), position, is_point: true, ..Default::default() }
    }

    pub(super) fn check_of_range(&self, range: &KeyRange) -> v1::Check {
        let versions =
            self.records.iter().filter(|(key, _)| range.contains(key)).map(|(_, record)| record.version);
        let (count, position) = (versions.clone().count() as u64, versions.max().unwrap_or(0));
        v1::Check {
            start: range.start.clone(),
            end: range.end.clone(),
            count,
            position,
            ..Default::default()
        }
    }

    fn holds(&self, check: &v1::Check) -> bool {
        let now = match check.is_point {
            true => self.check_of_key(&check.start),
            false => self.check_of_range(&KeyRange { start: check.start.clone(), end: check.end.clone() }),
        };
        (now.count, now.position) == (check.count, check.position)
    }

    pub(super) fn validate(&mut self, request: &v1::ValidateRequest) -> v1::ValidateResponse {
        self.transactions.validations += 1;
        let verdict = match request.checks.iter().all(|check| self.holds(check)) {
            false => Verdict::Changed,
            true if self.transactions.is_unsure => Verdict::Unknown,
            true => Verdict::Unchanged,
        };
        v1::ValidateResponse { verdict: verdict.into(), ..Default::default() }
    }

    pub(super) fn commit(&mut self, header: &v1::Header, request: v1::CommitRequest) -> kv_response::Result {
        let id = header.request_id.expect("commits carry an id");
        self.transactions.attempts.push((id, request.clone()));
        if self.forgotten.contains(&(id.client, id.seq)) {
            return kv_response::Result::Error(wire_error(ErrorCode::TooOld, "forgotten"));
        }
        let scripted = self.transactions.part_errors.pop_front().flatten();
        let refusal =
            scripted.map(|error| (request.parts.len() - 1, error)).or_else(|| self.misrouted(&request));
        if let Some((part, error)) = refusal {
            let failed = with_outcome(Outcome::PartFailed);
            return kv_response::Result::Commit(v1::CommitResponse {
                part: part as u32,
                part_error: Some(error),
                ..failed
            });
        }
        let known = self.transactions.decided.get(&(id.client, id.seq)).cloned();
        let response = known.unwrap_or_else(|| self.decide(request));
        self.transactions.decided.insert((id.client, id.seq), response.clone());
        kv_response::Result::Commit(response)
    }

    /// Returns the first part whose shard has changed.
    fn misrouted(&self, request: &v1::CommitRequest) -> Option<(usize, v1::Error)> {
        let is_stale = |part: &v1::TransactionPart| {
            let address = part.shard.as_ref().expect("a shard");
            !self
                .shards
                .iter()
                .any(|shard| shard.shard_id == address.shard_id && shard.epoch == address.epoch)
        };
        let error = v1::Error { shards: self.shards.clone(), ..wire_error(ErrorCode::EpochNotMatch, "") };
        Some((request.parts.iter().position(is_stale)?, error))
    }

    fn decide(&mut self, request: v1::CommitRequest) -> v1::CommitResponse {
        if !request.parts.iter().flat_map(|part| &part.checks).all(|check| self.holds(check)) {
            return with_outcome(Outcome::Conflict);
        }
        let by_index: BTreeMap<u32, v1::Mutation> =
            request.parts.into_iter().flat_map(|part| part.indexes.into_iter().zip(part.mutations)).collect();
        let mut written = self.write(v1::WriteRequest { mutations: by_index.into_values().collect() });
        if !written.applied {
            let results = written.results.split_off(written.failed as usize);
            return v1::CommitResponse {
                failed: written.failed,
                results,
                ..with_outcome(Outcome::ConditionFailed)
            };
        }
        let results = if request.wants_results { written.results } else { Vec::new() };
        v1::CommitResponse { version: self.version, results, ..with_outcome(Outcome::Committed) }
    }
}
