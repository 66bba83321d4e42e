//! Decides which replica of a shard without a leader is forced, and describes what that may lose. It does no I/O.

use undb_proto::v1::{self, RecoveryOutcome, Role};
use undb_types::{KeyRange, counted};

/// What is known of a replica.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Found {
    /// Its store is removed, or named as lost.
    Lost,
    /// Its store has not been asked yet.
    Pending,
    /// Its store is running, and does not have it.
    Missing,
    /// Its store could not be asked, for this reason.
    Unknown(String),
    Answered(Box<v1::ForceReplicaResponse>),
}

#[derive(Clone, Debug)]
pub(super) struct Inspected {
    pub replica: v1::Replica,
    pub found: Found,
}

/// A shard that has no leader with a majority.
#[derive(Clone, Debug)]
pub(super) struct Surveyed {
    pub table: String,
    pub record: v1::ShardRecord,
    pub replicas: Vec<Inspected>,
    /// The highest commit index that any replica has reported, including those that are lost.
    pub committed_index: u64,
    /// The nearest shard on the left that has a leader, as that leader reports it.
    pub served_on_left: Option<v1::Shard>,
}

#[derive(Debug)]
pub(super) struct Decision {
    pub report: v1::ShardRecovery,
    /// Present if the shard can be forced now.
    pub order: Option<v1::ForceOrder>,
    /// A survivor is in contact with a majority, although too few replicas are supposed to be left.
    pub contradicts: bool,
}

/// A replica that has answered.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    replica: v1::Replica,
    answer: &'a v1::ForceReplicaResponse,
    report: &'a v1::ReplicaReport,
}

impl Candidate<'_> {
    /// Whether it runs and can vote.
    fn is_open(&self) -> bool {
        self.report.fault.is_empty() && !self.report.is_unborn
    }

    /// A replica that has lost acknowledged writes cannot learn what is committed, so all its data may still be in its log.
    fn has_data(&self) -> bool {
        self.report.applied_index > 0 || self.report.has_forgotten && self.report.last_index > 0
    }

    fn last_index(&self) -> u64 {
        self.report.last_index.max(self.report.applied_index)
    }

    /// Orders logs as Raft does. A replica on which a recovery has started stays the best, so that no second one is forced.
    fn rank(&self) -> (u64, u64, u64, u64) {
        (self.answer.started_generation, self.answer.last_term, self.last_index(), self.replica.replica_id)
    }
}

impl Surveyed {
    pub fn listed(&self) -> v1::Shard {
        self.record.shard.clone().unwrap_or_default()
    }

    fn candidates(&self) -> impl Iterator<Item = Candidate<'_>> {
        self.replicas.iter().filter_map(|inspected| match &inspected.found {
            Found::Answered(answer) => {
                Some(Candidate { replica: inspected.replica, answer, report: answer.report.as_ref()? })
            }
            _ => None,
        })
    }

    fn best(&self) -> Option<Candidate<'_>> {
        self.candidates().filter(|c| c.is_open() && c.has_data()).max_by_key(Candidate::rank)
    }

    fn unknown(&self) -> Option<(u64, &str)> {
        self.replicas.iter().find_map(|inspected| match &inspected.found {
            Found::Unknown(why) => Some((inspected.replica.store_id, &why[..])),
            _ => None,
        })
    }

    /// Whether the replicas that run are a majority of the voters that the best one knows, of both halves during a change.
    fn has_majority(&self, best: Candidate<'_>) -> bool {
        let is_majority = |voters: &[u64]| {
            let running = self.candidates().filter(|c| voters.contains(&c.replica.replica_id) && c.is_open());
            let (forgetful, sound): (Vec<_>, Vec<_>) = running.partition(|c| c.report.has_forgotten);
            // A replica that has lost acknowledged writes votes only if all voters run, and most of them have lost none.
            let is_complete = sound.len() + forgetful.len() == voters.len();
            sound.len() > voters.len() / 2 || is_complete && forgetful.len() <= voters.len() / 2
        };
        if best.report.joint {
            return is_majority(&best.report.voters_outgoing) && is_majority(&best.report.voters_incoming);
        }
        let members = best.report.shard.iter().flat_map(|shard| &shard.replicas);
        is_majority(&members.filter(|r| r.role() == Role::Voter).map(|r| r.replica_id).collect::<Vec<_>>())
    }
}

fn range_of(shard: &v1::Shard) -> KeyRange {
    shard.range.clone().unwrap_or_default().into()
}

fn version_of(shard: &v1::Shard) -> u64 {
    shard.epoch.unwrap_or_default().version
}

/// Decides on shards that are sorted by table and key.
pub(super) fn decide(shards: Vec<Surveyed>) -> Vec<Decision> {
    let mut decisions = Vec::with_capacity(shards.len());
    // The keys that the last survivor will serve. It may have missed the split that created the shards on its right.
    let mut kept_on_left: Option<v1::Shard> = None;
    for (at, shard) in shards.iter().enumerate() {
        let listed = shard.listed();
        let has_keys = |left: &&v1::Shard| {
            left.table_id == listed.table_id && range_of(left).contains(&range_of(&listed).start)
        };
        let holder =
            kept_on_left.iter().chain(&shard.served_on_left).find(has_keys).map(|left| left.shard_id);
        let decision = decide_shard(shard, holder, || widest(&listed, &shards[at + 1..]));
        if let Some((order, own)) =
            decision.order.as_ref().zip(shard.best().and_then(|best| best.report.shard.as_ref()))
        {
            let range = range_of(own).intersect(&range_of(order.widest.as_ref().unwrap_or(&listed)));
            kept_on_left = Some(v1::Shard { range: Some(range.into()), ..listed });
        }
        decisions.push(decision);
    }
    decisions
}

