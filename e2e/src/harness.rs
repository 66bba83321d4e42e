//! The shared test harness, the one helper that needs the load generator, and the release that upgrades start from.

pub use undb_test_support::{TempDev as Dev, *};

use undb_sdk::{Admin, Options, Table};

/// The revision of the latest release.
pub const LATEST_RELEASE: &str = "51b3e8f5";

/// Creates a hash table with three replicas, and waits until each of its shards has a leader.
pub async fn hash_table(options: &Options, name: &str, shards: u32) -> Result<Table> {
    // By then the control plane is running, and knows the stores.
    wait_for_table(options, "default").await?;
    let admin = Admin::new(options).map_err(HarnessError::client("reaching the admin API"))?;
    let made = undb_load::make_table(&admin, name, shards).await;
    made.map_err(HarnessError::client(format!("making table {name}")))?;
    wait_for_table(options, name).await
}
