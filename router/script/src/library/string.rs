//! `string.find`, `match`, `gmatch` and `gsub` on the bounded pattern matcher.

use super::pattern::Matcher;
use crate::native::{Call, Natives, type_name};
use mlua::{Function, IntoLuaMulti, LuaString, MultiValue, Table, Value};

pub fn install(natives: Natives, string: &Table, host: &Table) -> mlua::Result<()> {
    natives.add(string, "find", |call| search(call, true))?;
    natives.add(string, "match", |call| search(call, false))?;
    natives.add(host, "gmatch", next_match)?;
    let pcall: Function = natives.lua.globals().raw_get("pcall")?;
    natives.add(string, "gsub", move |call| substitute(call, &pcall))
}

fn split_anchor(pattern: &[u8]) -> (bool, &[u8]) {
    pattern.strip_prefix(b"^").map_or((false, pattern), |rest| (true, rest))
}

/// `find` returns the position before the captures, and `match` does not.
fn search(call: &Call, with_position: bool) -> mlua::Result<MultiValue> {
    let (text, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let len = text.len() as i64;
    let position = call.integer_or(3, 1)?;
    let from = (if position < 0 { position + len } else { position - 1 }).clamp(0, len) as usize;
    let is_plain = || {
        !matches!(call.value(4), Value::Nil | Value::Boolean(false))
            || !pattern.iter().take_while(|byte| **byte != 0).any(|byte| b"^$*+?.([%-".contains(byte))
    };
    if with_position && is_plain() {
        return match memchr::memmem::find(&text[from..], &pattern) {
            Some(at) => (from + at + 1, from + at + pattern.len()).into_lua_multi(call.lua),
            None => Value::Nil.into_lua_multi(call.lua),
        };
    }
    let (anchored, pattern) = split_anchor(&pattern);
    let mut matcher = Matcher::new(call, &text, pattern);
    match matcher.search(from, anchored)? {
        Some(found) if with_position => {
            (found.0 + 1, found.1, matcher.captures(found, 0)?).into_lua_multi(call.lua)
        }
        Some(found) => matcher.captures(found, 1),
        None => Value::Nil.into_lua_multi(call.lua),
    }
}

/// Returns the next offset and the captures of one step of `gmatch`. Without an offset, it only checks its arguments.
fn next_match(call: &Call) -> mlua::Result<MultiValue> {
    let (text, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let mut matcher = Matcher::new(call, &text, &pattern);
    if !call.is_absent(3)
        && let Some((start, end)) = matcher.search(call.integer(3)? as usize, false)?
    {
        return (end + usize::from(start == end), matcher.captures((start, end), 1)?)
            .into_lua_multi(call.lua);
    }
    Ok(MultiValue::new())
}

fn substitute(call: &Call, pcall: &Function) -> mlua::Result<(LuaString, i64)> {
    let (text, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let count_max = call.integer_or(4, i64::MAX)?;
    let replacement = match call.value(3) {
        Value::String(_) | Value::Integer(_) | Value::Number(_) => Value::String(call.string(3)?),
        lookup @ (Value::Table(_) | Value::Function(_)) => lookup,
        _ => return Err(call.bad_argument(3, "string/function/table expected")),
    };
    let (anchored, pattern) = split_anchor(&pattern);
    let mut matcher = Matcher::new(call, &text, pattern);
    let (mut out, mut copied, mut from, mut count) = (Vec::new(), 0, 0, 0);
    while count < count_max
        && !(anchored && count > 0)
        && let Some(found @ (start, end)) = matcher.search(from, anchored)?
    {
        call.append(&mut out, &text[copied..start])?;
        let whole = &text[start..end];
        match &replacement {
            Value::String(template) => expand(call, &template.as_bytes(), &matcher, found, whole, &mut out)?,
            Value::Table(table) => {
                append_result(call, table.get(matcher.capture(0, found)?)?, whole, &mut out)?
            }
            function => {
                // A direct call would turn the function's error into text with a traceback.
                let (succeeded, result): (bool, Value) =
                    pcall.call((function, matcher.captures(found, 1)?))?;
                if !succeeded {
                    return Err(call.raise(result));
                }
                call.state.check(call.lua)?;
                append_result(call, result, whole, &mut out)?;
            }
        }
        (copied, from, count) = (end, end + usize::from(start == end), count + 1);
    }
    call.append(&mut out, &text[copied..])?;
    Ok((call.lua.create_string(out)?, count))
}

fn expand(
    call: &Call,
    mut template: &[u8],
    matcher: &Matcher,
    found: (usize, usize),
    whole: &[u8],
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    while let Some(at) = memchr::memchr(b'%', template) {
        call.append(out, &template[..at])?;
        // Lua 5.1 reads the terminating zero after a final percent sign.
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => call.append(out, whole)?,
            digit @ b'1'..=b'9' => {
                append_result(call, matcher.capture(usize::from(digit - b'1'), found)?, whole, out)?
            }
            byte => call.append(out, &[byte])?,
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    call.append(out, template)
}

/// Appends a replacement. Nil and false keep the matched text.
fn append_result(call: &Call, result: Value, whole: &[u8], out: &mut Vec<u8>) -> mlua::Result<()> {
    if matches!(result, Value::Nil | Value::Boolean(false)) {
        return call.append(out, whole);
    }
    let name = type_name(&result);
    match call.lua.coerce_string(result)? {
        Some(string) => call.append(out, &string.as_bytes()),
        None => Err(call.error(format_args!("invalid replacement value (a {name})"))),
    }
}
