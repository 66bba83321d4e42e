//! Uniqueness checks: of the values that a commit writes, and of all vertices when a constraint is created.
//!
//! A constraint is a unique index. A commit looks for other entries of each new value, and its checks cover those
//! ranges, so at least one of two concurrent writers sees the other. Entries can be outdated, so only the vertices
//! decide, and they are read as `validate.rs` reads them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use undb_graph_model::{
    Changes, Compare, Error, Fields, Filter, Lookup, Name, Properties, ReadSet, Result, SchemaFault, Value,
    VertexId,
};
use undb_sdk::Span;

use super::requests::KeyPages;
use super::validate::{VERTICES_AT_ONCE, Validator, check_reads_against};
use crate::GraphTable;
use crate::layout::{self, Index};

/// The check of a whole index holds about this many entries at a time.
const ENTRIES_LEN_MAX: usize = 200_000;
/// The length of a value's digest in an entry.
const DIGEST_BYTES: usize = 8;

/// A value of a unique index that a changed vertex has after the commit.
pub(super) struct UniqueValue {
    pub index: Index,
    pub vertex: VertexId,
    pub value: Value,
    /// The vertex did not have this value in this index before the commit.
    pub is_new: bool,
}

/// The vertices that have entries with one digest in one index, by [`layout::value_group`].
type Groups = BTreeMap<Bytes, Vec<VertexId>>;

impl UniqueValue {
    fn group(&self) -> Bytes {
        layout::value_group(&layout::value_entry(&self.index, &self.value, &self.vertex))
    }
}

impl Validator<'_> {
    /// The violation that the commit would cause, if there is one.
    pub async fn find_violation(
        &self,
        changes: &Changes,
        reads: &ReadSet,
        values: &[UniqueValue],
    ) -> Result<Option<Error>> {
        let (mut spans, mut asked) = (Vec::new(), BTreeSet::new());
        for new in values {
            if new.is_new && asked.insert(new.group()) {
                spans.extend(layout::value_spans(&new.index, &new.value));
            }
        }
        let mut groups = self.graph.entry_groups(spans, usize::MAX).await?.unwrap_or_default();
        for value in values {
            groups.entry(value.group()).or_default().push(value.vertex.clone());
        }
        let own: HashMap<(u32, &VertexId), &Value> =
            values.iter().map(|it| ((it.index.id, &it.vertex), &it.value)).collect();
        for new in values {
            let UniqueValue { index, vertex, value, is_new } = new;
            if !is_new || !is_equal(value, value) {
                continue;
            }
            let (mut others, mut duplicate) = (Vec::new(), None);
            for id in groups.get(&new.group()).into_iter().flatten() {
                if !changes.vertices.contains_key(id) {
                    others.push(id.clone());
                } else if id != vertex && own.get(&(index.id, id)).is_some_and(|other| is_equal(value, other))
                {
                    duplicate = Some(id.clone());
                }
            }
            let equal = vec![(index.property.clone(), value.clone())];
            let lookup = Lookup {
                labels: vec![index.label.clone()],
                equal,
                filter: None,
                properties: Properties::All,
            };
            for ids in others.chunks(VERTICES_AT_ONCE) {
                for other in self.graph.matches(&lookup, ids).await?.into_iter().flatten() {
                    // The vertex may be deleted again before the reads are validated, which would then miss the conflict.
                    check_reads_against(reads, &other)?;
                    duplicate.get_or_insert(other.id);
                }
            }
            if let Some(id) = duplicate {
                // Libraries such as neomodel recognise a violation by the wording of Neo4j.
                let text = format!(
                    "Node({id}) already exists with {}, which the constraint {:?} forbids; nothing was \
                     written: use MERGE, or another value",
                    described(index, value),
                    index.name
                );
                return Ok(Some(Error::Schema(SchemaFault::Violation, text)));
            }
        }
        Ok(None)
    }
}

impl GraphTable {
    /// Fails if two vertices have the same value. The index has all of its entries, and writers enforce it.
    pub(super) async fn check_no_duplicates(&self, index: &Index) -> Result<()> {
        // The entries of one value are in several spans, so a large index is read in ranges of digests.
        let mut prefixes: Vec<Vec<u8>> = vec![Vec::new()];
        while let Some(prefix) = prefixes.pop() {
            let len_max = if prefix.len() < DIGEST_BYTES { ENTRIES_LEN_MAX } else { usize::MAX };
            let Some(groups) = self.entry_groups(layout::digest_spans(index, &prefix), len_max).await? else {
                prefixes.extend((0..=u8::MAX).map(|byte| [&prefix[..], &[byte]].concat()));
                continue;
            };
            for ids in groups.values() {
                if ids.len() > 1 {
                    self.check_group(index, ids).await?;
                }
            }
        }
        Ok(())
    }

    async fn check_group(&self, index: &Index, ids: &[VertexId]) -> Result<()> {
        let properties = Properties::Named(vec![index.property.clone()]);
        let lookup = Lookup { labels: vec![index.label.clone()], properties, ..Lookup::default() };
        let mut seen: HashMap<Bytes, Vec<(VertexId, Value)>> = HashMap::new();
        for ids in ids.chunks(VERTICES_AT_ONCE) {
            for mut vertex in self.matches(&lookup, ids).await?.into_iter().flatten() {
                let Some(value) = vertex.properties.remove(&index.property).filter(|it| is_equal(it, it))
                else {
                    continue;
                };
                let group = layout::value_group(&layout::value_entry(index, &value, &vertex.id));
                let alike = seen.entry(group).or_default();
                if let Some((other, _)) = alike.iter().find(|(_, other)| is_equal(&value, other)) {
                    let text = format!(
                        "cannot create the constraint {:?}: both Node({other}) and Node({}) have {}; change or \
                         delete one of them",
                        index.name,
                        vertex.id,
                        described(index, &value)
                    );
                    return Err(Error::Schema(SchemaFault::DuplicatesExist, text));
                }
                alike.push((vertex.id, value));
            }
        }
        Ok(())
    }

    /// Returns `None` if the spans have more than `len_max` entries.
    async fn entry_groups(&self, spans: Vec<Span>, len_max: usize) -> Result<Option<Groups>> {
        let spans = self.skip_empty(spans).await?;
        let (mut pages, mut groups, mut len) = (KeyPages::new(spans), Groups::new(), 0);
        while let Some(entries) = pages.next(self).await? {
            len += entries.len();
            if len > len_max {
                return Ok(None);
            }
            for entry in entries {
                groups.entry(layout::value_group(&entry)).or_default().push(layout::entry_vertex(&entry)?);
            }
        }
        Ok(Some(groups))
    }
}

/// Equality as in a lookup: 1 equals 1.0, and NaN equals nothing.
fn is_equal(one: &Value, other: &Value) -> bool {
    let name = Name::from("value");
    Filter::Compare(name.clone(), Compare::Equal, one.clone()).passes(&Fields::from([(name, other.clone())]))
}

fn described(index: &Index, value: &Value) -> String {
    let value = match value {
        Value::Text(text) => format!("'{text}'"),
        Value::Int(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Bool(truth) => truth.to_string(),
        Value::Temporal(bytes) => match undb_temporal::Temporal::decode(bytes) {
            Ok(temporal) => temporal.to_string(),
            Err(error) => error.to_string(),
        },
        other => format!("{other:?}"),
    };
    format!("label `{}` and property `{}` = {value}", index.label, index.property)
}
