// Direct access to the values of QuickJS. Unlike its public functions, these never run a getter or a proxy,
// so a borrowed value stays valid.

#include "quickjs.h"

// The characters of a string: `uint16_t` if it is wide, or else `uint8_t`.
typedef struct {
    const void *start;
    uint32_t length;
    bool is_wide;
} Characters;

// An integer of up to 64 bits and its sign.
typedef struct {
    uint64_t magnitude;
    bool is_negative;
} Integer;

// Borrows the characters of a string. Returns false for any other value.
bool characters_of(JSContext *context, JSValue value, Characters *characters);
// Returns a string with one character for each byte.
JSValue new_binary(JSContext *context, const uint8_t *bytes, size_t length);
// Returns false unless the value is a BigInt from -2^63 to 2^64-1.
bool big_integer_of(JSValue value, Integer *integer);
// Borrows the items of an array. Returns false for any other value, and if it has holes or properties.
bool items_of(JSValue value, const JSValue **items, uint32_t *count);
// Returns the number of an object's properties, or -1 unless it has the class and the prototype of `model`.
int property_count(JSValue value, JSValue model);
// Borrows a property, and returns its name. Returns `JS_ATOM_NULL` for a getter or a deleted property.
JSAtom property_at(JSValue object, int at, JSValue *value);
// Borrows the values of an object's properties, or returns NULL unless it has the very shape of `model`.
const JSValue *values_like(JSValue value, JSValue model);
// Adds a reference to each value that counts them, and copies those to `retained`. Returns their number.
uint32_t retain_values(const JSValue *values, uint32_t count, JSValue *retained);
// Whether an object has more than one reference.
bool is_shared(JSValue object);
void release_values(JSContext *context, const JSValue *values, uint32_t count);
// Moves values into an object or a date with the properties of `model`, none of which was ever redefined.
JSValue new_like(JSContext *context, JSValue model, JSValue *values);
// Moves a value into a new property of a plain object.
void add_field(JSContext *context, JSValue object, JSAtom name, JSValue value);
// The milliseconds of a date, as a number.
JSValue *time_of(JSValue date);
// Writes a line for each running function that fits, and returns the length. `files` and `runs` are the
// `Origins` of `crash.js`.
size_t write_stack(JSContext *context, JSValue files, JSValue runs, char *text, size_t room);

// Returns an empty `Map`.
JSValue new_map(JSContext *context);
// Moves an entry into a map. Returns false if the map had its key.
bool add_entry(JSContext *context, JSValue map, JSValue key, JSValue value);
// Returns the number of a map's entries.
uint32_t entry_count(JSValue map);
// Borrows the entry after `*position`, which begins as NULL. There must be one.
void next_entry(JSValue map, void **position, JSValue *key, JSValue *value);
// Prepares the heap for short-lived instances, so that they write to few of its pages. Its objects are never
// freed from then on.
void freeze_heap(JSContext *context);
