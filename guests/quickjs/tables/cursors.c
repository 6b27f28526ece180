// Iterates over the rows of a table or an index, as the library's generators do. The loop may change the
// table, and sees its changes.

#include "tables.h"

// Rows of the first scan of an iteration, and of any scan.
#define SCAN_ROWS_FIRST 16
#define SCAN_ROWS_MAX 1024
// The host ends a scan early only with this many bytes.
#define SCAN_BYTES (1 << 20)

typedef statehouse_machine_store_pair_t Pair;

typedef struct {
    JSValue owner;
    // A change may move a row ahead in an index, so a loop of an input keeps a `Map` of the keys that it has
    // seen.
    JSValue visited;
    const Table *table;
    const Index *index;
    Yield yield;
    // What the last scan has begun with. The limit counts down.
    Range range;
    // The last scan, how many of its pairs were taken, and the key of the last of those.
    statehouse_machine_store_list_pair_t pairs;
    uint32_t taken;
    Bytes key;
    // The limit of the last scan, and the table's count of writes for which it holds.
    uint32_t page_rows, writes;
    bool is_started, is_last_page, is_running, is_done;
} Cursor;

static JSClassID cursor_class;
// The newest cursors, as those of nested loops are. Any write to its table makes another one scan again.
static Cursor *latest[8];

static void drop_page(Cursor *cursor) {
    for (Pair *pair = cursor->pairs.ptr + cursor->taken; cursor->taken < cursor->pairs.len;
         cursor->taken++, pair++) {
        free_bytes(pair->key);
        free_bytes(pair->value);
    }
    if (cursor->pairs.len > 0) free(cursor->pairs.ptr);
    cursor->pairs.len = cursor->taken = 0;
}

static void free_cursor(JSRuntime *, JSValue object) {
    Cursor *cursor = JS_GetOpaque(object, cursor_class);
    size_t kept = 0;
    for (size_t at = 0; at < COUNT(latest) && latest[at]; at++) {
        Cursor *other = latest[at];
        latest[at] = NULL;
        if (other != cursor) latest[kept++] = other;
    }
    drop_page(cursor);
    free_bytes(cursor->key);
    free(cursor->range.start.ptr);
    free(cursor->range.end.ptr);
    release_values(js, (JSValue[]){cursor->owner, cursor->visited}, 2);
    free(cursor);
}

static void mark_cursor(JSRuntime *runtime, JSValue object, JS_MarkFunc *mark) {
    const Cursor *cursor = JS_GetOpaque(object, cursor_class);
    JS_MarkValue(runtime, cursor->owner, mark);
    JS_MarkValue(runtime, cursor->visited, mark);
}

// Whether a key is among those that a cursor of a table has yet to take.
static bool is_ahead(const Cursor *cursor, Bytes key) {
    const Range *range = &cursor->range;
    if (is_below(key, range->start) || !is_below(key, range->end)) return false;
    return range->is_reverse ? is_below(key, cursor->key) : is_below(cursor->key, key);
}

// Keeps the scans that a write leaves right, such as a write to a loop's current row.
void note_write(const Table *table, uint32_t former_count, Bytes key, bool has_entries) {
    for (size_t at = 0; at < COUNT(latest) && latest[at]; at++) {
        Cursor *cursor = latest[at];
        if (cursor->table != table || cursor->writes != former_count || cursor->key.len == 0) continue;
        if (cursor->index ? !has_entries : !is_ahead(cursor, key)) cursor->writes++;
    }
}

// Scans the rows after the last one that was taken.
static void scan_page(Cursor *cursor, uint32_t rows) {
    Range *range = &cursor->range;
    drop_page(cursor);
    if (cursor->key.len > 0) {
        Bytes *bound = range->is_reverse ? &range->end : &range->start;
        free(bound->ptr);
        *bound =
            (Bytes){resized(cursor->key.ptr, cursor->key.len + 1, 1), cursor->key.len + !range->is_reverse};
        bound->ptr[cursor->key.len] = 0;
        cursor->key = (Bytes){0};
    }
    cursor->page_rows = rows < SCAN_ROWS_MAX ? rows : SCAN_ROWS_MAX;
    cursor->writes = write_count(cursor->table);
    if (is_below(range->start, range->end)) {
        statehouse_machine_store_scan(&range->start, &range->end, cursor->page_rows, range->is_reverse,
                                      &cursor->pairs);
    }
    size_t bytes = 0, count = cursor->pairs.len;
    for (size_t at = 0; count < cursor->page_rows && at < count; at++) {
        bytes += cursor->pairs.ptr[at].key.len + cursor->pairs.ptr[at].value.len;
    }
    cursor->is_last_page = count < cursor->page_rows && bytes < SCAN_BYTES;
}

