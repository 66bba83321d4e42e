//! A record as a line of JSON.

use serde_json::{Map, Value};
use undb_sdk::{Key, Record};
use undb_terminal::bytes_text::put_bytes;

/// A record as JSON: text as text, other bytes as base64 under `..._base64`.
pub fn record_json(key: &Key, record: &Record, with_value: bool) -> Value {
    let mut object = Map::new();
    put_bytes(&mut object, "key", &key.hash);
    if !key.sort.is_empty() {
        put_bytes(&mut object, "sort_key", &key.sort);
    }
    if with_value {
        put_bytes(&mut object, "value", &record.value);
    } else {
        object.insert("value_len".into(), record.value_len.into());
    }
    object.insert("version".into(), record.version.into());
    if record.expire_at_ms != 0 {
        object.insert("expire_at_ms".into(), record.expire_at_ms.into());
    }
    if record.kind != 0 {
        object.insert("kind".into(), record.kind.into());
    }
    Value::Object(object)
}
