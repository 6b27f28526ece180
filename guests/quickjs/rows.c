// The store and the events for the library of typed machines, with bytes in the form that the codec uses.

#include <stdlib.h>

#include "engine.h"

typedef enum { GET, DELETE, SET, DELETE_SPAN, SCAN, EMIT } Operation;

// Returns each key followed by its value.
static JSValue scan(Bytes start, Bytes end, JSValue limit, JSValue is_backward) {
    uint32_t count;
    if (!JS_IsNumber(limit) || JS_ToUint32(js, &count, limit) < 0) {
        return JS_ThrowTypeError(js, "expected a limit");
    }
    statehouse_machine_store_list_pair_t pairs;
    statehouse_machine_store_scan(&start, &end, count, JS_ToBool(js, is_backward), &pairs);
    if (pairs.len == 0) return JS_NewArray(js);
    JSValue *items = malloc(2 * pairs.len * sizeof *items);
    if (!items) abort();
    for (size_t at = 0; at < pairs.len; at++) {
        items[2 * at] = take_binary(pairs.ptr[at].key);
        items[2 * at + 1] = take_binary(pairs.ptr[at].value);
    }
    JSValue array = JS_NewArrayFrom(js, 2 * pairs.len, items);
    free(items);
    free(pairs.ptr);
    return array;
}

static JSValue perform(JSContext *, JSValue, int, JSValue *arguments, int operation) {
    Bytes first, second;
    if (!any_bytes_of(arguments[0], &first) || (operation > DELETE && !any_bytes_of(arguments[1], &second))) {
        return JS_ThrowTypeError(js, "expected bytes");
    }
    switch ((Operation)operation) {
    case GET:
        return statehouse_machine_store_get(&first, &second) ? take_binary(second) : JS_UNDEFINED;
    case SCAN:
        return scan(first, second, arguments[2], arguments[3]);
    case DELETE:
        statehouse_machine_store_delete(&first);
        break;
    case SET:
        statehouse_machine_store_set(&first, &second);
        break;
    case DELETE_SPAN:
        statehouse_machine_store_delete_span(&first, &second);
        break;
    case EMIT:
        statehouse_machine_events_emit(STATEHOUSE_MACHINE_EVENTS_KIND_PUT, &first, &second);
    }
    return JS_UNDEFINED;
}

void add_rows(JSValue codec) {
    static const JSCFunctionListEntry STORE[] = {
        JS_CFUNC_MAGIC_DEF("get", 1, perform, GET),
        JS_CFUNC_MAGIC_DEF("delete", 1, perform, DELETE),
        JS_CFUNC_MAGIC_DEF("set", 2, perform, SET),
        JS_CFUNC_MAGIC_DEF("deleteSpan", 2, perform, DELETE_SPAN),
        JS_CFUNC_MAGIC_DEF("scan", 4, perform, SCAN),
    };
    static const JSCFunctionListEntry EVENTS[] = {JS_CFUNC_MAGIC_DEF("emit", 2, perform, EMIT)};
    JS_SetPropertyStr(js, codec, "store", new_namespace(STORE, COUNT(STORE)));
    JS_SetPropertyStr(js, codec, "events", new_namespace(EVENTS, COUNT(EVENTS)));
}
