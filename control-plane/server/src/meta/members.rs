//! Members come, go and are replaced while the group serves.

use super::peers::{PATIENTLY, member_of};
use super::service::MetaService;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_raft::{Group, GroupStatus, Member, RaftError};

/// Two heartbeats and an election: who has been silent for longer may have lost its disk, and has no say.
const SILENT: Duration = Duration::from_secs(3);

impl MetaService {
    /// Who the members are, as this leader sees them.
    pub(super) fn list_members(&self) -> Result<v1::MetaMembersResponse, v1::Error> {
        let (_, status) = self.leading()?;
        // As it was some seconds ago (`survey`): whoever looks does not wait for machines that are away.
        let lost = self.0.around.lock().lost.clone();
        let mut level_holders = self.0.around.lock().level_holders.clone();
        level_holders.extend(self.0.watchers.below(undb_types::LEVEL));
        let mut members = Vec::new();
        for (id, member) in status.voters.iter().chain(&status.learners) {
            let silent = silent(&status, *id);
            members.push(v1::MetaMember {
                silent_ms: u64::try_from(silent.as_millis()).unwrap_or(u64::MAX),
                behind_entries: status.lag(*id).unwrap_or(u64::MAX),
                // One that acknowledges has its disk.
                lost: silent > SILENT && lost.contains(id),
                ..member_of(*id, member, status.voters.contains_key(id))
            });
        }
        Ok(v1::MetaMembersResponse {
            members,
            leader_address: self.leader_address(),
            leader_member_id: status.replica,
            level_holders,
            ..Default::default()
        })
    }

    /// One change. Whoever asks again after a failure anywhere goes on where it was: the new member has its id
    /// from when the group first listed its directory.
    pub(super) async fn change_one(
        &self,
        request: v1::ChangeMetaMembersRequest,
    ) -> Result<String, v1::Error> {
        if let Some(error) = self.wrong_cluster(&request.cluster_id) {
            return Err(error);
        }
        let (group, status) = self.leading()?;
        let all: BTreeMap<u64, Member> =
            status.voters.iter().chain(&status.learners).map(|(id, m)| (*id, m.clone())).collect();
        // Of a change that is half done the half that is entered; `change_members` finishes it first.
        let mut wanted = status.configs.last().cloned().unwrap_or_default();
        let (remove, add) = (request.remove, &request.add);
        let mut known = all.clone();
        let mut added = 0;
        if !add.is_empty() {
            let (id, member) = self.newcomer(add, &all).await?;
            if id == remove {
                let message = format!("the process at {add} is member {id} itself and has not lost its data");
                return Err(wire_error(ErrorCode::Conflict, message));
            }
            (added, _) = (id, known.insert(id, member));
            wanted.insert(id);
        }
        wanted.remove(&remove);
        if wanted.is_empty() {
            return Err(wire_error(ErrorCode::InvalidArgument, "cannot remove the last metadata member"));
        }
        refuse_without_quorum(&status, &wanted, added)?;
        let of = |ids: &mut dyn Iterator<Item = u64>| -> BTreeMap<u64, Member> {
            ids.filter_map(|id| Some((id, known.get(&id)?.clone()))).collect()
        };
        let learners = status.learners.keys().copied().filter(|id| *id != remove && !wanted.contains(id));
        let (voters, learners) =
            (of(&mut wanted.iter().copied()), of(&mut learners.collect::<Vec<_>>().into_iter()));
        tracing::info!(remove, add, added, "metadata members change");
        group.change_members(voters, learners).await.map_err(|e| self.refusal(&e))?;
        let count = wanted.len();
        let fragile = if count.is_multiple_of(2) {
            "; an even number tolerates no more failures than one member fewer"
        } else {
            ""
        };
        Ok(match (remove, added) {
            (0, 0) => "no change was requested".into(),
            (0, added) => format!("{add} is metadata member {added}, one of {count}{fragile}"),
            (remove, 0) => format!("metadata member {remove} is removed, {count} are left{fragile}"),
            (remove, added) => format!("metadata member {added} at {add} replaced member {remove}"),
        })
    }

