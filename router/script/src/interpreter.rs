//! One Lua state with its sandbox and its compiled scripts. It runs one script at a time.

use crate::native::{Call, Natives, forget_raised, ran_out_of_memory, root_cause, type_name};
use crate::pool::{Bridge, Input};
use crate::state::{State, configure_collector};
use crate::{Error, Limits, Reply, SOURCE_BYTES_MAX, Script, convert, library};
use mlua::chunk::ChunkMode;
use mlua::{
    Function, HookTriggers, IntoLuaMulti, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState,
};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

const SANDBOX_NAME: &str = "=sandbox";
/// One instruction on strings of many megabytes can take a tenth of a second, so this bounds how late a script is stopped.
const INSTRUCTIONS_PER_CHECK: u32 = 100;
/// An idle interpreter that is larger than this after a collection is replaced, which also bounds its compiled scripts.
const IDLE_BYTES_MAX: usize = 1536 << 10;
/// The number of stack frames that are searched for the script's line.
const FRAMES_MAX: usize = 8;

pub struct Interpreter {
    lua: Lua,
    state: Rc<State>,
    /// Functions by script id. A Lua table holds them, because mlua has only 8,000 handles.
    compiled: Table,
    /// The functions of the same names in `sandbox.lua`.
    run: Function,
    reset: Function,
}

impl Interpreter {
    pub fn new(limits: Limits, pool_memory: Arc<AtomicUsize>) -> Result<Self, Error> {
        Self::build(Rc::new(State::new(limits, pool_memory)))
            .map_err(|error| Error::Internal(error.to_string()))
    }

    fn build(state: Rc<State>) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let natives = Natives { lua: &lua, state: &state };
        let host = lua.create_table()?;
        library::install(natives, &host)?;
        natives.add(&host, "check", |call| call.state.check(call.lua))?;
        natives.add(&host, "error_value", |call| visible_error(call, ""))?;
        natives.add(&host, "stop_for_memory", |call| Err::<(), _>(call.state.stop_for_memory()))?;
        natives.add(&host, "ran_out_of_memory", |call| {
            Ok(call.value(1).as_thread().is_some_and(ran_out_of_memory))
        })?;
        natives.add(&host, "record_failure", record_failure)?;
        natives.add(&host, "loadstring", loadstring)?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name(SANDBOX_NAME);
        let (globals, run, reset): (Table, Function, Function) = sandbox.call(host)?;
        lua.set_globals(globals)?;
        // Coroutines inherit a global hook.
        let hooked = state.clone();
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(triggers, move |lua, _| hooked.check(lua).map(|()| VmState::Continue))?;
        configure_collector(&lua, false);
        lua.set_memory_limit(state.limits.memory_bytes)?;
        Ok(Self { compiled: lua.create_table()?, lua, state, run, reset })
    }

    /// Runs a script, or only compiles it if there is no input.
    pub fn run(&mut self, script: &Script, input: Option<Input>, bridge: Bridge) -> Result<Reply, Error> {
        self.state.begin(bridge);
        let outcome = self.compile(script).and_then(|function| match input {
            Some(input) => self.call(script, function, input),
            None => Ok(Reply::Null),
        });
        let outcome = outcome.map_err(|error| match root_cause(&error) {
            mlua::Error::SyntaxError { message, .. } => {
                Error::Invalid(format!("Error compiling script (new function): {message}"))
            }
            cause => {
                let reason = match cause {
                    mlua::Error::MemoryError(_) => Error::Memory(self.state.limits.memory_bytes),
                    other => Error::Internal(other.to_string()),
                };
                self.state.stop(reason.clone());
                reason
            }
        });
        self.state.end().map_or(outcome, Err)
    }

    /// Clears what the last script left, and returns `None` if the interpreter should be replaced instead.
    pub fn into_reusable(self) -> Option<Self> {
        if self.state.is_stopped() {
            return None;
        }
        self.reset.call::<()>(()).and_then(|()| forget_raised(&self.lua)).ok()?;
        if self.lua.used_memory() > 2 * IDLE_BYTES_MAX {
            self.lua.gc_collect().ok()?;
            if self.lua.used_memory() > IDLE_BYTES_MAX {
                return None;
            }
        }
        // The hook can have counted the memory again.
        self.state.end().is_none().then_some(self)
    }

    fn compile(&self, script: &Script) -> mlua::Result<Function> {
        if let Some(function) = self.compiled.raw_get(script.id)? {
            return Ok(function);
        }
        let function = compile(&self.lua, script.code(), "@user_script")?;
        self.compiled.raw_set(script.id, &function)?;
        Ok(function)
    }

    fn call(&self, script: &Script, function: Function, input: Input) -> mlua::Result<Reply> {
        let [keys, args] = [input.keys, input.args].map(|strings| {
            convert::to_lua(
                &self.lua,
                &self.state,
                Reply::Array(strings.into_iter().map(Reply::Bulk).collect()),
            )
        });
        let (succeeded, result): (bool, Value) = self.run.call((function, keys?, args?))?;
        if succeeded {
            return convert::from_lua(&self.lua, &self.state, result);
        }
        Ok(Reply::Error(match self.state.failure.take() {
            Some((message, Some(position))) => format!("{message} script: {}, on {position}.", script.sha1()),
            Some((message, None)) => message,
            // Lua does not call the error handler when memory runs out.
            None => return Err(self.state.stop_for_memory()),
        }))
    }
}

