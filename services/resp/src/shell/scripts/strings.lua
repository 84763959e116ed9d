-- Gives Luau the strings of Lua 5.1: numbers become text with 14 digits, positions have 64 bits, and the
-- function of a gsub may call Redis. See interpreter.rs.

local shared = ...
local byte, find, format, gmatch = string.byte, string.find, string.format, string.gmatch
local gsub, match, sub = string.gsub, string.match, string.sub
local concat, pack, unpack, type, plain_tostring = table.concat, table.pack, unpack, type, tostring
local most_steps, select = shared.most_steps, select

shared.TOO_COSTLY = format("one call of a library may take %d steps; do it in pieces", most_steps)

-- Makes text of a number, and leaves any other value as it is.
local function as_text(value)
    if type(value) == "number" then
        return format("%.14g", value)
    end
    return value
end
shared.as_text = as_text

function tostring(value)
    if value == shared.null then
        return "userdata: (nil)"
    end
    return plain_tostring(as_text(value))
end

-- `a .. b .. c` runs as `__join(a, b, c)`, from the right. See expressions.rs.
local function join(left, right, ...)
    if select("#", ...) > 0 then
        right = join(right, ...)
    end
    -- The __concat of a table gets a number as a number.
    local left_type, right_type = type(left), type(right)
    if left_type == "number" and right_type ~= "table" then
        left = format("%.14g", left)
    end
    if right_type == "number" and left_type ~= "table" then
        right = format("%.14g", right)
    end
    return left .. right
end
__join = join

for _, name in ipairs({ "len", "lower", "rep", "reverse", "upper" }) do
    local plain = string[name]
    string[name] = function(text, ...)
        return plain(as_text(text), ...)
    end
end

-- Luau takes positions of 32 bits.
local FARTHEST = 2 ^ 30
local function position(value)
    local number = value and tonumber(value)
    return number and number > FARTHEST and number < 2 ^ 63 and FARTHEST or value
end

function string.sub(text, first, last)
    return sub(as_text(text), position(first), position(last))
end

function string.byte(text, first, last)
    return byte(as_text(text), position(first), position(last))
end

function string.format(template, ...)
    local values, at = pack(...), 0
    template = as_text(template)
    for letter in gmatch(template, "%%[-+ #%d.]*(.)") do
        if letter ~= "%" then
            at = at + 1
        end
        if letter == "s" or letter == "q" then
            values[at] = as_text(values[at])
        end
    end
    return format(template, unpack(values, 1, values.n))
end

-- Luau cannot be interrupted inside a plain search, or a run of one class.
local function is_costly(text, pattern)
    return type(text) == "string" and type(pattern) == "string" and #text * #pattern > most_steps
end

-- The arguments of a search. One that would begin behind the text begins at its end.
local function search(text, pattern, first)
    text, pattern = as_text(text), as_text(pattern)
    if is_costly(text, pattern) and find(pattern, "[", 1, true) then
        error(shared.TOO_COSTLY, 3)
    end
    if first and (tonumber(position(first)) or 0) > #text and tonumber(first) < 2 ^ 63 then
        first = #text + 1
    end
    return text, pattern, first
end

function string.find(text, pattern, first, is_plain)
    if is_costly(text, pattern) and (is_plain or not find(pattern, "[%^%$%*%+%?%.%(%[%%%-]")) then
        -- With a capture it is a pattern, which can be interrupted.
        local from, to = find(text, gsub(pattern, "%p", "%%%0") .. "()", position(first))
        return from, to
    end
    text, pattern, first = search(text, pattern, first)
    return find(text, pattern, first, is_plain)
end

function string.match(text, pattern, first)
    return match(search(text, pattern, first))
end

function string.gmatch(text, pattern)
    return gmatch(search(text, pattern))
end
string.gfind = string.gmatch

local split = string.split
function string.split(text, separator)
    if is_costly(text, separator) then
        error(shared.TOO_COSTLY, 2)
    end
    return split(text, separator)
end

-- Takes the results of a find, and returns the bounds of the match with the text that replaces it.
local function replace_match(text, replace, from, to, ...)
    if not from then
        return nil
    end
    local whole = sub(text, from, to)
    local value
    if (...) then
        value = as_text((replace(...)))
    else
        value = as_text((replace(whole)))
    end
    if value and type(value) ~= "string" then
        error("invalid replacement value (a " .. type(value) .. ")")
    end
    return from, to, value or whole
end

local function replace_each(text, pattern, replace, most)
    local next_match = is_costly(text, pattern) and string.find or find
    local pieces, count, copied, at = {}, 0, 0, 1
    most = math.min(most or math.huge, sub(pattern, 1, 1) == "^" and 1 or math.huge)
    while count + 1 <= most and at <= #text + 1 do
        local from, to, value = replace_match(text, replace, next_match(text, pattern, at))
        if not from then
            break
        end
        count = count + 1
        pieces[count] = sub(text, copied + 1, from - 1) .. value
        copied, at = to, (to < from and from or to) + 1
    end
    return concat(pieces) .. sub(text, copied + 1), count
end

-- In a replacement of Lua 5.1, % may stand before any character.
local function escape(character)
    if character == "" then
        return "\0"
    end
    return not find(character, "[%d%%]") and character
end

function string.gsub(text, pattern, replacement, most)
    text, pattern = search(text, pattern)
    if type(replacement) == "function" then
        return replace_each(text, pattern, replacement, most)
    elseif type(replacement) == "table" then
        return gsub(text, pattern, function(key) return as_text(replacement[key]) end, most)
    end
    return gsub(text, pattern, (gsub(as_text(replacement), "%%(.?)", escape)), most)
end
