//! The ids that clients see. They keep them, so these forms must not change.

use undb_graph_model::{EdgeId, VertexId};

/// From here on, ranks are given by the graph and so are unique in it.
const FRESH_MIN: i64 = 1 << 52;

pub fn vertex_element_id(id: &VertexId) -> String {
    match id {
        VertexId::Int(number) => format!("i:{number}"),
        VertexId::Text(text) => format!("t:{text}"),
    }
}

pub fn vertex_of_element_id(element_id: &str) -> Option<VertexId> {
    let id = match element_id.split_once(':')? {
        ("i", number) => VertexId::Int(number.parse().ok()?),
        ("t", text) => VertexId::Text(text.into()),
        _ => return None,
    };
    (vertex_element_id(&id) == element_id).then_some(id)
}

/// The lengths tell the parts apart, whatever letters they have.
pub fn edge_element_id(id: &EdgeId) -> String {
    let (from, to) = (vertex_element_id(&id.from), vertex_element_id(&id.to));
    format!("e:{}:{}:{}:{from}:{to}:{}", id.rank, from.len(), to.len(), id.edge_type)
}

/// Of an imported edge it is a hash (FNV-1a) of 52 bits, which two edges may share.
pub fn edge_number(id: &EdgeId) -> i64 {
    if id.rank >= FRESH_MIN {
        return id.rank;
    }
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = edge_element_id(id).bytes().fold(0xcbf2_9ce4_8422_2325, mix);
    (hash ^ (hash >> 52)) as i64 & (FRESH_MIN - 1)
}
