//! Opens, renews and closes snapshots through a gateway.

use super::{Gateway, timed};
use crate::Result;
use std::time::Duration;
use undb_gateway::v1 as gw;

impl Gateway {
    /// Returns the token of a new snapshot. One whose answer is lost ends when its time is over.
    pub async fn open_snapshot(&self, tables: Vec<String>, timeout: Duration) -> Result<String> {
        let request = &gw::OpenSnapshotRequest { tables };
        self.read(timeout, |endpoint| async move {
            Ok(endpoint
                .stub
                .clone()
                .open_snapshot(timed(request.clone(), timeout))
                .await?
                .into_inner()
                .snapshot)
        })
        .await
    }

    pub async fn renew_snapshot(&self, token: &str, timeout: Duration) -> Result<()> {
        self.read(timeout, |endpoint| async move {
            let request = gw::RenewSnapshotRequest { snapshot: token.into() };
            Ok(endpoint.stub.clone().renew_snapshot(timed(request, timeout)).await.map(drop)?)
        })
        .await
    }

    pub async fn close_snapshot(&self, token: &str, timeout: Duration) -> Result<()> {
        self.read(timeout, |endpoint| async move {
            let request = gw::CloseSnapshotRequest { snapshot: token.into() };
            Ok(endpoint.stub.clone().close_snapshot(timed(request, timeout)).await.map(drop)?)
        })
        .await
    }
}
