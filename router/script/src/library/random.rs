//! `math.random` with a generator for each run. It is POSIX's `lrand48`, so a seeded script gets the numbers of Redis.

use crate::native::{Call, Natives};
use mlua::Table;
use std::hash::{BuildHasher, RandomState};

#[derive(Clone, Copy)]
pub struct Random(u64);

impl Random {
    pub fn unpredictable() -> Self {
        Self(RandomState::new().hash_one(0u8))
    }
}

pub fn install(natives: Natives, math: &Table) -> mlua::Result<()> {
    natives.add(math, "random", random)?;
    natives.add(math, "randomseed", |call| {
        call.state.random.set(Random(u64::from(call.integer(1)? as u32) << 16 | 0x330e));
        Ok(())
    })
}

fn random(call: &Call) -> mlua::Result<f64> {
    let next = call.state.random.get().0.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
    call.state.random.set(Random(next));
    let fraction = ((next >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let (low, high) = match call.args.len() {
        0 => return Ok(fraction),
        1 => (1.0, call.number(1)?.trunc()),
        2 => (call.number(1)?.trunc(), call.number(2)?.trunc()),
        _ => return Err(call.error("wrong number of arguments")),
    };
    if low > high {
        return Err(call.bad_argument(call.args.len(), "interval is empty"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}
