//! What a member finds when it asks the others who they are. Pure.

use super::level::member_holds;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use undb_proto::v1;
use undb_raft::{GroupStatus, Member};

/// How often each member asks.
pub(super) const ASK_EVERY: Duration = Duration::from_secs(5);
/// One answer may be late.
const LONE_ROUNDS: u32 = 2;

/// What a member knows of the others from the times that it has asked.
#[derive(Debug)]
pub(super) struct Around {
    /// So many times in a row no majority has answered.
    lone_rounds: u32,
    /// What a person can do about that.
    pub way_back: String,
    /// Members whose processes are in no group, so each needs to be replaced.
    pub lost: BTreeSet<u64>,
    /// Members that are of an older build, or may be, for a person.
    pub level_holders: Vec<String>,
}

impl Default for Around {
    fn default() -> Self {
        let way_back = super::NO_MAJORITY.into();
        Self { lone_rounds: 0, way_back, lost: BTreeSet::new(), level_holders: Vec::new() }
    }
}

impl Around {
    pub fn note(&mut self, survey: &Survey) {
        self.lone_rounds = if survey.is_alone() { (self.lone_rounds + 1).min(LONE_ROUNDS) } else { 0 };
        self.way_back = survey.way_back();
        let members = survey.members().map(|(id, _)| *id);
        self.lost = members.filter(|id| survey.is_in_no_group(*id)).collect();
        let others = survey.members().map(|(id, _)| *id).filter(|id| *id != survey.status.replica);
        let holds =
            |id| member_holds(id, survey.answers.get(&id).map(|there| there.level), undb_types::LEVEL);
        self.level_holders = others.filter_map(holds).collect();
    }

    /// No majority has answered for a while.
    pub fn is_alone(&self) -> bool {
        self.lone_rounds >= LONE_ROUNDS
    }
}

/// Of both halves while the members change.
fn is_majority(group: &GroupStatus, counts: impl Fn(u64) -> bool) -> bool {
    let count = |half: &BTreeSet<u64>| half.iter().filter(|id| counts(**id)).count();
    group.configs.iter().all(|half| count(half) > half.len() / 2)
}

/// The members of a group, as one of them sees them.
pub(super) struct Survey {
    pub status: GroupStatus,
    /// Since it heard its leader, or as the leader a quorum.
    pub leader_age: Option<Duration>,
    /// (term, index) of its own last entry.
    pub last: (u64, u64),
    /// Of the others that answer.
    pub answers: BTreeMap<u64, v1::MetaStatusResponse>,
}

impl Survey {
    /// Those that do not vote yet, too.
    fn members(&self) -> impl Iterator<Item = (&u64, &Member)> {
        self.status.voters.iter().chain(&self.status.learners)
    }

    /// (term, index) of a member's last entry, if the directory is there that the group knows.
    fn last_of(&self, id: u64) -> Option<(u64, u64)> {
        if id == self.status.replica {
            return Some(self.last);
        }
        let (answer, member) = (self.answers.get(&id)?, self.status.voters.get(&id)?);
        // Older builds do not name the directory, and there it is the member id.
        let volume = if answer.volume == 0 { answer.member_id } else { answer.volume };
        let is_its_own = !answer.members.is_empty() && volume == member.store;
        is_its_own.then_some((answer.last_term, answer.last_index))
    }

    /// The process there has another directory than the group knows, and no part in any group.
    fn is_in_no_group(&self, id: u64) -> bool {
        let is_known = |volume: u64| self.members().any(|(_, member)| member.store == volume);
        self.answers.get(&id).is_some_and(|there| there.members.is_empty() && !is_known(there.volume))
    }

    /// The process there has an empty directory, and waits. Everything else is unknown: no answer, a disk of before (0),
    /// the disk of another member because addresses have changed, a member of a group that goes on without this one.
    fn has_lost_its_disk(&self, id: u64) -> bool {
        self.is_in_no_group(id) && self.answers.get(&id).is_some_and(|there| there.volume != 0)
    }

