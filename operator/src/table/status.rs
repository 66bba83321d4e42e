//! What is reported of a Table, from what the control plane shows of it. Pure.

use crate::conditions::{Condition, Status};
use crate::driver::Reported;
use serde_json::Value;
use undb_crd::{LastPlace, ShardCounts, TableMove, TablePlace, TableStatus};

/// What the control plane says of a table: its object with a `status`, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    pub table_id: Option<u64>,
    /// All shards have a leader.
    pub is_ready: bool,
    /// Its replicas are being made for the first time.
    pub is_creating: bool,
    /// Why it is not fine, if it is not: a word, a colon, a sentence.
    pub reason: String,
    pub shards: ShardCounts,
    /// The namespace whose Table manages it, if that is not the database's namespace.
    pub team_namespace: Option<String>,
    /// As it was last applied there, by whomever.
    pub spec: Value,
    pub store_cluster: Option<String>,
    /// Of metadata, when it was last sent somewhere; 0: never.
    pub placed_at_revision: u64,
    pub migration: Option<TableMove>,
    /// How it stands with its quota, in a word.
    pub quota: Option<String>,
    /// Why its shards do not split automatically, in a word.
    pub splits: Option<String>,
    /// The second in which the table was created or its last restore ended, in milliseconds. `u64::MAX` during a restore.
    pub filled_ms: u64,
}

impl Shown {
    pub fn place(&self) -> Option<TablePlace> {
        Some(super::place::of(&serde_json::from_value(self.spec.clone()).ok()?))
    }
}

/// Reads it; what is missing counts as not there, never as fine.
pub fn shown(json: &str) -> Option<Shown> {
    let object: Value = serde_json::from_str(json).ok()?;
    let status = object.get("status")?;
    let count =
        |name: &str| u32::try_from(status.get(name).and_then(Value::as_u64).unwrap_or(0)).unwrap_or(u32::MAX);
    let (total, available) = (count("shards"), count("shardsAvailable"));
    let restored_ms =
        object["metadata"]["annotations"][undb_spec::RESTORED_AT].as_str().and_then(|ms| ms.parse().ok());
    // Kubernetes keeps the start of a Backup in whole seconds.
    let filled_ms = status["createdAtMs"].as_u64().max(restored_ms).unwrap_or(0) / 1000 * 1000;
    Some(Shown {
        filled_ms: if status["restoring"].is_null() { filled_ms } else { u64::MAX },
        table_id: status.get("tableId").and_then(Value::as_u64),
        is_ready: status.get("ready").and_then(Value::as_bool).unwrap_or(false),
        is_creating: status.get("state").and_then(Value::as_str) == Some("Creating"),
        reason: status.get("reason").and_then(Value::as_str).unwrap_or_default().into(),
        quota: status.pointer("/quota/state").and_then(Value::as_str).map(Into::into),
        splits: status.pointer("/splits/state").and_then(Value::as_str).map(Into::into),
        team_namespace: object["metadata"]["labels"][undb_spec::TEAM_NAMESPACE].as_str().map(Into::into),
        spec: object["spec"].clone(),
        store_cluster: status["storeCluster"].as_str().map(Into::into),
        placed_at_revision: status["placedAtRevision"].as_u64().unwrap_or(0),
        migration: status.get("migration").map(|m| serde_json::from_value(m.clone()).unwrap_or_default()),
        shards: ShardCounts {
            total,
            available,
            degraded: count("shardsUnderReplicated"),
            unavailable: total.saturating_sub(available),
        },
    })
}

