//! Lists the settings of a configuration type by observing what its `Deserialize` implementation asks for.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use std::collections::BTreeSet;
use std::iter::once;

/// The step of a path that leads into the items of an array.
const ITEM: &str = "[]";

/// Returns one entry for each setting with its type, and one for each value of an enumeration.
pub fn list<T: DeserializeOwned>(role: &str) -> BTreeSet<String> {
    let (mut entries, mut paths) = (BTreeSet::new(), vec![Vec::new()]);
    while let Some(path) = paths.pop() {
        let name = format!("{role} {}", path.join(".").replace(".[]", ITEM));
        let below = |step: &'static str| [&path[..], &[step]].concat();
        match T::deserialize(Probe(&path)).err().expect("a probe never yields a value") {
            Shape::Table(fields) => paths.extend(fields.iter().copied().map(below)),
            Shape::Array => paths.push(below(ITEM)),
            Shape::Enum(values) => entries.extend(values.iter().map(|value| format!("{name} = {value}"))),
            Shape::Scalar(kind) => entries.extend([format!("{name}: {kind}")]),
            Shape::Failed(error) => panic!("cannot determine the type of the setting {name}: {error}"),
        }
    }
    entries
}

/// What a probe found at the end of its path. It is returned as the error, which ends deserialization.
#[derive(Debug)]
enum Shape {
    Table(&'static [&'static str]),
    Array,
    Enum(&'static [&'static str]),
    Scalar(&'static str),
    Failed(String),
}

impl std::fmt::Display for Shape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

impl std::error::Error for Shape {}

impl de::Error for Shape {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self::Failed(message.to_string())
    }
}

/// A document that contains only the given path of keys.
struct Probe<'a>(&'a [&'static str]);

impl IntoDeserializer<'_, Shape> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! scalars {
    ($($kind:literal: $($method:ident)*;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
            Err(Shape::Scalar($kind))
        }
    )*)*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Shape;

    scalars! {
        "boolean": deserialize_bool;
        "integer": deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_i32 deserialize_i64;
        "float": deserialize_f32 deserialize_f64;
        "string": deserialize_str deserialize_string;
        "any": deserialize_any;
    }

    serde::forward_to_deserialize_any! {
        i8 i16 char bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct map identifier ignored_any
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        let (_, rest) = self.0.split_first().ok_or(Shape::Array)?;
        visitor.visit_seq(SeqDeserializer::new(once(Probe(rest))))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Shape> {
        let (key, rest) = self.0.split_first().ok_or(Shape::Table(fields))?;
        visitor.visit_map(MapDeserializer::new(once((*key, Probe(rest)))))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        values: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Shape> {
        Err(Shape::Enum(values))
    }
}
