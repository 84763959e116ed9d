-- Makes the globals of scripts, and returns the function that runs one. See interpreter.rs.

local null, choose_resp3, sha1hex, json, pack, most_steps = ...
local yield, info, bit32, freeze = coroutine.yield, debug.info, bit32, table.freeze

local function results(ok, ...)
    if not ok then
        error((...), 0)
    end
    return ...
end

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
    log = nothing, set_repl = nothing, sha1hex = sha1hex,
}

function redis.pcall(...)
    return yield(table.pack(...))
end

function redis.call(...)
    local reply = yield(table.pack(...))
    if type(reply) == "table" and reply.err then
        error(reply)
    end
    return reply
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
    choose_resp3(version == 3)
end

-- Luau cannot be interrupted inside a plain search, a run of one class, a move, or a sort without a function.
local find, gsub, move, sort = string.find, string.gsub, table.move, table.sort
local LONG_TEXT, MOVE_STEPS = 256, 64
local TOO_COSTLY = string.format("one call of a library may take %d steps; do it in pieces", most_steps)

local function is_costly(text, pattern)
    return type(text) == "string" and type(pattern) == "string" and #text * #pattern > most_steps
end

for _, name in ipairs({ "find", "gmatch", "gsub", "match", "split" }) do
    local search = string[name]
    string[name] = function(...)
        local text, pattern, first, is_plain = ...
        if not is_costly(text, pattern) then
            return search(...)
        elseif name == "find" and (is_plain or not find(pattern, "[%^%$%*%+%?%.%(%[%%%-]")) then
            -- With a capture it is a pattern, which can be interrupted.
            local from, to = find(text, gsub(pattern, "%p", "%%%0") .. "()", first)
            return from, to
        elseif name == "split" or find(pattern, "[", 1, true) then
            error(TOO_COSTLY, 2)
        end
        return search(...)
    end
end

function table.move(from, first, last, ...)
    if ((tonumber(last) or 0) - (tonumber(first) or 0)) * MOVE_STEPS > most_steps then
        error(TOO_COSTLY, 2)
    end
    return move(from, first, last, ...)
end

local function is_less(one, other)
    return one < other
end

function table.sort(all, is_before)
    if is_before == nil and type(all) == "table" then
        for _, one in ipairs(all) do
            if type(one) == "string" and #one > LONG_TEXT then
                return sort(all, is_less)
            end
        end
    end
    return sort(all, is_before)
end

math.mod = math.fmod
string.gfind = string.gmatch
cjson = { null = null, encode = raising(json[1]), decode = raising(json[2]) }
cmsgpack = { pack = raising(pack[1]), unpack = raising(pack[2]) }

-- The results of LuaBitOp have a sign, and those of bit32 have none.
local function signed(operation)
    return function(...)
        local bits = operation(...)
        return bits >= 2 ^ 31 and bits - 2 ^ 32 or bits
    end
end

local function shifting(operation)
    return signed(function(bits, count)
        return operation(bits, count % 32)
    end)
end

bit = {
    tobit = signed(bit32.bor), bnot = signed(bit32.bnot), bswap = signed(bit32.byteswap),
    band = signed(bit32.band), bor = signed(bit32.bor), bxor = signed(bit32.bxor),
    lshift = shifting(bit32.lshift), rshift = shifting(bit32.rshift), arshift = shifting(bit32.arshift),
    rol = shifting(bit32.lrotate), ror = shifting(bit32.rrotate),
}

function bit.tohex(bits, digits)
    digits = digits or 8
    local text = string.format(digits < 0 and "%08X" or "%08x", bit32.bor(bits))
    return string.sub(text, 9 - math.min(math.abs(digits), 8))
end

-- Redis raises a table for a failed call, and its pcall gives the text.
local protected = pcall
local function caught(ok, first, ...)
    if not ok and type(first) == "table" and type(rawget(first, "err")) == "string" then
        return false, rawget(first, "err")
    end
    return ok, first, ...
end

function pcall(...)
    return caught(protected(...))
end

local kept = {}
for name in string.gmatch([[
    _G _VERSION assert bit cjson cmsgpack error gcinfo getmetatable ipairs math next pairs pcall rawequal rawget rawset
    redis select setmetatable string table tonumber tostring type unpack xpcall]], "%S+") do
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
    return { type(text) == "string" and text or "ERR " .. tostring(failure), info(level, "l") }
end

return function(script, seed)
    math.randomseed(seed)
    local ok, result = xpcall(script, describe)
    if ok or type(result) ~= "table" then
        return ok, result
    end
    return false, result[1], result[2]
end
