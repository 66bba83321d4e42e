//! The identity of a client, against which pub/sub and the proxy check rights.

use crate::Failure;
use std::net::IpAddr;
use std::sync::Arc;
use undb_access::{Pass, Verb};
use undb_front::User;

/// Who a client is.
#[derive(Clone, Default)]
pub struct Who {
    /// None: it has the proxy's token, or none is asked for.
    pub user: Option<Arc<User>>,
    /// For the audit log.
    pub from: Option<IpAddr>,
}

impl Who {
    /// None: it is no user.
    pub fn tenant(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.tenant.as_str())
    }

    /// Refuses a user without any right on the table.
    pub async fn may_open(&self, table: &str) -> Result<(), Failure> {
        let Some(user) = &self.user else { return Ok(()) };
        if table.is_empty() {
            return Err(Failure::new("ERR the table name must not be empty"));
        }
        Ok(user.pass(table).await.map(drop)?)
    }

    /// Refuses a user who may not read every hash key that begins so.
    pub async fn may_read_all(&self, table: &str, prefix: &[u8]) -> Result<(), Failure> {
        self.allow(table, Verb::Read, |pass| pass.allows_hash_key(Verb::Read, prefix)).await
    }

    /// Refuses a user unless `opens` accepts its current rights on the table.
    pub async fn allow(&self, table: &str, verb: Verb, opens: impl Fn(&Pass) -> bool) -> Result<(), Failure> {
        let Some(user) = &self.user else { return Ok(()) };
        Ok(user.allow(table, self.from, verb, opens).await?)
    }
}
