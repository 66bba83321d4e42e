//! The users among the clients (docs/operate/access-control.md); who they are, `undb-front` finds out.
//!
//! **Invariant.** A user reaches a table only through [`Guarded`], which asks its ticket at every call. Code that needs the
//! SDK's own table, such as change streams and the gateway, asks [`Who::allow`] before each read or write instead.

mod bearer;
mod guarded;

use crate::keyspace::Keyspace;
use crate::layout::Tagged;
use guarded::Guarded;
use std::sync::Arc;
pub use undb_front::{User, Users};
pub use undb_redis::who::Who;

/// The table as far as it is this client's.
pub fn confine(who: &Who, table: &str, keys: Arc<dyn Keyspace>) -> Arc<dyn Keyspace> {
    let Some(user) = who.user.clone() else { return keys };
    let guarded = |keys| Arc::new(Guarded { keys, user, table: table.to_owned(), from: who.from });
    // Below the tags: it is the hash key in the table that a ticket opens, here as at the stores.
    match keys.untagged() {
        Some(plain) => Arc::new(Tagged(guarded(plain))),
        None => guarded(keys),
    }
}
