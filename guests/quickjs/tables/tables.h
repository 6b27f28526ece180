// The tables of typed machines, for `sdk/typescript/native.js`. Like the codec, this code handles only the
// usual cases, and leaves all others and all messages to the library.

#include "../codec/codec.h"

// The host's limit.
#define KEY_BYTES_MAX (64 << 10)
#define INDEXES_MAX 16

// An array that grows. Its items move when it does.
#define VECTOR(Item)                                                                                         \
    struct {                                                                                                 \
        Item *items;                                                                                         \
        uint32_t count, capacity;                                                                            \
    }

// Adds room for some items at the end of a vector, and returns the first.
#define EXTEND(vector, added)                                                                                \
    ({                                                                                                       \
        uint32_t first_ = (vector).count, count_ = first_ + (added);                                         \
        if (count_ > (vector).capacity) {                                                                    \
            (vector).capacity = count_ + count_ / 2 + 16;                                                    \
            (vector).items = resized((vector).items, (vector).capacity, sizeof *(vector).items);             \
        }                                                                                                    \
        (vector).count = count_;                                                                             \
        (vector).items + first_;                                                                             \
    })

static inline void *resized(void *items, uint64_t count, size_t size) {
    items = count * size <= INT32_MAX ? realloc(items, count * size) : NULL;
    if (!items) abort();
    return items;
}

static inline bool is_identical(JSValue one, JSValue other) {
#if JS_NAN_BOXING
    return one == other;
#else
    return memcmp(&one, &other, sizeof one) == 0;
#endif
}

static inline bool are_equal(Bytes one, Bytes other) {
    return one.len == other.len && are_same_bytes(one.ptr, other.ptr, one.len);
}

static inline bool is_below(Bytes one, Bytes other) {
    size_t shared = one.len < other.len ? one.len : other.len, at = 0;
    while (at + 8 <= shared && !DIFFERS(uint64_t, one.ptr, other.ptr, at)) at += 8;
    while (at < shared && one.ptr[at] == other.ptr[at]) at++;
    return at < shared ? one.ptr[at] < other.ptr[at] : one.len < other.len;
}

static inline JSValue string_of(Bytes bytes) { return new_binary(js, bytes.ptr, bytes.len); }

// Frees bytes of the host or of `copy_of`.
static inline void free_bytes(Bytes bytes) {
    if (bytes.len > 0) free(bytes.ptr);
}

// A place in the memory of snapshots, which is freed from its start on.
typedef struct {
    uint32_t word, reference;
} Place;

typedef enum { SAME, DIFFERENT, UNKNOWN } Comparison;

// A row whose value the machine's code gets or stores.
typedef struct {
    // The library's `Source`, which keeps the plan of the value.
    JSValue source;
    const Plan *plan;
    JSValue value;
    Bytes key, bytes;
    // The string or array that has `bytes`. If it is `undefined`, they come from `malloc`.
    JSValue owner;
} Row;

// What the call in progress may do without the library's own code.
typedef enum { NO_CALL, QUERY, INNER_CALL, INPUT } Mode;

typedef struct {
    // A record of the fields.
    const Plan *plan;
    // The start of all entries, and the key that marks the index as complete.
    Bytes prefix, mark;
    bool is_unique;
} Index;

typedef struct {
    // The library's `Rows`, and its members of these names. The last has the strings and plans of this
    // struct.
    JSValue rows, source, writes, parts;
    const Plan *keys, *values;
    // `count_key` is empty unless the table is counted.
    Bytes prefix, tag, id_key, count_key;
    // Whether the machine has checked the declaration.
    bool is_accepted;
    uint32_t index_count;
    Index indexes[];
} Table;

// The bounds come from `malloc`.
typedef struct {
    Bytes start, end;
    bool is_reverse, has_limit;
    uint32_t limit;
} Range;

typedef enum { KEYS, VALUES, ENTRIES } Yield;

// snapshots.c
extern bool has_shared_part;
Place next_place(void);
void retain(JSValue value);
void save_bytes(Bytes bytes);
Bytes saved_bytes(Place place, uint32_t length);
bool take_snapshot(const Plan *plan, JSValue value);
Comparison compare_snapshot(const Plan *plan, JSValue value, Place place, uint32_t offset);
void release_before(Place place);
void release_from(Place place);

// changes.c
extern Mode mode;
extern JSValue current_call;
bool follow(const Row *row);
bool note_set(const Row *row);
void add_changes(JSValue codec);

void note_delete(Bytes key);

// table.c
Table *table_of(JSValue owner);
JSValue call_library(const Table *table, const char *method, int count, JSValue *arguments);
JSValue read_stored(const Table *table, Bytes row);
JSValue hand_out(const Table *table, Bytes key, Bytes row, JSValue value);
Bytes above(Bytes prefix);
void add_methods(JSValue codec);

// writes.c
uint32_t write_count(const Table *table);
JSValue set_row(const Table *table, JSValue key, JSValue value);
JSValue insert_row(const Table *table, JSValue value);
JSValue delete_row(const Table *table, JSValue key);

// ranges.c
void prepare_ranges(void);
bool read_range(const Table *table, const Index *index, JSValue options, Range *range);

// cursors.c
void prepare_cursors(void);
void note_write(const Table *table, uint32_t former_count, Bytes key, bool has_entries);
JSValue new_cursor(JSValue owner, const Index *index, Range range, Yield yield);
