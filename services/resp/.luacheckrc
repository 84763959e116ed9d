-- Luau has the library of Lua 5.1, and these.
std = "lua51"
read_globals = {
    "bit32", "debug.info", "gcinfo", "string.pack", "string.unpack", "table.clone", "table.freeze", "table.pack",
}
globals = {
    "__join", "__values", "__varargs", "_VERSION", "bit", "cjson", "cmsgpack", "collectgarbage", "coroutine",
    "load", "loadstring", "math", "pcall", "redis", "string", "struct", "table", "tostring", "unpack", "xpcall",
}
