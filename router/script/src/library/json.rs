//! The `cjson` library: its options and its encoder.

use super::NESTING_MAX;
use crate::native::{Call, Natives, as_number, format_number, type_name};
use mlua::{LuaString, Table, Value};
use std::cell::Cell;
use std::rc::Rc;

/// The options of one instance of the library. A switch is an index into `SWITCH`.
#[derive(Clone, Copy)]
pub struct JsonOptions {
    sparse_convert: i64,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth: i64,
    precision: i64,
    keep_buffer: i64,
    encode_invalid: i64,
    pub(super) decode_invalid: i64,
    pub(super) decode_depth: i64,
}

impl Default for JsonOptions {
    fn default() -> Self {
        Self {
            sparse_convert: 0,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: NESTING_MAX,
            precision: 14,
            keep_buffer: 1,
            encode_invalid: 0,
            decode_invalid: 1,
            decode_depth: NESTING_MAX,
        }
    }
}

const SWITCH: [&str; 3] = ["off", "on", "null"];
const INT_MAX: i64 = i32::MAX as i64;

#[derive(Clone, Copy)]
enum Accepts {
    /// This many of the values in `SWITCH`.
    Switch(usize),
    Range(i64, i64),
}

type Setting = (fn(&mut JsonOptions) -> &mut i64, Accepts);

/// The functions that set and return options, with one setting for each argument.
const SETTERS: [(&str, &[Setting]); 7] = [
    (
        "encode_sparse_array",
        &[
            (|options| &mut options.sparse_convert, Accepts::Switch(2)),
            (|options| &mut options.sparse_ratio, Accepts::Range(0, INT_MAX)),
            (|options| &mut options.sparse_safe, Accepts::Range(0, INT_MAX)),
        ],
    ),
    ("encode_max_depth", &[(|options| &mut options.encode_depth, Accepts::Range(1, INT_MAX))]),
    ("decode_max_depth", &[(|options| &mut options.decode_depth, Accepts::Range(1, INT_MAX))]),
    ("encode_number_precision", &[(|options| &mut options.precision, Accepts::Range(1, 14))]),
    ("encode_keep_buffer", &[(|options| &mut options.keep_buffer, Accepts::Switch(2))]),
    ("encode_invalid_numbers", &[(|options| &mut options.encode_invalid, Accepts::Switch(3))]),
    ("decode_invalid_numbers", &[(|options| &mut options.decode_invalid, Accepts::Switch(2))]),
];

pub fn library(natives: Natives, options: Rc<Cell<JsonOptions>>) -> mlua::Result<Table> {
    let library = natives.lua.create_table_from([("_NAME", "cjson"), ("_VERSION", "2.1.0")])?;
    library.raw_set("null", Value::NULL)?;
    for (name, settings) in SETTERS {
        let options = options.clone();
        natives.add(&library, name, move |call| configure(call, &options, settings))?;
    }
    let encoding = options.clone();
    natives.add(&library, "encode", move |call| {
        let mut encoder = Encoder { call, options: encoding.get(), out: Vec::new() };
        encoder.value(only_argument(call)?, 0)?;
        call.lua.create_string(encoder.out)
    })?;
    natives.add(&library, "decode", move |call| {
        only_argument(call)?;
        super::json_parser::parse(call, &call.string(1)?.as_bytes(), options.get())
    })?;
    natives.add(&library, "new", |call| {
        self::library(Natives { lua: call.lua, state: call.state }, Rc::default())
    })?;
    Ok(library)
}

fn only_argument<'a>(call: &'a Call) -> mlua::Result<&'a Value> {
    match &call.args[..] {
        [value] => Ok(value),
        _ => Err(call.bad_argument(1, "expected 1 argument")),
    }
}

