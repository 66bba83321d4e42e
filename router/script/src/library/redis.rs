//! The `redis` library.

use crate::convert::{tagged, to_lua};
use crate::native::{Call, Natives, format_number};
use crate::{Error, Reply, Script};
use bytes::Bytes;
use mlua::{Table, Value};

const CONSTANTS: [(&str, u32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_00_0f),
];
const LOG_BYTES_MAX: usize = 1024;
/// Below this, `%.17g` prints an integer without an exponent.
const PLAIN_INTEGER_MAX: u64 = 100_000_000_000_000_000;

pub fn library(natives: Natives) -> mlua::Result<Table> {
    let library = natives.lua.create_table_from(CONSTANTS)?;
    library.raw_set("REDIS_VERSION", "7.0.15")?;
    natives.add(&library, "call", |call| match run_command(call)? {
        Reply::Error(text) => Err(fail(call, &text)),
        reply => to_lua(call.lua, call.state, reply),
    })?;
    natives.add(&library, "pcall", |call| to_lua(call.lua, call.state, run_command(call)?))?;
    natives.add(&library, "error_reply", |call| match &call.args[..] {
        [Value::String(text)] => tagged(call.lua, "err", with_code(&text.to_string_lossy())),
        _ => tagged(call.lua, "err", "ERR wrong number or type of arguments"),
    })?;
    natives.add(&library, "status_reply", |call| match &call.args[..] {
        [Value::String(text)] => tagged(call.lua, "ok", text),
        _ => tagged(call.lua, "err", "ERR wrong number or type of arguments"),
    })?;
    natives.add(&library, "sha1hex", |call| match &call.args[..] {
        [Value::String(_) | Value::Integer(_) | Value::Number(_)] => {
            Ok(Script::sha1_of(&call.string(1)?.as_bytes()))
        }
        [_] => Ok(Script::sha1_of(b"")),
        _ => Err(fail(call, "ERR wrong number of arguments")),
    })?;
    natives.add(&library, "log", log)?;
    natives.add(&library, "setresp", set_protocol)?;
    natives.add(&library, "set_repl", set_replication)?;
    // Only a script's effects are ever replicated, and there is no debugger.
    natives.add(&library, "replicate_commands", |_| Ok(true))?;
    natives.add(&library, "breakpoint", |_| Ok(false))?;
    natives.add(&library, "debug", |_| Ok(()))?;
    natives.add(&library, "acl_check_cmd", |call| -> mlua::Result<()> {
        Err(fail(call, "ERR redis.acl_check_cmd() is not supported; a script that lacks a right is undone"))
    })?;
    Ok(library)
}

/// Returns an error that the script sees as `{err = text}`.
fn fail(call: &Call, text: &str) -> mlua::Error {
    tagged(call.lua, "err", text).map_or_else(|error| error, |table| call.raise(table))
}

/// The first word of an error is its code. A single word gets the code `ERR`.
fn with_code(text: &str) -> String {
    let text = text.strip_prefix('-').unwrap_or(text);
    let (code, message) = text.split_once(' ').unwrap_or(("ERR", text));
    format!("{code} {}", message.trim_matches(['\r', '\n']))
}

fn run_command(call: &Call) -> mlua::Result<Reply> {
    if call.args.is_empty() {
        return Ok(Reply::Error("ERR Please specify at least one argument for this redis lib call".into()));
    }
    let (mut args, mut bytes) = (Vec::with_capacity(call.args.len()), 0);
    for value in &call.args {
        let arg: Bytes = match value {
            Value::String(string) => Bytes::copy_from_slice(&string.as_bytes()),
            Value::Integer(number) if number.unsigned_abs() < PLAIN_INTEGER_MAX => number.to_string().into(),
            Value::Integer(number) => format_number(*number as f64, 17).into(),
            Value::Number(number) => format_number(*number, 17).into(),
            _ => {
                return Ok(Reply::Error(
                    "ERR Lua redis lib command arguments must be strings or integers".into(),
                ));
            }
        };
        bytes += arg.len();
        if bytes > call.state.limits.reply_bytes {
            return Err(call.state.stop(Error::TooLarge(call.state.limits.reply_bytes)));
        }
        call.hold(bytes);
        call.spend(arg.len() / 64)?;
        args.push(arg);
    }
    let reply = call.state.call(call.lua, args);
    call.hold(0);
    reply
}

/// Logs at the debug level whatever level the script names, because the text is a user's and can contain keys and values.
fn log(call: &Call) -> mlua::Result<()> {
    if call.args.len() < 2 {
        return Err(fail(call, "ERR redis.log() requires two arguments or more."));
    }
    let Some(level) = call.lua.coerce_number(call.value(1))? else {
        return Err(fail(call, "ERR First argument must be a number (log level)."));
    };
    if !(0..=3).contains(&(level as i64)) {
        return Err(fail(call, "ERR Invalid debug level."));
    }
    if tracing::enabled!(tracing::Level::DEBUG) {
        let mut text = Vec::new();
        for value in &call.args[1..] {
            if let Some(word) = call.lua.coerce_string(value.clone())? {
                text.extend(word.as_bytes().iter().chain(b" ").take(LOG_BYTES_MAX - text.len()));
            }
        }
        tracing::debug!(script_level = level, text = ?String::from_utf8_lossy(text.trim_ascii_end()), "script logged");
    }
    Ok(())
}

fn set_protocol(call: &Call) -> mlua::Result<()> {
    if call.args.len() != 1 {
        return Err(fail(call, "ERR redis.setresp() requires one argument."));
    }
    match call.lua.coerce_number(call.value(1))?.map(|version| version as i64) {
        Some(version @ (2 | 3)) => call.state.resp3.set(version == 3),
        _ => return Err(fail(call, "ERR RESP version must be 2 or 3.")),
    }
    Ok(())
}

/// Checks the argument and changes nothing, because every write is replicated.
fn set_replication(call: &Call) -> mlua::Result<()> {
    if call.args.len() != 1 {
        return Err(fail(call, "ERR redis.set_repl() requires two arguments."));
    }
    if !(0..=3).contains(&(call.lua.coerce_number(call.value(1))?.unwrap_or_default() as i64)) {
        return Err(fail(
            call,
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(())
}