/// Compiles source text. Bytecode is refused, because Lua does not verify it.
fn compile(lua: &Lua, source: &[u8], name: &str) -> mlua::Result<Function> {
    if source.starts_with(b"\x1b") {
        let message = format!("{}:1: unexpected symbol near 'char(27)'", name.trim_start_matches(['@', '=']));
        return Err(mlua::Error::SyntaxError { message, incomplete_input: false });
    }
    lua.load(source).set_name(name).set_mode(ChunkMode::Text).into_function()
}

fn loadstring(call: &Call) -> mlua::Result<MultiValue> {
    let source = call.string(1)?;
    let name = if call.is_absent(2) { source.clone() } else { call.string(2)? };
    let (source, name) = (source.as_bytes(), name.as_bytes());
    if source.len() > SOURCE_BYTES_MAX {
        let message = format!("a chunk can have at most {SOURCE_BYTES_MAX} bytes");
        return (Value::Nil, message).into_lua_multi(call.lua);
    }
    call.state.check(call.lua)?;
    let name: Vec<u8> = name.iter().copied().take_while(|byte| *byte != 0).take(256).collect();
    match compile(call.lua, &source, &String::from_utf8_lossy(&name)) {
        Ok(function) => function.into_lua_multi(call.lua),
        Err(mlua::Error::SyntaxError { message, .. }) => (Value::Nil, message).into_lua_multi(call.lua),
        Err(error) => Err(error),
    }
}

/// Returns the caught error in the first argument as a script sees it. A position inside the sandbox's wrappers becomes `prefix`.
fn visible_error(call: &Call, prefix: &str) -> mlua::Result<Value> {
    let error = call.error_value(call.value(1))?;
    if let Some(text) = error.as_string().map(|text| text.as_bytes())
        && let Some(rest) = text.strip_prefix(b"sandbox:")
        && let Some(space) = memchr::memchr(b' ', rest)
    {
        let text = [prefix.as_bytes(), &rest[space + 1..]].concat();
        return call.lua.create_string(text).map(Value::String);
    }
    Ok(error)
}

/// Handles the error that ends a script, while the stack still shows where it was raised.
fn record_failure(call: &Call) -> mlua::Result<()> {
    if call.state.is_stopped() {
        return Ok(());
    }
    call.state.failure.replace(Some(("ERR Error running script, error in error handling".into(), None)));
    let position = (1..=FRAMES_MAX).find_map(|level| {
        call.lua.inspect_stack(level, |frame| {
            let source = frame.source().source.filter(|source| source != SANDBOX_NAME)?;
            let line = frame.current_line()?;
            Some((format!("{source}:{line}"), format!("{}:{line}: ", frame.source().short_src?)))
        })?
    });
    let (position, prefix) = position.unzip();
    let message = match visible_error(call, &prefix.unwrap_or_default())? {
        Value::Table(table) => match call.lua.coerce_string(table.raw_get("err")?)? {
            Some(text) => text.to_string_lossy(),
            None => "ERR the script raised a table without an 'err' field".into(),
        },
        Value::Boolean(value) => format!("ERR {value}"),
        other => match call.lua.coerce_string(other.clone())? {
            Some(text) => format!("ERR {}", text.to_string_lossy()),
            None => format!("ERR {}", type_name(&other)),
        },
    };
    call.state.failure.replace(Some((message.replace(['\r', '\n'], " "), position)));
    Ok(())
}
