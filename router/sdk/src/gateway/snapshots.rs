//! Opens, reads, renews and closes snapshots through a gateway.

use super::table::GatewayTable;
use super::{Endpoint, Failure, Gateway, timed, traced};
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
            endpoint.stub.clone().renew_snapshot(timed(request, timeout)).await?;
            Ok(())
        })
        .await
    }

    pub async fn close_snapshot(&self, token: &str, timeout: Duration) -> Result<()> {
        self.read(timeout, |endpoint| async move {
            let request = gw::CloseSnapshotRequest { snapshot: token.into() };
            endpoint.stub.clone().close_snapshot(timed(request, timeout)).await?;
            Ok(())
        })
        .await
    }
}

/// Each `send` method makes one attempt, and reads the handle's snapshot if it has one.
impl GatewayTable<'_> {
    /// A gateway's snapshots always have a token. If one did not, the proxy would refuse the empty token.
    fn snapshot_token(self) -> Option<String> {
        self.table.moment.as_ref().map(|moment| moment.token().unwrap_or_default().to_owned())
    }

    pub(super) async fn send_get(
        self,
        endpoint: &Endpoint,
        get: gw::GetRequest,
    ) -> Result<gw::GetResponse, Failure> {
        let mut stub = endpoint.stub.clone();
        let Some(snapshot) = self.snapshot_token() else {
            return Ok(stub.get(traced(get)).await?.into_inner());
        };
        Ok(stub.snapshot_get(traced(gw::SnapshotGetRequest { snapshot, get: Some(get) })).await?.into_inner())
    }

    pub(super) async fn send_multi_get(
        self,
        endpoint: &Endpoint,
        request: gw::MultiGetRequest,
    ) -> Result<gw::MultiGetResponse, Failure> {
        let mut stub = endpoint.stub.clone();
        let Some(snapshot) = self.snapshot_token() else {
            return Ok(stub.multi_get(traced(request)).await?.into_inner());
        };
        let request = gw::SnapshotMultiGetRequest { snapshot, multi_get: Some(request) };
        Ok(stub.snapshot_multi_get(traced(request)).await?.into_inner())
    }

    /// Returns the first page.
    pub(super) async fn send_scan(
        self,
        endpoint: &Endpoint,
        scan: gw::ScanRequest,
    ) -> Result<Option<gw::ScanResponse>, Failure> {
        let mut stub = endpoint.stub.clone();
        let mut pages = match self.snapshot_token() {
            None => stub.scan(traced(scan)).await?.into_inner(),
            Some(snapshot) => {
                let request = gw::SnapshotScanRequest { snapshot, scan: Some(scan) };
                stub.snapshot_scan(traced(request)).await?.into_inner()
            }
        };
        Ok(pages.message().await?)
    }
}
