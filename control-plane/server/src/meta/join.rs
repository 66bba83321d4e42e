//! What a process with an empty directory is: one of the first members, a new one, or nobody yet.
//!
//! ```text
//! ask the others --> a group has this directory as member N ------------> be N
//!       ^        |-> all of `members` are there, and all are as new ----> begin with them
//!       '--------'-- anything else: wait
//! ```
//! IMPORTANT: an empty directory never takes the id of one that was lost. That one has voted and acknowledged
//! entries; who has forgotten it could help to elect a second leader, or lose what was committed. So every
//! directory has a number of its own, the *volume*, the group names its members with it, and a member that lost
//! its disk is replaced by one with a new id (`members`).

use super::peers::volume_of;
use super::{Config, Member};
use std::collections::BTreeMap;
use undb_proto::v1;

/// What to do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Seat {
    /// Every first member is there and new: the group begins with them.
    Begin(BTreeMap<u64, undb_raft::Member>),
    /// The group knows this directory as this member.
    Join(u64),
    /// Nobody can say yet, or a person must; why.
    Wait(String),
}

/// Whom to ask: the other first members, or those of the group to join.
pub(super) fn others(config: &Config) -> Vec<String> {
    let first = config.members.iter().filter(|m| m.id != config.member_id).map(|m| m.address.clone());
    first.chain(config.join.iter().cloned()).collect()
}

/// Decides from the answers of `others`, in their order. Pure.
pub(super) fn decide(
    config: &Config,
    cluster_id: &str,
    volume: u64,
    answers: &[Option<v1::MetaStatusResponse>],
) -> Seat {
    let known = || answers.iter().flatten();
    if let Some(other) = known().find(|s| s.cluster_id != cluster_id) {
        return Seat::Wait(format!(
            "another member belongs to cluster {}, but this one to {cluster_id}; check cluster_id and the \
             addresses",
            other.cluster_id
        ));
    }
    if let Some(own) = known().flat_map(|s| &s.members).find(|m| volume_of(m) == volume) {
        return Seat::Join(own.member_id);
    }
    if known().any(|s| !s.members.is_empty()) {
        let next = match config.listed() {
            Some(address) => format!(
                "use `undb meta replace` to replace a member that lost its disk, or `undb meta add \
                 {address}` to add this process"
            ),
            None => "add it with `undb meta add` and its address".into(),
        };
        // Those that still have their disks are too few, or have just started.
        let beyond = match known().all(|s| s.leader_member_id == 0) {
            true => format!(". There is no leader; {}", super::NO_MAJORITY),
            false => String::new(),
        };
        let why = format!("its directory is empty, and the group is running without it; {next}{beyond}");
        return Seat::Wait(why);
    }
    // It has begun once, and its group was given up: to begin with it would forget everything.
    if known().any(|s| s.volume == 0) {
        let why = "its directory is empty, and another member either has metadata from before a recovery \
                   on a different member, or runs an older version. Start the member on which the recovery \
                   ran; if that member is permanently lost, run `undb meta recover --reason WHY` on the \
                   most up-to-date member";
        return Seat::Wait(why.into());
    }
    // IMPORTANT: a member that does not answer may belong to a group that has begun. To begin without it
    // could make a second group of the same cluster.
    let missing = answers.iter().filter(|a| a.is_none()).count();
    if missing > 0 || !config.join.is_empty() {
        return Seat::Wait(format!(
            "its directory is empty, and {missing} other members do not answer; the first start needs all of them"
        ));
    }
    let others = config.members.iter().filter(|m| m.id != config.member_id).zip(known());
    let member = |m: &Member, volume| (m.id, undb_raft::Member { store: volume, address: m.address.clone() });
    let own = config.members.iter().filter(|m| m.id == config.member_id).map(|m| member(m, volume));
    Seat::Begin(others.map(|(m, s)| member(m, s.volume)).chain(own).collect())
}

/// Why a group that could begin must not, by the same answers. Those that wait would join it.
pub(super) fn objection(config: &Config, answers: &[Option<v1::MetaStatusResponse>]) -> Option<String> {
    let at = answers.iter().position(|answer| answer.as_ref().is_some_and(|s| s.forbids_beginning))?;
    let address = others(config).into_iter().nth(at)?;
    Some(format!(
        "its directory is empty, and the member at {address} cannot rule out that metadata existed before; \
         see that member's log"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(member_id: u64) -> Config {
        let member = |id| Member { id, address: format!("m{id}:1") };
        Config { member_id, members: (1..=3).map(member).collect(), ..Config::default() }
    }

    fn new(volume: u64) -> Option<v1::MetaStatusResponse> {
        Some(v1::MetaStatusResponse { cluster_id: "c".into(), volume, ..Default::default() })
    }

    /// Members (id, volume) as one that has begun says them.
    fn begun(members: &[(u64, u64)]) -> Option<v1::MetaStatusResponse> {
        let member = |(member_id, volume): &(u64, u64)| v1::MetaMember {
            member_id: *member_id,
            volume: *volume,
            ..Default::default()
        };
        Some(v1::MetaStatusResponse { members: members.iter().map(member).collect(), ..new(0)? })
    }

    #[test]
    fn a_group_begins_once_all_its_members_are_there_and_new_and_the_same_for_each() {
        let first = decide(&config(1), "c", 101, &[new(102), new(103)]);
        assert_eq!(first, decide(&config(3), "c", 103, &[new(101), new(102)]));
        let Seat::Begin(members) = first else { panic!("{first:?}") };
        assert_eq!(members.values().map(|m| m.store).collect::<Vec<_>>(), [101, 102, 103]);
        assert!(matches!(decide(&config(1), "c", 101, &[new(102), None]), Seat::Wait(_)));
    }

    #[test]
    fn an_empty_directory_never_takes_the_id_of_one_that_was_lost() {
        let group = begun(&[(1, 101), (2, 102), (3, 103)]);
        for answers in [[group.clone(), None], [group.clone(), new(109)], [new(109), group.clone()]] {
            let seat = decide(&config(2), "c", 999, &answers);
            assert!(matches!(&seat, Seat::Wait(why) if why.contains("undb meta replace")), "{seat:?}");
        }
        assert_eq!(decide(&config(2), "c", 102, &[group, None]), Seat::Join(2), "its own");
        // Older builds name no volumes.
        let older = begun(&[(1, 0), (2, 0), (3, 0)]);
        assert!(matches!(decide(&config(2), "c", 999, &[older, None]), Seat::Wait(_)));
        let replaced = begun(&[(1, 101), (3, 103), (57, 999)]);
        assert_eq!(decide(&config(2), "c", 999, &[replaced, None]), Seat::Join(57));
    }

    #[test]
    fn no_group_begins_beside_members_that_were_given_up() {
        let seat = decide(&config(1), "c", 101, &[new(0), new(0)]);
        assert!(matches!(&seat, Seat::Wait(why) if why.contains("--reason")), "{seat:?}");
    }

    #[test]
    fn a_process_that_is_to_join_never_begins_a_group() {
        let config = Config { join: vec!["m1:1".into()], members: Vec::new(), ..config(1) };
        assert_eq!(others(&config), ["m1:1"]);
        assert!(matches!(decide(&config, "c", 5, &[new(6)]), Seat::Wait(_)));
        assert!(
            matches!(decide(&config, "other", 5, &[new(6)]), Seat::Wait(why) if why.contains("cluster_id"))
        );
    }
}
