//! Graphs in the shared cluster.

use undb_graph::{GraphTable, Settings};

pub use crate::harness::PATIENCE;
pub use crate::harness::shared::{client, dev, table, table_with};

/// The size of a test: `long` where `UNDB_LONG` is set, which wants a release build.
pub fn size<T>(short: T, long: T) -> T {
    if std::env::var_os("UNDB_LONG").is_some() { long } else { short }
}

/// An empty graph in a new table.
pub async fn graph(name: &str, settings: Settings) -> GraphTable {
    GraphTable::open(table(name, 4).await, settings).await.expect("an empty table is a graph")
}
