//! The shared test harness, and servers that run inside the test's own process.

pub mod shared;
pub mod store;

pub mod roles {
    pub use undb_test_support::Roles;
}

pub use undb_test_support::*;

use undb_sdk::{Client, Options, Timeouts};

/// Returns timeouts that allow for a loaded machine.
pub fn patient_timeouts() -> Timeouts {
    Timeouts { connect: PATIENCE, read: PATIENCE, write: PATIENCE, admin: PATIENCE, ..Timeouts::default() }
}

/// Connects with timeouts that allow for a loaded machine.
pub async fn connect(api: &str) -> Client {
    Client::connect(Options::new([api]).timeouts(patient_timeouts()).with_raw_records())
        .await
        .expect("connected")
}

/// Replaces a key by a hash in the form of level 5, as a raw client does that copies the records of an earlier release.
pub async fn put_old_hash(raw: &undb_sdk::Table, name: &str, fields: &[(String, String)]) {
    use undb_redis::collection::{Header, HeaderState};
    use undb_sdk::{Expiry, Mutation, PutOptions};

    static GENERATIONS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
    let (name, generation) =
        (name.to_owned().into(), GENERATIONS.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
    let header = Header { generation, len: fields.len() as u64, state: HeaderState::ExpiringFields };
    let field = |(field, value): &(String, String)| {
        Mutation::put_with(header.field(&name, field.as_bytes()), value.clone(), PutOptions::new().kind(2))
    };
    must(
        raw.write_atomic(fields.iter().map(field).chain([header.put(&name, Expiry::Never)]).collect()).await,
    );
}
