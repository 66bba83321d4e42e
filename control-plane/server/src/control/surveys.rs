//! Has the proxies search the tables that still use hash tags for names with two values (docs/internals/conversions.md).
//!
//! The results hold the cluster's level, so they are needed while metadata cannot store them yet. They are kept in memory, and
//! another holder of the control lease begins again. The searches behind a key fence are assigned here too. This module is pure.

use bytes::Bytes;
use std::collections::{BTreeSet, HashMap};
use undb_meta::State;
use undb_meta::conversion::{needs_key_search, uses_hash_tags};
use undb_proto::v1::{self, TableState};
use undb_spec::matches_table;
use undb_types::FORMAT_LEVEL;

/// Another proxy takes over a survey that has not been reported for this long.
const CLAIM_MS: u64 = 15_000;
/// A table is surveyed again after this time, or after a multiple of the time that its survey has taken.
const REPEAT_AFTER_MS: u64 = 10_000;
const REPEAT_AFTER_DURATIONS: u64 = 50;
/// The most lines of each kind in the status.
const LINES_MAX: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Surveys {
    claims: HashMap<u64, Claim>,
    searches: HashMap<u64, Claim>,
    finished: HashMap<u64, Survey>,
    /// Since when only the surveys keep the upgrade from being finalized. Older results do not count.
    awaited_since_ms: Option<u64>,
}

#[derive(Debug)]
struct Claim {
    process: u64,
    began_ms: u64,
    until_ms: u64,
}

#[derive(Debug)]
struct Survey {
    began_ms: u64,
    ended_ms: u64,
    result: v1::SurveyResult,
}

impl Survey {
    fn has_obstacle(&self) -> bool {
        self.result.conflict_count > 0 || !self.result.problem.is_empty()
    }
}

fn readable_tables(state: &State) -> impl Iterator<Item = &v1::TableRecord> {
    state
        .tables()
        .filter(|table| table.state() == TableState::TableReady && undb_meta::restore_fence(table) == 0)
}

fn surveyed_tables(state: &State) -> impl Iterator<Item = &v1::TableRecord> {
    readable_tables(state).filter(|table| uses_hash_tags(table))
}

/// Returns the prefixes that policies grant on a table, each with the name of its policy.
fn granted_prefixes<'a>(state: &'a State, table: &'a str) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
    state.policies().values().flat_map(move |policy| {
        let applies =
            move |rule: &&v1::PolicyRule| rule.tables.iter().any(|pattern| matches_table(pattern, table));
        policy
            .rules
            .iter()
            .filter(applies)
            .flat_map(|rule| &rule.prefixes)
            .map(|prefix| (&policy.name[..], prefix))
    })
}

impl Surveys {
    /// Records a proxy's report, and gives the proxy the next table.
    pub fn exchange(&mut self, state: &State, request: v1::SurveyRequest, now_ms: u64) -> v1::SurveyResponse {
        let v1::SurveyRequest { process, table_id, result, is_search } = request;
        let claims = if is_search { &mut self.searches } else { &mut self.claims };
        let claim = claims.get_mut(&table_id).filter(|claim| claim.process == process);
        match (claim, result) {
            (Some(_), Some(_)) if is_search => {}
            (Some(claim), Some(result)) => {
                self.finished.insert(table_id, Survey { began_ms: claim.began_ms, ended_ms: now_ms, result });
                self.claims.remove(&table_id);
            }
            (claim, None) if table_id != 0 => {
                claim.into_iter().for_each(|claim| claim.until_ms = now_ms + CLAIM_MS);
                return v1::SurveyResponse::default();
            }
            _ => {}
        }
        if is_search {
            return self.next_search(state, process, now_ms);
        }
        self.finished.retain(|table_id, _| state.table(*table_id).is_some_and(uses_hash_tags));
        let is_free = |table: &&v1::TableRecord| {
            self.claims.get(&table.table_id).is_none_or(|claim| claim.until_ms <= now_ms)
        };
        let due = surveyed_tables(state).filter(is_free).map(|table| (self.due_ms(table.table_id), table));
        let next = due.min_by_key(|(due_ms, _)| *due_ms);
        let expects_more = next.is_some() || !self.claims.is_empty();
        let Some((_, table)) = next.filter(|(due_ms, _)| *due_ms <= now_ms) else {
            self.claims.retain(|_, claim| claim.until_ms > now_ms);
            return v1::SurveyResponse { expects_more, ..Default::default() };
        };
        self.claims.insert(table.table_id, Claim { process, began_ms: now_ms, until_ms: now_ms + CLAIM_MS });
        let prefixes: BTreeSet<&Bytes> =
            granted_prefixes(state, &table.name).map(|(_, prefix)| prefix).collect();
        let (name, prefixes) = (table.name.clone(), prefixes.into_iter().cloned().collect());
        v1::SurveyResponse { error: None, table: name, table_id: table.table_id, prefixes, expects_more }
    }

