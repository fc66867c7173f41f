-- Builds a script's environment, and returns two functions: one runs a script, and one tells whether scripts have left the
-- environment as it was.
--
-- It removes everything that reaches outside the Lua state or loads code, and replaces the C functions whose time is
-- not bounded by the size of their arguments. A script can change the libraries, so the originals are kept in locals.

local host, may_be_reused = ...
local caught, search, sha1, spend = host.caught, host.search, host.sha1, host.spend
-- Runs a command for the current script.
local call
local error, rawget, rawset, select, tonumber, type = error, rawget, rawset, select, tonumber, type
local raw_pcall, raw_tostring, raw_unpack, raw_xpcall = pcall, tostring, unpack, xpcall
local concat, sort, rep, sub, floor, ceil = table.concat, table.sort, string.rep, string.sub, math.floor, math.ceil
local getmetatable, rawequal, setmetatable, G = getmetatable, rawequal, setmetatable, _G

for _, name in ipairs {
  "collectgarbage", "coroutine", "dofile", "gcinfo", "getfenv", "load", "loadfile", "loadstring", "module", "newproxy",
  "print", "require", "setfenv",
} do
  G[name] = nil
end
string.dump, string.gfind, table.foreach, table.foreachi, table.setn = nil, nil, nil, nil, nil

-- Arguments

local function expect(wanted, value)
  if type(value) ~= wanted then error("bad argument (" .. wanted .. " expected, got " .. type(value) .. ")", 3) end
end

local function text(value)
  if type(value) == "number" then return raw_tostring(value) end
  if type(value) ~= "string" then error("bad argument (string expected, got " .. type(value) .. ")", 3) end
  return value
end

local function integer(value, default)
  local number = value == nil and default or tonumber(value or "")
  if not number or number ~= number then error("bad argument (number expected, got " .. type(value) .. ")", 3) end
  return number < 0 and ceil(number) or floor(number)
end

-- Errors. `caught` raises an exceeded limit again.

local function protected(ok, ...)
  if ok then return true, ... end
  return false, caught((...))
end

local function with_message(ok, ...)
  local raised = ...
  if not ok and type(raised) == "table" and type(rawget(raised, "err")) == "string" then return false, raised.err end
  return ok, ...
end

function pcall(...)
  return with_message(protected(raw_pcall(...)))
end

-- Lua would run the handler for an exceeded limit without counting its instructions.
function xpcall(body, handler)
  local function handle(ok, ...)
    if ok then return true, ... end
    return false, (select(2, protected(raw_pcall(handler, ...))))
  end
  return handle(protected(raw_pcall(body)))
end

-- Values

-- An address would differ between runs, so each script numbers the values that it converts.
local format = string.format
local numbering

local function number_of(value)
  numbering = numbering or setmetatable({ last = 0 }, { __mode = "k" })
  if not numbering[value] then
    numbering.last = numbering.last + 1
    numbering[value] = numbering.last
  end
  return numbering[value]
end

function tostring(value)
  local kind, meta = type(value), getmetatable(value)
  if kind == "function" or (kind == "table" and not (type(meta) == "table" and rawget(meta, "__tostring"))) then
    return format("%s: 0x%012x", kind, number_of(value))
  end
  return raw_tostring(value)
end

