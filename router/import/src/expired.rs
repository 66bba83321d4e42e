//! Skips exported records that have expired since. Writing one would delete the live record that has its key.

use super::redis_values::top_key;
use super::row::Row;
use std::collections::HashSet;
use undb_sdk::{Expiry, Key, Table};

/// Returns the time by which the table's records expire, or this machine's time until a store has answered.
pub fn now_ms(table: &Table) -> u64 {
    table.now_ms().unwrap_or_else(|| undb_runtime::Clock::real().now_ms())
}

/// Removes the expired rows, together with the fields and pages of expired Redis values, and returns their number.
pub async fn remove_expired(table: &Table, rows: &mut Vec<Row>) -> u64 {
    let Some(timed) = rows.iter().find(|row| matches!(row.options.expiry, Expiry::AtMs(_))) else { return 0 };
    if table.now_ms().is_none() {
        // Any answer of a store has the cluster's time. A user may lack the right to read.
        let _only_for_the_time = table.meta(timed.key.clone()).await;
    }
    let (now_ms, count) = (now_ms(table), rows.len());
    let has_expired = |row: &Row| matches!(row.options.expiry, Expiry::AtMs(at_ms) if at_ms <= now_ms);
    let expired: HashSet<Key> =
        rows.iter().filter(|row| has_expired(row)).map(|row| row.key.clone()).collect();
    let is_part_of_expired =
        |row: &Row| top_key(row).is_some_and(|top| top != row.key && expired.contains(&top));
    if !expired.is_empty() {
        rows.retain(|row| !has_expired(row) && !is_part_of_expired(row));
    }
    (count - rows.len()) as u64
}