    /// A claim outlasts its search, so a search that has failed is repeated after a pause.
    fn next_search(&mut self, state: &State, process: u64, now_ms: u64) -> v1::SurveyResponse {
        self.searches.retain(|table_id, claim| {
            claim.until_ms > now_ms && state.table(*table_id).is_some_and(needs_key_search)
        });
        let is_due = |table: &&v1::TableRecord| {
            needs_key_search(table) && !self.searches.contains_key(&table.table_id)
        };
        let response = v1::SurveyResponse {
            expects_more: state.tables().any(|table| table.hash_tags),
            ..Default::default()
        };
        let Some(table) = readable_tables(state).find(is_due) else { return response };
        self.searches
            .insert(table.table_id, Claim { process, began_ms: now_ms, until_ms: now_ms + CLAIM_MS });
        v1::SurveyResponse { table: table.name.clone(), table_id: table.table_id, ..response }
    }

    fn due_ms(&self, table_id: u64) -> u64 {
        match self.finished.get(&table_id) {
            Some(survey) if survey.has_obstacle() => survey.ended_ms + REPEAT_AFTER_MS,
            Some(survey) if self.awaited_since_ms.is_none_or(|since_ms| survey.began_ms >= since_ms) => {
                let duration_ms = survey.ended_ms - survey.began_ms;
                survey.ended_ms + REPEAT_AFTER_MS.max(REPEAT_AFTER_DURATIONS * duration_ms)
            }
            _ => 0,
        }
    }

    /// Says that something else keeps the upgrade from being finalized.
    pub fn postpone(&mut self) {
        self.awaited_since_ms = None;
    }

    /// Returns true if every table has been surveyed since the upgrade was otherwise ready, and has no name with two values.
    pub fn allow_finalization(&mut self, state: &State, now_ms: u64) -> bool {
        let surveys = || surveyed_tables(state).map(|table| self.finished.get(&table.table_id));
        if surveys().flatten().any(Survey::has_obstacle) {
            self.awaited_since_ms = None;
            return false;
        }
        let since_ms = self.awaited_since_ms.unwrap_or(now_ms);
        let is_complete = surveys().all(|survey| survey.is_some_and(|survey| survey.began_ms >= since_ms));
        self.awaited_since_ms = (!is_complete).then_some(since_ms);
        is_complete
    }

    /// Adds the names with two values, and the policies that seem to grant a tag.
    pub fn describe(&self, state: &State, status: &mut v1::StatusResponse) {
        let (mut obstacles, mut policies, mut awaited) = (Vec::new(), BTreeSet::new(), 0);
        for table in surveyed_tables(state) {
            let survey = self.finished.get(&table.table_id);
            let is_old = |since_ms| survey.is_none_or(|survey| survey.began_ms < since_ms);
            awaited += usize::from(self.awaited_since_ms.is_some_and(is_old));
            let (Some(Survey { result, .. }), name) = (survey, &table.name) else { continue };
            if result.conflict_count > 0 {
                let conflicts =
                    undb_sdk::hash_tags::describe_conflicts(name, result.conflict_count, &result.conflicts);
                obstacles.push(format!("table {name} has {conflicts}"));
            } else if !result.problem.is_empty() {
                obstacles.push(format!(
                    "table {name} could not be searched for keys with hash tags: {}",
                    result.problem
                ));
            }
            let granted =
                granted_prefixes(state, name).filter(|(_, prefix)| result.tag_prefixes.contains(prefix));
            policies.extend(granted.map(|(policy, prefix)| {
                format!(
                    "policy {policy} grants keys of table {name} whose hash tag begins with `{}`, but whose name does not. Rights \
                     follow only names once the upgrade is finalized; add the names' prefixes if that access is intended",
                    prefix.escape_ascii()
                )
            }));
        }
        status.warnings.extend(policies.into_iter().take(LINES_MAX));
        let more = obstacles.split_off(obstacles.len().min(LINES_MAX)).len();
        obstacles.extend(
            (more > 0)
                .then(|| format!("{more} more tables have names with two values, or could not be searched")),
        );
        if state.cluster().level >= FORMAT_LEVEL {
            return status.warnings.extend(obstacles);
        }
        status.level_holders.extend(obstacles);
        status.level_holders.extend(
            (awaited > 0).then(|| {
                format!("the proxies are searching {awaited} of the tables for names with two values")
            }),
        );
    }
}
