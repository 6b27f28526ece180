// Runs main.lua in an unchanged Lua. `require` finds the other scripts that build.sh has included.

#include <string.h>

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
