// The codec of typed machines, for `sdk/typescript/native.js`: converts straight between values and the bytes
// of `docs/encoding.md`.
//
// It handles only canonical bytes and plain values, and declines everything else without an error. The
// library then uses its general codec. No JavaScript runs during a conversion, so none is entered twice.

#include <stdlib.h>
#include <string.h>

#include "../engine.h"
#include "../internals.h"

// The result for bytes or a value that this codec does not handle. No decoded value is `null`.
#define DECLINED JS_NULL
// The most members of a record or a tuple.
#define FIELDS_MAX 100
#define DIGITS_MAX 100
#define DAY_US INT64_C(86400000000)

typedef enum {
    UNHANDLED,
    NONE,
    BOOL,
    INTEGER,
    FLOAT,
    FLOAT32,
    STRING,
    BASE64,
    TIMESTAMP,
    DATE,
    DECIMAL,
    UUID,
    OPTION,
    LIST,
    MAP,
    TUPLE,
    RECORD,
    ENUM,
    CASES,
    RESULT,
} Kind;

typedef struct Plan Plan;

// A field, a case, or the type inside an option, a list, a map or a tuple.
typedef struct {
    const Plan *plan;
    // The object that owns `plan`.
    JSValue owner;
    // The name in JavaScript, also as a string.
    JSAtom key;
    JSValue tag;
    // The name in JSON, the last one before it, and the JSON of the default. The last two may be empty.
    Bytes name, former_name, default_json;
    // A comma, the name in quotes, and a colon. `name` lies within it.
    Bytes label;
    // An object with the fields up to this one. It also keeps their shape for the machine's own objects.
    JSValue model;
    // The position of the next mutable member, or else the number of members.
    uint32_t next_mutable;
} Member;

// A type.
struct Plan {
    Kind kind;
    uint8_t depth;
    // Of an integer: whether it is a BigInt, and the greatest magnitudes above and below zero.
    bool is_big;
    uint64_t above_max, below_max;
    // Whether a value can be changed in place, and whether an immutable one may have a count of references.
    bool is_mutable, has_references;
    uint32_t first_mutable;
    // A decimal, for its prototype, or a record with all fields.
    JSValue model;
    uint32_t count;
    Member members[];
};

typedef struct {
    const uint8_t *at, *end;
    // Whether defaults and former names apply, and maps keep their order.
    bool is_row;
} Input;

// The output of the current call, or the text that it is decoding.
typedef struct {
    uint8_t *start, *at, *end;
} Buffer;

// Objects for `new_like` and `property_count`, and the names of their properties.
typedef struct {
    JSValue object, bare_case, full_case, date, map;
    JSAtom tag, value, text, microseconds, plan, has_deleted;
} Models;

typedef enum { UNESCAPED, AS_JSON, AS_KEY } Escaping;

// plan.c
extern Models models;
void prepare_plans(void);
JSValue new_plan(JSContext *, JSValue, int, JSValue *arguments);
const Plan *plan_of(JSValue owner);
const Member *member_by_tag(const Plan *plan, JSValue tag);

// text.c
extern Buffer buffer;
void grow_buffer(size_t length);
void reset_buffer(void);
bool put_text(JSValue text, Escaping escaping);
JSValue read_text(Input *input, Escaping escaping);
void put_base64(Bytes bytes);
JSValue read_base64(Bytes text);

// scalars.c
bool integer_of(const Plan *plan, JSValue value, Integer *integer);
JSValue new_integer(const Plan *plan, Integer integer);
bool float_of(JSValue value, double *number);
void put_digits(uint64_t number, int width);
bool parse_date(Bytes text, int64_t *days);
bool put_date(int64_t days);
bool parse_timestamp(Bytes text, int64_t *time_us);
void put_timestamp(int64_t time_us);
bool timestamp_of(JSValue value, int64_t *time_us);
JSValue new_timestamp(int64_t time_us);
bool decimal_of(const Plan *plan, JSValue value, Bytes *text);
JSValue new_decimal(const Plan *plan, Bytes text);
int hex_value(uint8_t digit);
bool parse_uuid(Bytes text, uint8_t bytes[16]);

