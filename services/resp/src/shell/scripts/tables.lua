-- Gives Luau the tables of Lua 5.1. What calls a script's function is written in Lua, so that this function
-- may call Redis. See interpreter.rs.

local shared = ...
local concat, getn, move, sort, plain_unpack = table.concat, table.getn, table.move, table.sort, unpack
local as_text, floor, rawget, type = shared.as_text, math.floor, rawget, type
-- The stack of a function in C, which holds its arguments and its results.
local STACK_SLOTS = 8000
local LONG_TEXT, MOVE_STEPS = 256, 64

__varargs = table.pack

-- The values of a multiple assignment pass through this function. See expressions.rs.
function __values(...)
    return ...
end

function unpack(...)
    local all, first, last = ...
    if (last or getn(all)) - (first or 1) + 1 + select("#", ...) > STACK_SLOTS then
        error("too many results to unpack", 2)
    end
    return plain_unpack(all, first, last)
end

function table.concat(all, separator, first, last)
    local texts = all
    first, last = math.modf(first or 1), math.modf(last or getn(all))
    for at = first, last do
        local kind = type(rawget(all, at))
        if kind == "number" then
            texts = texts == all and {} or texts
            texts[at] = as_text(all[at])
        elseif kind ~= "string" then
            return concat(all, "", at, at)
        end
    end
    if texts ~= all then
        for at = first, last do
            texts[at] = texts[at] or all[at]
        end
    end
    return concat(texts, as_text(separator), first, last)
end

function table.setn()
    error("'setn' is obsolete", 2)
end

function table.foreach(all, visit)
    for key, value in next, all do
        local result = visit(key, value)
        if result ~= nil then
            return result
        end
    end
end

function table.foreachi(all, visit)
    for at = 1, getn(all) do
        local result = visit(at, rawget(all, at))
        if result ~= nil then
            return result
        end
    end
end

-- Luau cannot be interrupted inside a move.
function table.move(from, first, last, ...)
    if ((tonumber(last) or 0) - (tonumber(first) or 0)) * MOVE_STEPS > shared.most_steps then
        error(shared.TOO_COSTLY, 2)
    end
    return move(from, first, last, ...)
end

-- Swaps two items if they are out of order, and says whether they were.
local function order(all, is_before, low, high)
    if is_before(all[high], all[low]) then
        all[low], all[high] = all[high], all[low]
        return true
    end
end

-- Partitions a range around its middle item, and returns the final index of that pivot.
local function partition(all, is_before, low, middle, high)
    local pivot, left, right = all[middle], low, high - 1
    all[middle], all[right] = all[right], pivot
    while true do
        repeat left = left + 1 until left > high + 1 or not is_before(all[left], pivot)
        repeat right = right - 1 until right < low - 1 or not is_before(pivot, all[right])
        if left > high + 1 or right < low - 1 then
            error("invalid order function for sorting")
        elseif right < left then
            all[left], all[high - 1] = all[high - 1], all[left]
            return left
        end
        all[left], all[right] = all[right], all[left]
    end
end

-- Quicksort with the median of three, which leaves equal items in the same order as Lua 5.1 does.
local function quicksort(all, is_before, low, high)
    while low < high do
        local middle = floor((low + high) / 2)
        order(all, is_before, low, high)
        if middle > low and not order(all, is_before, low, middle) then
            order(all, is_before, middle, high)
        end
        if high - low <= 2 then
            return
        end
        local at = partition(all, is_before, low, middle, high)
        if at - low < high - at then
            quicksort(all, is_before, low, at - 1)
            low = at + 1
        else
            quicksort(all, is_before, at + 1, high)
            high = at - 1
        end
    end
end

local function is_less(left, right)
    return left < right
end

function table.sort(all, is_before)
    if is_before ~= nil then
        return quicksort(all, is_before, 1, getn(all))
    end
    -- Luau cannot be interrupted while it compares by itself.
    for _, item in ipairs(all) do
        if type(item) == "string" and #item > LONG_TEXT then
            return quicksort(all, is_less, 1, getn(all))
        end
    end
    return sort(all)
end
