//! Lua functions that are written in Rust: their arguments, and how they raise errors.
//!
//! mlua raises a Rust error as an opaque object, whereas scripts expect strings and tables. A function therefore puts the Lua
//! value into the registry and raises a marker. Whatever catches the marker exchanges it for the value with [`Call::error_value`].
//! No script code runs in between, so one slot is enough.

use crate::state::State;
use mlua::{Function, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Thread, Value};
use std::fmt::Display;
use std::rc::Rc;

const RAISED_SLOT: &str = "raised";

/// Creates the functions of one interpreter.
#[derive(Clone, Copy)]
pub struct Natives<'a> {
    pub lua: &'a Lua,
    pub state: &'a Rc<State>,
}

/// One call of a native function. Arguments are numbered from 1, as in Lua's messages.
pub struct Call<'a> {
    pub lua: &'a Lua,
    pub state: &'a Rc<State>,
    pub args: Vec<Value>,
    name: &'static str,
    /// The buffers of the native functions further up the stack, such as a `gsub` whose callback is running.
    outer_buffer_bytes: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("a library function raised an error")]
struct Raised;

impl Natives<'_> {
    pub fn function<R: IntoLuaMulti>(
        self,
        name: &'static str,
        body: impl Fn(&Call) -> mlua::Result<R> + 'static,
    ) -> mlua::Result<Function> {
        let state = self.state.clone();
        self.lua.create_function(move |lua, args: MultiValue| {
            let outer_buffer_bytes = state.buffer_bytes.get();
            let result = body(&Call { lua, state: &state, args: args.into_vec(), name, outer_buffer_bytes });
            state.buffer_bytes.set(outer_buffer_bytes);
            result
        })
    }

    pub fn add<R: IntoLuaMulti>(
        self,
        library: &Table,
        name: &'static str,
        body: impl Fn(&Call) -> mlua::Result<R> + 'static,
    ) -> mlua::Result<()> {
        library.raw_set(name, self.function(name, body)?)
    }
}

impl Call<'_> {
    /// Returns an argument, or nil if it is missing.
    pub fn value(&self, number: usize) -> Value {
        self.args.get(number - 1).cloned().unwrap_or(Value::Nil)
    }

    pub fn is_absent(&self, number: usize) -> bool {
        self.args.get(number - 1).is_none_or(Value::is_nil)
    }

    /// Returns a string argument; a number is converted. Callers take time in proportion to its length, so that is accounted.
    pub fn string(&self, number: usize) -> mlua::Result<LuaString> {
        let string = self.lua.coerce_string(self.value(number))?;
        let string = string.ok_or_else(|| self.wrong_type(number, "string"))?;
        self.spend(string.as_bytes().len() / 64)?;
        Ok(string)
    }

    /// Returns a number argument; a numeric string is converted.
    pub fn number(&self, number: usize) -> mlua::Result<f64> {
        self.lua.coerce_number(self.value(number))?.ok_or_else(|| self.wrong_type(number, "number"))
    }

    pub fn integer(&self, number: usize) -> mlua::Result<i64> {
        Ok(self.number(number)? as i64)
    }

    pub fn integer_or(&self, number: usize, default: i64) -> mlua::Result<i64> {
        if self.is_absent(number) { Ok(default) } else { self.integer(number) }
    }

    pub fn spend(&self, steps: usize) -> mlua::Result<()> {
        self.state.spend(self.lua, steps)
    }

    /// Counts this much memory outside Lua as the script's until the function returns.
    pub fn hold(&self, bytes: usize) {
        self.state.buffer_bytes.set(self.outer_buffer_bytes + bytes);
    }

    /// Appends to a string that is being built, which could otherwise grow past the interpreter's memory limit.
    pub fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> mlua::Result<()> {
        self.hold(out.len() + bytes.len());
        let is_over_limit =
            || self.state.buffer_bytes.get() + self.lua.used_memory() > self.state.limits.memory_bytes;
        if is_over_limit() {
            self.lua.gc_collect()?;
            if is_over_limit() {
                return Err(self.state.stop_for_memory());
            }
        }
        out.extend_from_slice(bytes);
        self.spend(1 + bytes.len() / 64)
    }

    /// Returns an error that the script sees as this value.
    pub fn raise(&self, value: Value) -> mlua::Error {
        match value {
            Value::Error(error) => *error,
            value => match self.lua.set_named_registry_value(RAISED_SLOT, value) {
                Ok(()) => mlua::Error::external(Raised),
                Err(error) => error,
            },
        }
    }

    /// Returns an error that the script sees as the message after the position of the call.
    pub fn error(&self, message: impl Display) -> mlua::Error {
        let position = self.lua.inspect_stack(1, |caller| {
            Some(format!("{}:{}: ", caller.source().short_src?, caller.current_line()?))
        });
        match self.lua.create_string(format!("{}{message}", position.flatten().unwrap_or_default())) {
            Ok(text) => self.raise(Value::String(text)),
            Err(error) => error,
        }
    }

    pub fn bad_argument(&self, number: usize, problem: impl Display) -> mlua::Error {
        self.error(format_args!("bad argument #{number} to '{}' ({problem})", self.name))
    }

    pub fn wrong_type(&self, number: usize, expected: &str) -> mlua::Error {
        let found = self.args.get(number - 1).map_or("no value", type_name);
        self.bad_argument(number, format_args!("{expected} expected, got {found}"))
    }

    /// Returns the value that a script sees for a caught error, or fails if the error must not be caught.
    pub fn error_value(&self, caught: Value) -> mlua::Result<Value> {
        self.state.check(self.lua)?;
        let error = match caught {
            Value::Error(error) => error,
            value => return Ok(value),
        };
        match root_cause(&error) {
            mlua::Error::MemoryError(_) => Err(self.state.stop_for_memory()),
            cause if cause.downcast_ref::<Raised>().is_some() => self.lua.named_registry_value(RAISED_SLOT),
            cause => {
                let text = match cause {
                    mlua::Error::StackError => {
                        "too many arguments or results; use at most 7900 in one call".into()
                    }
                    mlua::Error::RuntimeError(text) => text.lines().next().unwrap_or_default().to_owned(),
                    other => other.to_string(),
                };
                self.lua.create_string(text).map(Value::String)
            }
        }
    }
}

/// Drops the last raised value, so that it can be collected.
pub fn forget_raised(lua: &Lua) -> mlua::Result<()> {
    lua.unset_named_registry_value(RAISED_SLOT)
}

/// Returns true if a failed allocation has ended this coroutine.
#[expect(unsafe_code, reason = "mlua does not tell which kind of error ended a coroutine")]
pub fn ran_out_of_memory(coroutine: &Thread) -> bool {
    // SAFETY: the handle keeps the coroutine alive, and lua_status only reads one of its fields.
    unsafe { mlua::ffi::lua_status(coroutine.state()) == mlua::ffi::LUA_ERRMEM }
}

pub fn root_cause(mut error: &mlua::Error) -> &mlua::Error {
    while let mlua::Error::CallbackError { cause, .. } = error {
        error = cause;
    }
    error
}

/// Returns the name that Lua's `type` gives.
pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Lua 5.1 has one type of number, which mlua presents as two.
pub fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Formats a number as C's `%.*g` does.
pub fn format_number(number: f64, precision: usize) -> String {
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    let trim = |digits: &str| {
        if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
            .to_owned()
    };
    let scientific = format!("{number:.*e}", precision - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..precision as i32).contains(&exponent) {
        trim(&format!("{number:.*}", (precision as i32 - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trim(mantissa))
    }
}