function unpack(list, first, last)
  expect("table", list)
  first, last = integer(first, 1), integer(last, #list)
  if first > last then return end
  if last - first >= 8000 or first < -2 ^ 30 or last > 2 ^ 30 then error("too many results to unpack", 2) end
  if last - first > 16 then spend(last - first) end
  return raw_unpack(list, first, last)
end

-- Tables. The length of a table with holes can be far larger than the table.

function table.insert(list, ...)
  expect("table", list)
  local count, last = select("#", ...), #list + 1
  if count == 1 then
    rawset(list, last, (...))
    return
  end
  if count ~= 2 then error("wrong number of arguments to 'insert'", 2) end
  local position, value = ...
  position = integer(position)
  for index = last, position + 1, -1 do rawset(list, index, rawget(list, index - 1)) end
  rawset(list, position, value)
end

function table.remove(list, position)
  expect("table", list)
  local last = #list
  position = integer(position, last)
  if position < 1 or position > last then return end
  local removed = rawget(list, position)
  for index = position, last do rawset(list, index, rawget(list, index + 1)) end
  return removed
end

function table.concat(list, separator, first, last)
  expect("table", list)
  spend((integer(last, #list) - integer(first, 1)) * 4)
  return concat(list, separator, first, last)
end

local next = next
function table.maxn(list)
  local largest = 0
  for key in next, list do
    if type(key) == "number" and key > largest then largest = key end
  end
  return largest
end

function table.sort(list, precedes)
  sort(list, precedes and function(a, b) return precedes(a, b) end or function(a, b) return a < b end)
end

-- Strings

function string.rep(part, count)
  part, count = text(part), integer(count)
  if part == "" or count < 1 then return "" end
  spend(#part * count / 4)
  return rep(part, count)
end

local function start_of(subject, from)
  if from < 0 then from = #subject + from + 1 end
  return from < 1 and 1 or from > #subject and #subject + 1 or from
end

local function or_nil(first, ...)
  return first, ...
end

local function captures(subject, first, last, ...)
  if not first then return nil end
  if ... == nil then return sub(subject, first, last) end
  return ...
end

function string.find(subject, pattern, from, plain)
  subject, pattern = text(subject), text(pattern)
  plain = plain or not search(pattern, "[$*+?.([%%^-]", 1)
  return or_nil(search(subject, pattern, start_of(subject, integer(from, 1)), plain))
end

function string.match(subject, pattern, from)
  subject = text(subject)
  return captures(subject, search(subject, text(pattern), start_of(subject, integer(from, 1))))
end

function string.gmatch(subject, pattern)
  subject, pattern = text(subject), text(pattern)
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end
  local from = 1
  local function advance(first, last, ...)
    if not first then return end
    from = last < first and first + 1 or last + 1
    return captures(subject, first, last, ...)
  end
  return function() return advance(search(subject, pattern, from)) end
end

local function expand(template, whole, found)
  local parts, from = {}, 1
  while true do
    local at = search(template, "%", from, true)
    parts[#parts + 1] = sub(template, from, at and at - 1)
    if not at then return concat(parts) end
    local escaped = sub(template, at + 1, at + 1)
    local index = tonumber(escaped)
    parts[#parts + 1] = index == 0 and whole or not index and escaped or found[index] or error("invalid capture index", 3)
    from = at + 2
  end
end

function string.gsub(subject, pattern, replacement, limit)
  subject, pattern, limit = text(subject), text(pattern), integer(limit, 1 / 0)
  local kind, parts, count, from = type(replacement), {}, 0, 1
  if kind ~= "table" and kind ~= "function" then replacement = text(replacement) end
  if sub(pattern, 1, 1) == "^" and limit > 1 then limit = 1 end
  while count < limit do
    local match = { search(subject, pattern, from) }
    local first, last = match[1], match[2]
    if not first then break end
    local whole, found, value = sub(subject, first, last), { captures(subject, raw_unpack(match)) }, nil
    if kind == "table" then
      value = replacement[found[1]]
    elseif kind == "function" then
      value = replacement(raw_unpack(found))
    else
      value = expand(replacement, whole, found)
    end
    -- After an empty match, the search continues one byte later.
    local skipped = last < first and sub(subject, first, first) or ""
    parts[count + 1] = sub(subject, from, first - 1) .. text(value or whole) .. skipped
    count, from = count + 1, last < first and first + 1 or last + 1
  end
  parts[count + 1] = sub(subject, from)
  return concat(parts), count
end

-- Random numbers. C's generator is shared by the whole process.

local random, seed = host.random, host.seed

function math.randomseed(value)
  spend(0)
  seed(integer(value))
end

function math.random(...)
  spend(0)
  local fraction, count, low, high = random(), select("#", ...), ...
  if count == 0 then return fraction end
  if count > 2 then error("wrong number of arguments", 2) end
  if count == 1 then low, high = 1, low end
  low, high = integer(low), integer(high)
  if low > high then error("bad argument #" .. count .. " to 'random' (interval is empty)", 2) end
  return low + floor(fraction * (high - low + 1))
end

-- The `redis` table

redis = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_REPLICA, redis.REPL_SLAVE, redis.REPL_ALL = 0, 1, 2, 2, 3
-- The version that `INFO` reports.
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.0.0", 0x070000

function redis.pcall(...)
  return call({ ... }, select("#", ...))
end

function redis.call(...)
  local reply = call({ ... }, select("#", ...))
  if type(reply) == "table" and reply.err then error(reply) end
  return reply
end

function redis.status_reply(message)
  return type(message) == "string" and { ok = message } or { err = "ERR wrong number or type of arguments" }
end

function redis.error_reply(message)
  if type(message) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
  if sub(message, 1, 1) == "-" then message = sub(message, 2) end
  return { err = search(message, " ", 1, true) and message or "ERR " .. message }
end

function redis.sha1hex(value)
  return sha1(text(value))
end

-- A script's effects are always what is replicated.
function redis.replicate_commands()
  return true
end

-- Replicas must stay equal, so the flags have no effect.
function redis.set_repl(...)
  if select("#", ...) ~= 1 then error { err = "ERR redis.set_repl() requires one argument." } end
  local flags = tonumber((...)) or 0
  if flags <= -1 or flags >= 4 then
    error { err = "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE." }
  end
end

-- A script has no access to the node's log.
function redis.log() end

-- Reuse. A script can keep state only in the tables that it can reach from the globals.

local originals = {}

local function remember(shared)
  if not may_be_reused then return end
  local fields, count = {}, 0
  for key, value in next, shared do fields[key], count = value, count + 1 end
  originals[shared] = { fields = fields, count = count, meta = getmetatable(shared) }
end

local function is_unchanged()
  for shared, original in next, originals do
    local fields, count = original.fields, 0
    for key, value in next, shared do
      if not rawequal(fields[key], value) then return false end
      count = count + 1
    end
    if count ~= original.count then return false end
    -- This raises an error if a script has hidden another metatable.
    setmetatable(shared, original.meta)
  end
  return true
end

local function add_library(name, library)
  rawset(G, name, library)
  remember(library)
  local globals = originals[G]
  if globals then globals.fields[name], globals.count = library, globals.count + 1 end
  return library
end

setmetatable(G, {
  __index = function(_, name)
    local library = type(name) == "string" and host.library(name)
    if library then return add_library(name, library) end
    error("Script attempted to access nonexistent global variable '" .. raw_tostring(name) .. "'", 2)
  end,
  __newindex = function() error("Attempt to modify a readonly table", 2) end,
})

for _, shared in ipairs { G, getmetatable(G), string, getmetatable(""), table, math, redis } do remember(shared) end

local function launch(main, own_call, keys, arguments)
  call = own_call
  numbering = nil
  rawset(G, "KEYS", keys)
  rawset(G, "ARGV", arguments)
  local ok, result = raw_xpcall(main, host.locate)
  rawset(G, "KEYS", nil)
  rawset(G, "ARGV", nil)
  return ok, result
end

return launch, is_unchanged
