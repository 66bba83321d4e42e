//! What the leader of metadata knows of builds: those of the members, and of all who watch, which is every process of
//! control, routing and access. It lets the level rise only when they all have it, and keeps older ones out afterwards.

use super::peers::SOON;
use super::service::MetaService;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_raft::GroupStatus;
use undb_types::{LEVEL, MIN_SERVING_LEVEL};

/// Watchers look for a new leader twice a second, and leave one that is silent after 6 s.
const WATCHERS_COME_WITHIN: Duration = Duration::from_secs(8);

/// Those who watch. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Watchers(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    next: u64,
    /// Of older builds than this one: level, and where the watch comes from.
    older: BTreeMap<u64, (u32, String)>,
    /// The term in which this member was last seen to lead, and since when.
    leads: Option<(u64, Instant)>,
}

/// One of them, until this is dropped.
pub(super) struct Watching(Watchers, u64);

impl Drop for Watching {
    fn drop(&mut self) {
        self.0.0.lock().older.remove(&self.1);
    }
}

impl Watchers {
    pub fn enter(&self, level: u32, from: Option<SocketAddr>) -> Watching {
        let mut known = self.0.lock();
        let number = known.next;
        known.next += 1;
        if level < LEVEL {
            known
                .older
                .insert(number, (level, from.map_or(String::new(), |from| format!(" on {}", from.ip()))));
        }
        Watching(self.clone(), number)
    }

    /// Those below a level, for a person.
    pub fn below(&self, level: u32) -> Vec<String> {
        let known = self.0.lock();
        let older = known.older.values().filter(|(has, _)| *has < level);
        older
            .map(|(has, from)| format!("a process of control, router or access{from} is at level {has}"))
            .collect()
    }

    /// For how long this member is known to have led in this term.
    pub fn note_leading(&self, term: u64) -> Duration {
        let mut known = self.0.lock();
        let (_, since) = known.leads.filter(|(known, _)| *known == term).unwrap_or((term, Instant::now()));
        known.leads = Some((term, since));
        since.elapsed()
    }
}

/// Why a member keeps the cluster below a level, if it does. `has`: none when it does not answer.
pub(super) fn member_holds(id: u64, has: Option<u32>, level: u32) -> Option<String> {
    match has {
        None => Some(format!("metadata member {id} does not answer")),
        Some(has) => (has < level).then(|| format!("metadata member {id} is at level {has}")),
    }
}

impl MetaService {
    /// IMPORTANT: members are asked now, and every one must answer: an older one stops at this entry for good.
    pub(super) async fn refuse_raise(&self, op: &v1::RaiseLevel, status: &GroupStatus) -> Option<v1::Error> {
        let others = || status.voters.iter().chain(&status.learners).filter(|(id, _)| **id != status.replica);
        let addresses: Vec<String> = others().map(|(_, member)| member.address.clone()).collect();
        let answers = self.0.peers.ask(addresses, SOON).await;
        let levels = others().map(|(id, _)| *id).zip(answers.iter().map(|a| a.as_ref().map(|a| a.level)));
        let levels = levels.chain([(status.replica, Some(LEVEL))]);
        let (is_blank, coming) =
            self.machine().read(|state| (state.is_blank(), state.cluster().level_coming));
        let begins_serving = op.level <= MIN_SERVING_LEVEL;
        // A majority of the members is enough for a new cluster to begin serving.
        let levels = levels.filter(|(_, has)| has.is_some() || !(is_blank && begins_serving));
        let mut holders: Vec<String> =
            levels.filter_map(|(id, has)| member_holds(id, has, op.level)).collect();
        holders.extend(self.0.watchers.below(op.level));
        // Nothing can be rolled back in a new cluster, after a full stop, or after the first step.
        let can_go_back = !is_blank && !begins_serving && coming < op.level;
        if can_go_back && self.0.watchers.note_leading(status.term) < WATCHERS_COME_WITHIN {
            holders.push(
                "metadata has a new leader, and some processes may not have connected to it yet".into(),
            );
        }
        (!holders.is_empty()).then(|| wire_error(ErrorCode::NotSupported, holders.join("; ")))
    }

    /// Cluster control of an older build would write records without what it does not know.
    pub(super) fn refuse_older_control(&self, op: Option<&Op>, level: u32) -> Option<v1::Error> {
        let asks_for_lease = matches!(op, Some(Op::AcquireControlLease(_)));
        asks_for_lease.then(|| self.refuse_older("this process", level))?
    }

    pub(super) fn refuse_older(&self, who: &str, level: u32) -> Option<v1::Error> {
        self.machine().read(|state| state.admit_build(who, level)).err().map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_watcher_holds_the_level_back_for_as_long_as_it_watches() {
        let watchers = Watchers::default();
        let _new = watchers.enter(LEVEL, None);
        let old = watchers.enter(0, "10.0.0.7:4000".parse().ok());
        assert_eq!(
            watchers.below(LEVEL),
            ["a process of control, router or access on 10.0.0.7 is at level 0"]
        );
        drop(old);
        assert_eq!(watchers.below(LEVEL), [""; 0]);
    }
}
