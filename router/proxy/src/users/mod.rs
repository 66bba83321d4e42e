//! The users among the clients (docs/operate/access-control.md); who they are, `undb-front` finds out.
//!
//! **Invariant.** A user reaches a table only through [`Guarded`], which asks its ticket at every call. Code that needs the
//! SDK's own table, such as change streams and the gateway, asks [`Who::allow`] before each read or write instead.

mod bearer;
mod guarded;

use crate::keyspace::Keyspace;
use guarded::Guarded;
use std::sync::Arc;
pub use undb_front::{User, Users};
pub use undb_redis::who::Who;

/// The table as far as it is this client's.
pub fn confine(who: &Who, table: &str, keys: Arc<dyn Keyspace>) -> Arc<dyn Keyspace> {
    let Some(user) = who.user.clone() else { return keys };
    let guarded = |keys| -> Arc<dyn Keyspace> {
        Arc::new(Guarded { keys, user: user.clone(), table: table.to_owned(), from: who.from })
    };
    // Until a table's keys are converted, rights follow the stored hash key, here as at the stores.
    keys.below_tags(&guarded).unwrap_or_else(|| guarded(keys))
}