fn configure(
    call: &Call,
    options: &Cell<JsonOptions>,
    settings: &[Setting],
) -> mlua::Result<mlua::MultiValue> {
    if call.args.len() > settings.len() {
        return Err(call.bad_argument(settings.len() + 1, "found too many arguments"));
    }
    let (mut changed, mut results) = (options.get(), Vec::new());
    for (number, (field, accepts)) in (1..).zip(settings) {
        let field = field(&mut changed);
        match (call.value(number), *accepts) {
            (Value::Nil, _) => {}
            (Value::Boolean(on), Accepts::Switch(_)) => *field = on.into(),
            (_, Accepts::Switch(count)) => {
                let name = call.string(number)?;
                let index = SWITCH[..count].iter().position(|known| name == *known);
                let invalid =
                    || call.bad_argument(number, format_args!("invalid option '{}'", name.display()));
                *field = index.ok_or_else(invalid)? as i64;
            }
            (_, Accepts::Range(min, max)) => {
                *field = call.integer(number)?;
                if !(min..=max).contains(field) {
                    return Err(
                        call.bad_argument(1, format_args!("expected integer between {min} and {max}"))
                    );
                }
            }
        }
        results.push(match (accepts, *field) {
            (Accepts::Range(..), value) => Value::Integer(value),
            (_, 2) => Value::String(call.lua.create_string("null")?),
            (_, on) => Value::Boolean(on == 1),
        });
    }
    options.set(changed);
    Ok(mlua::MultiValue::from_vec(results))
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    options: JsonOptions,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: i64) -> mlua::Result<()> {
        match value {
            Value::String(string) => self.string(string),
            Value::Integer(number) => self.number(*number as f64),
            Value::Number(number) => self.number(*number),
            Value::Boolean(true) => self.push(b"true"),
            Value::Boolean(false) => self.push(b"false"),
            Value::Table(table) => self.table(table, depth + 1),
            _ if value.is_nil() || value.is_null() => self.push(b"null"),
            _ => Err(self.refuse(type_name(value), "type not supported")),
        }
    }

    fn table(&mut self, table: &Table, depth: i64) -> mlua::Result<()> {
        if depth > self.options.encode_depth.min(NESTING_MAX) {
            return Err(self.call.error(format_args!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(len) = self.array_len(table)? {
            for index in 1..=len {
                self.push(if index == 1 { b"[" } else { b"," })?;
                self.value(&table.raw_get(index)?, depth)?;
            }
            return self.push(b"]");
        }
        self.push(b"{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.push(b",")?;
            }
            match (&key, as_number(&key)) {
                (Value::String(key), _) => self.string(key)?,
                (_, Some(number)) => {
                    self.push(b"\"")?;
                    self.number(number)?;
                    self.push(b"\"")?;
                }
                _ => return Err(self.refuse(type_name(&key), "table key must be a number or string")),
            }
            self.push(b":")?;
            self.value(&value, depth)?;
        }
        self.push(b"}")
    }

    /// Returns the largest key if the table is written as an array. An empty table is an object.
    fn array_len(&self, table: &Table) -> mlua::Result<Option<i64>> {
        let (mut len, mut count) = (0, 0i64);
        for pair in table.pairs::<Value, Value>() {
            self.call.spend(1)?;
            let Value::Integer(index @ 1..) = pair?.0 else { return Ok(None) };
            (len, count) = (len.max(index), count + 1);
        }
        let JsonOptions { sparse_ratio, sparse_safe, sparse_convert, .. } = self.options;
        if sparse_ratio == 0 || len <= count * sparse_ratio || len <= sparse_safe {
            Ok((len > 0).then_some(len))
        } else if sparse_convert == 1 {
            Ok(None)
        } else {
            Err(self.refuse("table", "excessively sparse array"))
        }
    }

    fn number(&mut self, number: f64) -> mlua::Result<()> {
        match self.options.encode_invalid {
            0 if !number.is_finite() => Err(self.refuse("number", "must not be NaN or Inf")),
            1 if number.is_nan() => self.push(b"nan"),
            2 if !number.is_finite() => self.push(b"null"),
            _ => self.push(format_number(number, self.options.precision as usize).as_bytes()),
        }
    }

    fn string(&mut self, string: &LuaString) -> mlua::Result<()> {
        let bytes = string.as_bytes();
        let mut rest = &bytes[..];
        self.push(b"\"")?;
        while let Some(at) = rest.iter().position(|byte| matches!(byte, 0..32 | b'"' | b'\\' | b'/' | 127)) {
            self.push(&rest[..at])?;
            match rest[at] {
                8 => self.push(b"\\b"),
                12 => self.push(b"\\f"),
                b'\t' => self.push(b"\\t"),
                b'\n' => self.push(b"\\n"),
                b'\r' => self.push(b"\\r"),
                byte @ (b'"' | b'\\' | b'/') => self.push(&[b'\\', byte]),
                byte => self.push(format!("\\u{byte:04x}").as_bytes()),
            }?;
            rest = &rest[at + 1..];
        }
        self.push(rest)?;
        self.push(b"\"")
    }

    fn push(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.call.append(&mut self.out, bytes)
    }

    fn refuse(&self, type_name: &str, reason: &str) -> mlua::Error {
        self.call.error(format_args!("Cannot serialise {type_name}: {reason}"))
    }
}
