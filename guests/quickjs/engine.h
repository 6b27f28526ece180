// The engine of machines in JavaScript: QuickJS, bound to the contract. See README.md.

#include "quickjs.h"
#include "stored.h"

#define COUNT(array) (sizeof(array) / sizeof *(array))

typedef stored_list_u8_t Bytes;
typedef statehouse_machine_types_refusal_t Refusal;

// The only context. It is created in the build, and each instance starts with a copy.
extern JSContext *js;

// The types of the parameters of native functions. Each but `ANY` has a hook that converts its values.
typedef enum {
    END,
    ANY,
    BYTES,
    OPTIONAL_BYTES,
    BYTES_LIST,
    BUFFER,
    TEXT,
    LINE,
    U32,
    U64,
    LIMIT,
    KIND,
    LEVEL,
    REQUEST,
} Parameter;

typedef struct {
    const char *module;
    const char *name;
    // Receives converted arguments: a Uint8Array for bytes and text, a BigInt for numbers and enums.
    JSValue (*run)(JSValue *arguments);
    Parameter parameters[4];
} NativeFunction;

// The fields of a record of the contract.
typedef struct {
    const char *names[4];
    JSValue model;
} Record;

// exports.c
extern bool is_initialized;
JSValue set_hooks(JSValue *arguments);
JSValue run_jobs(JSValue *arguments);
JSValue call_hook(const char *name, int count, JSValue *arguments);

// imports.c
extern int logged_lines;
void add_modules(void);

// codec/functions.c
JSValue add_codec(void);
bool any_bytes_of(JSValue value, Bytes *bytes);

// tables/store.c
void add_tables(JSValue codec);

// values.c
extern Record CONTEXT, VIEW, VARIANT, LEASE_END, UPGRADE, PAIR, OUTCOME, RESPONSE;
void prepare_records(void);
bool is_bytes(JSValue value);
Bytes bytes_of(JSValue array);
Bytes copy_of(Bytes bytes);
Bytes utf8_of(JSValue text);
JSValue new_bytes(Bytes bytes);
JSValue take_bytes(Bytes bytes);
JSValue take_binary(Bytes bytes);
JSValue take_text(stored_string_t text);
JSValue new_record(const Record *record, JSValue *values);
JSValue new_namespace(const JSCFunctionListEntry *functions, int count);
void append(JSValue array, size_t at, JSValue item);
JSValue encode(JSValue *arguments);
JSValue decode(JSValue *arguments);
