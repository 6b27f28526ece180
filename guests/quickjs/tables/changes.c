// Notices rows that an input changes in place and does not store. It follows the class `Changes` in
// `sdk/typescript/changes.js`, which explains the rules. A test compares the two.
//
// The library's `Source` judges unusual values, and has the messages. Its methods may run a getter of the
// machine, so all else that could reach this file is turned off meanwhile.

#include "tables.h"

// Beyond this many bytes of rows in one input, the earliest values are checked and then no longer followed.
#define HELD_BYTES_MAX (2 << 20)
#define ROW_OVERHEAD_BYTES 64
#define BUCKETS_MIN 64

// The states of a held value.
enum { OPEN = 1, STORED = 2, OUTDATED = 4 };
// Open values are found by their key, stored and outdated ones by their identity.
typedef enum { BY_KEY, BY_VALUE } Chain;

// A position in `helds`, counted from 1, or 0 for none.
typedef uint32_t Id;

// A value that the machine's code holds.
typedef struct {
    // The value is `undefined` once it is no longer followed.
    JSValue source, value;
    const Plan *plan;
    // The library's snapshot, or else `undefined`.
    JSValue snapshot;
    // The key, followed by the engine's snapshot. A value that is no longer followed has its key in `row`.
    Place place;
    uint32_t key_length;
    Bytes row;
    bool owns_row;
    // Whether `drop_settled` has compared it in vain.
    bool is_kept;
    uint8_t state;
    // The number of ranges that were cleared before.
    uint32_t clears;
    // For each chain: the hash, and the next earlier value in its bucket.
    uint32_t hashes[2];
    Id earlier[2];
} Held;

// A change that the failure of an inner call undoes.
typedef struct {
    enum { STATE, CLEAR, CONFLICT } kind;
    Id id;
    uint8_t state;
} Step;

Mode mode;
// The library's `Call`, during an input or a query.
JSValue current_call;

static VECTOR(Held) helds;
static uint32_t held_bytes;
// For each chain, the latest value of each bucket.
static Id (*buckets)[2];
static uint32_t bucket_count;
// The start and the end of each cleared range.
static VECTOR(JSValue) cleared;
// The error for a change that an inner call has overwritten. It matters unless that call is undone.
static JSValue conflict;
static bool has_conflict;
static VECTOR(Step) steps;
static bool is_asking;

static inline Held *held_at(Id id) { return &helds.items[id - 1]; }

static inline Id *bucket_of(Chain chain, uint32_t hash) { return &buckets[hash & (bucket_count - 1)][chain]; }

static inline uint32_t hash_of_value(JSValue value) {
    return (uint32_t)(uintptr_t)JS_VALUE_GET_PTR(value) * 0x9e3779b1 >> 10;
}

static inline uint32_t hash_of_key(Bytes key) {
    const uint64_t factor = 0x9e3779b97f4a7c15;
    uint64_t hash = 0, word = 0;
    for (size_t at = 0; at + 8 < key.len; at += 8) {
        memcpy(&word, key.ptr + at, 8);
        hash = ((hash ^ hash >> 32) + word) * factor;
    }
    if (key.len >= 8) memcpy(&word, key.ptr + key.len - 8, 8);
    for (size_t at = 0; key.len < 8 && at < key.len; at++) word = word << 8 | key.ptr[at];
    // Keys often differ only in their last byte, and a product moves differences upwards.
    return ((hash ^ hash >> 32) + __builtin_bswap64(word)) * factor >> 32;
}

static inline bool is_followed(const Held *held) { return !JS_IsUndefined(held->value); }

static inline Bytes key_of(const Held *held) {
    return is_followed(held) ? saved_bytes(held->place, held->key_length) : held->row;
}

// Adds a value to its bucket, which stays in order, or removes it.
static inline void relink(Id id, Chain chain, bool is_member) {
    Held *held = held_at(id);
    Id *link = bucket_of(chain, held->hashes[chain]);
    while (*link > id) link = &held_at(*link)->earlier[chain];
    if (is_member) held->earlier[chain] = *link;
    *link = is_member ? id : held->earlier[chain];
}

static inline void move_to_state(Id id, uint8_t state) {
    uint8_t former = held_at(id)->state;
    held_at(id)->state = state;
    if ((former ^ state) & OPEN) relink(id, BY_KEY, state & OPEN);
    if ((former > OPEN) != (state > OPEN)) relink(id, BY_VALUE, state > OPEN);
}

static inline void log_step(Step step) {
    if (mode == INNER_CALL) *EXTEND(steps, 1) = step;
}

