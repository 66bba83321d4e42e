//! Creating, listing and deleting tables.
//!
//! Checking the right in the proxy would require the admin token there, and a second copy of the control plane's rules. The
//! cost of forwarding is that the audit log has the proxy's address instead of the caller's.
//!
//! ## Invariant
//! The proxy lends no rights to these calls. It sends them to the access service with the caller's token, and with neither its own
//! token nor its certificate. The control plane therefore authorizes and audits them as it does the caller's `undb` commands.

use super::{Caller, Result};
use crate::Config;
use tonic::metadata::MetadataMap;
use undb_gateway::v1 as gw;
use undb_sdk::{Admin, Error, ErrorCode, Options, TlsFiles};

/// How to reach the access service without any credentials.
pub struct AccessService {
    options: Options,
}

impl AccessService {
    pub fn new(config: &Config) -> Self {
        let only_ca =
            |files: &TlsFiles| TlsFiles { ca_file: files.ca_file.clone(), cert_file: None, key_file: None };
        Self {
            options: Options::new(config.endpoints.clone())
                .tls(config.tls.as_ref().map(only_ca).map(Into::into)),
        }
    }

    /// Returns a client with the token of a request.
    pub(super) fn as_caller(&self, metadata: &MetadataMap) -> Result<Admin> {
        let sent = metadata.get("authorization").and_then(|value| value.to_str().ok());
        let token = sent.and_then(|value| value.strip_prefix("Bearer ")).filter(|token| !token.is_empty());
        Ok(Admin::new(&self.options.clone().token(token.map(str::to_owned)))?)
    }
}

/// An empty name passes, because the calls themselves refuse it or give it a meaning.
fn require_served(caller: &Caller, table: &str) -> Result<()> {
    if table.is_empty() || caller.shared.tables.serves(table) {
        return Ok(());
    }
    let message = format!(
        "this proxy does not serve the table {table:?}; add it or \"*\" to the proxy's setting `tables`"
    );
    Err(Error::Rejected { code: ErrorCode::PermissionDenied, message }.into())
}

pub(super) async fn create(
    caller: &Caller,
    admin: &Admin,
    request: gw::CreateTableRequest,
) -> Result<gw::CreateTableResponse> {
    require_served(caller, &request.table)?;
    Ok(gw::CreateTableResponse { created: admin.create_table(&request).await? })
}

pub(super) async fn list(
    caller: &Caller,
    admin: &Admin,
    request: gw::ListTablesRequest,
) -> Result<gw::ListTablesResponse> {
    require_served(caller, &request.table)?;
    let mut tables = admin.list_tables(&request.table).await?;
    tables.retain(|table| caller.shared.tables.serves(&table.name));
    Ok(gw::ListTablesResponse { tables })
}

pub(super) async fn delete(
    caller: &Caller,
    admin: &Admin,
    request: gw::DeleteTableRequest,
) -> Result<gw::DeleteTableResponse> {
    require_served(caller, &request.table)?;
    admin.delete_table(&request).await?;
    Ok(gw::DeleteTableResponse {})
}
