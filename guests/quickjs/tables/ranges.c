// Turns the options of a loop into a span of the store. The general code is in `sdk/typescript/table.js` and
// `lookup.js`.

#include "tables.h"

enum { START, STOP, AFTER, PREFIX, REVERSE, LIMIT_OPTION, OPTION_COUNT };

static JSAtom names[OPTION_COUNT];

void prepare_ranges(void) {
    static const char *const NAMES[] = {"start", "end", "after", "prefix", "reverse", "limit"};
    for (size_t at = 0; at < OPTION_COUNT; at++) names[at] = JS_NewAtom(js, NAMES[at]);
}

// Borrows the options. Returns false unless they are a plain object with known ones, or `undefined`.
static bool gather_options(JSValue object, bool has_after, JSValue *options) {
    for (size_t at = 0; at < OPTION_COUNT; at++) options[at] = JS_UNDEFINED;
    int count = JS_IsUndefined(object) ? 0 : property_count(object, models.object);
    for (int at = 0; at < count; at++) {
        JSValue value;
        JSAtom name = property_at(object, at, &value);
        size_t option = 0;
        while (option < OPTION_COUNT && names[option] != name) option++;
        if (option == OPTION_COUNT || (option == AFTER && !has_after) || JS_IsNull(value)) return false;
        options[option] = value;
    }
    return count >= 0;
}

// Writes the first members of a tuple, or the first fields of an index. Returns their number, or -1.
static int put_prefix(const Plan *plan, JSValue prefix) {
    const JSValue *items;
    uint32_t count;
    if (JS_IsUndefined(prefix)) return 0;
    if (!items_of(prefix, &items, &count) || count > plan->count) return -1;
    if (plan->kind != RECORD && (plan->kind != TUPLE || count == 0)) return -1;
    for (uint32_t at = 0; at < count; at++) {
        if (!put_key(plan->members[at].plan, items[at])) return -1;
    }
    return count;
}

// Makes the content of the buffer a bound of a range, if the range then gets smaller.
static void narrow(Range *range, bool is_end) {
    Bytes *bound = is_end ? &range->end : &range->start;
    if (is_end ? !is_below(buffered(), *bound) : !is_below(*bound, buffered())) return;
    free(bound->ptr);
    *bound = copy_of(buffered());
}

// Narrows a range to the keys from a value on, or else before it. The value follows `kept` bytes of the
// buffer.
static bool narrow_to(Range *range, bool is_end, size_t kept, const Plan *plan, JSValue value,
                      bool is_after) {
    if (JS_IsUndefined(value)) return true;
    buffer.at = buffer.start + kept;
    if (!put_key(plan, value)) return false;
    if (is_after && !is_end) put_byte(0);
    narrow(range, is_end);
    return true;
}

static bool narrow_keys(const Table *table, const JSValue *options, Range *range) {
    size_t kept = table->prefix.len;
    return narrow_to(range, false, kept, table->keys, options[START], false) &&
           narrow_to(range, true, kept, table->keys, options[STOP], false) &&
           narrow_to(range, range->is_reverse, kept, table->keys, options[AFTER], true);
}

// Applies the bounds of the field after the prefix.
static bool narrow_entries(const Index *index, uint32_t position, const JSValue *options, Range *range) {
    if (JS_IsUndefined(options[START]) && JS_IsUndefined(options[STOP])) return true;
    if (position == index->plan->count) return false;
    const Plan *field = index->plan->members[position].plan;
    if ((field->kind == OPTION ? field->members[0].plan : field)->kind == ENUM) return false;
    size_t kept = buffered().len;
    if (field->kind == OPTION) {
        // A bound excludes none, whose byte is 00.
        put_byte(1);
        narrow(range, false);
    }
    return narrow_to(range, false, kept, field, options[START], false) &&
           narrow_to(range, true, kept, field, options[STOP], false);
}

// Returns false to decline the options. Without an index, they are those of the table.
bool read_range(const Table *table, const Index *index, JSValue object, Range *range) {
    JSValue options[OPTION_COUNT];
    if (!gather_options(object, !index, options)) return false;
    JSValue limit = options[LIMIT_OPTION];
    *range = (Range){.is_reverse = JS_ToBool(js, options[REVERSE]), .has_limit = !JS_IsUndefined(limit)};
    if (range->has_limit) {
        Integer integer;
        if (!integer_of(&(Plan){.above_max = UINT32_MAX}, limit, &integer)) return false;
        range->limit = integer.magnitude;
    }
    Bytes prefix = index ? index->prefix : table->prefix;
    put_bytes(prefix.ptr, prefix.len);
    int count = put_prefix(index ? index->plan : table->keys, options[PREFIX]);
    if (count < 0) return false;
    range->start = copy_of(buffered());
    range->end = above(buffered());
    bool is_valid = index ? narrow_entries(index, count, options, range) : narrow_keys(table, options, range);
    if (is_valid && range->start.len <= KEY_BYTES_MAX && range->end.len <= KEY_BYTES_MAX) return true;
    free(range->start.ptr);
    free(range->end.ptr);
    return false;
}