static inline void change_state(Id id, uint8_t added, uint8_t removed) {
    uint8_t former = held_at(id)->state;
    log_step((Step){STATE, id, former});
    move_to_state(id, (former | added) & ~removed);
}

static void rebuild_buckets(uint32_t count) {
    free(buckets);
    if (!(buckets = calloc(bucket_count = count, sizeof *buckets))) abort();
    for (Id id = 1; id <= helds.count; id++) {
        if (held_at(id)->state & OPEN) relink(id, BY_KEY, true);
        if (held_at(id)->state > OPEN) relink(id, BY_VALUE, true);
    }
}

// Returns the latest open value of a key, from `id` on in its bucket.
static inline Id find_copy(Id id, uint32_t hash, Bytes key) {
    while (id && (held_at(id)->hashes[BY_KEY] != hash || !are_equal(key_of(held_at(id)), key))) {
        id = held_at(id)->earlier[BY_KEY];
    }
    return id;
}

static inline Id last_copy(Bytes key, uint32_t hash) {
    return find_copy(*bucket_of(BY_KEY, hash), hash, key);
}

// Returns the open value of the same key before this one, even if this one has just been closed.
static inline Id copy_before(Id id) {
    const Held *held = held_at(id);
    return held->earlier[BY_KEY] ? find_copy(held->earlier[BY_KEY], held->hashes[BY_KEY], key_of(held)) : 0;
}

static inline Id find_value(JSValue value, uint8_t state) {
    Id id = *bucket_of(BY_VALUE, hash_of_value(value));
    while (id && !(held_at(id)->state & state && is_identical(held_at(id)->value, value))) {
        id = held_at(id)->earlier[BY_VALUE];
    }
    return id;
}

// Calls a method of a `Source`, and frees the arguments.
static JSValue ask(JSValue source, const char *method, int count, JSValue *arguments) {
    Mode outer = mode;
    mode = NO_CALL;
    is_asking = true;
    JSAtom name = JS_NewAtom(js, method);
    JSValue answer = JS_Invoke(js, source, name, count, arguments);
    JS_FreeAtom(js, name);
    release_values(js, arguments, count);
    is_asking = false;
    mode = outer;
    return answer;
}

static bool is_changed_for_library(const Held *held) {
    JSValue arguments[] = {string_of(key_of(held)), JS_DupValue(js, held->value), string_of(held->row),
                           JS_DupValue(js, held->snapshot)};
    JSValue answer = ask(held->source, "isChanged", COUNT(arguments), arguments);
    // Like an exception inside of the method, a full stack counts as a change.
    if (JS_IsException(answer)) JS_FreeValue(js, JS_GetException(js));
    return !JS_IsBool(answer) || JS_VALUE_GET_BOOL(answer);
}

static inline bool is_changed(const Held *held) {
    if (!is_followed(held)) return true;
    Comparison found = UNKNOWN;
    if (JS_IsUndefined(held->snapshot)) {
        found = compare_snapshot(held->plan, held->value, held->place, held->key_length);
    }
    return found == UNKNOWN ? is_changed_for_library(held) : found == DIFFERENT;
}

static bool is_cleared(const Held *held) {
    for (uint32_t at = held->clears; at < cleared.count; at += 2) {
        Bytes start, end;
        if (!narrow_of(cleared.items[at], &start) || !narrow_of(cleared.items[at + 1], &end)) continue;
        if (!is_below(key_of(held), start) && is_below(key_of(held), end)) return true;
    }
    return false;
}

static inline bool is_lost(const Held *held) {
    return held->state & OPEN && is_changed(held) && !is_cleared(held);
}

static inline void release(Held *held) {
    if (held->owns_row) free_bytes(held->row);
    if (!JS_IsUndefined(held->snapshot)) JS_FreeValue(js, held->snapshot);
    if (!is_followed(held)) JS_FreeValue(js, held->source);
}

// Stops following a value. Returns whether it was changed: then its key stays, since it may still be stored.
static bool forget(Held *held) {
    held_bytes -= ROW_OVERHEAD_BYTES + held->key_length + held->row.len;
    bool stays = is_lost(held);
    release(held);
    if (!stays) return false;
    held->row = copy_of(key_of(held));
    held->owns_row = true;
    held->source = JS_DupValue(js, held->source);
    held->value = held->snapshot = JS_UNDEFINED;
    held->state = OPEN;
    return true;
}

