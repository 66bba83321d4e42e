//! What a property graph is: vertices, edges, changes, and the reads that queries need.
//!
//! **What it does.** It stands between the query language (`undb-cypher`) and the graph in a table (`undb-graph`), so
//! that neither knows the other. **What it never does.** I/O; knows keys, shards or Cypher.

mod changes;
mod element;
mod error;
mod graph;
mod meaning;
mod memory;
mod transaction;

pub use changes::{Changes, EdgeChange, VertexChange};
pub use element::{Direction, Edge, EdgeId, Vertex, VertexId};
pub use error::{Error, Limit, Result};
pub use graph::{Cursor, Found, Graph, Lookup, Properties, Step};
pub use memory::MemoryGraph;
pub use transaction::{Overlay, Transaction};
pub use undb_rows::{Compare, Fields, Filter, Name, Value};
