// The codec's functions, as the library calls them. Bytes are strings with one character for each, which cost
// a tenth of a Uint8Array.

#include "codec.h"

// Up to this size, an answer is cheaper as a string.
#define SHORT_ANSWER_BYTES_MAX 64

// Projects keep their copies of the library, so a change of these functions needs a new name.
static const char GLOBAL_SYMBOL[] = "statehouse.codec.2";

// Borrows bytes in either form.
bool any_bytes_of(JSValue value, Bytes *bytes) {
    if (narrow_of(value, bytes)) return true;
    if (!is_bytes(value)) return false;
    *bytes = bytes_of(value);
    return true;
}

typedef enum { READ, READ_ROW, READ_KEY, WRITE, WRITE_ROW, WRITE_ANSWER, WRITE_KEY, WRITE_TEXT } Operation;

static const char *const OPERATIONS[] = {"read",     "readRow",     "readKey",  "write",
                                         "writeRow", "writeAnswer", "writeKey", "writeText"};

// Returns the value after the prefix.
static JSValue read_any(Operation operation, const Plan *plan, Bytes prefix, JSValue source) {
    Bytes bytes;
    if (!any_bytes_of(source, &bytes) || bytes.len == 0) return DECLINED;
    Input input = {bytes.ptr, bytes.ptr + bytes.len, operation == READ_ROW};
    if (!skip_bytes(&input, prefix.ptr, prefix.len)) return DECLINED;
    JSValue value = operation == READ_KEY ? read_key(plan, &input) : read_value(plan, &input);
    return input.at == input.end ? value : decline(&value, 1);
}

static bool is_short_ascii(Bytes bytes) {
    if (bytes.len > SHORT_ANSWER_BYTES_MAX) return false;
    while (bytes.len > 0 && bytes.ptr[bytes.len - 1] < 0x80) bytes.len--;
    return bytes.len == 0;
}

// Returns the prefix and the value's bytes.
static JSValue write_any(Operation operation, const Plan *plan, Bytes prefix, JSValue value) {
    put_bytes(prefix.ptr, prefix.len);
    is_writing_row = operation == WRITE_ROW;
    bool is_written = operation == WRITE_KEY    ? put_key(plan, value)
                      : operation == WRITE_TEXT ? put_text(value, UNESCAPED)
                                                : put_value(plan, value);
    if (!is_written) return DECLINED;
    // A string as an answer is text, and not bytes.
    if (operation == WRITE_ANSWER && !is_short_ascii(buffered())) return new_bytes(buffered());
    return new_binary(js, buffer.start, buffered().len);
}

// A result of `accelerate`. `bound` has its plan, its prefix and its general function.
static JSValue convert(JSContext *, JSValue, int count, JSValue *arguments, int operation, JSValue *bound) {
    Bytes prefix;
    JSValue result = DECLINED;
    if (narrow_of(bound[1], &prefix)) {
        result = operation < WRITE ? read_any(operation, plan_of(bound[0]), prefix, arguments[0])
                                   : write_any(operation, plan_of(bound[0]), prefix, arguments[0]);
        reset_buffer();
    }
    return JS_IsNull(result) ? JS_Call(js, bound[2], JS_UNDEFINED, count, arguments) : result;
}

// `accelerate(operation, plan, prefix, general)`: a function that converts its first argument, or else passes
// all arguments to `general`.
static JSValue accelerate(JSContext *, JSValue, int, JSValue *arguments) {
    Bytes name;
    for (size_t at = 0; at < COUNT(OPERATIONS) && narrow_of(arguments[0], &name); at++) {
        if (is_word(name, OPERATIONS[at])) return JS_NewCFunctionData(js, convert, 1, at, 3, arguments + 1);
    }
    return JS_ThrowTypeError(js, "unknown operation");
}

static JSValue to_array(JSContext *, JSValue, int, JSValue *arguments) {
    Bytes bytes;
    return narrow_of(arguments[0], &bytes) ? new_bytes(bytes) : JS_ThrowTypeError(js, "expected bytes");
}

// Defines the global object of the codec, and borrows it.
JSValue add_codec(void) {
    static const JSCFunctionListEntry FUNCTIONS[] = {
        JS_CFUNC_DEF("plan", 3, new_plan),
        JS_CFUNC_DEF("accelerate", 4, accelerate),
        JS_CFUNC_DEF("toArray", 1, to_array),
    };
    prepare_plans();
    reset_buffer();
    JSValue codec = new_namespace(FUNCTIONS, COUNT(FUNCTIONS));
    JSAtom name = JS_ValueToAtom(js, JS_NewSymbol(js, GLOBAL_SYMBOL, true));
    if (JS_DefinePropertyValue(js, JS_GetGlobalObject(js), name, codec, 0) < 0) abort();
    return codec;
}
