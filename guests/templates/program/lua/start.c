// Runs main.lua in an unchanged Lua. `require` finds the other scripts that build.sh has included.

#include <stdbool.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "lauxlib.h"
#include "lualib.h"

static const struct Script {
    const char *name;
    const unsigned char *text;
    size_t length;
} SCRIPTS[] = {
#include "scripts.h"
};

// WASI lacks these functions, so those of Lua that use them fail.
FILE *tmpfile(void) { return NULL; }
char *tmpnam(char *name) { return (void)name, NULL; }
int system(const char *command) { return command ? -1 : 0; }

// Lua seeds its hashes and math.random by the clock. That would give all calls of one second the same numbers, and
// keep the host from reusing the answers of queries. So Lua gets no time, and math.random is seeded at its first use.
time_t no_time(time_t *unused) { return (void)unused, 0; }

static bool is_seeded;

// Passes all arguments to the function in the first upvalue.
static int call_original(lua_State *lua) {
    lua_pushvalue(lua, lua_upvalueindex(1));
    lua_insert(lua, 1);
    lua_call(lua, lua_gettop(lua) - 1, LUA_MULTRET);
    return lua_gettop(lua);
}

static int randomseed(lua_State *lua) {
    if (lua_gettop(lua) == 0) {
        lua_Integer seed[2];
        if (getentropy(seed, sizeof seed) != 0) return luaL_error(lua, "the host gives no random bytes");
        lua_pushinteger(lua, seed[0]);
        lua_pushinteger(lua, seed[1]);
    }
    is_seeded = true;
    return call_original(lua);
}

// The second upvalue is `randomseed`.
static int draw(lua_State *lua) {
    if (!is_seeded) {
        lua_pushvalue(lua, lua_upvalueindex(2));
        lua_call(lua, 0, 0);
    }
    return call_original(lua);
}

static void seed_at_first_use(lua_State *lua) {
    lua_getglobal(lua, "math");
    lua_getfield(lua, -1, "random");
    lua_getfield(lua, -2, "randomseed");
    lua_pushcclosure(lua, randomseed, 1);
    lua_pushvalue(lua, -1);
    lua_setfield(lua, -4, "randomseed");
    lua_pushcclosure(lua, draw, 2);
    lua_setfield(lua, -2, "random");
    lua_pop(lua, 1);
}

// The loader of a module. It compiles its script only when that is required.
static int load(lua_State *lua) {
    const struct Script *script = lua_touserdata(lua, lua_upvalueindex(1));
    const char *text = (const char *)script->text, *name = lua_pushfstring(lua, "@%s.lua", script->name);
    size_t mark = strncmp(text, "\xef\xbb\xbf", 3) == 0 ? 3 : 0;
    if (luaL_loadbuffer(lua, text + mark, script->length - mark, name) != LUA_OK) return lua_error(lua);
    lua_pushstring(lua, script->name);
    lua_call(lua, 1, 1);
    return 1;
}

static int add_traceback(lua_State *lua) {
    luaL_traceback(lua, lua, luaL_tolstring(lua, 1, NULL), 1);
    return 1;
}

int main(void) {
    lua_State *lua = luaL_newstate();
    luaL_openlibs(lua);
    seed_at_first_use(lua);
    luaL_getsubtable(lua, LUA_REGISTRYINDEX, LUA_PRELOAD_TABLE);
    for (size_t at = 0; at < sizeof SCRIPTS / sizeof *SCRIPTS; at++) {
        lua_pushlightuserdata(lua, (void *)&SCRIPTS[at]);
        lua_pushcclosure(lua, load, 1);
        lua_setfield(lua, -2, SCRIPTS[at].name);
    }
    lua_pushcfunction(lua, add_traceback);
    lua_getglobal(lua, "require");
    lua_pushstring(lua, "main");
    if (lua_pcall(lua, 1, 0, -3) == LUA_OK) return 0;
    fprintf(stderr, "%s\n", lua_tostring(lua, -1));
    return 1;
}
