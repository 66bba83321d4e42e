//! What an interpreter knows about its current script, and the checks that stop the script at its limits.
//!
//! A stop is permanent for the run. Every place where a script can catch an error checks for it and raises it again.

use crate::library::{JsonOptions, Random};
use crate::pool::Bridge;
use crate::{Error, Limits, Reply};
use bytes::Bytes;
use mlua::Lua;
use mlua::state::{GcIncParams, GcMode};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// The number of small steps that a library function takes between two checks of the limits.
const STEPS_PER_CHECK: usize = 4096;
/// A collection begins when memory has grown to this percentage of what the last one left.
const GC_PAUSE: i32 = 150;
/// The same for a script that uses more than half of its limit.
const GC_PAUSE_NEAR_LIMIT: i32 = 105;

/// Makes each collection run to its end at once. Lua 5.1 otherwise does a fixed amount of work for an allocation of any size, and
/// none when an allocation fails, so large temporary strings would reach the limit as garbage.
pub fn configure_collector(lua: &Lua, is_near_limit: bool) {
    let pause = if is_near_limit { GC_PAUSE_NEAR_LIMIT } else { GC_PAUSE };
    lua.gc_set_mode(GcMode::Incremental(GcIncParams::default().pause(pause).step_multiplier(0)));
}

pub struct State {
    pub limits: Limits,
    /// Set by `redis.setresp`.
    pub resp3: Cell<bool>,
    pub json: Rc<Cell<JsonOptions>>,
    pub random: Cell<Random>,
    /// The error that ended the script, and the source and line that raised it.
    pub failure: RefCell<Option<(String, Option<String>)>>,
    /// The script's memory outside Lua: strings, commands and the reply that are being built.
    pub buffer_bytes: Cell<usize>,
    bridge: RefCell<Option<Bridge>>,
    stopped: RefCell<Option<Error>>,
    /// Moves back by the time that each command takes.
    compute_deadline: Cell<Instant>,
    steps: Cell<usize>,
    /// The collector runs with `GC_PAUSE_NEAR_LIMIT`.
    is_near_limit: Cell<bool>,
    pool_memory: Arc<AtomicUsize>,
    /// This interpreter's part of `pool_memory`.
    counted_memory: Cell<usize>,
}

impl State {
    pub fn new(limits: Limits, pool_memory: Arc<AtomicUsize>) -> Self {
        Self {
            limits,
            resp3: Cell::default(),
            json: Rc::default(),
            random: Cell::new(Random::unpredictable()),
            failure: RefCell::default(),
            buffer_bytes: Cell::default(),
            bridge: RefCell::default(),
            stopped: RefCell::default(),
            compute_deadline: Cell::new(Instant::now()),
            steps: Cell::default(),
            is_near_limit: Cell::default(),
            pool_memory,
            counted_memory: Cell::default(),
        }
    }

    /// Resets everything that an earlier script could have changed.
    pub fn begin(&self, bridge: Bridge) {
        self.resp3.set(false);
        self.json.take();
        self.random.set(Random::unpredictable());
        self.failure.take();
        self.stopped.take();
        self.compute_deadline.set(Instant::now() + self.limits.compute_time);
        self.bridge.replace(Some(bridge));
    }

    /// Ends the run, and returns the reason if it was stopped.
    pub fn end(&self) -> Option<Error> {
        self.bridge.take();
        self.buffer_bytes.set(0);
        self.count_memory(0);
        self.stopped.borrow().clone()
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.borrow().is_some()
    }

    /// Stops the run, and returns the error that unwinds the script. The first reason counts.
    pub fn stop(&self, reason: Error) -> mlua::Error {
        mlua::Error::runtime(self.stopped.borrow_mut().get_or_insert(reason))
    }

    pub fn stop_for_memory(&self) -> mlua::Error {
        self.stop(Error::Memory(self.limits.memory_bytes))
    }

    /// Fails if the script must stop.
    pub fn check(&self, lua: &Lua) -> mlua::Result<()> {
        if self.is_stopped() || self.bridge.borrow().as_ref().is_some_and(Bridge::is_closed) {
            return Err(self.stop(Error::Cancelled));
        }
        if Instant::now() > self.compute_deadline.get() {
            return Err(self.stop(Error::ComputeTime(self.limits.compute_time)));
        }
        self.pace_collector(lua)?;
        // Scripts within their fair share continue, so that large scripts cannot make small ones fail.
        let (own, pool_max) = (lua.used_memory() + self.buffer_bytes.get(), self.limits.pool_memory_bytes);
        if self.count_memory(own) > pool_max && own > pool_max / self.limits.threads {
            return Err(self.stop(Error::Busy));
        }
        Ok(())
    }

    /// Collects more often near the memory limit. The two thresholds differ, so that the pace does not change at every check.
    fn pace_collector(&self, lua: &Lua) -> mlua::Result<()> {
        let threshold = self.limits.memory_bytes / if self.is_near_limit.get() { 4 } else { 2 };
        let is_near_limit = lua.used_memory() > threshold;
        if self.is_near_limit.replace(is_near_limit) != is_near_limit {
            configure_collector(lua, is_near_limit);
            // A new pause takes effect only at the end of a collection.
            lua.gc_collect()?;
        }
        Ok(())
    }

    /// Accounts for work outside the virtual machine, where the instruction hook does not run.
    pub fn spend(&self, lua: &Lua, steps: usize) -> mlua::Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() < STEPS_PER_CHECK {
            return Ok(());
        }
        self.steps.set(0);
        self.check(lua)
    }

    /// Runs a command through the caller.
    pub fn call(&self, lua: &Lua, args: Vec<Bytes>) -> mlua::Result<Reply> {
        self.check(lua)?;
        let began = Instant::now();
        let reply = match &*self.bridge.borrow() {
            Some(bridge) => bridge.call(args, self.resp3.get()),
            None => Err(Error::Cancelled),
        };
        self.compute_deadline.set(self.compute_deadline.get() + began.elapsed());
        reply.map_err(|reason| self.stop(reason))
    }

    /// Records this interpreter's memory, and returns that of the pool.
    fn count_memory(&self, own: usize) -> usize {
        let change = own.wrapping_sub(self.counted_memory.replace(own));
        self.pool_memory.fetch_add(change, Ordering::Relaxed).wrapping_add(change)
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.count_memory(0);
    }
}
