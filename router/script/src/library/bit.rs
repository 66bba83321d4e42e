//! The `bit` library: operations on 32-bit signed integers.

use crate::native::{Call, Natives};
use mlua::Table;

type Unary = fn(i32) -> i32;
type Binary = fn(i32, i32) -> i32;
type Shift = fn(i32, u32) -> i32;

pub fn library(natives: Natives) -> mlua::Result<Table> {
    let library = natives.lua.create_table()?;
    let unary: [(_, Unary); 3] = [("tobit", |a| a), ("bnot", |a| !a), ("bswap", i32::swap_bytes)];
    for (name, operation) in unary {
        natives.add(&library, name, move |call| Ok(operation(bits(call, 1)?)))?;
    }
    let binary: [(_, Binary); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in binary {
        natives.add(&library, name, move |call| {
            (2..=call.args.len()).try_fold(bits(call, 1)?, |sum, next| Ok(operation(sum, bits(call, next)?)))
        })?;
    }
    let shifts: [(_, Shift); 5] = [
        ("lshift", |a, by| a << by),
        ("rshift", |a, by| (a as u32 >> by) as i32),
        ("arshift", |a, by| a >> by),
        ("rol", i32::rotate_left),
        ("ror", i32::rotate_right),
    ];
    for (name, operation) in shifts {
        natives.add(&library, name, move |call| Ok(operation(bits(call, 1)?, bits(call, 2)? as u32 & 31)))?;
    }
    natives.add(&library, "tohex", |call| {
        let value = bits(call, 1)?;
        let digits = if call.args.len() < 2 { 8 } else { bits(call, 2)? };
        let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
        Ok(text[8 - digits.unsigned_abs().min(8) as usize..].to_owned())
    })?;
    Ok(library)
}

/// Adding 2^52 + 2^51 rounds the number and leaves it, modulo 2^32, in the low bits of the mantissa.
fn bits(call: &Call, number: usize) -> mlua::Result<i32> {
    Ok((call.number(number)? + 6_755_399_441_055_744.0).to_bits() as i32)
}
