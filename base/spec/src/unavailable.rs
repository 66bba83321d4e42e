//! How many stores a roll takes away at once: `3`, or `10%`.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

/// A number of stores, or a share of them. Never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaxUnavailable {
    /// So many.
    Stores(u32),
    /// Of all, 1 to 100.
    Percent(u32),
}

impl Default for MaxUnavailable {
    fn default() -> Self {
        Self::Percent(10)
    }
}

impl MaxUnavailable {
    /// Of so many stores: rounded down, and at least one.
    pub fn of(self, stores: usize) -> usize {
        match self {
            Self::Stores(count) => count as usize,
            Self::Percent(percent) => stores.saturating_mul(percent as usize) / 100,
        }
        .max(1)
    }
}

impl FromStr for MaxUnavailable {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = match text.strip_suffix('%') {
            Some(digits) => digits.parse().ok().filter(|n| (1..=100).contains(n)).map(Self::Percent),
            None => text.parse().ok().filter(|n| *n > 0).map(Self::Stores),
        };
        read.ok_or_else(|| format!("`{text:.40}` is not a number of stores; use 1 or more, or 1% to 100%"))
    }
}

impl fmt::Display for MaxUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stores(count) => write!(f, "{count}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl Serialize for MaxUnavailable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Stores(count) => serializer.serialize_u32(*count),
            Self::Percent(_) => serializer.collect_str(self),
        }
    }
}

impl<'de> Deserialize<'de> for MaxUnavailable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = MaxUnavailable;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number or percentage of stores, for example 3 or 10%")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<MaxUnavailable, E> {
                text.parse().map_err(E::custom)
            }
            fn visit_u64<E: de::Error>(self, number: u64) -> Result<MaxUnavailable, E> {
                self.visit_str(&number.to_string())
            }
            fn visit_i64<E: de::Error>(self, number: i64) -> Result<MaxUnavailable, E> {
                self.visit_str(&number.to_string())
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

impl JsonSchema for MaxUnavailable {
    fn schema_name() -> Cow<'static, str> {
        "MaxUnavailable".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "description": "A number or percentage of stores, for example 3 or 10%.",
            "x-kubernetes-int-or-string": true,
            "anyOf": [{"type": "integer"}, {"type": "string"}]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_rounded_down_and_is_at_least_one_store() {
        let of = |stores| MaxUnavailable::default().of(stores);
        assert_eq!([of(3), of(19), of(20), of(1000)], [1, 1, 2, 100]);
    }

    #[test]
    fn it_is_written_back_as_it_was_read_and_nothing_is_refused_later() {
        for json in ["3", "\"25%\""] {
            let read: MaxUnavailable = serde_json::from_str(json).expect("right");
            assert_eq!(serde_json::to_string(&read).expect("JSON"), json);
        }
        for json in ["0", "-1", "\"0%\"", "\"101%\"", "\"many\""] {
            assert!(serde_json::from_str::<MaxUnavailable>(json).is_err(), "{json}");
        }
    }
}
