-- Loads text as code, and collects garbage. See interpreter.rs.

local shared = ...
local collect, protected = collectgarbage, pcall

-- Takes the results of a protected call, and raises its error.
function shared.results(ok, ...)
    if not ok then
        error((...), 0)
    end
    return ...
end

local function check_type(value, wanted, name)
    if type(value) ~= wanted then
        error("bad argument #1 to '" .. name .. "' (" .. wanted .. " expected, got " .. type(value) .. ")", 3)
    end
end

function loadstring(text, name)
    text = shared.as_text(text)
    check_type(text, "string", "loadstring")
    return shared.results(shared.load_text(text, name or text))
end

function load(read, name)
    check_type(read, "function", "load")
    local pieces, bytes = {}, 0
    while bytes <= shared.max_script do
        local ok, piece = protected(read)
        piece = shared.as_text(piece)
        if not ok then
            shared.note_failure(piece)
            return nil, piece
        elseif piece == nil or piece == "" then
            break
        elseif type(piece) ~= "string" then
            return nil, "reader function must return a string"
        end
        pieces[#pieces + 1] = piece
        bytes = bytes + #piece
    end
    return loadstring(table.concat(pieces), name or "=(load)")
end

function string.dump()
    error("Ramkeep neither dumps nor loads bytecode", 2)
end

-- These options would outlast the script, so they only give Lua's default answers.
local IGNORED_OPTIONS = { stop = 0, restart = 0, setpause = 200, setstepmul = 200 }

function collectgarbage(option, kilobytes)
    if option == nil or option == "collect" then
        collect("collect")
        return 0
    elseif option == "count" then
        return collect("count")
    elseif option == "step" then
        return collect("step", math.min(math.max(0, kilobytes or 0), gcinfo()))
    end
    return IGNORED_OPTIONS[option]
        or error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
end
