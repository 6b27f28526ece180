// Converts between the values of JavaScript and those of the contract.

#include <stdlib.h>
#include <string.h>

#include "engine.h"
#include "internals.h"

static const uint8_t REPLACEMENT[] = {0xef, 0xbf, 0xbd};
static const uint8_t BYTE_ORDER_MARK[] = {0xef, 0xbb, 0xbf};

bool is_bytes(JSValue value) { return JS_GetTypedArrayType(value) == JS_TYPED_ARRAY_UINT8; }

// Borrows the bytes of a Uint8Array, until JavaScript runs again. A detached array is empty.
Bytes bytes_of(JSValue array) {
    Bytes bytes;
    bytes.ptr = JS_GetUint8Array(js, &bytes.len, array);
    if (!bytes.ptr) JS_FreeValue(js, JS_GetException(js));
    return bytes;
}

// Copies bytes for the bindings, which free a list unless it is empty.
Bytes copy_of(Bytes bytes) {
    if (bytes.len == 0) return (Bytes){0};
    uint8_t *copy = malloc(bytes.len);
    if (!copy) abort();
    return (Bytes){memcpy(copy, bytes.ptr, bytes.len), bytes.len};
}

// QuickJS encodes a lone surrogate like a character, which is not valid UTF-8.
static void replace_surrogates(Bytes bytes) {
    for (size_t at = 0; at + 2 < bytes.len; at++) {
        uint8_t *lead = memchr(bytes.ptr + at, 0xed, bytes.len - at);
        if (!lead) return;
        if (lead[1] >= 0xa0) memcpy(lead, REPLACEMENT, sizeof REPLACEMENT);
        at = lead - bytes.ptr;
    }
}

// Returns a copy of a value's text.
Bytes utf8_of(JSValue text) {
    size_t length;
    const char *borrowed = JS_ToCStringLen(js, &length, text);
    if (!borrowed) abort();
    Bytes bytes = copy_of((Bytes){(uint8_t *)borrowed, length});
    JS_FreeCString(js, borrowed);
    replace_surrogates(bytes);
    return bytes;
}

// Copies bytes into a Uint8Array.
JSValue new_bytes(Bytes bytes) {
    JSValue array = JS_NewUint8ArrayCopy(js, bytes.ptr, bytes.len);
    if (JS_IsException(array)) abort();
    return array;
}

// Moves bytes of the host into a Uint8Array.
JSValue take_bytes(Bytes bytes) {
    JSValue array = new_bytes(bytes);
    if (bytes.len > 0) free(bytes.ptr);
    return array;
}

// Moves bytes of the host into a string, with one character for each.
JSValue take_binary(Bytes bytes) {
    JSValue binary = new_binary(js, bytes.ptr, bytes.len);
    if (bytes.len > 0) free(bytes.ptr);
    return binary;
}

// Moves text of the host into a string.
JSValue take_text(stored_string_t text) {
    JSValue string = JS_NewStringLen(js, (const char *)text.ptr, text.len);
    if (JS_IsException(string)) abort();
    stored_string_free(&text);
    return string;
}

Record CONTEXT = {.names = {"index", "offset", "time", "revision"}};
Record VIEW = {.names = {"index", "time", "revision"}};
Record VARIANT = {.names = {"tag", "val"}};
Record LEASE_END = {.names = {"lease", "keys"}};
Record UPGRADE = {.names = {"previous", "argument"}};
Record PAIR = {.names = {"key", "value"}};
Record OUTCOME = {.names = {"id", "status", "code", "body"}};
Record RESPONSE = {.names = {"headers", "isCut"}};

void prepare_records(void) {
    Record *records[] = {&CONTEXT, &VIEW, &VARIANT, &LEASE_END, &UPGRADE, &PAIR, &OUTCOME, &RESPONSE};
    for (size_t at = 0; at < COUNT(records); at++) {
        Record *record = records[at];
        record->model = JS_NewObject(js);
        for (size_t field = 0; field < COUNT(record->names) && record->names[field]; field++) {
            JS_SetPropertyStr(js, record->model, record->names[field], JS_NULL);
        }
    }
    // This array is never freed, so that QuickJS keeps its shapes instead of creating them for each one.
    new_bytes((Bytes){(uint8_t *)"", 1});
}

