//! Refuses temporal properties while the cluster can still be rolled back to a build that cannot read them.

use undb_graph_model::{Changes, EdgeChange, Fields, Result, Value, VertexChange};
use undb_sdk::Client;
use undb_types::Feature;

use crate::error::from_sdk;

/// Fails if the cluster's level is known to be too low for temporal properties.
pub async fn require_temporal_level(client: &Client) -> Result<()> {
    let what = "storing a date, a time or a duration";
    client.require_level(Feature::TemporalProperties, what).await.map_err(from_sdk)
}

pub fn stores_temporal(changes: &Changes) -> bool {
    let has_temporal = |fields: &Fields| fields.values().any(is_temporal);
    let in_vertices = changes.vertices.values().any(|change| match change {
        VertexChange::Put { properties, .. } | VertexChange::Update { properties, .. } => {
            has_temporal(properties)
        }
        VertexChange::Delete => false,
    });
    in_vertices
        || changes.edges.values().any(|change| match change {
            EdgeChange::Put { properties, .. } | EdgeChange::Update { properties } => {
                has_temporal(properties)
            }
            EdgeChange::Delete => false,
        })
}

fn is_temporal(value: &Value) -> bool {
    match value {
        Value::List(items) => items.iter().any(is_temporal),
        other => matches!(other, Value::Temporal(_)),
    }
}
