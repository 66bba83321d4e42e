//! Keeps encrypted data off unencrypted stores. A table can reach such a store in two ways: it moves to another StoreCluster, or
//! the store joins its StoreCluster.

use super::shared::again;
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode, TableState};
use undb_proto::wire_error;

/// Returns whether a store encrypts its files, if this process has had a heartbeat from it.
pub(super) fn of_store(view: &View<'_>, store_id: u64) -> Option<bool> {
    let stats = &view.observations.store(store_id)?.stats;
    (*stats != v1::StoreStats::default()).then_some(stats.is_encrypted)
}

/// Returns true if all stores of a StoreCluster that have reported are encrypted, and there is at least one.
pub(super) fn is_encrypted(view: &View<'_>, store_cluster: &str) -> bool {
    of_store_cluster(view, store_cluster) == Some(true)
}

/// Like `is_encrypted`, but returns `None` if no store has reported.
pub(super) fn of_store_cluster(view: &View<'_>, store_cluster: &str) -> Option<bool> {
    view.stores_of(store_cluster).filter_map(|store| of_store(view, store.store_id)).min()
}

/// Refuses to move a table from an encrypted StoreCluster to one that is not.
pub(super) fn check_move(view: &View<'_>, table: &v1::TableRecord, to: &str) -> Result<(), v1::Error> {
    if !is_encrypted(view, &table.store_cluster) || is_encrypted(view, to) {
        return Ok(());
    }
    if view.stores_of(to).all(|store| of_store(view, store.store_id).is_none()) {
        return Err(again(&format!(
            "no store of StoreCluster `{to}` has reported whether it is encrypted; try again"
        )));
    }
    let message = format!(
        "table {0} is on encrypted stores, but StoreCluster `{to}` is not encrypted; choose an encrypted one, run `undb move \
         table {0} --to {to} --allow-unencrypted`, or apply a TableMigration with spec.allowUnencrypted",
        table.name
    );
    Err(wire_error(ErrorCode::InvalidArgument, message))
}

/// Refuses a new store without a key if rebalancing and repairs would copy encrypted tables to it.
pub(super) fn check_unencrypted_store(view: &View<'_>, store_cluster: &str) -> Result<(), v1::Error> {
    let is_there = |table: &v1::TableRecord| {
        table.store_cluster == store_cluster && table.state() != TableState::TableDeleted
    };
    if !is_encrypted(view, store_cluster) || !view.state.tables().any(is_there) {
        return Ok(());
    }
    let message = format!(
        "StoreCluster `{store_cluster}` is encrypted, but this store has no key. Empty its directory and set \
         encryption_key_file; or give it another store_cluster, and move tables there with `undb move table --allow-unencrypted`"
    );
    Err(wire_error(ErrorCode::InvalidArgument, message))
}
