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
mod reads;
mod transaction;
mod traverse;

pub use changes::{Changes, EdgeChange, VertexChange};
pub use element::{
    Direction, Edge, EdgeId, ElementId, Vertex, VertexId, fields_bytes, id_heap_bytes, labels_bytes,
    value_bytes,
};
pub use error::{Error, Limit, Result, SchemaFault};
pub use graph::{Answer, Cursor, Found, Graph, Lookup, Properties, Step};
pub use memory::MemoryGraph;
pub use reads::{Digest, EdgeRead, ReadSet, Recorder, Recording, VertexRead};
pub use transaction::{Overlay, Transaction};
pub use traverse::{
    Hops, Path, Search, Subgraph, Wanted, hop_edges, hop_ids, hop_paths, hop_vertices, neighbours,
    shortest_paths, subgraph,
};
pub use undb_rows::{Aggregate, Compare, Fields, Filter, Name, SortField, Top, Value};