// Releases the earlier half of the bytes.
static void forget_earliest(void) {
    Id *new_ids = resized(NULL, helds.count + 1, sizeof(Id)), kept = new_ids[0] = 0;
    Place end = next_place();
    for (Id id = 1; id <= helds.count; id++) {
        Held *held = held_at(id);
        bool stays = held->state & OPEN;
        if (!is_followed(held)) {
            if (!stays) release(held);
        } else if (held_bytes > HELD_BYTES_MAX / 2) {
            stays = forget(held);
        } else {
            if (held->place.reference < end.reference) end = held->place;
            held->place = (Place){held->place.word - end.word, held->place.reference - end.reference};
            stays = true;
        }
        new_ids[id] = stays ? ++kept : 0;
        if (stays) *held_at(kept) = *held;
    }
    helds.count = kept;
    release_before(end);
    for (uint32_t at = 0; at < steps.count; at++) steps.items[at].id = new_ids[steps.items[at].id];
    free(new_ids);
    rebuild_buckets(bucket_count);
}

// Whether a value is unchanged, and out of the machine's reach.
static inline bool is_settled(Held *held) {
    if (!is_followed(held) || held->is_kept || is_shared(held->value) || !JS_IsUndefined(held->snapshot))
        return false;
    held->is_kept = true;
    return compare_snapshot(held->plan, held->value, held->place, held->key_length) == SAME &&
           !has_shared_part;
}

// Frees the latest values that can no longer matter. So a loop over many rows uses the same memory for each.
static inline void drop_settled(void) {
    for (; helds.count > 0 && mode == INPUT; helds.count--) {
        Held *held = held_at(helds.count);
        if (held->state ? !is_settled(held) : !is_followed(held)) return;
        move_to_state(helds.count, 0);
        held_bytes -= ROW_OVERHEAD_BYTES + held->key_length + held->row.len;
        release(held);
        release_from(held->place);
    }
}

// Frees a row that is not followed. Returns whether no exception is pending.
static bool pass_over(const Row *row, bool is_failure) {
    if (JS_IsUndefined(row->owner)) free_bytes(row->bytes);
    return !is_failure;
}

static inline bool add(const Row *row, uint32_t hash, uint8_t state) {
    if (!JS_IsObject(row->value)) return pass_over(row, false);
    Place place = next_place();
    save_bytes(row->key);
    retain(row->source);
    retain(row->value);
    if (!JS_IsUndefined(row->owner)) retain(row->owner);
    JSValue snapshot = JS_UNDEFINED;
    if (!take_snapshot(row->plan, row->value)) {
        snapshot = ask(row->source, "take", 1, (JSValue[]){JS_DupValue(js, row->value)});
        if (JS_IsException(snapshot)) return pass_over(row, true);
    }
    if (helds.count >= bucket_count) rebuild_buckets(4 * bucket_count);
    *EXTEND(helds, 1) = (Held){.source = row->source,
                               .value = row->value,
                               .plan = row->plan,
                               .snapshot = snapshot,
                               .place = place,
                               .key_length = row->key.len,
                               .row = row->bytes,
                               .owns_row = JS_IsUndefined(row->owner),
                               .clears = cleared.count,
                               .hashes = {hash, hash_of_value(row->value)}};
    held_bytes += ROW_OVERHEAD_BYTES + row->key.len + row->bytes.len;
    change_state(helds.count, state, 0);
    return true;
}

static inline void make_room(const Row *row) {
    drop_settled();
    if (held_bytes > HELD_BYTES_MAX && JS_IsObject(row->value)) forget_earliest();
}

// Follows a value that was read, and takes over its row. Returns false for an exception.
bool follow(const Row *row) {
    make_room(row);
    return add(row, hash_of_key(row->key), OPEN);
}

// Marks the other copies of a row that is stored through a changed one. Returns whether one of them was
// changed.
static bool outdate_others(Id last, JSValue value) {
    Id own = 0;
    bool has_others = false, has_lost = false;
    for (Id id = last; id; id = copy_before(id)) {
        if (is_identical(held_at(id)->value, value)) own = id;
        else has_others |= is_followed(held_at(id)) && !(held_at(id)->state & STORED);
    }
    if (!own || !has_others || !is_changed(held_at(own))) return false;
    for (Id id = last; id; id = copy_before(id)) {
        const Held *held = held_at(id);
        if (!is_followed(held) || held->state & STORED || is_identical(held->value, value)) continue;
        Id former = find_value(held->value, OUTDATED);
        if (former) change_state(former, 0, OUTDATED);
        change_state(id, OUTDATED, 0);
        has_lost = has_lost || is_lost(held);
    }
    return has_lost;
}