// Moves the next key into the cursor, and its value into `row`. Returns false at the end.
static bool take_pair(Cursor *cursor, Bytes *row) {
    if (cursor->page_rows == 0)
        scan_page(cursor, cursor->range.has_limit ? cursor->range.limit : SCAN_ROWS_FIRST);
    else if (write_count(cursor->table) != cursor->writes) scan_page(cursor, 1);
    else if (cursor->taken == cursor->pairs.len && !cursor->is_last_page)
        scan_page(cursor, 2 * cursor->page_rows);
    if (cursor->taken == cursor->pairs.len) return false;
    Pair pair = cursor->pairs.ptr[cursor->taken++];
    free_bytes(cursor->key);
    cursor->key = pair.key;
    *row = pair.value;
    return true;
}

static JSValue decode_key(const Table *table, Bytes key) {
    Input input = {key.ptr + table->prefix.len, key.ptr + key.len, false};
    JSValue value = read_key(table->keys, &input);
    reset_buffer();
    if (!JS_IsNull(value) && input.at == input.end) return value;
    JS_FreeValue(js, value);
    return call_library(table, "decodeKey", 1, (JSValue[]){string_of(key)});
}

static JSValue decode_row(const Table *table, Bytes key, Bytes row) {
    JSValue value = read_stored(table, row);
    reset_buffer();
    return JS_IsNull(value) ? call_library(table, "decode", 2, (JSValue[]){string_of(row), string_of(key)})
                            : value;
}

// Moves a key and a value into an array, unless one is an exception.
static JSValue new_entry(JSValue key, JSValue value) {
    JSValue pair[] = {key, value};
    if (!JS_IsException(key) && !JS_IsException(value)) return new_array(pair, 2);
    release_values(js, pair, 2);
    return JS_EXCEPTION;
}

// Returns the item for a row of the table, and takes over that row.
static JSValue table_item(const Cursor *cursor, Bytes row) {
    const Table *table = cursor->table;
    JSValue key = cursor->yield == VALUES ? JS_UNDEFINED : decode_key(table, cursor->key);
    if (cursor->yield == KEYS || JS_IsException(key)) return free_bytes(row), key;
    JSValue value = hand_out(table, cursor->key, row, decode_row(table, cursor->key, row));
    return cursor->yield == VALUES ? value : new_entry(key, value);
}

// Returns the store's key of the row that the current entry refers to, or no bytes for a damaged entry.
static Bytes key_of_entry(const Cursor *cursor) {
    const Plan *fields = cursor->index->plan;
    Input rest = {cursor->key.ptr + cursor->index->prefix.len, cursor->key.ptr + cursor->key.len, false};
    for (uint32_t at = 0; at < fields->count; at++) {
        if (!skip_key(fields->members[at].plan, &rest)) return (Bytes){0};
    }
    Bytes prefix = cursor->table->prefix;
    size_t length = prefix.len + (rest.end - rest.at);
    uint8_t *key = memcpy(resized(NULL, length, 1), prefix.ptr, prefix.len);
    memcpy(key + prefix.len, rest.at, rest.end - rest.at);
    return (Bytes){key, length};
}

// Whether a row's value still has the current entry.
static bool has_entry(const Cursor *cursor, JSValue value) {
    Input entry = {cursor->key.ptr + cursor->index->prefix.len, cursor->key.ptr + cursor->key.len, false};
    bool is_current = put_key(cursor->index->plan, value) && skip_bytes(&entry, buffer.start, buffered().len);
    reset_buffer();
    return is_current;
}

static bool is_first_visit(Cursor *cursor, Bytes key) {
    if (mode == QUERY) return true;
    if (JS_IsUndefined(cursor->visited)) cursor->visited = new_map(js);
    return add_entry(js, cursor->visited, string_of(key), JS_UNDEFINED);
}

// Returns the item for the row with this key, or declines an entry that is to be skipped.
static JSValue index_item(Cursor *cursor, Bytes key) {
    const Table *table = cursor->table;
    Bytes row;
    if (key.len == 0 || !statehouse_machine_store_get(&key, &row)) return DECLINED;
    JSValue value = decode_row(table, key, row);
    if (JS_IsException(value)) return free_bytes(row), value;
    if (!has_entry(cursor, value) || !is_first_visit(cursor, key)) return free_bytes(row), decline(&value, 1);
    if (cursor->yield == KEYS) return free_bytes(row), JS_FreeValue(js, value), decode_key(table, key);
    value = hand_out(table, key, row, value);
    return cursor->yield == VALUES || JS_IsException(value) ? value
                                                            : new_entry(decode_key(table, key), value);
}

