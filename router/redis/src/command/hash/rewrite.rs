//! Replaces a key atomically by a hash with more fields than one commit holds.
//!
//! The fields are written under a new, registered generation, where nobody sees them. The commit then writes the meta record.
//! After a crash, the collector removes the unused generation.

use crate::Failure;
use crate::command::Context;
use crate::command::model::{Hash, top};
use bytes::Bytes;
use undb_sdk::{Expiry, Mutation};

/// Replaces whatever the key holds by a hash of any size. The transaction cannot read the new fields, so its job must run alone.
pub async fn replace(
    cx: &Context,
    key: &Bytes,
    fields: &[(Bytes, Bytes)],
    expiry: Expiry,
) -> Result<(), Failure> {
    if fields.is_empty() {
        return cx.overwrite(vec![Mutation::delete(top(key))]).await.map(drop);
    }
    let hash = Hash { len: fields.len() as u64, ..Hash::written_ahead() };
    let staged = cx.transaction()?;
    staged.register(key, hash.generation);
    staged.add_unreferenced(
        fields
            .iter()
            .map(|(name, value)| (hash.put_field(key, name, value.clone(), Expiry::Forever), value.len())),
    );
    cx.overwrite(vec![hash.put(key, expiry)]).await.map(drop)
}
