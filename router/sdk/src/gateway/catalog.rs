//! The calls of a gateway that create, list and delete tables. All are safe to repeat.

use super::{Endpoint, Gateway, traced};
use crate::Result;
use std::time::Duration;
use undb_gateway::v1 as gw;

impl Gateway {
    pub async fn list_tables<'a>(&'a self, name: &'a str, timeout: Duration) -> Result<Vec<gw::TableInfo>> {
        let list = move |endpoint: &'a Endpoint| async move {
            let request = traced(gw::ListTablesRequest { table: name.into() });
            Ok(endpoint.stub.clone().list_tables(request).await?.into_inner().tables)
        };
        self.read(timeout, list).await
    }

    pub async fn create_table<'a>(
        &'a self,
        request: &'a gw::CreateTableRequest,
        timeout: Duration,
    ) -> Result<bool> {
        let create = move |endpoint: &'a Endpoint| async move {
            Ok(endpoint.stub.clone().create_table(traced(request.clone())).await?.into_inner().created)
        };
        self.read(timeout, create).await
    }

    pub async fn delete_table<'a>(
        &'a self,
        request: &'a gw::DeleteTableRequest,
        timeout: Duration,
    ) -> Result<()> {
        let delete = move |endpoint: &'a Endpoint| async move {
            endpoint.stub.clone().delete_table(traced(request.clone())).await?;
            Ok(())
        };
        self.read(timeout, delete).await
    }
}
