//! A member of metadata that has lost its disk is replaced, online and under a new id. Pure.
//!
//! ```text
//! it waits with an empty disk            the group takes it in its own place: remove its old id, add its address
//! its disk is damaged, or gone with its node
//!     --> the group takes its vote away --> its volume and its Pod are deleted --> it waits with an empty disk
//! ```
//! A disk that is empty, or older than it was, has forgotten votes: it never comes back under its old id. So no
//! volume is put back from a snapshot, and none is deleted while the group still counts on it.
//!
//! Never: two at a time, and none while another member is not well.

use super::roll::Member;
use crate::control::MetaMember;

/// What is next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replace {
    /// The group takes out the member of this id (0: none) and takes in the process at this address (empty: none).
    Change { name: String, remove: u64, add: String },
    /// Its volume, which nobody counts on any more, and its Pod.
    Discard { name: String, pod_uid: String },
}

impl Replace {
    /// For a person.
    pub fn message(&self) -> String {
        match self {
            Self::Change { name, add, .. } if add.is_empty() => {
                format!(
                    "the disk of {name} is lost: removing the member from the Raft group, then \
                     giving it an empty disk"
                )
            }
            Self::Change { name, remove: 0, .. } => {
                format!("adding {name} as a member; it votes once it has caught up")
            }
            Self::Change { name, .. } => {
                format!(
                    "{name} has an empty disk and is rejoining as a new member; it votes once it has \
                     caught up"
                )
            }
            Self::Discard { name, .. } => {
                format!("{name} gets an empty disk; its old disk is no longer needed")
            }
        }
    }
}

/// Of these one is done. The group may refuse the first, for example one whose old disk is back after metadata was begun
/// anew: that waits for a person, and the others do not. `addresses`: of the members, by ordinal. `group`: empty while there
/// is none yet, or nobody can tell.
pub fn candidates(members: &[Member], addresses: &[String], group: &[MetaMember]) -> Vec<Replace> {
    if group.is_empty() {
        return Vec::new();
    }
    let known = |address: &str| group.iter().find(|known| known.address == address);
    let all = || members.iter().zip(addresses);
    let lost = all().filter_map(|(member, address)| {
        let MetaMember { id, address, .. } = known(address).filter(|known| known.is_lost)?;
        Some(Replace::Change { name: member.name.clone(), remove: *id, add: address.clone() })
    });
    // Those whose vote was taken away, and that run again.
    let waits = |member: &Member| member.pod.as_ref().is_some_and(|pod| pod.is_running && !pod.is_ending);
    // An addition that was interrupted leaves a learner, and continues when it is requested again.
    let has_no_vote = |address: &str| known(address).is_none_or(|known| known.is_learner);
    let former = all().filter(|(member, address)| has_no_vote(address) && waits(member));
    let former = former.map(|(member, address)| Replace::Change {
        name: member.name.clone(),
        remove: 0,
        add: address.clone(),
    });
    let there: Vec<Replace> = lost.chain(former).collect();
    match there.is_empty() {
        true => gone(members, addresses, group).into_iter().collect(),
        false => there,
    }
}

/// One whose disk does not come back.
fn gone(members: &[Member], addresses: &[String], group: &[MetaMember]) -> Option<Replace> {
    let is_gone = |member: &Member| member.pod.as_ref().is_some_and(|pod| pod.is_disk_gone && !pod.is_ending);
    let is_well = |member: &Member| member.pod.as_ref().is_some_and(|pod| pod.is_ready);
    let (member, address) = members.iter().zip(addresses).find(|(member, _)| is_gone(member))?;
    // The others are a majority of what remains, with one to spare for nobody: all of them are needed.
    if members.len() < 3 || !members.iter().all(|other| other.name == member.name || is_well(other)) {
        return None;
    }
    let name = member.name.clone();
    Some(match group.iter().find(|known| known.address == *address) {
        Some(known) => Replace::Change { name, remove: known.id, add: String::new() },
        None => {
            let pod_uid = member.pod.as_ref().map(|pod| pod.uid.clone()).unwrap_or_default();
            Replace::Discard { name, pod_uid }
        }
    })
}
