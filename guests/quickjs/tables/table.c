// The engine's form of a table, and the methods that replace those of the library's `Table` and `Index`.
//
// A method either does all that the library's does, or declines before it has changed anything.

#include "tables.h"

static JSClassID table_class;

Table *table_of(JSValue owner) { return JS_GetOpaque(owner, table_class); }

static void mark_table(JSRuntime *runtime, JSValue owner, JS_MarkFunc *mark) {
    const Table *table = table_of(owner);
    const JSValue values[] = {table->rows, table->source, table->writes, table->parts};
    for (size_t at = 0; at < COUNT(values); at++) JS_MarkValue(runtime, values[at], mark);
}

static void free_table(JSRuntime *, JSValue owner) {
    Table *table = table_of(owner);
    release_values(js, (JSValue[]){table->rows, table->source, table->writes, table->parts}, 4);
    free(table);
}

// Calls a method of the library's `Rows`, and frees the arguments.
JSValue call_library(const Table *table, const char *method, int count, JSValue *arguments) {
    JSAtom name = JS_NewAtom(js, method);
    JSValue result = JS_Invoke(js, table->rows, name, count, arguments);
    JS_FreeAtom(js, name);
    release_values(js, arguments, count);
    return result;
}

// Returns a copy of the lowest bytes above all that have this prefix. It has a byte below 0xff.
Bytes above(Bytes prefix) {
    while (prefix.ptr[prefix.len - 1] == 0xff) prefix.len--;
    Bytes end = copy_of(prefix);
    end.ptr[end.len - 1]++;
    return end;
}

// Returns the value of a row, or declines.
JSValue read_stored(const Table *table, Bytes row) {
    Input input = {row.ptr, row.ptr + row.len, true};
    if (row.len == 0 || !skip_bytes(&input, table->tag.ptr, table->tag.len)) return DECLINED;
    JSValue value = read_value(table->values, &input);
    return input.at == input.end ? value : decline(&value, 1);
}

// Passes a value to the machine's code, which may change it in place. Takes over the value and the row.
JSValue hand_out(const Table *table, Bytes key, Bytes row, JSValue value) {
    if (mode <= QUERY || JS_IsUndefined(table->source)) return free_bytes(row), value;
    if (follow(&(Row){table->source, table->values, value, key, row, JS_UNDEFINED})) return value;
    JS_FreeValue(js, value);
    return JS_EXCEPTION;
}

// `get(key)`, or `has(key)` unless the value `is_read`.
static JSValue get_row(const Table *table, JSValue key, bool is_read) {
    put_bytes(table->prefix.ptr, table->prefix.len);
    if (!put_key(table->keys, key)) return DECLINED;
    Bytes stored = buffered(), row;
    if (!statehouse_machine_store_get(&stored, &row)) return is_read ? JS_UNDEFINED : JS_FALSE;
    if (!is_read) return free_bytes(row), JS_TRUE;
    // Decoding uses the buffer.
    uint8_t room[256];
    bool fits = stored.len <= sizeof room;
    stored = fits ? (Bytes){memcpy(room, stored.ptr, stored.len), stored.len} : copy_of(stored);
    JSValue value = read_stored(table, row);
    reset_buffer();
    if (JS_IsNull(value))
        value = call_library(table, "decode", 2, (JSValue[]){string_of(row), string_of(stored)});
    value = hand_out(table, stored, row, value);
    if (!fits) free(stored.ptr);
    return value;
}

typedef enum { GET = ENTRIES + 1, HAS, SET, INSERT, DELETE } Method;

static const char *const METHODS[] = {"keys", "values", "entries", "get", "has", "set", "insert", "delete"};

// The values that a method is bound to.
enum { OWNER, INDEX, GENERAL, BOUND_COUNT };

static JSValue iterate(const JSValue *bound, JSValue options, Yield yield) {
    const Table *table = table_of(bound[OWNER]);
    const Index *index = JS_IsNumber(bound[INDEX]) ? &table->indexes[JS_VALUE_GET_INT(bound[INDEX])] : NULL;
    Range range;
    return read_range(table, index, options, &range) ? new_cursor(bound[OWNER], index, range, yield)
                                                     : DECLINED;
}

static JSValue try_method(Method method, const JSValue *bound, int count, const JSValue *arguments) {
    const Table *table = table_of(bound[OWNER]);
    if (mode == NO_CALL || !table->is_accepted || count > (method == SET ? 2 : 1)) return DECLINED;
    if (method < GET) return iterate(bound, count > 0 ? arguments[0] : JS_UNDEFINED, (Yield)method);
    if (count < (method == SET ? 2 : 1)) return DECLINED;
    if (method <= HAS) return get_row(table, arguments[0], method == GET);
    // The library's journal must see the writes of an inner call.
    if (mode != INPUT) return DECLINED;
    if (method == SET) return set_row(table, arguments[0], arguments[1]);
    return method == INSERT ? insert_row(table, arguments[0]) : delete_row(table, arguments[0]);
}

