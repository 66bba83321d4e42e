//! Converts between Redis replies and Lua values, by the rules of Redis.

use crate::Error;
use crate::state::State;
use bytes::Bytes;
use mlua::{IntoLua, Lua, Table, Value};

/// Deeper tables are replaced by an error, because replies are written and dropped recursively.
const DEPTH_MAX: usize = 128;

/// A reply of a command or of a script.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A line such as `OK`.
    Status(String),
    /// An error, with its code word first.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A string.
    Bulk(Bytes),
    /// No value.
    Null,
    /// A list.
    Array(Vec<Reply>),
    /// A map of RESP3.
    Map(Vec<(Reply, Reply)>),
    /// A set of RESP3.
    Set(Vec<Reply>),
    /// A floating-point number of RESP3.
    Double(f64),
    /// A boolean of RESP3.
    Bool(bool),
    /// A big number of RESP3.
    BigNumber(String),
    /// A verbatim string of RESP3.
    Verbatim(Bytes),
}

/// Converts a command's reply, or the script's arguments.
pub(crate) fn to_lua(lua: &Lua, state: &State, reply: Reply) -> mlua::Result<Value> {
    // Lua hashes only some bytes of a long string. Creating many similar strings therefore takes quadratic time.
    state.spend(lua, 1)?;
    match reply {
        Reply::Status(text) => tagged(lua, "ok", text),
        Reply::Error(text) => tagged(lua, "err", text),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Null if state.resp3.get() => Ok(Value::Nil),
        Reply::Null => Ok(Value::Boolean(false)),
        Reply::Array(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (index, item) in items.into_iter().enumerate() {
                table.raw_seti(index + 1, to_lua(lua, state, item)?)?;
            }
            Ok(Value::Table(table))
        }
        Reply::Map(pairs) => {
            let table = lua.create_table()?;
            for (key, value) in pairs {
                table.raw_set(to_lua(lua, state, key)?, to_lua(lua, state, value)?)?;
            }
            tagged(lua, "map", table)
        }
        Reply::Set(members) => {
            let table = lua.create_table()?;
            for member in members {
                table.raw_set(to_lua(lua, state, member)?, true)?;
            }
            tagged(lua, "set", table)
        }
        Reply::Double(number) => tagged(lua, "double", number),
        Reply::Bool(value) => Ok(Value::Boolean(value)),
        Reply::BigNumber(digits) => tagged(lua, "big_number", digits),
        Reply::Verbatim(text) => {
            let fields = [("format", lua.create_string("txt")?), ("string", lua.create_string(text)?)];
            tagged(lua, "verbatim_string", lua.create_table_from(fields)?)
        }
    }
}

/// Returns a table with one field, such as `{ok = "OK"}`.
pub(crate) fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> mlua::Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Converts a script's result. It ignores metatables, so no script code runs.
pub(crate) fn from_lua(lua: &Lua, state: &State, value: Value) -> mlua::Result<Reply> {
    ReplyBuilder { lua, state, bytes: 0 }.value(value, 0)
}

/// Counts the size as it goes, because a small value can refer to one table or string many times.
struct ReplyBuilder<'a> {
    lua: &'a Lua,
    state: &'a State,
    bytes: usize,
}

impl ReplyBuilder<'_> {
    fn value(&mut self, value: Value, depth: usize) -> mlua::Result<Reply> {
        self.count(size_of::<Reply>())?;
        Ok(match value {
            Value::String(string) => Reply::Bulk(self.copy(&string.as_bytes())?),
            Value::Boolean(value) if self.state.resp3.get() => Reply::Bool(value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(number),
            // Redis casts in C, which gives the smallest integer for everything out of range.
            Value::Number(number) if number.abs() < -(i64::MIN as f64) => Reply::Integer(number as i64),
            Value::Number(_) => Reply::Integer(i64::MIN),
            Value::Table(_) if depth == DEPTH_MAX => Reply::Error("ERR reached lua stack limit".into()),
            Value::Table(table) => match self.tagged_table(&table, depth + 1)? {
                Some(reply) => reply,
                None => {
                    let items = table.sequence_values().map(|item| self.value(item?, depth + 1));
                    Reply::Array(items.collect::<mlua::Result<_>>()?)
                }
            },
            _ => Reply::Null,
        })
    }

    fn tagged_table(&mut self, table: &Table, depth: usize) -> mlua::Result<Option<Reply>> {
        if let Some(text) = self.line(table, "err")? {
            return Ok(Some(Reply::Error(text)));
        }
        if let Some(text) = self.line(table, "ok")? {
            return Ok(Some(Reply::Status(text)));
        }
        if let Some(number) = crate::native::as_number(&table.raw_get("double")?) {
            return Ok(Some(Reply::Double(number)));
        }
        if let Some(digits) = self.line(table, "big_number")? {
            return Ok(Some(Reply::BigNumber(digits)));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let (Value::String(_), Value::String(text)) =
                (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
        {
            return Ok(Some(Reply::Verbatim(self.copy(&text.as_bytes())?)));
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs().map(|pair| {
                let (key, value) = pair?;
                Ok((self.value(key, depth)?, self.value(value, depth)?))
            });
            return Ok(Some(Reply::Map(pairs.collect::<mlua::Result<_>>()?)));
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let members = set.pairs::<Value, Value>().map(|pair| self.value(pair?.0, depth));
            return Ok(Some(Reply::Set(members.collect::<mlua::Result<_>>()?)));
        }
        Ok(None)
    }

    /// Returns a string field without line breaks, which would start another reply on the wire.
    fn line(&mut self, table: &Table, field: &str) -> mlua::Result<Option<String>> {
        let Value::String(text) = table.raw_get(field)? else { return Ok(None) };
        let text = text.to_string_lossy();
        self.count(text.len())?;
        Ok(Some(text.replace(['\r', '\n'], " ")))
    }

    fn copy(&mut self, bytes: &[u8]) -> mlua::Result<Bytes> {
        self.count(bytes.len())?;
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn count(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes += bytes;
        if self.bytes > self.state.limits.reply_bytes {
            return Err(self.state.stop(Error::TooLarge(self.state.limits.reply_bytes)));
        }
        self.state.buffer_bytes.set(self.bytes);
        self.state.spend(self.lua, 1 + bytes / 64)
    }
}
