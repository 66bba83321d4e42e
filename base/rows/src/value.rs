//! What a field of a row can hold.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

/// The name of a field.
pub type Name = Arc<str>;

/// The fields of a row. None of them is [`Value::Null`]: such a field is absent.
pub type Fields = BTreeMap<Name, Value>;

/// `==` compares representations: `Int(1) != Float(1.0)`. Filters compare meanings.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(Arc<str>),
    Bytes(Bytes),
    List(Vec<Value>),
    /// A date, a time or a duration, as `undb-temporal` encodes it. The first byte is its type, and values of one type
    /// order as their bytes do. Type 0, the duration, has equality but no order.
    Temporal(Arc<[u8]>),
}
