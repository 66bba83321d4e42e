//! What every proxy has between its clients and the SDK, whichever protocol it speaks.
//!
//! **What it does.** Finds the cluster; says whose a secret is, and what that user may do now; counts the memory
//! that is held for clients; sweeps the tables whose records must be converted.
//! **What it never does.** Speaks a client's protocol; knows a data model.

mod conversions;
mod error;
mod memory;
mod sites;
mod surveys;
mod users;

pub use conversions::{Converted, Converter, convert_tables};
pub use error::{Refusal, StartError};
pub use memory::{MemoryPool, Reservation};
pub use sites::OtherSite;
pub use users::{User, Users, is_of_user};

use std::time::Duration;
use undb_runtime::Shutdown;
use undb_sdk::{Client, Options};

const CONNECT_AGAIN: Duration = Duration::from_millis(500);

/// The cluster may start after its proxies.
pub async fn connect(options: Options, shutdown: &Shutdown) -> Result<Client, StartError> {
    loop {
        match Client::connect(options.clone().with_raw_records()).await {
            Ok(client) => return Ok(client),
            Err(error) if error.kind() == undb_sdk::Kind::Retry => {
                tracing::info!(%error, "cluster not found yet, trying again");
            }
            Err(error) => return Err(error.into()),
        }
        tokio::select! {
            () = tokio::time::sleep(CONNECT_AGAIN) => {}
            () = shutdown.begun() => return Err(StartError::Ended),
        }
    }
}
