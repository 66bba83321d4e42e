//! What one plan says of one record: first by its key, then, if it must, by its value.

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::coding::put_bytes;
use crate::error::Result;
use crate::fields::{FORMAT, NULL, Room, each_field, take_value};
use crate::{Column, Plan, Source, Value, Wanted, column};

/// What is longer stands in an identity by its hash, of 128 bits.
const IDENTITY_BYTES_MAX: usize = 64;
/// No column and no value begins so.
const HASHED: u8 = 0xFF;

pub struct Prepared<'a> {
    pub plan: &'a Plan,
    /// What the filter names, in order, with the place of those that are columns.
    names: Vec<(&'a str, Option<usize>)>,
    /// The fields that are wanted, in order.
    wanted: Vec<&'a str>,
    /// The filter needs the value.
    pub filters_values: bool,
    /// Something names a field.
    has_fields: bool,
}

/// What a key says.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sight {
    /// Of another kind, or the filter is not true of it.
    Unwanted,
    Head,
    Row,
}

/// What is kept of a row that has passed.
pub struct Kept {
    pub value: Bytes,
    pub identity: Bytes,
}

impl<'a> Prepared<'a> {
    pub fn new(plan: &'a Plan) -> Self {
        Self::naming(plan, Vec::new())
    }

    /// Treats `names` as if the filter had them too, so that [`Self::decode`] gives their values.
    pub fn naming(plan: &'a Plan, mut names: Vec<&'a str>) -> Self {
        plan.filter.iter().for_each(|filter| filter.add_names(&mut names));
        let place =
            |name: &str| plan.layout.columns.iter().position(|own| !name.is_empty() && **own == *name);
        let names: Vec<_> = sorted(names).into_iter().map(|name| (name, place(name))).collect();
        let wanted = match &plan.wanted {
            Wanted::Fields(names) => sorted(names.iter().map(|name| &**name).collect()),
            Wanted::Keys | Wanted::Value => Vec::new(),
        };
        let filters_values = names.iter().any(|(_, column)| column.is_none());
        let has_fields = filters_values
            || !wanted.is_empty()
            || plan.distinct.iter().any(|source| matches!(source, Source::Field(_)));
        Prepared { plan, names, wanted, filters_values, has_fields }
    }

    pub fn needs_values(&self) -> bool {
        self.has_fields || self.plan.wanted == Wanted::Value
    }

    /// Allocates only for a filter on columns.
    pub fn sight(&self, sort: &[u8]) -> Result<Sight> {
        let layout = &self.plan.layout;
        let Some(mut rest) = sort.strip_prefix(&layout.kind[..]) else { return Ok(Sight::Unwanted) };
        if layout.has_head && rest.is_empty() {
            return Ok(Sight::Head);
        }
        layout.columns.iter().try_for_each(|_| column::skip(&mut rest).map(|_| ()))?;
        let is_wanted =
            self.filters_values || self.plan.filter.is_none() || self.passes(&self.named_columns(sort)?);
        Ok(if is_wanted { Sight::Row } else { Sight::Unwanted })
    }

    /// Never 0. Of the key alone: so the same row is drawn wherever it is looked at.
    pub fn draw(&self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.plan.sample.unwrap_or(0)).max(1)
    }

    /// Of a record whose key is that of a row. None: the filter is not true of it.
    pub fn keep(&self, sort: &[u8], value: Bytes) -> Result<Option<Kept>> {
        let mut named = if self.filters_values { self.named_columns(sort)? } else { Vec::new() };
        let (mut projected, mut room, mut telling) = (Vec::new(), Room::of_value(), Vec::new());
        each_field(if self.has_fields { &value } else { &[] }, |name, bytes| {
            if let Some(nth) = self.nth(name).filter(|nth| self.names[*nth].1.is_none()) {
                named[nth] = take_value(&mut &*bytes, &mut room, 0)?;
            }
            if self.wanted.binary_search(&name).is_ok() {
                projected.extend(projected.is_empty().then_some(FORMAT));
                put_bytes(&mut projected, name.as_bytes());
                projected.extend_from_slice(bytes);
            }
            if self.plan.distinct.iter().any(|source| matches!(source, Source::Field(own) if **own == *name))
            {
                telling.push((name, bytes));
            }
            Ok(())
        })?;
        if self.filters_values && !self.passes(&named) {
            return Ok(None);
        }
        let identity = self.identity(sort, &telling)?;
        let value = if self.plan.wanted == Wanted::Value { value } else { projected.into() };
        Ok(Some(Kept { value, identity }))
    }

    /// Decodes the named columns and fields of a row into `named`, in the order of [`Self::nth`]. Returns true if the row
    /// passes the filter. Only strings and lists allocate.
    pub fn decode(&self, sort: &[u8], value: &[u8], named: &mut Vec<Value>) -> Result<bool> {
        named.clear();
        named.resize(self.names.len(), Value::Null);
        self.put_columns(sort, named)?;
        let mut room = Room::of_value();
        each_field(if self.has_fields { value } else { &[] }, |name, mut bytes| {
            if let Some(nth) = self.nth(name).filter(|nth| self.names[*nth].1.is_none()) {
                named[nth] = take_value(&mut bytes, &mut room, 0)?;
            }
            Ok(())
        })?;
        Ok(self.passes(named))
    }

    pub fn nth(&self, name: &str) -> Option<usize> {
        self.names.binary_search_by(|(own, _)| (*own).cmp(name)).ok()
    }

    fn passes(&self, named: &[Value]) -> bool {
        let value = |name: &str| self.nth(name).map_or(&Value::Null, |nth| &named[nth]);
        self.plan.filter.as_ref().is_none_or(|filter| filter.truth_of(&value) == Some(true))
    }

    /// As `names`; the fields are null.
    fn named_columns(&self, sort: &[u8]) -> Result<Vec<Value>> {
        let mut named = vec![Value::Null; self.names.len()];
        self.put_columns(sort, &mut named)?;
        Ok(named)
    }

    fn put_columns(&self, sort: &[u8], named: &mut [Value]) -> Result<()> {
        if named.is_empty() {
            return Ok(());
        }
        let mut rest = &sort[self.plan.layout.kind.len()..];
        for (place, name) in self.plan.layout.columns.iter().enumerate() {
            let mut bytes = column::skip(&mut rest)?;
            if let Some(nth) = self.nth(name).filter(|nth| self.names[*nth].1 == Some(place)) {
                named[nth] = match Column::take(&mut bytes)? {
                    Column::Int(int) => Value::Int(int),
                    Column::Text(text) => Value::Text(text),
                };
            }
        }
        Ok(())
    }

    fn identity(&self, sort: &[u8], fields: &[(&str, &[u8])]) -> Result<Bytes> {
        let mut identity = Vec::new();
        for source in &self.plan.distinct {
            let bytes = match source {
                Source::Field(own) => {
                    fields.iter().find(|(name, _)| **name == **own).map_or(&[NULL][..], |(_, bytes)| bytes)
                }
                Source::Column(place) => {
                    let mut rest = &sort[self.plan.layout.kind.len()..];
                    (0..=*place).try_fold(&[][..], |_, _| column::skip(&mut rest))?
                }
            };
            if bytes.len() > IDENTITY_BYTES_MAX {
                identity.push(HASHED);
                identity.extend(xxh3_128(bytes).to_le_bytes());
            } else {
                identity.extend_from_slice(bytes);
            }
        }
        Ok(identity.into())
    }
}

fn sorted(mut names: Vec<&str>) -> Vec<&str> {
    names.sort_unstable();
    names.dedup();
    names
}
