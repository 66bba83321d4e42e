//! `e2e gateway-get`: reads one key through a gRPC gateway.

use std::path::PathBuf;
use undb_sdk::{Client, Error, Options};

/// What to read, and where.
#[derive(Debug, clap::Args)]
pub struct GatewayGetArgs {
    gateway: String,
    token_file: PathBuf,
    table: String,
    key: String,
}

/// Returns the value as text.
pub async fn gateway_get(args: GatewayGetArgs) -> Result<String, String> {
    let options = Options { token_file: Some(args.token_file), ..Options::gateway([args.gateway]) };
    let read = async { Client::connect(options).await?.table(args.table).await?.get(args.key).await };
    let record = read.await.map_err(|error: Error| format!("{}: {error}", error.code_name()))?;
    Ok(String::from_utf8_lossy(&record.ok_or("there is no such record")?.value).into_owned())
}
