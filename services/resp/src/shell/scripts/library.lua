-- Makes the globals of scripts, and returns the function that runs one. See interpreter.rs.

local shared = ...
local info, freeze = debug.info, table.freeze
local ask, note_failure, results = shared.ask, shared.note_failure, shared.results

local function raising(helper)
    return function(...)
        return results(helper(...))
    end
end

local function nothing() end

redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = "7.0.0", REDIS_VERSION_NUM = 0x070000,
    debug = nothing, log = nothing, set_repl = nothing,
}

function redis.pcall(...)
    return ask({ ... }, select("#", ...))
end

function redis.call(...)
    local reply = ask({ ... }, select("#", ...))
    if type(reply) == "table" and reply.err then
        error(reply)
    end
    return reply
end

function redis.acl_check_cmd(...)
    local reply = ask({ ... }, select("#", ...), true)
    if type(reply) == "table" then
        error(reply)
    end
    return reply
end

function redis.breakpoint()
    return false
end

function redis.error_reply(text)
    text = string.gsub(text, "^-", "")
    return { err = string.find(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.status_reply(text)
    return { ok = text }
end

function redis.replicate_commands()
    return true
end

function redis.setresp(version)
    if version ~= 2 and version ~= 3 then
        error("RESP version must be 2 or 3.", 2)
    end
    shared.choose_resp3(version == 3)
end

function redis.sha1hex(...)
    if select("#", ...) ~= 1 then
        error("wrong number of arguments", 2)
    end
    local text = shared.as_text((...))
    return shared.sha1hex(type(text) == "string" and text or "")
end

_VERSION = "Lua 5.1"
coroutine = shared.coroutine
cmsgpack = {
    _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0",
    pack = raising(shared.message_pack), unpack = raising(shared.message_unpack),
    unpack_limit = raising(shared.message_unpack_limit),
}

function cmsgpack.unpack_one(text, offset)
    return results(shared.message_unpack_limit(text, 1, offset))
end

struct = {
    pack = raising(shared.struct_pack), unpack = raising(shared.struct_unpack), size = raising(shared.struct_size),
}

-- Redis raises a table for a failed call, and its pcall gives the text.
local protected, handled = pcall, xpcall
local function caught(ok, first, ...)
    if not ok and type(first) == "table" and type(rawget(first, "err")) == "string" then
        return false, rawget(first, "err")
    elseif not ok then
        note_failure(first)
    end
    return ok, first, ...
end

function pcall(...)
    return caught(protected(...))
end

function xpcall(body, handler, ...)
    local function noting(failure)
        note_failure(failure)
        return handler(failure)
    end
    return handled(body, type(handler) == "function" and noting or handler, ...)
end

local kept = {}
for name in string.gmatch([[
    _G _VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo getmetatable ipairs load loadstring
    math next pairs pcall rawequal rawget rawset redis select setmetatable string struct table tonumber tostring type
    unpack xpcall __join __values __varargs]], "%S+") do
    kept[name] = true
end
for name, value in pairs(table.clone(_G)) do
    if not kept[name] then
        _G[name] = nil
    elseif type(value) == "table" and value ~= _G then
        freeze(value)
    end
end
freeze(getmetatable(""))
setmetatable(_G, freeze({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}))

local function describe(failure)
    local text = type(failure) == "table" and rawget(failure, "err")
    local level = 2
    while info(level, "s") and info(level, "s") ~= "user_script" do
        level = level + 1
    end
    local line = info(level, "l")
    if type(text) ~= "string" then
        text = "ERR " .. string.gsub(tostring(failure), "^library:%d+", "user_script:" .. tostring(line))
    end
    return { text, line }
end

return function(script, seed)
    math.randomseed(seed)
    shared.reset_json_settings()
    local ok, result = handled(script, describe)
    if ok or type(result) ~= "table" then
        return ok, result
    end
    return false, result[1], result[2]
end
