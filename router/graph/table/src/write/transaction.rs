//! A commit as one transaction of the stores.
//!
//! An attempt reads the catalog and the records that it changes, and repeats the transaction's reads (`validate.rs`).
//! All these reads leave checks (`read/checks.rs`), and the stores apply the writes only if the checks still hold. So
//! every answer that the transaction used is also the answer at the moment of its commit.
//!
//! A check is coarser than a digest: it also fails after a change to a property that the transaction did not use. A failed
//! check therefore only starts another attempt, and the caller gets a conflict only if a digest differs.
//!
//! The first attempt of a transaction without reads reuses the catalog and the checks of the process's last commit, and assumes that
//! a few fresh IDs are unused. The stores verify both, and the next attempt reads them. An insert therefore needs no read before its
//! commit. Reads are never validated under an assumed catalog, which might lack their index.
//!
//! ## Why the proxy validates before the stores do
//!
//! A statement reads through pushdown queries, which return no checks. A check is also coarser than what a statement uses: it
//! covers a whole vertex, and every vertex that a lookup has examined. If a transaction kept the checks of its first reads, two
//! transactions that scan one label would always conflict, for as long as a client keeps them open.
//!
//! A transaction therefore keeps only digests of its answers. Its commit repeats the reads with checks, compares the digests,
//! and sends the checks with its writes. The transaction commits only if all its answers are true at one moment, which is its
//! commit point. A value that was changed and changed back before the validation is thus harmless, and one that is changed back
//! after it fails a check.
//!
//! A query gets its checks from a read of the same keys without values, just before it (`read/checks.rs`). This takes one
//! request for each range. Both records of a vertex are written together, so a vertex needs one check.
//!
//! An indexed value has 16 ranges of entries, and most of them are empty. A commit with writes therefore first asks each store
//! which ranges have entries, and reads only those. For the others, it sends checks that they are empty. The shards of all 16
//! ranges still take part in the commit, because each must lock its range against a new entry.
//!
//! Every commit also checks the catalog and the graph's lock. That adds the catalog's shard to most transactions, with a shared
//! lock and two commands that share log entries with other commits. In return, a change to an index or a supernode needs no
//! coordination with writers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join, try_join};
use undb_graph_model::{Changes, Error, ReadSet, Result};
use undb_sdk::{Check, Commit, ErrorCode, Key, Mutation, Span, Turn};

use super::catalog::View;
use super::requests::{Piece, put};
use super::resolve::{self, Found, Resolved};
use super::turn::TurnKeys;
use super::validate::Validator;
use super::{check, is_empty};
use crate::GraphTable;
use crate::error::{from_sdk, recreated, unwritten};
use crate::layout::catalog::{Protocol, lock_key};
use crate::read::{CHECKED_RECORDS_MAX, Checks};

/// After this many conflicts, or after this time, a commit takes the graph's lock, under which it cannot lose.
const CONFLICTS_MAX: u32 = 5;
const OPTIMISTIC_FOR: Duration = Duration::from_secs(5);
/// Together with the checks, this is well within a store's limit.
const MUTATIONS_MAX: usize = 100_000;
/// More fresh IDs are read, because the check of an assumption locks a range, which costs the stores more than a key.
const ASSUMED_IDS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed,
    /// A check or a condition has failed.
    Conflict,
    /// Another commit holds the graph's lock.
    Locked,
    TooLarge,
}

/// The catalog, with the checks that it is unchanged and that the graph is not locked.
pub(super) struct Header {
    view: Arc<View>,
    checks: Vec<Check>,
}

/// What a commit would write.
pub(super) struct Plan {
    pub resolved: Resolved,
    /// The constraint that it would violate. This counts only if the reads were of one moment.
    pub violation: Option<Error>,
}

