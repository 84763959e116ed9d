-- The library `coroutine`. A script is itself a coroutine, which yields to the front for each command and each
-- pause. So `resume` passes commands on, and returns only for the script's own yields. See interpreter.rs.

local shared = ...
local create, resume, running, status = coroutine.create, coroutine.resume, coroutine.running, coroutine.status
local yield, is_yieldable = coroutine.yield, coroutine.isyieldable

-- The first value of each yield of the script.
local OWN_YIELD = {}
-- The script's coroutines. The value is false from a resume until the script's own yield, so an error cannot
-- leave one resumable in the middle of a command or a pause.
local resumable = setmetatable({}, { __mode = "k" })

local library = { status = status }
shared.coroutine = library

-- Passes a command to the front, and returns its reply. Unlike Redis, Luau cannot do that in every place.
function shared.ask(...)
    if not is_yieldable() then
        local failure = "a command cannot be called here"
        -- Inside an error handler, no `pcall` would see this text.
        shared.note_failure(failure)
        error(failure, 0)
    end
    return yield(...)
end

function library.create(body)
    local thread = create(body)
    resumable[thread] = true
    return thread
end

function library.running()
    local thread = running()
    return resumable[thread] ~= nil and thread or nil
end

function library.yield(...)
    if not library.running() then
        error("attempt to yield across metamethod/C-call boundary", 0)
    end
    return yield(OWN_YIELD, ...)
end

function library.resume(thread, ...)
    if not resumable[thread] then
        return false, "cannot resume " .. status(thread) .. " coroutine"
    end
    resumable[thread] = false
    local results = table.pack(resume(thread, ...))
    while results[1] and status(thread) == "suspended" do
        if rawequal(results[2], OWN_YIELD) then
            resumable[thread] = true
            return true, unpack(results, 3, results.n)
        elseif results.n == 1 then
            -- The time slice has ended, so this thread has paused too, unless it cannot yield here.
            shared.begin_turn()
            results = table.pack(resume(thread))
        else
            results = table.pack(resume(thread, shared.ask(unpack(results, 2, results.n))))
        end
    end
    if not results[1] then
        shared.note_failure(results[2])
    end
    return unpack(results, 1, results.n)
end

function library.wrap(body)
    local thread = library.create(body)
    return function(...)
        return shared.results(library.resume(thread, ...))
    end
end
