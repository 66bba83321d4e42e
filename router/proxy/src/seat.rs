//! What a Redis connection costs its tenant (docs/operate/tenant-isolation.md). One with a token of the cluster costs nobody.

use crate::resp::Reply;
use std::sync::Arc;
use tokio::time::Instant;
use undb_sdk::groups::{Door, Limit, Pass, Refusal};

/// What a connection may hold however much its tenant's others do, so that small commands go on.
const LITTLE_BYTES: usize = 64 << 10;
/// They may make the proxy ask access or a router.
const ASKING: [&[u8]; 3] = [b"select", b"auth", b"hello"];

/// Of one connection.
#[derive(Debug, Default)]
pub struct Seat {
    pass: Option<Pass>,
    /// Its tenant is ahead of a rate: no command is taken until then.
    paused_until: Option<Instant>,
}

/// The rate that a command of this name counts for.
pub fn rate_of(name: &[u8]) -> Limit {
    if ASKING.iter().any(|asking| name.eq_ignore_ascii_case(asking)) {
        Limit::Requests
    } else {
        Limit::Commands
    }
}

fn reply(refusal: Refusal) -> Reply {
    let word = match refusal.limit {
        None => "NOPERM",
        Some(Limit::Memory) => "OOM",
        Some(_) => "ERR",
    };
    Reply::error(format!("{word} {}", refusal.message))
}

impl Seat {
    pub fn tenant(&self) -> Option<&str> {
        self.pass.as_ref().map(Pass::tenant)
    }

    /// The connection is of this tenant now. `Err`: its last answer.
    pub fn follow(&mut self, door: &Arc<Door>, tenant: Option<&str>) -> Result<(), Reply> {
        if self.tenant() == tenant {
            return self.pass.as_ref().map_or(Ok(()), Pass::check).map_err(reply);
        }
        self.pass = None;
        self.pass = tenant.map(|tenant| door.take(tenant, Limit::Connections)).transpose().map_err(reply)?;
        Ok(())
    }

    /// Counts a command. It is the next one that waits, so that answers are never late for it.
    pub fn count(&mut self, rate: Limit) {
        let wait = self.pass.as_ref().map(|pass| pass.charge(rate, 1)).filter(|wait| !wait.is_zero());
        self.paused_until = wait.map(|wait| Instant::now() + wait);
    }

    pub fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Waits out a pause. Nothing is lost when it is dropped.
    pub async fn rest(&mut self) {
        if let Some(until) = self.paused_until {
            tokio::time::sleep_until(until).await;
        }
        self.paused_until = None;
    }

    /// The connection holds so many bytes now. `Err`: more than before, and than its tenant may.
    pub fn hold(&mut self, bytes: usize) -> Result<(), Reply> {
        let beyond = bytes.saturating_sub(LITTLE_BYTES) as u64;
        self.pass.as_mut().map_or(Ok(()), |pass| pass.hold(beyond)).map_err(reply)
    }

    /// Why a connection that holds `held` bytes cannot have an answer of so many more.
    pub fn refuse(&mut self, held: usize, more: usize) -> Option<Reply> {
        let refused = self.hold(held + more).err()?;
        let _less = self.hold(held);
        Some(refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_proto::v1;
    use undb_sdk::groups::{DEFAULT_GROUP, Host};

    fn door(limits: v1::TenantLimits) -> Arc<Door> {
        let door = Door::new(Host::Proxy(DEFAULT_GROUP.into()));
        let group =
            v1::RouterGroup { name: DEFAULT_GROUP.into(), limits: Some(limits), ..Default::default() };
        door.follow(&Arc::new(v1::RouterGroups { revision: 1, groups: vec![group], homes: Vec::new() }));
        door
    }

    fn seat(door: &Arc<Door>, tenant: &str) -> Seat {
        let mut seat = Seat::default();
        seat.follow(door, Some(tenant)).expect("room");
        seat
    }

    #[test]
    fn a_connection_counts_for_whom_it_has_logged_in_as_last() {
        let door = door(v1::TenantLimits { connections: Some(1), ..Default::default() });
        let mut first = seat(&door, "loud");
        first.follow(&door, Some("loud")).expect("it has its seat");
        Seat::default().follow(&door, Some("loud")).expect_err("one at most");
        first.follow(&door, Some("quiet")).expect("another tenant");
        seat(&door, "loud");
    }

    #[test]
    fn large_answers_of_a_tenant_at_its_memory_are_refused_and_small_ones_are_not() {
        let door = door(v1::TenantLimits { memory_bytes: Some(1 << 20), ..Default::default() });
        let (mut unread, mut other) = (seat(&door, "loud"), seat(&door, "loud"));
        assert!(unread.refuse(0, 1 << 20).is_none());
        assert!(other.refuse(0, 1 << 20).is_some() && other.refuse(0, 1000).is_none());
        assert!(seat(&door, "quiet").refuse(0, 1 << 20).is_none());
        drop(unread);
        assert!(other.refuse(0, 1 << 20).is_none());
    }
}
