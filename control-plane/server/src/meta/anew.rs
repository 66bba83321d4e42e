//! The group begins anew with this member, and with all that its log holds. `recover` says when. `rebuild` brings a state
//! of its own, and takes the same way.
//!
//! ```text
//! image + log, committed or not --> State::begin_anew --> a group of one, new id --> image-ID --> identity.json
//! ```
//! - At once, in the process that has just asked the others: an order for its next start could come when they have been
//!   back for days.
//! - Entries that were never committed count too. Those that were acknowledged last are among them, and which of them
//!   that are this member has not heard.
//! - Until identity.json names the new image, nothing of before is changed, and a crash leaves the member that it was.
//!   Then a person asks again: an attempt that always failed would keep it from ever starting.

use super::machine::{MetaMachine, refuse_newer};
use super::service::{MetaService, Replica};
use super::survey::Around;
use super::{group_id, spawn_keeper};
use crate::ServerError;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_log::{Log, LogError};
use undb_meta::State;
use undb_proto::v1;
use undb_raft::{Group, GroupStatus, KIND_COMMAND, Member};
use undb_types::{GroupId, LogId};

/// One replica elects itself at once; the rest is for a slow disk.
const BEGINS_WITHIN: Duration = Duration::from_secs(30);
const READ_BYTES_MAX: usize = 8 << 20;

impl MetaService {
    /// `old`: its group, which is closed then. After an error the process is no member, and must end.
    pub(super) async fn begin_anew(&self, old: &Group) -> Result<(), ServerError> {
        let (own, before) = (self.as_member(&old.status()), self.machine());
        // IMPORTANT: first. What it still acknowledged after its log is read would be lost.
        self.0.host.close(old.id()).await?;
        let reading = (before, self.0.disk.log().clone(), old.id());
        let read = tokio::task::spawn_blocking(move || last_state(&reading.0, &reading.1, reading.2)).await;
        self.begin_with(read.map_err(|e| ServerError::Log(format!("reading the log: {e}")))??, own).await
    }

    /// The same of a process that has never been a member.
    pub(super) async fn begin_rebuilt(&self, state: State) -> Result<(), ServerError> {
        let address = self.0.config.named().unwrap_or(&self.0.advertise).clone();
        self.begin_with(state, Member { store: self.0.volume, address }).await?;
        self.0.mirrors.forget();
        let looking = self.clone();
        self.0.tasks.spawn_until_end("meta-look-around", async move { looking.look_around().await });
        Ok(())
    }

    async fn begin_with(&self, mut state: State, own: Member) -> Result<(), ServerError> {
        let (log, before) = (self.0.disk.log(), self.machine());
        let newest = self.0.peers.incarnation();
        let mut id = state.begin_anew(newest, rand::random());
        // An attempt that a crash broke off has taken that one.
        while log.groups().contains(&group_id(id)) {
            id = state.begin_anew(newest, rand::random());
        }
        let image = format!("image-{id}");
        let machine = Arc::new(before.successor(&image, state));
        let group = self.0.host.open(group_id(id), machine.clone()).await?;
        begin_group(&group, own).await?;
        self.0.identity.save(move |identity| identity.begin_anew(id, image)).await?;
        *self.0.replica.write() = Replica { machine, group: Some(group.clone()) };
        *self.0.around.lock() = Around::default();
        spawn_keeper(self, &group);
        // What is left over if this fails is never read again.
        for old in log.groups().into_iter().filter(|known| *known != group.id()) {
            log.drop_group(old, Box::new(|_| {}));
        }
        before.remove_image();
        tracing::warn!(member = id, "forced a new metadata group with this process as its only member");
        Ok(())
    }

    /// Where others reach it: as its configuration says, else as its group has known it.
    fn as_member(&self, status: &GroupStatus) -> Member {
        let config = &self.0.config;
        let known = status.voters.get(&status.replica).map(|member| &member.address);
        let address = config.named().or(known).unwrap_or(&config.listen);
        Member { store: self.0.volume, address: address.clone() }
    }
}

/// A group of one with its first image. IMPORTANT: the log before that is purged, or the next member would get these few
/// entries instead of the state.
async fn begin_group(group: &Group, own: Member) -> Result<(), ServerError> {
    group.initialize(BTreeMap::from([(group.id().replica.0, own)])).await?;
    // The entry that lists the members is of no term, and an image of it would be one of nothing.
    let has_begun = |s: &GroupStatus| s.is_leader && s.applied.is_some_and(|last| last.term > 0);
    let mut watch = group.watch();
    let led = watch.wait_for("the only member has not become the leader", BEGINS_WITHIN, has_begun).await?;
    let first = led.applied.unwrap_or_default();
    let deadline = Instant::now() + BEGINS_WITHIN;
    while group.purge_to_durable(first).await?.is_none_or(|purged| purged.index < first.index) {
        if Instant::now() >= deadline {
            return Err(ServerError::Log(
                "the new metadata group did not start in time; run `undb meta recover` again".into(),
            ));
        }
    }
    Ok(())
}

/// The state with every entry that the log holds.
fn last_state(machine: &MetaMachine, log: &Log, group: GroupId) -> Result<State, ServerError> {
    let failed = |e: LogError| ServerError::Log(format!("reading the metadata log: {e}"));
    let after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    let (mut state, applied) = machine.state();
    let (mut next, end) = (after(applied), after(log.state(group).last));
    while next < end {
        let entries = log.read(group, next..end, READ_BYTES_MAX).map_err(failed)?;
        if entries.first().is_none_or(|first| first.id.index != next) {
            return Err(ServerError::Log(format!("the metadata log has no entry {next}")));
        }
        for entry in &entries {
            next = entry.id.index + 1;
            if entry.kind != KIND_COMMAND {
                continue;
            }
            refuse_newer(&entry.payload, entry.id.index).map_err(|e| ServerError::Log(e.to_string()))?;
            // What is refused now was refused then.
            if let Ok(command) = v1::MetaCommand::decode(&entry.payload[..]) {
                let _accepted_or_not = state.apply(command);
            }
        }
    }
    match state.is_blank() {
        true => Err(ServerError::Log("this member has no metadata to start a new group from".into())),
        false => Ok(state),
    }
}
