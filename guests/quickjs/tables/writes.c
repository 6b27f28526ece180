// Stores and deletes rows, with their entries in indexes, their table's count and its last id. The general
// code is in `sdk/typescript/table.js`, `indexes.js` and `ids.js`.

#include "tables.h"

// Some of the staged bytes. Unlike a pointer, it stays valid while they grow.
typedef struct {
    uint32_t start, length;
} Slice;

// The effects of a write besides its row. An empty slice stands for none.
typedef struct {
    Slice added[INDEXES_MAX], removed[INDEXES_MAX];
    Slice count;
    bool has_entries, has_former;
} Effects;

// The key of the write in progress, followed by its entries and numbers.
static VECTOR(uint8_t) staged;

// Moves the content of the buffer.
static Slice stage(void) {
    Slice slice = {staged.count, buffered().len};
    memcpy(EXTEND(staged, slice.length), buffer.start, slice.length);
    buffer.at = buffer.start;
    return slice;
}

static Bytes bytes_at(Slice slice) { return (Bytes){staged.items + slice.start, slice.length}; }

static void store(Bytes key, Bytes value) { statehouse_machine_store_set(&key, &value); }

static void erase(Bytes key) { statehouse_machine_store_delete(&key); }

// Begins a write. Returns an empty slice for a key that is declined.
static Slice stage_key(const Table *table, JSValue key) {
    staged.count = 0;
    put_bytes(table->prefix.ptr, table->prefix.len);
    return put_key(table->keys, key) ? stage() : (Slice){0};
}

// The number of writes to the table's stored name, which the library's loops watch too.
uint32_t write_count(const Table *table) {
    JSValue count = JS_UNDEFINED;
    double number = 0;
    property_at(table->writes, 0, &count);
    float_of(count, &number);
    return (uint64_t)number;
}

static void count_write(const Table *table, Slice key, const Effects *effects) {
    uint32_t count = write_count(table);
    JSValue former;
    JS_SetProperty(js, table->writes, property_at(table->writes, 0, &former), JS_NewUint32(js, count + 1));
    note_write(table, count, bytes_at(key), effects->has_entries);
}

// Reads a count or an id, which is 0 if `is_optional` and absent. Declines a number of over 18 digits.
static bool read_number(Bytes key, bool is_optional, int64_t *number) {
    Bytes text;
    *number = 0;
    if (!statehouse_machine_store_get(&key, &text)) return is_optional;
    bool is_valid = text.len > 0 && text.len <= 18;
    for (size_t at = 0; is_valid && at < text.len; at++) {
        is_valid = is_digit(text.ptr[at]);
        *number = *number * 10 + text.ptr[at] - '0';
    }
    free_bytes(text);
    return is_valid;
}

// Returns the first key of a span in one direction, or no bytes.
static Bytes first_key(Bytes prefix, bool is_backward) {
    Bytes end = above(prefix), key = {0};
    statehouse_machine_store_list_pair_t pairs;
    statehouse_machine_store_scan(&prefix, &end, 1, is_backward, &pairs);
    free(end.ptr);
    if (pairs.len == 0) return key;
    key = pairs.ptr->key;
    free_bytes(pairs.ptr->value);
    free(pairs.ptr);
    return key;
}

// Returns an empty slice for an entry that is declined.
static Slice stage_entry(const Table *table, const Index *index, Slice key, JSValue value) {
    buffer.at = buffer.start;
    put_bytes(index->prefix.ptr, index->prefix.len);
    if (!put_key(index->plan, value)) return (Slice){0};
    put_bytes(staged.items + table->prefix.len, key.length - table->prefix.len);
    return buffered().len <= KEY_BYTES_MAX ? stage() : (Slice){0};
}

// Whether a unique index surely takes an entry, whose first bytes are the fields.
static bool is_free(const Index *index, JSValue value, Bytes fields) {
    for (const Member *field = index->plan->members; field < index->plan->members + index->plan->count;
         field++) {
        if (field->plan->kind != OPTION) continue;
        JSValue found = JS_GetProperty(js, value, field->key);
        JS_FreeValue(js, found);
        if (is_none(found)) return true;
    }
    Bytes mark = index->mark, content;
    if (!statehouse_machine_store_get(&mark, &content)) return false;
    free_bytes(content);
    Bytes other = first_key(fields, false);
    free_bytes(other);
    return other.len == 0;
}

// Stages the entries that differ between two values, either of which may be `undefined`.
static bool stage_entries(const Table *table, Slice key, JSValue former, JSValue value, Effects *effects) {
    for (uint32_t at = 0; at < table->index_count; at++) {
        const Index *index = &table->indexes[at];
        Slice added = {0}, removed = {0};
        if (!JS_IsUndefined(value) && (added = stage_entry(table, index, key, value)).length == 0)
            return false;
        if (!JS_IsUndefined(former) && (removed = stage_entry(table, index, key, former)).length == 0)
            return false;
        if (are_equal(bytes_at(added), bytes_at(removed))) added.length = removed.length = 0;
        Bytes fields = {staged.items + added.start, added.length - (key.length - table->prefix.len)};
        if (index->is_unique && added.length > 0 && !is_free(index, value, fields)) return false;
        effects->added[at] = added;
        effects->removed[at] = removed;
        effects->has_entries |= added.length > 0 || removed.length > 0;
    }
    return true;
}

