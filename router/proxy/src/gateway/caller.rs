//! The client of one call: its rights, and its share of the proxy.

use super::deadline::WriteDeadline;
use super::{CallError, Result, invalid, wire};
use crate::room::Unwritten;
use crate::server::Shared;
use crate::snapshots;
use crate::users::Who;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use tonic::codegen::http::request::Parts;
use undb_access::Verb;
use undb_gateway::v1 as gw;
use undb_runtime::listen::{Peer, Standing};
use undb_sdk::groups::{Limit, Pass, Refusal};
use undb_sdk::{Error, ErrorCode, Table};
use undb_types::KeyRange;

/// Smaller pieces of a response are not counted.
const COUNTED_BYTES_MIN: usize = 4096;

pub(super) struct Caller {
    pub shared: Arc<Shared>,
    pub who: Who,
    pub deadline: WriteDeadline,
    /// Counts the call for its tenant, if it has one. Leaf lock.
    tenant: Option<Mutex<Pass>>,
}

impl From<Refusal> for CallError {
    fn from(Refusal { limit, message }: Refusal) -> Self {
        match limit {
            Some(_) => busy(message),
            None => Error::Rejected { code: ErrorCode::PermissionDenied, message }.into(),
        }
    }
}

pub(super) fn busy(message: String) -> CallError {
    Error::Unavailable { code: ErrorCode::ServerBusy, message }.into()
}

fn require_name(table: &str) -> Result<()> {
    if table.is_empty() {
        return Err(invalid("table: the name is missing; the first table of a cluster is called `default`"));
    }
    Ok(())
}

impl Caller {
    /// Checks the token of a call, and waits until its tenant may make it.
    pub async fn admit(shared: Arc<Shared>, head: &Parts, deadline: WriteDeadline) -> Result<Arc<Self>> {
        let peer = head.extensions.get::<Peer>();
        let who = shared.authenticate(&head.headers, peer, "grpc").await?;
        peer.map_or(Ok(()), |peer| peer.let_in(Standing::Client)).map_err(|full| busy(full.to_string()))?;
        let tenant = match who.tenant() {
            Some(tenant) => Some(Mutex::new(shared.door.enter(tenant, peer, Limit::Commands).await?)),
            None => None,
        };
        Ok(Arc::new(Self { shared, who, deadline, tenant }))
    }

    /// Returns a table on which the caller has some right. Its keys must still be checked.
    pub async fn open(&self, name: &str) -> Result<Table> {
        require_name(name)?;
        Ok(self.shared.open_served(&self.who, name).await?.sdk_table()?.for_application())
    }

    /// Like `open`, for a read with these options. If `snapshot` is set, the table reads the snapshot with that token.
    pub async fn open_reading(
        &self,
        name: &str,
        options: gw::ReadOptions,
        snapshot: Option<&str>,
    ) -> Result<Table> {
        let Some(token) = snapshot else { return Ok(wire::reading(self.open(name).await?, options)?) };
        require_name(name)?;
        if options.staleness.is_some() || options.site != 0 || options.with_checks {
            return Err(invalid("options: a read of a snapshot can only set no_value"));
        }
        Ok(Box::pin(snapshots::table(&self.shared, &self.who, token, name)).await?.for_application())
    }

    /// Refuses a user who may not read or write every key of a range.
    pub async fn allow_range(&self, table: &str, verb: Verb, range: &KeyRange) -> Result<()> {
        Ok(self.who.allow(table, verb, |pass| range.is_empty() || pass.allows_range(verb, range)).await?)
    }

    /// Counts further commands of a call for the tenant, and waits until they may run.
    pub async fn charge(&self, commands: usize) -> Result<()> {
        let Some(tenant) = &self.tenant else { return Ok(()) };
        tenant.lock().check()?;
        let wait = tenant.lock().charge(Limit::Commands, commands.try_into().unwrap_or(u32::MAX));
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    /// Records how many bytes the call holds for its tenant now.
    pub fn hold(&self, bytes: usize) -> Result<()> {
        Ok(self.tenant.as_ref().map_or(Ok(()), |tenant| tenant.lock().hold(bytes as u64))?)
    }

    /// Refuses a response for which the proxy or the tenant has no memory left.
    pub fn may_send(&self, bytes: usize) -> Result<()> {
        self.shared.room.check(bytes)?;
        self.hold(bytes)
    }

    /// Counts a piece of a response until the client has taken it.
    pub fn until_sent(&self, data: Bytes) -> Bytes {
        if data.len() < COUNTED_BYTES_MIN {
            return data;
        }
        Bytes::from_owner(Unsent { _counted: self.shared.room.unwritten(data.len()), data })
    }
}

struct Unsent {
    data: Bytes,
    _counted: Unwritten,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