impl GraphTable {
    pub(super) async fn commit_in_store(
        &self,
        changes: &Changes,
        reads: &ReadSet,
        mut turn: Option<Turn>,
    ) -> Result<()> {
        // This creates the graph, or converts it from an earlier format.
        self.view_to_write().await.map_err(unwritten)?;
        let (first, mut conflicts) = (Instant::now(), 0_u32);
        let began_ms = self.now_ms().saturating_sub(self.seniority.as_millis() as u64);
        // When the first wait for the graph's lock ended.
        let mut resumed = None;
        let mut is_optimistic = read_len(reads) <= CHECKED_RECORDS_MAX;
        // IMPORTANT: the holder of a turn at vertices must not wait for labels, whose holder may be waiting for those vertices.
        let mut label_turn = None;
        if is_optimistic && turn.is_none() {
            label_turn = self.take_label_turn(changes, reads).await;
        }
        let mut assumed = self.known.header.lock().clone().filter(|_| reads.is_empty() && turn.is_none());
        while is_optimistic {
            let is_assumed = assumed.is_some();
            let attempted = self.attempt(changes, reads, assumed.take(), turn.take(), began_ms).await;
            if attempted != Ok(Outcome::Committed) {
                *self.known.header.lock() = None;
            }
            let outcome = match attempted {
                // The header may belong to an earlier table of this name or to another site.
                Err(Error::Invalid(_)) if is_assumed => continue,
                other => other?,
            };
            match outcome {
                Outcome::Committed => return Ok(()),
                Outcome::TooLarge => break,
                Outcome::Conflict => conflicts += 1,
                Outcome::Locked => {
                    // The lock probably caused the last conflict. Counting it would drive all writers to the lock.
                    conflicts = conflicts.saturating_sub(1);
                    self.outwait_lock(first).await?;
                    // So would counting the time of one slow or dead holder.
                    resumed = resumed.or(Some(Instant::now()));
                }
            }
            metrics::counter!("undb_graph_commit_retries_total").increment(1);
            let tried_for = resumed.unwrap_or(first).elapsed();
            is_optimistic = conflicts < CONFLICTS_MAX && (conflicts == 1 || tried_for < OPTIMISTIC_FOR);
            if is_optimistic && outcome == Outcome::Conflict {
                self.check_time(first)?;
                if label_turn.is_none() {
                    label_turn = self.take_label_turn(changes, reads).await;
                }
                turn = self.take_turn(&TurnKeys::of(changes, reads)).await;
            }
        }
        drop((turn, label_turn));
        self.commit_exclusively(changes, reads, first).await
    }

    async fn attempt(
        &self,
        changes: &Changes,
        reads: &ReadSet,
        assumed: Option<Arc<Header>>,
        turn: Option<Turn>,
        began_ms: u64,
    ) -> Result<Outcome> {
        let assumes_fresh_ids = assumed.is_some();
        let header = match assumed {
            Some(header) => Some(header),
            None => self.read_header().await?,
        };
        let Some(header) = header else { return Ok(Outcome::Locked) };
        let checks = Arc::new(Checks::for_commit(!is_empty(changes)));
        checks.extend(&header.checks);
        let mut fresh = resolve::fresh(changes, &header.view);
        if assumes_fresh_ids && fresh.len() <= ASSUMED_IDS_MAX {
            for Key { hash, sort } in fresh.drain(..) {
                checks.add_empty_range(self.table.empty_check(&Span::Within(hash, sort)).map_err(from_sdk)?);
            }
        }
        let Plan { resolved, violation } =
            self.checking(checks.clone()).plan(changes, reads, &header.view, fresh).await?;
        if checks.is_outdated() {
            return Ok(Outcome::Conflict);
        }
        let Some(checks) = checks.take() else { return Ok(Outcome::TooLarge) };
        let mut commit = self.commit_with(checks).began_ms(began_ms);
        if let Some(turn) = &turn {
            commit = commit.holding(turn);
        }
        let Some(violation) = violation else { return self.write_resolved(commit, &resolved).await };
        match self.run_commit(commit).await? {
            Outcome::Committed => Err(violation),
            other => Ok(other),
        }
    }

    /// Returns `None` if another commit holds the graph's lock.
    async fn read_header(&self) -> Result<Option<Arc<Header>>> {
        let checks = Arc::new(Checks::default());
        let graph = self.checking(checks.clone());
        let (view, lock) = try_join(graph.transactional_view(), graph.metas_of(vec![lock_key()])).await?;
        let checks = checks.take().expect("the checks of two keys are within the limits");
        let header = lock.is_empty().then(|| Arc::new(Header { view, checks }));
        self.known.header.lock().clone_from(&header);
        Ok(header)
    }

