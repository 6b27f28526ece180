// Runs the script on standard input with the codec and the tables, as a native program for the sanitizers.

#include <stdio.h>
#include <stdlib.h>

#include "../engine.h"

JSContext *js;

static JSValue convert(JSContext *, JSValue, int, JSValue *arguments, int decodes) {
    return (decodes ? decode : encode)(arguments);
}

// The number of allocations. QuickJS links all its objects, so the sanitizer would not see one that leaks.
static JSValue count_allocations(JSContext *, JSValue, int, JSValue *) {
    JSMemoryUsage usage;
    JS_RunGC(JS_GetRuntime(js));
    JS_ComputeMemoryUsage(JS_GetRuntime(js), &usage);
    return JS_NewInt64(js, usage.malloc_count);
}

int main(void) {
    static const JSCFunctionListEntry GLOBALS[] = {
        JS_CFUNC_MAGIC_DEF("encode", 1, convert, false),
        JS_CFUNC_MAGIC_DEF("decode", 3, convert, true),
        JS_CFUNC_DEF("countAllocations", 0, count_allocations),
    };
    static char script[1 << 20];
    size_t length = fread(script, 1, sizeof script - 1, stdin);
    js = JS_NewContext(JS_NewRuntime());
    JS_SetMaxStackSize(JS_GetRuntime(js), 4 << 20);
    JS_SetPropertyFunctionList(js, JS_GetGlobalObject(js), GLOBALS, COUNT(GLOBALS));
    add_tables(add_codec());
    JSValue result = JS_Eval(js, script, length, "script", JS_EVAL_TYPE_GLOBAL | JS_EVAL_FLAG_STRICT);
    JSValue shown = JS_IsException(result) ? JS_GetException(js) : result;
    Bytes text = utf8_of(shown);
    printf("%.*s\n", (int)text.len, text.ptr);
    free(text.ptr);
    JS_FreeValue(js, shown);
    return JS_IsException(result);
}
