// Saves the members of values, to see later whether they were changed in place. `sdk/typescript/snapshots.js`
// has the general code.
//
// A snapshot is a run of words with the bits of each immutable member. It also retains those members, so that
// equal bits mean an equal value. One walk over a value either takes its snapshot or compares it.

#include "tables.h"

static VECTOR(JSValue) words, references;
// The next word to compare, or NULL while a snapshot is taken.
static const JSValue *expected;
// Whether the last comparison has met an object that more than its parent refers to.
bool has_shared_part;

static uint32_t words_for(uint32_t bytes) { return (bytes + sizeof(JSValue) - 1) / sizeof(JSValue); }

Place next_place(void) { return (Place){words.count, references.count}; }

// Keeps a value until its place is released.
void retain(JSValue value) { *EXTEND(references, 1) = JS_DupValue(js, value); }

void save_bytes(Bytes bytes) {
    if (bytes.len > 0) memcpy(EXTEND(words, words_for(bytes.len)), bytes.ptr, bytes.len);
}

// Borrows bytes until more are saved.
Bytes saved_bytes(Place place, uint32_t length) {
    return (Bytes){(uint8_t *)(words.items + place.word), length};
}

// Frees all that lies before a place. Later places move down by it.
void release_before(Place place) {
    release_values(js, references.items, place.reference);
    words.count -= place.word;
    references.count -= place.reference;
    if (words.count > 0) memmove(words.items, words.items + place.word, words.count * sizeof(JSValue));
    if (references.count == 0) return;
    memmove(references.items, references.items + place.reference, references.count * sizeof(JSValue));
}

// Frees all from a place on.
void release_from(Place place) {
    release_values(js, references.items + place.reference, references.count - place.reference);
    words.count = place.word;
    references.count = place.reference;
}

// Compares two members whose bits differ. Some different values have the same JSON, such as `1` and `1n`.
static Comparison compare_member(const Plan *plan, JSValue value, JSValue former) {
    if (JS_IsStrictEqual(js, value, former)) return SAME;
    if (plan->kind == OPTION && is_none(value) != is_none(former)) return DIFFERENT;
    if (plan->kind == OPTION) plan = plan->members[0].plan;
    Integer integer, former_integer;
    Bytes text, former_text;
    double number;
    switch (plan->kind) {
    case INTEGER:
        if (!integer_of(plan, value, &integer) || !integer_of(plan, former, &former_integer)) return UNKNOWN;
        return integer.magnitude != former_integer.magnitude ? DIFFERENT : UNKNOWN;
    case FLOAT:
        return JS_IsNumber(former) && float_of(value, &number) && !isnan(number) ? DIFFERENT : UNKNOWN;
    case DECIMAL:
        if (!decimal_of(plan, value, &text) || !decimal_of(plan, former, &former_text)) return UNKNOWN;
        return are_equal(text, former_text) ? UNKNOWN : DIFFERENT;
    case BOOL:
    case STRING:
    case ENUM:
        return JS_IsObject(value) || is_none(value) ? UNKNOWN : DIFFERENT;
    default:
        return UNKNOWN;
    }
}

__attribute__((noinline)) static Comparison compare_members(const Member *types, int step,
                                                            const JSValue *values, uint32_t count) {
    const JSValue *formers = expected - count;
    for (uint32_t at = 0; at < count; at++) {
        if (is_identical(values[at], formers[at])) continue;
        Comparison found = compare_member(types[at * step].plan, values[at], formers[at]);
        if (found != SAME) return found;
    }
    return SAME;
}

// Visits immutable members. Each has its own type if `step` is 1, and all have the first one if it is 0.
__attribute__((always_inline)) static inline Comparison visit_members(const Member *types, int step,
                                                                      const JSValue *values, uint32_t count) {
    if (count == 0) return SAME;
    if (expected) {
        const JSValue *formers = expected;
        expected += count;
        return are_same_bytes(values, formers, count * sizeof *values)
                   ? SAME
                   : compare_members(types, step, values, count);
    }
    memcpy(EXTEND(words, count), values, count * sizeof *values);
    if (step == 0 && !types->plan->has_references) return SAME;
    JSValue *room = EXTEND(references, count);
    references.count -= count - retain_values(values, count, room);
    return SAME;
}

// Visits a length, a time or the number of a case.
static inline Comparison visit_number(double number) {
    if (expected) return are_same_bytes(expected++, &number, sizeof number) ? SAME : DIFFERENT;
    memcpy(EXTEND(words, 1), &number, sizeof number);
    return SAME;
}