// Moves values into a new object.
JSValue new_record(const Record *record, JSValue *values) { return new_like(js, record->model, values); }

// Returns an object with functions. It creates them now, and not in each instance at their first use.
JSValue new_namespace(const JSCFunctionListEntry *functions, int count) {
    JSValue object = JS_NewObject(js);
    if (JS_SetPropertyFunctionList(js, object, functions, count) < 0) abort();
    for (int at = 0; at < count; at++) JS_FreeValue(js, JS_GetPropertyStr(js, object, functions[at].name));
    return object;
}

// Moves an item to the end of an array that has `at` items.
void append(JSValue array, size_t at, JSValue item) {
    if (JS_DefinePropertyValueUint32(js, array, at, item, JS_PROP_C_W_E) < 0) abort();
}

// `encode(text)`, which is the method of `TextEncoder`.
JSValue encode(JSValue *arguments) {
    JSValue text = JS_IsUndefined(arguments[0]) ? JS_NewString(js, "") : JS_ToString(js, arguments[0]);
    size_t length;
    const char *borrowed = JS_IsException(text) ? NULL : JS_ToCStringLen(js, &length, text);
    JS_FreeValue(js, text);
    if (!borrowed) return JS_EXCEPTION;
    JSValue array = JS_NewUint8ArrayCopy(js, (const uint8_t *)borrowed, length);
    JS_FreeCString(js, borrowed);
    if (!JS_IsException(array)) replace_surrogates(bytes_of(array));
    return array;
}

// Returns the length of the UTF-8 sequence at `start`, or of its longest valid start, or else 1.
static size_t sequence_at(const uint8_t *start, const uint8_t *end, bool *is_valid) {
    uint8_t lead = *start;
    size_t needed = lead < 0x80   ? 1
                    : lead < 0xc2 ? 0
                    : lead < 0xe0 ? 2
                    : lead < 0xf0 ? 3
                    : lead < 0xf5 ? 4
                                  : 0;
    // These exclude overlong forms, surrogates and code points above U+10FFFF.
    uint8_t low = lead == 0xe0 ? 0xa0 : lead == 0xf0 ? 0x90 : 0x80;
    uint8_t high = lead == 0xed ? 0x9f : lead == 0xf4 ? 0x8f : 0xbf;
    size_t length = 1;
    for (; length < needed && start + length < end && start[length] >= low && start[length] <= high;
         length++) {
        low = 0x80;
        high = 0xbf;
    }
    *is_valid = length == needed;
    return length;
}

static bool is_utf8(const uint8_t *at, const uint8_t *end) {
    bool is_valid = true;
    while (is_valid && at < end) {
        uint64_t word = 0x80;
        if (end - at >= (long)sizeof word) memcpy(&word, at, sizeof word);
        at += word & 0x8080808080808080 ? sequence_at(at, end, &is_valid) : sizeof word;
    }
    return is_valid;
}

// `decode(bytes, isFatal, ignoresMark)`, by the Encoding Standard.
JSValue decode(JSValue *arguments) {
    Bytes bytes = bytes_of(arguments[0]);
    const uint8_t *at = bytes.ptr, *end = at + bytes.len;
    bool has_mark = bytes.len >= 3 && at[0] == BYTE_ORDER_MARK[0] && memcmp(at, BYTE_ORDER_MARK, 3) == 0;
    if (has_mark && !JS_ToBool(js, arguments[2])) at += 3;
    if (is_utf8(at, end)) return JS_NewStringLen(js, (const char *)at, end - at);
    if (JS_ToBool(js, arguments[1])) return JS_ThrowTypeError(js, "the bytes are not valid UTF-8");

    uint8_t *repaired = js_calloc(js, bytes.len, sizeof REPLACEMENT);
    if (!repaired) return JS_EXCEPTION;
    size_t written = 0;
    while (at < end) {
        bool is_valid;
        size_t read = sequence_at(at, end, &is_valid), length = is_valid ? read : sizeof REPLACEMENT;
        memcpy(repaired + written, is_valid ? at : REPLACEMENT, length);
        written += length;
        at += read;
    }
    JSValue text = JS_NewStringLen(js, (const char *)repaired, written);
    js_free(js, repaired);
    return text;
}
