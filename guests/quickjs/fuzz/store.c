// The host's store for the native program: a sorted array.

#include "../tables/tables.h"

typedef statehouse_machine_store_pair_t Pair;

static VECTOR(Pair) rows;

// Returns the position of the first row from a key on.
static uint32_t position_of(const Bytes *key) {
    uint32_t at = 0;
    while (at < rows.count && is_below(rows.items[at].key, *key)) at++;
    return at;
}

static bool has_key(uint32_t at, const Bytes *key) {
    return at < rows.count && are_equal(rows.items[at].key, *key);
}

static void remove_row(uint32_t at) {
    free(rows.items[at].key.ptr);
    free(rows.items[at].value.ptr);
    memmove(rows.items + at, rows.items + at + 1, (--rows.count - at) * sizeof(Pair));
}

bool statehouse_machine_store_get(Bytes *key, Bytes *value) {
    uint32_t at = position_of(key);
    if (has_key(at, key)) *value = copy_of(rows.items[at].value);
    return has_key(at, key);
}

void statehouse_machine_store_delete(Bytes *key) {
    if (has_key(position_of(key), key)) remove_row(position_of(key));
}

void statehouse_machine_store_set(Bytes *key, Bytes *value) {
    statehouse_machine_store_delete(key);
    uint32_t at = position_of(key);
    (void)EXTEND(rows, 1);
    memmove(rows.items + at + 1, rows.items + at, (rows.count - 1 - at) * sizeof(Pair));
    rows.items[at] = (Pair){copy_of(*key), copy_of(*value)};
}

void statehouse_machine_store_delete_span(Bytes *start, Bytes *end) {
    while (position_of(start) < position_of(end)) remove_row(position_of(start));
}

void statehouse_machine_store_scan(Bytes *start, Bytes *end, uint32_t limit, bool is_backward,
                                   statehouse_machine_store_list_pair_t *pairs) {
    uint32_t first = position_of(start), after = position_of(end);
    size_t count = after <= first ? 0 : after - first < limit ? after - first : limit;
    *pairs =
        (statehouse_machine_store_list_pair_t){count > 0 ? resized(NULL, count, sizeof(Pair)) : NULL, count};
    for (size_t at = 0; at < count; at++) {
        Pair row = rows.items[is_backward ? after - 1 - at : first + at];
        pairs->ptr[at] = (Pair){copy_of(row.key), copy_of(row.value)};
    }
}

void statehouse_machine_events_emit(statehouse_machine_events_kind_t, Bytes *, Bytes *) {}