    /// The process at an address as a member: with the id that it has, or a new one.
    async fn newcomer(
        &self,
        address: &str,
        known: &BTreeMap<u64, Member>,
    ) -> Result<(u64, Member), v1::Error> {
        let there = self.0.peers.status(address, PATIENTLY).await.map_err(|problem| {
            let message = format!("no metadata process answers at {address}: {problem}; start it first");
            // Not a code after which the client asks again for a while.
            wire_error(ErrorCode::DeadlineExceeded, message)
        })?;
        if there.cluster_id != self.0.cluster_id {
            let message = format!("the process at {address} belongs to cluster {}", there.cluster_id);
            return Err(wire_error(ErrorCode::ClusterMismatch, message));
        }
        if let Some(error) = self.refuse_older(&format!("the process at {address}"), there.level) {
            return Err(error);
        }
        if let Some((id, member)) = known.iter().find(|(_, m)| m.store == there.volume) {
            return Ok((*id, member.clone()));
        }
        if !there.members.is_empty() || there.volume == 0 {
            let message = format!(
                "the process at {address} already has metadata, from an earlier membership or another \
                 group, or it runs an older version. Move its directory away (on Kubernetes, delete its \
                 PersistentVolumeClaim and its Pod): a new member must be empty and must name the other \
                 members"
            );
            return Err(wire_error(ErrorCode::Conflict, message));
        }
        let id = match there.member_id {
            0 => self.new_id(known).await?,
            // The group has listed it before. Its log is kept under that id, so it can have no other.
            id => id,
        };
        Ok((id, Member { store: there.volume, address: address.to_owned() }))
    }

    /// Above every id of a member, and never given to anything again.
    async fn new_id(&self, known: &BTreeMap<u64, Member>) -> Result<u64, v1::Error> {
        let given = |s: &undb_meta::State| (s.control_lease().epoch, s.cluster().next_id);
        let (control_lease, next_id) = self.machine().read(given);
        // The first members have ids of their configuration, that metadata has not given out.
        let above = known.keys().max().copied().unwrap_or(0);
        let count = u32::try_from((above + 1).saturating_sub(next_id) + 1).unwrap_or(u32::MAX);
        let op = Some(Op::AllocateIds(v1::AllocateIds { count }));
        let command = v1::MetaCommand { control_lease, op, ..Default::default() };
        let response = self.propose(command).await.map_err(|e| self.refusal(&e))?;
        match response.error {
            None => Ok(response.result.unwrap_or_default().first_id + u64::from(count) - 1),
            Some(error) => Err(error),
        }
    }

    pub(super) fn leading(&self) -> Result<(Group, GroupStatus), v1::Error> {
        let group = self.group().map_err(|e| self.refusal(&e))?;
        let status = group.status();
        match status.is_leader {
            true => Ok((group, status)),
            false => {
                Err(self.refusal(&RaftError::NotLeader { leader: status.leader_at(), term: status.term }))
            }
        }
    }
}

fn silent(status: &GroupStatus, id: u64) -> Duration {
    if id == status.replica {
        return Duration::ZERO;
    }
    let peer = status.peers.iter().find(|p| p.replica == id);
    peer.and_then(|p| p.ack_age).unwrap_or(Duration::MAX)
}

/// The one that is added catches up first; of the others enough must be there.
fn refuse_without_quorum(status: &GroupStatus, wanted: &BTreeSet<u64>, added: u64) -> Result<(), v1::Error> {
    let there = wanted.iter().filter(|id| **id == added || silent(status, **id) <= SILENT).count();
    let needed = wanted.len() / 2 + 1;
    if there >= needed {
        return Ok(());
    }
    let message =
        format!("only {there} of the {} members would be reachable, but {needed} are needed", wanted.len());
    Err(wire_error(ErrorCode::Conflict, message))
}