    pub(super) async fn transactional_view(&self) -> Result<Arc<View>> {
        self.view_now()
            .await?
            .filter(|view| view.catalog.protocol == Protocol::Transactions)
            .ok_or_else(recreated)
    }

    /// A conflict wins over other errors: a MERGE that lost a race must run again and match the winner's vertex.
    /// No record may exist at the keys in `fresh`.
    pub(super) async fn plan(
        &self,
        changes: &Changes,
        reads: &ReadSet,
        view: &View,
        fresh: Vec<Key>,
    ) -> Result<Plan> {
        let validator = Validator::new(self, &view.catalog.indexes);
        let plan = async {
            let labels = self.values_of(resolve::labels_wanted(changes));
            let (labels, used) = try_join(labels, self.metas_of(fresh)).await?;
            self.refuse_used_ids(&used).await?;
            let found = self.read_changed(changes, view, labels).await?;
            let resolved = resolve::resolve(changes, view, &found)?;
            let violation = validator.find_violation(changes, reads, &resolved.unique_values).await?;
            Ok(Plan { resolved, violation })
        };
        let (validated, plan) = join(validator.check(reads), plan).await;
        validated.and(plan)
    }

    /// Reads what else the changes need, given the labels of the changed vertices.
    async fn read_changed(&self, changes: &Changes, view: &View, labels: Vec<(Key, Bytes)>) -> Result<Found> {
        let mut found = Found { values: labels.into_iter().collect(), ..Found::default() };
        for (key, _) in self.metas_of(resolve::homes_wanted(changes, view)).await? {
            found.at_home.insert(key);
        }
        let mut bytes = 0;
        for portion in self.portions(resolve::values_wanted(changes, view, &found)?).await? {
            for (key, value) in self.values_of(portion).await? {
                bytes += value.len();
                found.values.insert(key, value);
            }
            // More may be read than written: of a vertex that is deleted or replaced, to find its entries.
            check::intent_bytes(bytes / 8)?;
        }
        Ok(found)
    }

    pub(super) fn commit_with(&self, checks: Vec<Check>) -> Commit {
        checks.into_iter().fold(Commit::new(), |commit, check| commit.check(&self.table, check))
    }

    /// Adds the records and index entries to the commit, and runs it.
    pub(super) async fn write_resolved(&self, commit: Commit, resolved: &Resolved) -> Result<Outcome> {
        let mutations = mutations(resolved);
        if mutations.len() > MUTATIONS_MAX {
            return Ok(Outcome::TooLarge);
        }
        let commit =
            mutations.into_iter().fold(commit, |commit, mutation| commit.write(&self.table, mutation));
        self.run_commit(commit).await
    }

    pub(super) async fn run_commit(&self, commit: Commit) -> Result<Outcome> {
        match self.send_commit(commit).await {
            Ok(outcome) if outcome.is_committed() => Ok(Outcome::Committed),
            Ok(_) => Ok(Outcome::Conflict),
            Err(error) if error.code() == ErrorCode::TooLarge => Ok(Outcome::TooLarge),
            Err(error) => Err(from_sdk(error)),
        }
    }
}

/// A lower bound of the checks that the reads need.
fn read_len(reads: &ReadSet) -> usize {
    let vertices = reads.vertices.values().map(|read| read.digests.len());
    vertices.chain(reads.edges.values().map(|read| read.digests.len())).max().unwrap_or(0)
}

fn mutations(resolved: &Resolved) -> Vec<Mutation> {
    let records = resolved.units.iter().flat_map(|unit| Piece::of_effect(unit).mutations);
    let records = records.map(|record| if resolved.only_removes { record.overdrawing() } else { record });
    let new = resolved.new_entries.iter().map(|key| put(key.clone(), Bytes::new()));
    records.chain(new).chain(resolved.stale_entries.iter().cloned().map(Mutation::delete)).collect()
}
