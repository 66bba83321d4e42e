//! Starts openraft on one replica's log and state machine.

use crate::config::Timing;
use crate::driver::Driver;
use crate::host::Raft;
use crate::kinds::Kinds;
use crate::pulse::Pulse;
use crate::state_machine::{ResumePoint, StateMachine};
use crate::storage::GroupLog;
use crate::transport::{Network, Peers};
use openraft::{Config, ConfigError};
use std::sync::Arc;

pub(crate) type StartError = openraft::errors::RaftError<Kinds, ConfigError>;

/// The parts of a replica that outlive an instance of openraft.
pub(crate) struct Launcher {
    pub config: Arc<Config>,
    pub driver: Driver,
    pub peers: Peers,
    pub pulse: Arc<Pulse>,
    pub log: GroupLog,
    pub machine: StateMachine,
    pub timing: Timing,
}

impl Launcher {
    /// Returns a network for the replica's next owner.
    pub fn network(&self) -> Network {
        let Self { peers, log, machine, pulse, timing, .. } = self;
        Network::new(peers.clone(), log.clone(), machine.clone(), pulse.clone(), *timing)
    }

    /// Starts an instance from what the log and the state machine contain.
    pub async fn start(&self) -> Result<Raft, StartError> {
        let (replica, config) = (self.pulse.id.replica.0, self.config.clone());
        let starting = Raft::new(replica, config, self.network(), self.log.clone(), self.machine.clone());
        self.driver.adopt(Box::pin(starting)).await
    }

    /// Starts an instance in place of the fast path. It waits neither for the disk nor for an entry that is being applied,
    /// because a replica that repairs a value must still vote.
    pub async fn resume(&self, point: ResumePoint) -> Result<Raft, StartError> {
        self.log.set_resuming(true);
        self.machine.set_resume_point(Some(point));
        let started = self.start().await;
        self.machine.set_resume_point(None);
        self.log.set_resuming(false);
        started
    }
}