    fn has_majority(&self) -> bool {
        is_majority(&self.status, |id| self.last_of(id).is_some())
    }

    /// IMPORTANT: not by answers alone. Raft goes on over the connections that it has, also where a new one always takes
    /// too long.
    fn is_alone(&self) -> bool {
        let hears_leader = self.leader_age.is_some_and(|age| age < ASK_EVERY);
        !hears_leader && !self.has_majority()
    }

    /// Why no reason is good enough: another member has a leader.
    pub fn final_refusal(&self) -> Option<String> {
        self.status.voters.iter().find_map(|(id, member)| {
            let leader = self.answers.get(id).map_or(0, |there| there.leader_member_id);
            let why = format!(
                "metadata member {id} at {} reports that member {leader} leads: the group is still \
                 running, and its changes would be lost. If you mean to replace it, stop member {id} first",
                member.address
            );
            (leader != 0).then_some(why)
        })
    }

    /// Why the group must not begin anew with this member.
    pub fn refusal(&self) -> Option<String> {
        if self.has_majority() {
            let why =
                "a majority of the metadata members still have their disks: start them, and nothing is lost";
            return Some(why.into());
        }
        let voters = || self.status.voters.iter();
        if is_majority(&self.status, |id| !self.has_lost_its_disk(id)) {
            let is_unknown = |id: u64| self.last_of(id).is_none() && !self.has_lost_its_disk(id);
            let unknown = voters().filter(|(id, _)| is_unknown(**id));
            let unknown: Vec<String> =
                unknown.map(|(id, member)| format!("{id} at {}", member.address)).collect();
            return Some(format!(
                "these metadata members may still have their disks: {}. Start them, using an empty \
                 directory where a disk is permanently lost",
                unknown.join(", ")
            ));
        }
        let there = voters().filter_map(|(id, member)| Some((self.last_of(*id)?, id, &member.address)));
        let (last, id, address) = there.max()?;
        let why = format!("metadata member {id} at {address} has newer entries: run this command there");
        (last > self.last).then_some(why)
    }

    /// What to do while there is no majority.
    fn way_back(&self) -> String {
        self.refusal().unwrap_or_else(|| {
            "most members have lost their disks: run `undb meta recover` on this member".into()
        })
    }

    /// For a person who decides.
    pub fn findings(&self) -> Vec<String> {
        let member = |(id, member): (&u64, &Member)| {
            let found = match (self.last_of(*id), self.answers.get(id)) {
                (Some((term, index)), _) if *id == self.status.replica => {
                    format!("is this one; its last entry is {index} of term {term}")
                }
                (Some(_), _) => "has its disk, and will leave the group".into(),
                (None, Some(_)) if self.has_lost_its_disk(*id) => "has lost its disk".into(),
                (None, Some(there)) => {
                    format!(
                        "is not participating; its last entry is {} of term {}",
                        there.last_index, there.last_term
                    )
                }
                (None, None) => {
                    "does not answer; if its disk still exists, start it instead of recovering".into()
                }
            };
            format!("metadata member {id} at {} {found}", member.address)
        };
        let mut lines: Vec<String> = self.status.voters.iter().map(member).collect();
        lines.extend(WHAT_FOLLOWS.map(String::from));
        lines
    }
}