/// How it stands. `None`: it is not shown yet.
pub fn of_table(shown: Option<&Shown>, status: &mut TableStatus, generation: Option<i64>, now_ms: u64) {
    let Some(shown) = shown else {
        let message = "the control plane accepted the table but does not report it yet";
        status.phase = Some("Pending".into());
        let conditions = [
            Condition::new("Ready", false, "Pending", message),
            Condition::new("FullyReplicated", Status::Unknown, "Pending", message),
            Condition::new("Reconciling", true, "Pending", message),
            Condition::new("Stalled", false, "NotStalled", ""),
        ];
        return status.set_conditions(conditions, generation, now_ms);
    };
    let (word, sentence) = split(&shown.reason);
    let is_whole = shown.shards.total > 0 && shown.shards.degraded == 0 && shown.is_ready;
    let phase = match (shown.is_ready, shown.is_creating) {
        (true, _) if shown.shards.degraded == 0 => "Available",
        (true, _) => "Degraded",
        (false, true) => "Creating",
        (false, false) => "Unavailable",
    };
    (status.table_id, status.applied_generation) = (shown.table_id, generation);
    (status.store_cluster, status.migration) = (shown.store_cluster.clone(), shown.migration.clone());
    status.last_place = shown.place().map(|TablePlace { store_cluster, factor, .. }| LastPlace {
        store_cluster,
        factor,
        revision: shown.placed_at_revision,
    });
    status.phase = Some(phase.into());
    status.shards = Some(shown.shards.clone());
    status.quota = shown.quota.clone();
    status.splits = shown.splits.clone();
    let fine = "all shards have a leader and are fully replicated";
    let condition =
        |is_fine: bool| if is_fine { ("Reconciled", fine.to_owned()) } else { (word, sentence.clone()) };
    let (mut ready, whole) = (condition(shown.is_ready), condition(is_whole));
    if shown.is_ready && shown.shards.degraded > 0 {
        let ShardCounts { degraded, total, .. } = shown.shards;
        ready.1 = format!("all shards have a leader, but replicas are missing in {degraded} of {total}");
    }
    let conditions = [
        Condition::new("Ready", shown.is_ready, ready.0, ready.1),
        Condition::new("FullyReplicated", is_whole, whole.0, whole.1.clone()),
        placed(shown),
        // Not while copies are missing: who waits for its end would hang for as long as a store is away.
        Condition::new("Reconciling", !shown.is_ready, whole.0, whole.1),
        Condition::new("Stalled", false, "NotStalled", ""),
    ];
    status.set_conditions(conditions, generation, now_ms);
}

/// A table that moves serves, so Ready does not say it.
fn placed(shown: &Shown) -> Condition {
    let Some(TableMove { name, phase, percent, reason, .. }) = &shown.migration else {
        return Condition::new("Placed", true, "Reconciled", "no move is in progress");
    };
    let message = format!("migration {name}: {phase}, {percent} %. {reason}");
    Condition::new("Placed", false, "Moving", message.trim_end())
}

/// Of one that is leaving.
pub fn leaving(message: &str, status: &mut TableStatus, generation: Option<i64>, now_ms: u64) {
    status.phase = Some("Deleting".into());
    let conditions = [
        Condition::new("Ready", false, "Deleting", message),
        Condition::new("Reconciling", true, "Deleting", message),
        Condition::new("Stalled", false, "NotStalled", ""),
    ];
    status.set_conditions(conditions, generation, now_ms);
}

/// `Word: sentence`, as the control plane writes reasons. The word becomes a reason of the API.
fn split(reason: &str) -> (&str, String) {
    let is_word = |word: &&str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric());
    match reason.split_once(": ").filter(|(word, _)| is_word(word)) {
        Some((word, sentence)) => (word, sentence.into()),
        None => ("NotReady", reason.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ready_table_that_lacks_replicas_says_so() {
        let shards = ShardCounts { total: 8, available: 8, degraded: 3, unavailable: 0 };
        let mut status = TableStatus::default();
        of_table(Some(&Shown { is_ready: true, shards, ..Shown::default() }), &mut status, None, 0);
        let ready = crate::conditions::find(&status.conditions, "Ready").expect("reported");
        assert_eq!(ready.status, "True");
        assert_eq!(ready.message, "all shards have a leader, but replicas are missing in 3 of 8");
    }
}