// Lets the library throw its error for an index that is not ready.
static JSValue check_ready(const Cursor *cursor) {
    Bytes mark = cursor->index->mark, content;
    if (statehouse_machine_store_get(&mark, &content)) return free_bytes(content), JS_UNDEFINED;
    JSValue position = JS_NewUint32(js, cursor->index - cursor->table->indexes);
    return call_library(cursor->table, "checkIndex", 1, &position);
}

// Returns the next item or an exception, or declines at the end.
static JSValue next_item(Cursor *cursor) {
    if (mode == NO_CALL) {
        JSValue call = call_library(cursor->table, "reading", 0, NULL);
        if (JS_IsException(call)) return call;
        JS_FreeValue(js, call);
    }
    if (cursor->index && !cursor->is_started && JS_IsException(check_ready(cursor))) return JS_EXCEPTION;
    cursor->is_started = true;
    JSValue item = DECLINED;
    Bytes row;
    if (cursor->range.has_limit && cursor->range.limit == 0) return item;
    while (JS_IsNull(item) && take_pair(cursor, &row)) {
        if (!cursor->index) {
            item = table_item(cursor, row);
            continue;
        }
        free_bytes(row);
        Bytes key = key_of_entry(cursor);
        item = index_item(cursor, key);
        free_bytes(key);
    }
    cursor->range.limit--;
    return item;
}

typedef enum { NEXT, RETURN, THROW } Resumption;

static JSValue resume(JSContext *, JSValue self, int count, JSValue *arguments, int *is_done, int how) {
    Cursor *cursor = JS_GetOpaque2(js, self, cursor_class);
    *is_done = true;
    if (!cursor) return JS_EXCEPTION;
    if (cursor->is_running) return JS_ThrowTypeError(js, "cannot invoke a running generator");
    JSValue item = DECLINED;
    if (how == NEXT && !cursor->is_done) {
        cursor->is_running = true;
        item = next_item(cursor);
        cursor->is_running = false;
    }
    *is_done = cursor->is_done = JS_IsNull(item) || JS_IsException(item);
    if (cursor->is_done) drop_page(cursor);
    if (how == NEXT) return JS_IsNull(item) ? JS_UNDEFINED : item;
    JSValue given = count > 0 ? JS_DupValue(js, arguments[0]) : JS_UNDEFINED;
    return how == RETURN ? given : JS_Throw(js, given);
}

// Takes over the range.
JSValue new_cursor(JSValue owner, const Index *index, Range range, Yield yield) {
    Cursor *cursor = resized(NULL, 1, sizeof *cursor);
    JSValue object = JS_NewObjectClass(js, cursor_class);
    if (JS_IsException(object)) abort();
    *cursor = (Cursor){.owner = JS_DupValue(js, owner),
                       .visited = JS_UNDEFINED,
                       .table = table_of(owner),
                       .index = index,
                       .yield = yield,
                       .range = range};
    JS_SetOpaque(object, cursor);
    memmove(latest + 1, latest, sizeof latest - sizeof *latest);
    latest[0] = cursor;
    return object;
}

void prepare_cursors(void) {
    static const JSCFunctionListEntry METHODS[] = {
        JS_ITERATOR_NEXT_DEF("next", 0, resume, NEXT),
        JS_ITERATOR_NEXT_DEF("return", 0, resume, RETURN),
        JS_ITERATOR_NEXT_DEF("throw", 0, resume, THROW),
    };
    JSClassDef class = {.class_name = "Generator", .finalizer = free_cursor, .gc_mark = mark_cursor};
    JS_NewClass(JS_GetRuntime(js), JS_NewClassID(JS_GetRuntime(js), &cursor_class), &class);
    JSValue prototype = new_namespace(METHODS, COUNT(METHODS));
    // Cursors inherit all other methods of generators.
    static const char GENERATORS[] = "Object.getPrototypeOf(function* () {}).prototype";
    JSValue generators = JS_Eval(js, GENERATORS, sizeof GENERATORS - 1, "engine", JS_EVAL_TYPE_GLOBAL);
    if (JS_SetPrototype(js, prototype, generators) < 0) abort();
    JS_FreeValue(js, generators);
    JS_SetClassProto(js, cursor_class, prototype);
}