static JSValue run_method(JSContext *, JSValue self, int count, JSValue *arguments, int method,
                          JSValue *bound) {
    JSValue result = try_method(method, bound, count, arguments);
    reset_buffer();
    return JS_IsNull(result) ? JS_Call(js, bound[GENERAL], self, count, arguments) : result;
}

// `method(name, table, index, general)`: a function that does the same as `general`, or else calls it.
static JSValue new_method(JSContext *, JSValue, int, JSValue *arguments) {
    const Table *table = table_of(arguments[1]);
    JSValue index = arguments[2];
    bool is_of_index = JS_VALUE_GET_TAG(index) == JS_TAG_INT;
    bool is_valid =
        table && (is_of_index ? (uint32_t)JS_VALUE_GET_INT(index) < table->index_count : is_none(index));
    Bytes name;
    for (size_t at = 0; is_valid && at < COUNT(METHODS) && narrow_of(arguments[0], &name); at++) {
        if (is_word(name, METHODS[at]))
            return JS_NewCFunctionData(js, run_method, 0, at, BOUND_COUNT, arguments + 1);
    }
    return JS_DupValue(js, arguments[3]);
}

// The items of a table's `parts`. Those of each index follow.
enum { KEYS_PLAN, VALUES_PLAN, PREFIX, TAG, ID_KEY, COUNT_KEY, TABLE_PARTS };
enum { FIELDS_PLAN, ENTRIES_PREFIX, MARK, IS_UNIQUE, INDEX_PARTS };

static bool read_parts(Table *table, const JSValue *parts) {
    table->keys = plan_of(parts[KEYS_PLAN]);
    table->values = plan_of(parts[VALUES_PLAN]);
    bool is_valid = narrow_of(parts[PREFIX], &table->prefix) && narrow_of(parts[TAG], &table->tag) &&
                    narrow_of(parts[ID_KEY], &table->id_key) &&
                    narrow_of(parts[COUNT_KEY], &table->count_key);
    parts += TABLE_PARTS;
    for (Index *index = table->indexes; index < table->indexes + table->index_count; index++) {
        index->plan = plan_of(parts[FIELDS_PLAN]);
        index->is_unique = JS_ToBool(js, parts[IS_UNIQUE]);
        is_valid = is_valid && index->plan->kind == RECORD &&
                   narrow_of(parts[ENTRIES_PREFIX], &index->prefix) && narrow_of(parts[MARK], &index->mark);
        parts += INDEX_PARTS;
    }
    return is_valid && table->values->kind != UNHANDLED;
}

// `table(rows, source, writes, parts)`. Returns `undefined` for a table that is not handled.
static JSValue new_table(JSContext *, JSValue, int, JSValue *arguments) {
    const JSValue *parts;
    uint32_t count;
    if (!items_of(arguments[3], &parts, &count) || count < TABLE_PARTS) return JS_UNDEFINED;
    if (property_count(arguments[2], models.object) != 1) return JS_UNDEFINED;
    uint32_t index_count = (count - TABLE_PARTS) / INDEX_PARTS;
    Table *table = malloc(sizeof(Table) + index_count * sizeof(Index));
    JSValue owner = JS_NewObjectClass(js, table_class);
    if (!table || JS_IsException(owner)) abort();
    *table = (Table){.rows = JS_DupValue(js, arguments[0]),
                     .source = JS_DupValue(js, arguments[1]),
                     .writes = JS_DupValue(js, arguments[2]),
                     .parts = JS_DupValue(js, arguments[3]),
                     .index_count = index_count};
    JS_SetOpaque(owner, table);
    if (index_count <= INDEXES_MAX && read_parts(table, parts)) return owner;
    JS_FreeValue(js, owner);
    return JS_UNDEFINED;
}

// `accept(table)`
static JSValue accept(JSContext *, JSValue, int, JSValue *arguments) {
    Table *table = table_of(arguments[0]);
    if (table) table->is_accepted = true;
    return JS_UNDEFINED;
}

void add_methods(JSValue codec) {
    static const JSCFunctionListEntry FUNCTIONS[] = {
        JS_CFUNC_DEF("table", 4, new_table),
        JS_CFUNC_DEF("method", 4, new_method),
        JS_CFUNC_DEF("accept", 1, accept),
    };
    JSClassDef class = {.class_name = "Table", .finalizer = free_table, .gc_mark = mark_table};
    JS_NewClass(JS_GetRuntime(js), JS_NewClassID(JS_GetRuntime(js), &table_class), &class);
    prepare_ranges();
    prepare_cursors();
    JS_SetPropertyStr(js, codec, "tables", new_namespace(FUNCTIONS, COUNT(FUNCTIONS)));
}