static inline bool overwrites_change(const Row *row, Id last) {
    Id outdated = find_value(row->value, OUTDATED);
    if (outdated && are_equal(key_of(held_at(outdated)), row->key)) {
        if (!(held_at(outdated)->state & OPEN) && is_changed(held_at(outdated))) return true;
        change_state(outdated, 0, OUTDATED);
    }
    return last && copy_before(last) && outdate_others(last, row->value);
}

// Throws the error for an overwritten change, or keeps it during an inner call.
static bool report_conflict(const Row *row) {
    if (has_conflict && mode == INNER_CALL) return true;
    JSValue error = ask(row->source, "overwrittenChange", 1, (JSValue[]){string_of(row->key)});
    if (JS_IsException(error)) return false;
    if (mode != INNER_CALL) return JS_Throw(js, error), false;
    conflict = error;
    has_conflict = true;
    log_step((Step){CONFLICT, 0, 0});
    return true;
}

// Whether a value that is stored could leave out the change of an earlier copy.
static bool may_bypass(Id last, JSValue value) {
    for (Id id = copy_before(last); id; id = copy_before(id)) {
        const Held *held = held_at(id);
        if (is_followed(held) && !is_identical(held->value, value) && is_changed(held)) return true;
    }
    return false;
}

// Closes the copies of a row, except for those whose change the stored value leaves out.
static bool close_unless_bypassed(Id last, const Row *row) {
    JSValue values = JS_NewArray(js), changes = JS_NewArray(js);
    uint32_t count = 0;
    for (Id id = last; id; id = copy_before(id)) {
        if (!is_followed(held_at(id))) continue;
        append(values, count, JS_DupValue(js, held_at(id)->value));
        append(changes, count++, JS_NewBool(js, is_changed(held_at(id))));
    }
    JSValue bypassed =
        ask(row->source, "bypassed", 3, (JSValue[]){JS_DupValue(js, row->value), values, changes});
    if (JS_IsException(bypassed)) return false;
    const JSValue *flags;
    if (!items_of(bypassed, &flags, &count)) count = 0;
    uint32_t at = 0;
    for (Id id = last; id; id = copy_before(id)) {
        bool stays = is_followed(held_at(id)) && at < count && JS_ToBool(js, flags[at++]);
        if (!stays) change_state(id, 0, OPEN);
    }
    JS_FreeValue(js, bypassed);
    return true;
}

static inline void close_copies(Id last) {
    for (Id id = last; id; id = copy_before(id)) change_state(id, 0, OPEN);
}

// Notes that a value is about to be stored. Returns false for an exception.
bool note_set(const Row *row) {
    uint32_t hash = hash_of_key(row->key);
    Id last = last_copy(row->key, hash);
    if (overwrites_change(row, last) && !report_conflict(row)) return pass_over(row, true);
    if (!last || !may_bypass(last, row->value)) close_copies(last);
    else if (!close_unless_bypassed(last, row)) return pass_over(row, true);
    Id former = find_value(row->value, STORED);
    if (former) change_state(former, 0, STORED | (is_identical(held_at(former)->source, row->source) * OPEN));
    make_room(row);
    return add(row, hash, OPEN | STORED);
}

void note_delete(Bytes key) { close_copies(last_copy(key, hash_of_key(key))); }

static void note_refused(Bytes key, JSValue value) {
    Id last = last_copy(key, hash_of_key(key));
    bool has_own = false;
    for (Id id = last; id; id = copy_before(id)) has_own |= is_identical(held_at(id)->value, value);
    for (Id id = last; id; id = copy_before(id)) {
        Held *held = held_at(id);
        if (!is_followed(held) || (has_own && !is_identical(held->value, value))) continue;
        JSValue snapshot = ask(held->source, "take", 1, (JSValue[]){JS_DupValue(js, held->value)});
        bool is_valid = !JS_IsException(snapshot);
        JS_FreeValue(js, is_valid ? held->snapshot : JS_GetException(js));
        if (is_valid) held->snapshot = snapshot;
    }
}

static void undo(uint32_t mark) {
    while (steps.count > mark) {
        Step step = steps.items[--steps.count];
        if (step.kind == CLEAR) {
            release_values(js, cleared.items + (cleared.count -= 2), 2);
        } else if (step.kind == CONFLICT) {
            JS_FreeValue(js, conflict);
            has_conflict = false;
        } else if (step.id) {
            const Held *held = held_at(step.id);
            move_to_state(step.id, is_followed(held) ? step.state : step.state & held->state);
        }
    }
}

