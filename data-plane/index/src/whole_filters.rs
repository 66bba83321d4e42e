//! Decides which tables have a whole filter (`table/whole_filter.rs`): the newest that fit into the budget.
//!
//! A lookup searches the runs from the newest to the oldest, so the filters of new tables are asked most. A new table gets its
//! filter as it is written. Callers trim the filters regularly, which keeps room for the next tables, and restore the filters that
//! a restart or a smaller budget has taken.

use std::sync::Arc;

use crate::state::Core;
use crate::table::Table;

impl Core {
    /// Drops the filters of the oldest tables as far as the budget requires. Returns the newest table that lacks a filter for
    /// which there is room. It costs a step for each table, and reads no file.
    pub(crate) fn trim_filters(&self) -> Option<Arc<Table>> {
        let (shape, shared) = (Arc::clone(&self.current.load().shape), &self.home.shared);
        let limits = shared.filter_limits();
        let listed_bytes: u64 = shape.tables().map(|listed| listed.table.whole_filter_bytes()).sum();
        // The count begins with the filters of other tables, such as those of an unfinished ingestion.
        let mut bytes = shared.filter_bytes().saturating_sub(listed_bytes);
        let mut missing = None;
        for table in shape.tables().map(|listed| &listed.table) {
            let (held, restorable) = (table.whole_filter_bytes(), table.restorable_filter_bytes());
            bytes = bytes.saturating_add(held.max(restorable));
            if held > 0 && bytes > limits.kept_bytes {
                table.drop_whole_filter();
            } else if held == 0 && restorable > 0 && bytes <= limits.restored_bytes && missing.is_none() {
                missing = Some(Arc::clone(table));
            }
        }
        missing
    }
}
