-- Luau has the library of Lua 5.1, and these.
std = "lua51"
read_globals = { "bit32", table = { fields = { "clone", "freeze", "pack" } }, debug = { fields = { "info" } } }
globals = { "bit", "cjson", "cmsgpack", "pcall", "redis", "math.mod", "string.gfind", "table.move", "table.sort" }