/// Extends a shard over the neighbours on its right of which nothing survives.
fn widest(listed: &v1::Shard, following: &[Surveyed]) -> Option<v1::Shard> {
    let (mut range, mut version) = (range_of(listed), version_of(listed));
    for next in following {
        let shard = next.listed();
        let is_adjacent =
            shard.table_id == listed.table_id && !range.end.is_empty() && range_of(&shard).start == range.end;
        // A replica that has failed may still have data, which must not be discarded.
        let may_have_data = next.candidates().any(|c| !c.report.fault.is_empty() || c.has_data());
        if !is_adjacent || may_have_data || next.unknown().is_some() || undb_meta::is_reshaping(&next.record)
        {
            break;
        }
        (range.end, version) = (range_of(&shard).end, version.max(version_of(&shard)));
    }
    let epoch = Some(v1::Epoch { version: version + 1, conf: 0 });
    (range != range_of(listed)).then(|| v1::Shard { range: Some(range.into()), epoch, ..Default::default() })
}

/// `holder` is another shard whose surviving replica has the keys of this one.
fn decide_shard(
    shard: &Surveyed,
    holder: Option<u64>,
    widest: impl FnOnce() -> Option<v1::Shard>,
) -> Decision {
    let (listed, best) = (shard.listed(), shard.best());
    let decision = |outcome: RecoveryOutcome, message: String| Decision {
        report: v1::ShardRecovery {
            shard_id: listed.shard_id,
            table: shard.table.clone(),
            range: listed.range.clone(),
            outcome: outcome as i32,
            store_id: best.map_or(0, |best| best.replica.store_id),
            replica_id: best.map_or(0, |best| best.replica.replica_id),
            message,
            ..Default::default()
        },
        order: None,
        contradicts: false,
    };
    if best.is_some_and(|best| shard.has_majority(best)) {
        let message = "a majority of its replicas is running, and will elect a leader";
        return decision(RecoveryOutcome::RecoveryNotNeeded, message.into());
    }
    if let Some((store_id, why)) = shard.unknown() {
        let message = format!(
            "store {store_id} has a replica and cannot be asked ({why}); start it, or name it as lost"
        );
        return decision(RecoveryOutcome::RecoveryBlocked, message);
    }
    let started = best.map_or(0, |best| best.answer.started_generation);
    let has_failed = |c: &Candidate<'_>| !c.report.fault.is_empty();
    if let Some(failed) = shard
        .candidates()
        .filter(has_failed)
        .find(|c| best.is_none() || c.answer.started_generation > started)
    {
        let (store_id, fault) = (failed.replica.store_id, &failed.report.fault);
        let message =
            format!("its replica on store {store_id} is needed and has failed ({fault}); repair that store");
        return decision(RecoveryOutcome::RecoveryBlocked, message);
    }
    let Some(best) = best else {
        return match holder {
            Some(left) => {
                let message = format!("its keys are recovered with shard {left}, from which it was split");
                decision(RecoveryOutcome::RecoveryPlanned, message)
            }
            None => {
                let message = "no replica survives; restore the table from a backup";
                decision(RecoveryOutcome::RecoveryNoSurvivor, message.into())
            }
        };
    };
    let missing_entries = shard.committed_index.saturating_sub(best.last_index());
    let mut decision = decision(RecoveryOutcome::RecoveryPlanned, loss(&listed, best, missing_entries));
    (decision.report.last_write_ms, decision.report.missing_entries) =
        (best.answer.last_write_ms, missing_entries);
    decision.contradicts = shard.candidates().any(|candidate| candidate.answer.has_leader);
    // Its left neighbour may have taken its keys already. Both would serve them if this shard were forced first.
    match shard.record.merge.filter(|merge| merge.right_id == listed.shard_id) {
        Some(merge) => {
            decision.report.message +=
                &format!("; it waits until its merge into shard {} has ended", merge.left_id)
        }
        None => {
            let generation = best.answer.generation + 1;
            decision.order = Some(v1::ForceOrder { generation, widest: widest(), shard: Some(listed) });
        }
    }
    decision
}

fn loss(listed: &v1::Shard, best: Candidate<'_>, missing_entries: u64) -> String {
    let mut message = match missing_entries {
        0 => "no committed write is known to be missing, but the last ones may be".to_owned(),
        1 => "at least 1 committed log entry is lost".to_owned(),
        count => format!("at least {count} committed log entries are lost"),
    };
    if best.report.has_forgotten {
        message =
            "its disk lacks writes that it has acknowledged, and those after its last write are lost".into();
    }
    let own = best.report.shard.clone().unwrap_or_default();
    if version_of(&own) < version_of(listed)
        && range_of(&own).intersect(&range_of(listed)) != range_of(listed)
    {
        message += "; the replica has missed a merge, so ALL records of the merged shard may be lost";
    }
    let unapplied = best.last_index() - best.report.applied_index;
    if unapplied > 0 {
        message +=
            &format!("; {} that may not have been acknowledged will be applied", counted(unapplied, "write"));
    }
    if let Some(unfinished) = best.answer.locks {
        message += &format!(
            "; it has {} and {} of unfinished transactions, which will be resolved, and a transaction \
             that has lost a step may be applied in part",
            counted(unfinished.locks, "lock"),
            counted(unfinished.records, "commit record")
        );
    }
    message
}

#[cfg(test)]
mod tests;