// Stages the effects of a `set`, or else of a `delete`. Returns false to decline it.
static bool stage_effects(const Table *table, Slice key, bool is_set, JSValue value, Effects *effects) {
    effects->has_entries = effects->has_former = false;
    effects->count.length = 0;
    if (is_set && table->index_count == 0 && table->count_key.len == 0) return true;
    Bytes stored = bytes_at(key), row;
    JSValue former = JS_UNDEFINED;
    if ((effects->has_former = statehouse_machine_store_get(&stored, &row))) {
        if (table->index_count > 0) former = read_stored(table, row);
        free_bytes(row);
    }
    bool is_staged = !JS_IsNull(former) && stage_entries(table, key, former, value, effects);
    JS_FreeValue(js, former);
    if (!is_staged || table->count_key.len == 0 || is_set == effects->has_former) return is_staged;
    int64_t count;
    if (!read_number(table->count_key, false, &count) || (count += is_set ? 1 : -1) < 0) return false;
    buffer.at = buffer.start;
    put_digits(count, 1);
    effects->count = stage();
    return true;
}

static void write_effects(const Table *table, const Effects *effects) {
    for (uint32_t at = 0; effects->has_entries && at < table->index_count; at++) {
        if (effects->added[at].length > 0) store(bytes_at(effects->added[at]), (Bytes){staged.items, 0});
    }
    for (uint32_t at = 0; effects->has_entries && at < table->index_count; at++) {
        if (effects->removed[at].length > 0) erase(bytes_at(effects->removed[at]));
    }
    if (effects->count.length > 0) store(table->count_key, bytes_at(effects->count));
}

// `set(key, value)`
JSValue set_row(const Table *table, JSValue key, JSValue value) {
    Slice stored = stage_key(table, key);
    put_bytes(table->tag.ptr, table->tag.len);
    is_writing_row = true;
    if (stored.length == 0 || !put_value(table->values, value)) return DECLINED;
    Effects effects;
    Row row = {table->source, table->values, value, {0}, buffered(), JS_UNDEFINED};
    if (!JS_IsUndefined(table->source) || table->count_key.len > 0) {
        row.owner = string_of(row.bytes);
        narrow_of(row.owner, &row.bytes);
    }
    JSValue result = stage_effects(table, stored, true, value, &effects) ? JS_UNDEFINED : DECLINED;
    row.key = bytes_at(stored);
    // The check may run the library, which expects an empty buffer.
    buffer.at = buffer.start;
    if (!JS_IsNull(result) && !JS_IsUndefined(table->source) && !note_set(&row)) result = JS_EXCEPTION;
    if (JS_IsUndefined(result)) {
        count_write(table, stored, &effects);
        write_effects(table, &effects);
        store(row.key, row.bytes);
    }
    JS_FreeValue(js, row.owner);
    return result;
}

// Returns the id after the last generated one and the greatest key, or 0 to decline.
static int64_t next_id(const Table *table) {
    Bytes key = first_key(table->prefix, true);
    Integer greatest = {0};
    bool is_valid = key.len == 0;
    if (key.len == table->prefix.len + 8) {
        JSValue value =
            read_key(table->keys, &(Input){key.ptr + table->prefix.len, key.ptr + key.len, false});
        is_valid = integer_of(table->keys, value, &greatest) && greatest.magnitude < INT64_MAX;
        JS_FreeValue(js, value);
    }
    free_bytes(key);
    int64_t last;
    if (!is_valid || !read_number(table->id_key, true, &last)) return 0;
    return 1 +
           (!greatest.is_negative && (int64_t)greatest.magnitude > last ? (int64_t)greatest.magnitude : last);
}

// `insert(value)`
JSValue insert_row(const Table *table, JSValue value) {
    int64_t number = table->keys->kind == INTEGER ? next_id(table) : 0;
    JSValue id = number > 0 ? new_integer(table->keys, (Integer){number, false}) : DECLINED;
    JSValue result = JS_IsNull(id) ? DECLINED : set_row(table, id, value);
    if (!JS_IsUndefined(result)) return JS_FreeValue(js, id), result;
    reset_buffer();
    put_digits(number, 1);
    store(table->id_key, buffered());
    return id;
}

// `delete(key)`
JSValue delete_row(const Table *table, JSValue key) {
    Slice stored = stage_key(table, key);
    Effects effects;
    if (stored.length == 0 || !stage_effects(table, stored, false, JS_UNDEFINED, &effects)) return DECLINED;
    if (JS_SetProperty(js, current_call, models.has_deleted, JS_TRUE) < 0) return JS_EXCEPTION;
    note_delete(bytes_at(stored));
    if (!effects.has_former) return JS_FALSE;
    count_write(table, stored, &effects);
    write_effects(table, &effects);
    erase(bytes_at(stored));
    return JS_TRUE;
}
