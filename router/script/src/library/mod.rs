//! The libraries that Redis adds to Lua, and replacements for the standard functions that cannot be bounded or isolated.

mod bit;
mod json;
mod json_parser;
mod msgpack;
mod packing;
mod pattern;
mod random;
mod redis;
mod string;

pub use json::JsonOptions;
pub use random::Random;

use crate::native::Natives;
use mlua::Table;

/// The deepest document that is encoded or decoded. The functions are recursive.
const NESTING_MAX: i64 = 1000;

/// Adds the libraries to the globals, and the functions that only the sandbox calls to `host`.
pub fn install(natives: Natives, host: &Table) -> mlua::Result<()> {
    let globals = natives.lua.globals();
    globals.raw_set("bit", bit::library(natives)?)?;
    globals.raw_set("cjson", json::library(natives, natives.state.json.clone())?)?;
    globals.raw_set("cmsgpack", msgpack::library(natives)?)?;
    globals.raw_set("redis", redis::library(natives)?)?;
    globals.raw_set("struct", packing::library(natives)?)?;
    random::install(natives, &globals.raw_get("math")?)?;
    string::install(natives, &globals.raw_get("string")?, host)
}
