// The JSON of maps. In a row, the entries keep their order; elsewhere they are sorted by their keys' text.
//
// The general codec reads them in the order of an object's properties: array indexes first, ascending. In a row,
// a map with another order begins with a space.

#include "codec.h"

#define NO_INDEX INT64_C(0xffffffff)

// An entry, with the place of its key's text in the buffer.
typedef struct {
    JSValue key, value;
    size_t start, length;
} Entry;

bool is_writing_row;

// Returns the array index that a key's text is, or `NO_INDEX`.
static int64_t index_of(const Plan *plan, JSValue key) {
    Integer integer = {0};
    Characters text;
    if (plan->kind == INTEGER) {
        if (!integer_of(plan, key, &integer) || integer.is_negative) return NO_INDEX;
    } else {
        if (!characters_of(js, key, &text) || text.length == 0 || text.length > 10) return NO_INDEX;
        for (uint32_t at = 0; at < text.length; at++) {
            int code = text.is_wide ? ((const uint16_t *)text.start)[at] : ((const uint8_t *)text.start)[at];
            if (code < '0' || code > '9' || (at == 1 && integer.magnitude == 0)) return NO_INDEX;
            integer.magnitude = integer.magnitude * 10 + code - '0';
        }
    }
    return integer.magnitude < NO_INDEX ? integer.magnitude : NO_INDEX;
}

static bool has_order_of_object(const Plan *keys, JSValue map) {
    void *position = NULL;
    int64_t last = 0;
    for (uint32_t left = entry_count(map); left > 0; left--) {
        JSValue key, value;
        next_entry(map, &position, &key, &value);
        int64_t index = index_of(keys, key);
        if (index < last) return false;
        last = index;
    }
    return true;
}

JSValue read_map(const Plan *plan, Input *input) {
    const Plan *keys = plan->members[0].plan;
    if (!skip(input, '{')) return DECLINED;
    bool keeps_order = input->is_row && skip(input, ' ');
    JSValue map = new_map(js);
    if (skip(input, '}')) return map;
    do {
        if (!skip(input, '"')) return decline(&map, 1);
        JSValue key = keys->kind == INTEGER ? read_integer(keys, input, true) : read_text(input, AS_JSON);
        bool has_key = !JS_IsNull(key) && skip(input, ':');
        JSValue value = has_key ? read_value(plan->members[1].plan, input) : DECLINED;
        if (JS_IsNull(value)) return decline((JSValue[]){map, key}, 2);
        if (!add_entry(js, map, key, value)) return decline(&map, 1);
    } while (skip(input, ','));
    return skip(input, '}') && (keeps_order || has_order_of_object(keys, map)) ? map : decline(&map, 1);
}

static bool put_key_text(const Plan *plan, JSValue key, Escaping escaping) {
    if (plan->kind != INTEGER) return put_text(key, escaping);
    // A number might repeat a key that is a BigInt.
    return plan->is_big != JS_IsNumber(key) && put_integer(plan, key, false);
}

static int compare_entries(const void *first, const void *second) {
    const Entry *one = first, *other = second;
    size_t shared = one->length < other->length ? one->length : other->length;
    int order = memcmp(buffer.start + one->start, buffer.start + other->start, shared);
    return order != 0 ? order : (one->length > shared) - (other->length > shared);
}

// Uses the end of the buffer for the keys' text.
static bool sort_entries(const Plan *keys, Entry *entries, uint32_t count) {
    size_t used = buffered().len;
    for (Entry *entry = entries; entry < entries + count; entry++) {
        entry->start = buffered().len;
        if (!put_key_text(keys, entry->key, UNESCAPED)) return false;
        entry->length = buffered().len - entry->start;
    }
    qsort(entries, count, sizeof *entries, compare_entries);
    buffer.at = buffer.start + used;
    return true;
}

bool put_map(const Plan *plan, JSValue map) {
    if (property_count(map, models.map) != 0) return false;
    const Plan *keys = plan->members[0].plan;
    uint32_t count = entry_count(map);
    if (count == 0) return put_word("{}");
    Entry *entries = calloc(count, sizeof *entries);
    if (!entries) abort();
    void *position = NULL;
    for (uint32_t at = 0; at < count; at++) next_entry(map, &position, &entries[at].key, &entries[at].value);
    put_byte('{');
    if (is_writing_row && !has_order_of_object(keys, map)) put_byte(' ');
    bool is_valid = is_writing_row || sort_entries(keys, entries, count);
    for (uint32_t at = 0; is_valid && at < count; at++) {
        if (at > 0) put_byte(',');
        is_valid = put_word("\"") && put_key_text(keys, entries[at].key, AS_JSON) && put_word("\":") &&
                   put_value(plan->members[1].plan, entries[at].value);
    }
    free(entries);
    return is_valid && put_word("}");
}
