-- Builds the globals that scripts see, and returns them with the functions that run a script and clean up after it.
--
-- Scripts get empty read-only views of the globals and the libraries, and must never get the tables behind them.
-- The wrappers keep the original functions under their own names, because Lua's error messages use the name at the call.

local host = ...

local error, getmetatable, next, pairs, pcall, rawget, rawset = error, getmetatable, next, pairs, pcall, rawget, rawset
local collectgarbage, select, setmetatable, tonumber, tostring = collectgarbage, select, setmetatable, tonumber, tostring
local type, unpack, xpcall = type, unpack, xpcall
local check, error_value = host.check, host.error_value
local ran_out_of_memory, stop_for_memory = host.ran_out_of_memory, host.stop_for_memory

local READ_ONLY = "Attempt to modify a readonly table"
-- No real array is longer within the memory limit, but `#` can report a billion for a sparse table.
local LENGTH_MAX = 2 ^ 23

local globals = {}
local behind = {}

local function refuse()
  error(READ_ONLY, 2)
end

local function view(contents, metatable)
  local front = setmetatable({}, { __index = contents, __newindex = refuse, __metatable = metatable or false })
  behind[front] = contents
  return front
end

-- Errors. `error_value` raises again if the script has been stopped, so no loop around pcall can keep it running.

-- Lua calls no error handler when an allocation fails. The handlers here put each error into a table, so an error that arrives
-- without one means that the script is out of memory.
local function box(caught) return { caught } end

local function unbox(boxed)
  if type(boxed) ~= "table" then stop_for_memory() end
  return error_value(boxed[1])
end

local function identity(value) return value end

-- xpcall passes no arguments in Lua 5.1. Calling the result of `identity` keeps this function's names out of error messages.
local function protect(body, ...)
  local count = select("#", ...)
  if count == 0 then return xpcall(body, box) end
  local arguments = { ... }
  return xpcall(function() return identity(body)(unpack(arguments, 1, count)) end, box)
end

local function after_pcall(succeeded, ...)
  if succeeded then return true, ... end
  local caught = unbox((...))
  -- Redis gives the text of a command's error to pcall.
  if type(caught) == "table" and type(rawget(caught, "err")) == "string" then caught = rawget(caught, "err") end
  return false, caught
end

local function after_xpcall(succeeded, ...)
  if succeeded then return true, ... end
  return false, unbox((...))
end

function globals.pcall(...)
  if select("#", ...) == 0 then pcall() end
  return after_pcall(protect(...))
end

-- Lua disables the hook while it handles an error from the hook, so the script's handler must not run then.
function globals.xpcall(body, handler)
  local function guarded(caught)
    local converted, value = pcall(error_value, caught)
    if not converted then return end
    local handled, result = protect(handler, value)
    if handled then return { result } end
    if type(result) == "table" then return { "error in error handling" } end
  end
  return after_xpcall(xpcall(body, guarded))
end

-- Each coroutine counts its instructions from zero, so a tree of short ones would never reach the hook.
do
  local create, resume, wrap = coroutine.create, coroutine.resume, coroutine.wrap

  local function after_resume(thread, succeeded, ...)
    if succeeded then return true, ... end
    if ran_out_of_memory(thread) then stop_for_memory() end
    return false, error_value((...))
  end

  local function after_wrapped(thread, succeeded, ...)
    if succeeded then return ... end
    if ran_out_of_memory(thread) then stop_for_memory() end
    -- Level 2 is the tail call, and level 3 is the script.
    error((...), 3)
  end

  function coroutine.create(body) check() return create(body) end
  function coroutine.resume(thread, ...) return after_resume(thread, resume(thread, ...)) end

  function coroutine.wrap(body)
    check()
    if type(body) ~= "function" then wrap(body) end
    local thread = create(body)
    return function(...) return after_wrapped(thread, resume(thread, ...)) end
  end
end

-- Functions that ignore metatables.

function globals.rawset(target, key, value)
  if behind[target] then error(READ_ONLY, 0) end
  return rawset(target, key, value)
end

function globals.rawget(target, key)
  return rawget(behind[target] or target, key)
end

