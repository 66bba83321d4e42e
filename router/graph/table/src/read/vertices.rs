//! Vertices by their ids: two point reads each, or only one if the labels or the properties are not needed.

use bytes::Bytes;
use undb_graph_model::{
    Answer, Fields, Filter, Properties, Result, Vertex, VertexId, fields_bytes, labels_bytes,
};
use undb_rows::{Layout, Plan, Wanted, encode_plans};
use undb_sdk::{Keys, QueryRange, Row};

use super::Reader;
use super::pages::{Ranges, Records, answer};
use crate::layout;

/// What is read of each vertex.
#[derive(Debug)]
pub(super) struct VertexParts<'a> {
    pub has_labels: bool,
    pub properties: &'a Properties,
    /// A vertex whose properties do not pass it counts as absent.
    pub filter: Option<Filter>,
}

impl Reader {
    pub(super) async fn read_vertices(
        &self,
        ids: &[VertexId],
        VertexParts { has_labels, properties, filter }: VertexParts<'_>,
    ) -> Result<Answer<Vec<Option<Vertex>>>> {
        if ids.is_empty() {
            return answer(Vec::new(), Ok(()));
        }
        let has_properties = !has_labels || wanted(properties) != Wanted::Keys || filter.is_some();
        let records = usize::from(has_labels) + usize::from(has_properties);
        let mut plans = [
            Plan { wanted: Wanted::Value, ..plan_of(layout::LABELS) },
            Plan { wanted: wanted(properties), filter, ..plan_of(layout::PROPERTIES) },
        ];
        // A property may be larger than what a request can compare it with.
        let here = encode_plans(&plans).is_err().then(|| {
            std::mem::replace(&mut plans[1], Plan { wanted: Wanted::Value, ..plan_of(layout::PROPERTIES) })
        });
        let make = |range: usize| match range % records {
            0 if has_labels => QueryRange::new(0, Keys::One(layout::labels_key(&ids[range / records]))),
            _ => QueryRange::new(1, Keys::One(layout::properties_key(&ids[range / records]))),
        };
        let mut found = vec![None; ids.len()];
        // The record that came first, while the other has not.
        let mut halves: Vec<Option<Bytes>> = vec![None; ids.len() * (records - 1)];
        let mut take = |range: usize, row: Row| -> Result<()> {
            let at = range / records;
            let (labels, properties) = match halves.get_mut(at).map(Option::take) {
                None if has_labels => (row.value, Bytes::new()),
                None => (Bytes::new(), row.value),
                Some(Some(properties)) if range == at * records => (row.value, properties),
                Some(Some(labels)) => (labels, row.value),
                Some(None) => {
                    halves[at] = Some(row.value);
                    return Ok(());
                }
            };
            let properties =
                if properties.is_empty() { Fields::new() } else { layout::decode_properties(&properties)? };
            let Some(properties) = judged(here.as_ref(), properties) else { return Ok(()) };
            let vertex = Vertex { id: ids[at].clone(), labels: layout::decode_labels(&labels)?, properties };
            self.meter.keep(vertex_bytes(&vertex))?;
            found[at] = Some(vertex);
            Ok(())
        };
        let ranges = Ranges { plans: &plans, len: ids.len() * records, make: &make, of: Records::Vertices };
        let ended = self.read(ranges, &mut take).await;
        answer(found, ended)
    }
}

pub(super) fn vertex_bytes(vertex: &Vertex) -> usize {
    size_of::<Vertex>() + labels_bytes(&vertex.labels) + fields_bytes(&vertex.properties)
}

/// What a store would have given by this plan.
fn judged(plan: Option<&Plan>, mut fields: Fields) -> Option<Fields> {
    let Some(Plan { filter, wanted, .. }) = plan else { return Some(fields) };
    filter.as_ref().is_none_or(|filter| filter.passes(&fields)).then(|| match wanted {
        Wanted::Keys => Fields::new(),
        Wanted::Fields(names) => names.iter().filter_map(|name| fields.remove_entry(name)).collect(),
        Wanted::Value => fields,
    })
}

/// The keys of all records of one kind.
pub(super) fn plan_of(kind: u8) -> Plan {
    Plan { layout: Layout { kind: Bytes::from(vec![kind]), ..Layout::default() }, ..Plan::default() }
}

pub(super) fn wanted(properties: &Properties) -> Wanted {
    match properties {
        Properties::Named(names) if !names.is_empty() => Wanted::Fields(names.clone()),
        Properties::Named(_) | Properties::None => Wanted::Keys,
        Properties::All => Wanted::Value,
    }
}