static Comparison visit(const Plan *plan, JSValue value);

static Comparison visit_member(const Member *type, JSValue value) {
    return type->plan->is_mutable ? visit(type->plan, value) : visit_members(type, 0, &value, 1);
}

// Visits the members of a record or a tuple.
__attribute__((always_inline)) static inline Comparison visit_fields(const Plan *plan,
                                                                     const JSValue *values) {
    for (uint32_t start = 0, at = plan->first_mutable;; start = at + 1, at = plan->members[at].next_mutable) {
        Comparison found = visit_members(plan->members + start, 1, values + start, at - start);
        if (found != SAME || at == plan->count) return found;
        if ((found = visit(plan->members[at].plan, values[at])) != SAME) return found;
    }
}

// Visits a record whose properties are not exactly its fields, in their order. Other properties do not count.
__attribute__((noinline)) static Comparison visit_irregular(const Plan *plan, JSValue record) {
    JSValue values[FIELDS_MAX];
    return gather_fields(plan, record, values) < 0 ? UNKNOWN : visit_fields(plan, values);
}

static Comparison visit_list(const Plan *plan, JSValue list) {
    const JSValue *items;
    uint32_t count;
    if (!items_of(list, &items, &count)) return UNKNOWN;
    if (plan->kind == TUPLE) return count == plan->count ? visit_fields(plan, items) : UNKNOWN;
    Comparison found = visit_number(count);
    const Plan *item = plan->members[0].plan;
    if (found == SAME && !item->is_mutable) return visit_members(plan->members, 0, items, count);
    for (uint32_t at = 0; found == SAME && at < count; at++) found = visit(item, items[at]);
    return found;
}

static Comparison visit_map(const Plan *plan, JSValue map) {
    if (property_count(map, models.map) != 0) return UNKNOWN;
    Comparison found = visit_number(entry_count(map));
    void *position = NULL;
    for (uint32_t left = entry_count(map); found == SAME && left > 0; left--) {
        JSValue entry[2];
        next_entry(map, &position, &entry[0], &entry[1]);
        found = visit_fields(plan, entry);
    }
    return found;
}

static Comparison visit_case(const Plan *plan, JSValue object) {
    JSValue value;
    const Member *member = case_of(plan, object, &value);
    if (!member) return UNKNOWN;
    return visit_number(member - plan->members) == SAME ? visit_member(member, value) : DIFFERENT;
}

static Comparison visit_bytes(JSValue array) {
    if (!is_bytes(array)) return UNKNOWN;
    Bytes bytes = bytes_of(array);
    // Another array may have the same buffer.
    has_shared_part = true;
    if (visit_number(bytes.len) != SAME) return DIFFERENT;
    if (!expected) return save_bytes(bytes), SAME;
    const JSValue *former = expected;
    expected += words_for(bytes.len);
    return are_same_bytes(bytes.ptr, former, bytes.len) ? SAME : DIFFERENT;
}

__attribute__((noinline)) static Comparison visit_other(const Plan *plan, JSValue value) {
    double time;
    switch (plan->kind) {
    case LIST:
    case TUPLE:
        return visit_list(plan, value);
    case OPTION:
        if (visit_number(is_none(value)) != SAME) return DIFFERENT;
        return is_none(value) ? SAME : visit(plan->members[0].plan, value);
    case TIMESTAMP:
        if (property_count(value, models.date) < 0 || !float_of(*time_of(value), &time)) return UNKNOWN;
        return visit_number(time);
    case MAP:
        return visit_map(plan, value);
    case CASES:
    case RESULT:
        return visit_case(plan, value);
    case BASE64:
        return visit_bytes(value);
    default:
        return UNKNOWN;
    }
}

// Visits a value of a mutable type.
static Comparison visit(const Plan *plan, JSValue value) {
    if (expected && JS_IsObject(value) && is_shared(value)) has_shared_part = true;
    if (plan->kind != RECORD) return visit_other(plan, value);
    const JSValue *fields = values_like(value, plan->model);
    if (!fields) return visit_irregular(plan, value);
    return visit_fields(plan, fields);
}

// Appends a snapshot. Returns false unless the value is plain.
bool take_snapshot(const Plan *plan, JSValue value) {
    expected = NULL;
    return visit(plan, value) == SAME;
}

// Compares a value with the snapshot that follows `offset` saved bytes at a place.
Comparison compare_snapshot(const Plan *plan, JSValue value, Place place, uint32_t offset) {
    has_shared_part = false;
    expected = words.items + place.word + words_for(offset);
    return visit(plan, value);
}
