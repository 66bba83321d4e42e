//! Reads with checks, and commits, through a gateway.

use super::table::GatewayTable;
use super::wire::{self, CheckToken};
use super::{Endpoint, WriteKind, invalid_response, timed};
use crate::redis_values::RecordView;
use crate::snapshot::refuse_in_snapshot;
use crate::table::ValueWanted;
use crate::{Check, Commit, CommitOutcome, Error, ErrorCode, Key, Record, Result, ScanOptions};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;
use undb_gateway::v1 as gw;
use undb_types::redis_kind;

/// Records, the cursor after them, and their check.
type CheckedPage = (Vec<(Key, Record)>, Bytes, Check);
type CheckedRecord = (Option<Record>, Check);

impl<'a> GatewayTable<'a> {
    fn check_in(self, token: &[u8]) -> Result<Check> {
        CheckToken::decode(token)?.check_of(self.table)?.ok_or_else(invalid_response)
    }

    async fn results_with_checks(self, keys: &[Key], wanted: ValueWanted) -> Result<Vec<gw::GetResponse>> {
        let options = gw::ReadOptions { with_checks: true, staleness: None, ..self.options(wanted) };
        Ok(self.get_results(keys, options).await?.0)
    }

    /// Reads the values of all keys except Redis collections, whose gets a gateway refuses without a check.
    async fn results_around_collections(self, keys: &[Key]) -> Result<Vec<gw::GetResponse>> {
        let mut results = self.results_with_checks(keys, ValueWanted::No).await?;
        let (mut others, mut other_keys) = (Vec::new(), Vec::new());
        for (index, result) in results.iter().enumerate() {
            if !result.record.as_ref().is_some_and(|record| redis_kind::is_collection(record.kind)) {
                others.push(index);
                other_keys.push(keys[index].clone());
            }
        }
        let read = self.results_with_checks(&other_keys, ValueWanted::Yes).await?;
        for (index, result) in others.into_iter().zip(read) {
            results[index] = result;
        }
        Ok(results)
    }

    pub fn get_checked(
        self,
        keys: Vec<Key>,
        wanted: ValueWanted,
    ) -> BoxFuture<'a, Result<Vec<CheckedRecord>>> {
        Box::pin(async move {
            refuse_in_snapshot(self.table)?;
            let results = match self.results_with_checks(&keys, wanted).await {
                // A transaction refuses a collection itself, after it has recorded the check on which that depends.
                Err(error)
                    if error.code() == ErrorCode::WrongKind && self.table.records == RecordView::WithTops =>
                {
                    self.results_around_collections(&keys).await?
                }
                results => results?,
            };
            let checked = |result: gw::GetResponse| {
                Ok((result.record.map(wire::record_from_wire), self.check_in(&result.check)?))
            };
            results.into_iter().map(checked).collect()
        })
    }

    pub fn scan_page_checked(
        self,
        options: &'a ScanOptions,
        cursor: Bytes,
    ) -> BoxFuture<'a, Result<CheckedPage>> {
        Box::pin(async move {
            refuse_in_snapshot(self.table)?;
            let read = wire::read_options_to_wire(self.table, options.keys_only);
            let read = gw::ReadOptions { with_checks: true, staleness: None, ..read };
            let ((records, cursor), token) = self.read_page(options, read, cursor).await?;
            Ok((records, cursor, self.check_in(&token)?))
        })
    }

    /// Commits exactly once. Without writes, it only validates the checks. `self` is any table of the transaction.
    pub fn commit(self, commit: &'a Commit) -> BoxFuture<'a, Result<CommitOutcome>> {
        Box::pin(async move {
            commit.tables.iter().try_for_each(refuse_in_snapshot)?;
            let mut request = gw::CommitRequest {
                return_results: commit.wants_results,
                began_ms: commit.began_ms,
                ..Default::default()
            };
            for (table, check) in &commit.checks {
                request.checks.push(CheckToken::encode(&commit.tables[*table], Some(check)));
            }
            for (table, mutation) in &commit.mutations {
                request.writes.push(gw::commit_request::Write {
                    table: commit.tables[*table].name().to_owned(),
                    mutation: Some(wire::mutation_to_wire(mutation.clone())?),
                });
            }
            let request = &request;
            let send = move |endpoint: &'a Endpoint,
                             idempotency_key: Option<gw::IdempotencyKey>,
                             timeout: Duration| async move {
                let request = gw::CommitRequest { idempotency_key, ..request.clone() };
                Ok(endpoint.stub.clone().commit(timed(request, timeout)).await?.into_inner())
            };
            let response: gw::CommitResponse = if request.writes.is_empty() {
                let timeout = self.table.core.options.timeouts.write;
                self.gateway.read(timeout, move |endpoint| send(endpoint, None, timeout)).await?
            } else {
                self.send_once(WriteKind::Commit, send).await?
            };
            self.gateway.time.observe(response.now_ms);
            let results = if commit.wants_results { request.writes.len() } else { 0 };
            match wire::commit_outcome_from_wire(response) {
                Some(CommitOutcome::Committed { changes, .. }) if changes.len() != results => None,
                outcome => outcome,
            }
            .ok_or_else(|| Error::Ambiguous { reason: invalid_response().to_string() })
        })
    }
}