// floats.c
bool rounded_float_of(const Plan *plan, JSValue value, double *number);
JSValue read_float(const Plan *plan, Input *input);
bool put_float(const Plan *plan, JSValue value);

// maps.c
extern bool is_writing_row;
JSValue read_map(const Plan *plan, Input *input);
bool put_map(const Plan *plan, JSValue map);

// read.c, write.c and keys.c
JSValue read_integer(const Plan *plan, Input *input, bool is_quoted);
bool put_integer(const Plan *plan, JSValue value, bool is_quoted);
JSValue read_value(const Plan *plan, Input *input);
JSValue decline(JSValue *values, uint32_t count);
JSValue new_array(JSValue *values, uint32_t count);
bool put_value(const Plan *plan, JSValue value);
int gather_fields(const Plan *plan, JSValue record, JSValue *values);
const Member *case_of(const Plan *plan, JSValue object, JSValue *value);
JSValue read_key(const Plan *plan, Input *input);
bool skip_key(const Plan *plan, Input *input);
bool put_key(const Plan *plan, JSValue value);

// Makes room for more bytes, and returns their place.
static inline uint8_t *reserve(size_t length) {
    if ((size_t)(buffer.end - buffer.at) < length) grow_buffer(length);
    return buffer.at;
}

static inline void put_byte(uint8_t byte) {
    reserve(1);
    *buffer.at++ = byte;
}

static inline void put_bytes(const void *bytes, size_t length) {
    if (length > 0) buffer.at = (uint8_t *)memcpy(reserve(length), bytes, length) + length;
}

static inline bool put_word(const char *word) {
    put_bytes(word, strlen(word));
    return true;
}

static inline Bytes buffered(void) { return (Bytes){buffer.start, buffer.at - buffer.start}; }

static inline bool is_digit(uint8_t byte) { return byte >= '0' && byte <= '9'; }

static inline bool is_word(Bytes text, const char *word) {
    return strlen(word) == text.len && memcmp(word, text.ptr, text.len) == 0;
}

static inline bool is_none(JSValue value) { return JS_IsUndefined(value) || JS_IsNull(value); }

// Borrows a string that has one byte for each character.
static inline bool narrow_of(JSValue value, Bytes *bytes) {
    Characters characters;
    if (!characters_of(js, value, &characters) || characters.is_wide) return false;
    *bytes = (Bytes){(uint8_t *)characters.start, characters.length};
    return true;
}

// Whether the `Word` at an offset differs between two runs of bytes.
#define DIFFERS(Word, one, other, at)                                                                        \
    ({                                                                                                       \
        Word first_, second_;                                                                                \
        memcpy(&first_, (const uint8_t *)(one) + (at), sizeof first_);                                       \
        memcpy(&second_, (const uint8_t *)(other) + (at), sizeof second_);                                   \
        first_ != second_;                                                                                   \
    })

// The last word of a run may overlap the one before it.
static inline bool are_same_bytes(const void *one, const void *other, size_t length) {
    if (length >= 8) {
        for (size_t at = 0; at < length - 8; at += 8) {
            if (DIFFERS(uint64_t, one, other, at)) return false;
        }
        return !DIFFERS(uint64_t, one, other, length - 8);
    }
    if (length >= 4) return !DIFFERS(uint32_t, one, other, 0) && !DIFFERS(uint32_t, one, other, length - 4);
    if (length >= 2) return !DIFFERS(uint16_t, one, other, 0) && !DIFFERS(uint16_t, one, other, length - 2);
    return length == 0 || !DIFFERS(uint8_t, one, other, 0);
}

// Skips a byte if it comes next.
static inline bool skip(Input *input, uint8_t byte) {
    if (input->at == input->end || *input->at != byte) return false;
    input->at++;
    return true;
}

// The same for several.
static inline bool skip_bytes(Input *input, const void *bytes, size_t length) {
    if ((size_t)(input->end - input->at) < length || !are_same_bytes(input->at, bytes, length)) return false;
    input->at += length;
    return true;
}
