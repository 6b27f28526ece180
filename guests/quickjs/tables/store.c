// The store and the events for the library of typed machines, with bytes in the form that the codec uses.

#include "tables.h"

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

// The arguments of `entryReader`.
enum { INDEX_PLAN, INDEX_PREFIX, ROW_PLAN, ROW_PREFIX, ROW_TAG, READER_PARTS };

// Reads the row whose key is a prefix and the rest of `key`.
static JSValue read_row(const Plan *plan, Bytes prefix, Input key, Bytes tag) {
    reset_buffer();
    put_bytes(prefix.ptr, prefix.len);
    put_bytes(key.at, key.end - key.at);
    Bytes stored = buffered(), row;
    if (!statehouse_machine_store_get(&stored, &row) || row.len == 0) return DECLINED;
    reset_buffer();
    Input input = {row.ptr, row.ptr + row.len, true};
    JSValue value = skip_bytes(&input, tag.ptr, tag.len) ? read_value(plan, &input) : DECLINED;
    bool is_whole = input.at == input.end;
    free(row.ptr);
    return is_whole ? value : decline(&value, 1);
}

// Returns the value of the row that an entry of an index refers to. Declines unless the row has that entry.
static JSValue read_entry(JSContext *, JSValue, int, JSValue *arguments, int, JSValue *parts) {
    const Plan *fields = plan_of(parts[INDEX_PLAN]), *row = plan_of(parts[ROW_PLAN]);
    Bytes entry, index_prefix, row_prefix, tag;
    if (fields->kind != RECORD || row->kind != RECORD || !narrow_of(arguments[0], &entry) ||
        !narrow_of(parts[INDEX_PREFIX], &index_prefix) || !narrow_of(parts[ROW_PREFIX], &row_prefix) ||
        !narrow_of(parts[ROW_TAG], &tag) || entry.len < index_prefix.len) {
        return DECLINED;
    }
    const uint8_t *start = entry.ptr + index_prefix.len;
    Input key = {start, entry.ptr + entry.len, false};
    for (uint32_t at = 0; at < fields->count; at++) {
        if (!skip_key(fields->members[at].plan, &key)) return DECLINED;
    }
    JSValue value = read_row(row, row_prefix, key, tag);
    reset_buffer();
    Input expected = {start, key.at, false};
    bool is_current = put_key(fields, value) && skip_bytes(&expected, buffer.start, buffered().len);
    reset_buffer();
    return is_current && expected.at == expected.end ? value : decline(&value, 1);
}

static JSValue new_entry_reader(JSContext *, JSValue, int, JSValue *arguments) {
    return JS_NewCFunctionData(js, read_entry, 1, 0, READER_PARTS, arguments);
}

void add_tables(JSValue codec) {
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
    JS_SetPropertyStr(js, codec, "entryReader", JS_NewCFunction(js, new_entry_reader, "", READER_PARTS));
    add_changes(codec);
    add_methods(codec);
}