function globals.setmetatable(target, metatable)
  if behind[target] then error(READ_ONLY, 0) end
  return setmetatable(target, metatable)
end

function globals.pairs(target)
  local contents = behind[target]
  if contents then return function(_, key) return next(contents, key) end, target, nil end
  return pairs(target)
end

-- Functions whose loops in C could run for minutes without reaching the hook.

do
  local foreach, foreachi, insert, remove, sort = table.foreach, table.foreachi, table.insert, table.remove, table.sort

  local function check_span(list, first)
    if behind[list] then error(READ_ONLY, 0) end
    first = tonumber(first) or 1
    if type(list) == "table" and not (#list - first < LENGTH_MAX and first < 2 ^ 31) then
      error("position out of bounds")
    end
  end

  local function less(a, b) return a < b end

  local function hooked(callback)
    if type(callback) ~= "function" then return callback end
    return function(a, b) return callback(a, b) end
  end

  function table.insert(list, ...)
    if behind[list] or select("#", ...) > 1 then check_span(list, (...)) end
    return insert(list, ...)
  end

  function table.remove(list, position)
    if position then check_span(list, position) end
    return remove(list, position)
  end

  function table.sort(list, before)
    check_span(list)
    return sort(list, hooked(before) or less)
  end

  function table.foreach(list, callback) return foreach(list, hooked(callback)) end
  function table.foreachi(list, callback) return foreachi(list, hooked(callback)) end
end

do
  local rep, gmatch = string.rep, host.gmatch

  function string.rep(text, count)
    if text == "" and tonumber(count) then return "" end
    return rep(text, count)
  end

  function string.gmatch(text, pattern)
    local offset = 0
    local function advance(next_offset, ...)
      offset = next_offset or offset
      return ...
    end
    gmatch(text, pattern)
    return function() return advance(gmatch(text, pattern, offset)) end
  end
  string.gfind = string.gmatch
end

-- Lua 5.1.5 overflows an integer and then its stack if the range is huge.
function globals.unpack(list, first, last)
  if first == nil and last == nil then return unpack(list) end
  if type(list) == "table" then
    local from, to = tonumber(first or 1), tonumber(last or #list)
    if from and to then
      if from > to then return end
      if not (from > -2 ^ 30 and to < 2 ^ 30) then error("too many results to unpack") end
    end
  end
  return unpack(list, first, last)
end

-- The chunk is read completely first, because Lua 5.1.5 frees memory that its parser uses if the reader collects garbage.
do
  local concat, loadstring = table.concat, host.loadstring
  globals.loadstring = loadstring

  function globals.load(reader, name)
    local pieces = {}
    while true do
      local piece = reader()
      if piece == nil or piece == "" then return loadstring(concat(pieces), name or "=(load)") end
      if type(piece) ~= "string" then return nil, "reader function must return a string" end
      pieces[#pieces + 1] = piece
    end
  end
end

-- The collector's settings would outlast the script.
function globals.collectgarbage(option, size)
  if option == "stop" or option == "restart" or option == "setpause" or option == "setstepmul" then return 0 end
  if type(option) == "string" and option ~= "collect" and option ~= "count" and option ~= "step" then
    error("bad argument #1 to 'collectgarbage' (invalid option '" .. option .. "')")
  end
  check()
  return collectgarbage(option, size)
end

for _, name in ipairs({
  "_VERSION", "assert", "error", "gcinfo", "getmetatable", "ipairs", "next", "rawequal", "select", "tonumber", "tostring", "type",
}) do
  globals[name] = _G[name]
end
for _, name in ipairs({ "bit", "cjson", "cmsgpack", "coroutine", "math", "redis", "string", "struct", "table" }) do
  globals[name] = view(_G[name])
end
getmetatable("").__metatable = view({ __index = globals.string })

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end
globals._G = view(setmetatable(globals, { __index = missing }), view({ __index = missing }))

local record_failure = host.record_failure

local function run(script, keys, args)
  globals.KEYS, globals.ARGV = keys, args
  local succeeded, result = xpcall(script, record_failure)
  return succeeded, result
end

local function reset()
  globals.KEYS, globals.ARGV = nil, nil
end

return globals._G, run, reset