static JSValue check(void) {
    if (has_conflict) return JS_Throw(js, JS_DupValue(js, conflict));
    for (const Held *held = helds.items; held < helds.items + helds.count; held++) {
        if (!is_lost(held)) continue;
        JSValue error = ask(held->source, "lostChange", 1, (JSValue[]){string_of(key_of(held))});
        return JS_IsException(error) ? error : JS_Throw(js, error);
    }
    return JS_UNDEFINED;
}

static void end_call(void) {
    mode = NO_CALL;
    JS_FreeValue(js, current_call);
    current_call = JS_UNDEFINED;
    if (helds.count == 0 && cleared.count == 0 && !has_conflict) return;
    for (Held *held = helds.items; held < helds.items + helds.count; held++) {
        *bucket_of(BY_KEY, held->hashes[BY_KEY]) = *bucket_of(BY_VALUE, held->hashes[BY_VALUE]) = 0;
        release(held);
    }
    release_before(next_place());
    release_values(js, cleared.items, cleared.count);
    if (has_conflict) JS_FreeValue(js, conflict);
    helds.count = held_bytes = cleared.count = steps.count = has_conflict = 0;
}

// `follow(source, key, value, row)` and `noteSet` with the same arguments.
static JSValue hold(JSContext *, JSValue, int, JSValue *arguments, int is_stored) {
    if (mode <= QUERY) return JS_UNDEFINED;
    JSValue plan = JS_GetProperty(js, arguments[0], models.plan);
    Row row = {.source = arguments[0], .plan = plan_of(plan), .value = arguments[2], .owner = arguments[3]};
    JS_FreeValue(js, plan);
    if (!narrow_of(arguments[1], &row.key) || !any_bytes_of(row.owner, &row.bytes)) {
        return JS_ThrowTypeError(js, "expected bytes");
    }
    return (is_stored ? note_set(&row) : follow(&row)) ? JS_UNDEFINED : JS_EXCEPTION;
}

typedef enum { BEGIN, END_CALL, CHECK, NOTE_DELETE, NOTE_REFUSED, NOTE_CLEAR, MARK, UNDO, COMMIT } Method;

static JSValue perform(JSContext *, JSValue, int, JSValue *arguments, int method) {
    Bytes key;
    if (is_asking || (method > END_CALL && mode <= QUERY)) return JS_UNDEFINED;
    switch ((Method)method) {
    case BEGIN:
        end_call();
        current_call = JS_DupValue(js, arguments[0]);
        mode = JS_ToBool(js, arguments[1]) ? QUERY : INPUT;
        break;
    case END_CALL:
        end_call();
        break;
    case CHECK:
        return check();
    case NOTE_DELETE:
        if (narrow_of(arguments[0], &key)) note_delete(key);
        break;
    case NOTE_REFUSED:
        if (narrow_of(arguments[0], &key)) note_refused(key, arguments[1]);
        break;
    case NOTE_CLEAR:
        for (int at = 0; at < 2; at++) *EXTEND(cleared, 1) = JS_DupValue(js, arguments[at]);
        log_step((Step){CLEAR, 0, 0});
        break;
    case MARK:
        mode = INNER_CALL;
        return JS_NewUint32(js, steps.count);
    case UNDO:
        undo(JS_VALUE_GET_INT(arguments[0]));
        break;
    case COMMIT:
        mode = INPUT;
        steps.count = 0;
    }
    return JS_UNDEFINED;
}

void add_changes(JSValue codec) {
    static const JSCFunctionListEntry METHODS[] = {
        JS_CFUNC_MAGIC_DEF("follow", 4, hold, false),
        JS_CFUNC_MAGIC_DEF("noteSet", 4, hold, true),
        JS_CFUNC_MAGIC_DEF("begin", 2, perform, BEGIN),
        JS_CFUNC_MAGIC_DEF("end", 0, perform, END_CALL),
        JS_CFUNC_MAGIC_DEF("check", 0, perform, CHECK),
        JS_CFUNC_MAGIC_DEF("noteDelete", 1, perform, NOTE_DELETE),
        JS_CFUNC_MAGIC_DEF("noteRefused", 2, perform, NOTE_REFUSED),
        JS_CFUNC_MAGIC_DEF("noteClear", 2, perform, NOTE_CLEAR),
        JS_CFUNC_MAGIC_DEF("mark", 0, perform, MARK),
        JS_CFUNC_MAGIC_DEF("undo", 1, perform, UNDO),
        JS_CFUNC_MAGIC_DEF("commit", 0, perform, COMMIT),
    };
    current_call = JS_UNDEFINED;
    rebuild_buckets(BUCKETS_MIN);
    JS_SetPropertyStr(js, codec, "changes", new_namespace(METHODS, COUNT(METHODS)));
}