const WHAT_FOLLOWS: [&str; 3] = [
    "May be lost: the latest changes to tables, stores and shards that this member had not received when \
     the other members failed. Table data is on the stores and is not affected.",
    "Afterwards this is the only member, with a new id. Add processes with empty directories as members \
     with `undb meta add HOST:PORT`; on Kubernetes the operator does that.",
    "A member that returns with its old disk does not rejoin; move its directory away, then add it.",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(others: &[(u64, Option<v1::MetaStatusResponse>)]) -> Survey {
        let member = |id: u64| (id, Member { store: 100 + id, address: format!("m{id}:1") });
        let status = GroupStatus {
            replica: 1,
            term: 3,
            leader: None,
            is_leader: false,
            last_index: Some(50),
            committed: None,
            cluster_committed: None,
            applied: None,
            snapshot: None,
            purged: None,
            voters: (1..=3).map(member).collect(),
            learners: BTreeMap::new(),
            configs: vec![(1..=3).collect()],
            joint: false,
            config_committed: true,
            quorum_age: None,
            is_asleep: false,
            peers: Vec::new(),
            fatal: None,
            running: true,
        };
        let answers = others.iter().cloned().filter_map(|(id, answer)| Some((id, answer?))).collect();
        Survey { status, leader_age: None, last: (3, 50), answers }
    }

    fn answer(volume: u64, last_index: u64) -> Option<v1::MetaStatusResponse> {
        let members = vec![v1::MetaMember::default()];
        Some(v1::MetaStatusResponse { volume, members, last_term: 3, last_index, ..Default::default() })
    }

    /// Of a process without a group.
    fn waits(volume: u64) -> Option<v1::MetaStatusResponse> {
        Some(v1::MetaStatusResponse { volume, ..Default::default() })
    }

    #[test]
    fn only_without_a_majority_of_disks_does_a_group_begin_anew() {
        assert_eq!(survey(&[(2, waits(998)), (3, waits(999))]).refusal(), None);
        let refused = survey(&[(2, answer(102, 50)), (3, waits(999))]).refusal().expect("two of three");
        assert!(refused.contains("a majority"), "{refused}");
        let lines = survey(&[(2, waits(998)), (3, None)]).findings().join("\n");
        for part in ["m1:1 is this one", "m2:1 has lost its disk", "m3:1 does not answer", "May be lost"] {
            assert!(lines.contains(part), "{part}: {lines}");
        }
    }

    #[test]
    fn a_member_has_lost_its_disk_only_if_an_empty_directory_answers() {
        let unknown = [
            (None, "no answer"),
            (waits(0), "a disk of before"),
            (waits(103), "the one that it has, before it has begun"),
            (waits(102), "that of another member: addresses have changed"),
            (answer(999, 50), "a group that goes on without this one"),
        ];
        for (third, why) in unknown {
            let refused = survey(&[(2, waits(998)), (3, third)]).refusal().unwrap_or_default();
            assert!(refused.contains("may still have their disks: 3 at m3:1"), "{why}: {refused}");
        }
        let cut_off = survey(&[(2, None), (3, None)]).way_back();
        assert!(!cut_off.contains("undb meta recover"), "{cut_off}");
        assert!(survey(&[(2, waits(998)), (3, waits(999))]).way_back().contains("undb meta recover"));
    }

    #[test]
    fn who_hears_a_leader_is_not_alone_though_nobody_answers_in_time() {
        let after = |leader_age| Survey { leader_age, ..survey(&[(2, None), (3, None)]) };
        assert!(after(None).is_alone() && after(Some(ASK_EVERY * 2)).is_alone());
        assert!(!after(Some(Duration::from_secs(1))).is_alone());
    }

    #[test]
    fn no_reason_ends_a_group_that_has_a_leader() {
        let led_by = |leader_member_id| {
            let there = answer(102, 50).unwrap_or_default();
            survey(&[(2, Some(v1::MetaStatusResponse { leader_member_id, ..there })), (3, None)])
                .final_refusal()
        };
        assert_eq!(led_by(0), None);
        let refused = led_by(3).expect("it has one");
        assert!(refused.contains("member 3 leads") && refused.contains("stop member 2 first"), "{refused}");
    }

    #[test]
    fn of_several_survivors_the_one_with_the_newest_entries_begins() {
        let five = |last_index| {
            let lost = |id| (id, waits(900 + id));
            let mut survey = survey(&[(2, answer(102, last_index)), lost(3), lost(4), lost(5)]);
            survey.status.configs = vec![(1..=5).collect()];
            survey.refusal()
        };
        assert_eq!((five(49), five(50)), (None, None));
        assert!(five(51).expect("it has more").contains("member 2 at m2:1"));
    }
}
