// The host's interfaces as modules of JavaScript, and the module `statehouse:engine` for the code that a
// build adds to a machine.

#include <stdlib.h>
#include <string.h>
#include <wasi/api.h>

#include "engine.h"

#define INTERFACE(name) "statehouse:machine/" name "@0.1.0"

// The generated bindings are those of the stored world, which lacks this interface.
__attribute__((import_module(INTERFACE("snapshot-stream")), import_name("write"))) void
snapshot_stream_write(uint8_t *chunk, size_t length);
__attribute__((import_module(INTERFACE("snapshot-stream")), import_name("read"))) void
snapshot_stream_read(uint32_t limit, Bytes *chunk);

static const char ENGINE[] = "statehouse:engine";
static const char *const LEASE_FAILURES[] = {"unknown-lease", "too-many"};
static const char *const MESSAGE_FAILURES[] = {"outbox-full", "too-large", "too-far", "bad-name"};
static const char *const STATUSES[] = {"answered",         "refused", "failed",
                                       "unknown-receiver", "denied",  "unknown"};

// The number of lines that the current call has logged.
int logged_lines;

// The converted arguments, as the bindings take them.
#define LIST(at) ((Bytes[]){bytes_of(arguments[at])})
#define OPTION(at) (JS_IsUndefined(arguments[at]) ? NULL : LIST(at))
#define STRING(at) ((stored_string_t[]){string_of(arguments[at])})
#define NUMBER(at) number_of(arguments[at])

static stored_string_t string_of(JSValue array) {
    Bytes bytes = bytes_of(array);
    return (stored_string_t){bytes.ptr, bytes.len};
}

static uint64_t number_of(JSValue value) {
    uint64_t number;
    if (JS_ToBigUint64(js, &number, value) < 0) abort();
    return number;
}

// Throws a failure as the bindings of componentize-js do: an error whose `payload` is its name.
static JSValue fail(const char *name) {
    JSValue error = JS_NewPlainError(js, "%s", name);
    JS_SetPropertyStr(js, error, "payload", JS_NewString(js, name));
    return JS_Throw(js, error);
}

static JSValue get(JSValue *arguments) {
    Bytes value;
    return statehouse_machine_store_get(LIST(0), &value) ? take_bytes(value) : JS_UNDEFINED;
}

static JSValue get_many(JSValue *arguments) {
    int64_t count;
    if (JS_GetLength(js, arguments[0], &count) < 0) return JS_EXCEPTION;
    stored_list_list_u8_t keys = {js_calloc(js, count + 1, sizeof(Bytes)), count};
    if (!keys.ptr) return JS_EXCEPTION;
    for (size_t at = 0; at < keys.len; at++) {
        JSValue key = JS_GetPropertyUint32(js, arguments[0], at);
        keys.ptr[at] = bytes_of(key);
        JS_FreeValue(js, key);
    }
    stored_list_option_list_u8_t values;
    statehouse_machine_store_get_many(&keys, &values);
    js_free(js, keys.ptr);
    JSValue array = JS_NewArray(js);
    for (size_t at = 0; at < values.len; at++) {
        append(array, at, values.ptr[at].is_some ? take_bytes(values.ptr[at].val) : JS_UNDEFINED);
    }
    if (values.len > 0) free(values.ptr);
    return array;
}

static JSValue set(JSValue *arguments) {
    statehouse_machine_store_set(LIST(0), LIST(1));
    return JS_UNDEFINED;
}

static JSValue delete_key(JSValue *arguments) {
    statehouse_machine_store_delete(LIST(0));
    return JS_UNDEFINED;
}

static JSValue delete_span(JSValue *arguments) {
    statehouse_machine_store_delete_span(LIST(0), OPTION(1));
    return JS_UNDEFINED;
}

static JSValue scan(JSValue *arguments) {
    uint32_t limit = NUMBER(2);
    statehouse_machine_store_list_pair_t pairs;
    statehouse_machine_store_scan(LIST(0), OPTION(1), limit, JS_ToBool(js, arguments[3]), &pairs);
    JSValue array = JS_NewArray(js);
    for (size_t at = 0; at < pairs.len; at++) {
        JSValue values[] = {take_bytes(pairs.ptr[at].key), take_bytes(pairs.ptr[at].value)};
        append(array, at, new_record(&PAIR, values));
    }
    if (pairs.len > 0) free(pairs.ptr);
    return array;
}

static JSValue emit(JSValue *arguments) {
    statehouse_machine_events_emit(NUMBER(0), LIST(1), LIST(2));
    return JS_UNDEFINED;
}

static JSValue grant(JSValue *arguments) {
    uint64_t lease;
    uint8_t failure;
    bool is_ok = statehouse_machine_leases_grant(NUMBER(0), &lease, &failure);
    return is_ok ? JS_NewBigUint64(js, lease) : fail(LEASE_FAILURES[failure]);
}

static JSValue revoke(JSValue *arguments) {
    uint8_t failure;
    return statehouse_machine_leases_revoke(NUMBER(0), &failure) ? JS_UNDEFINED
                                                                 : fail(LEASE_FAILURES[failure]);
}

static JSValue attach(JSValue *arguments) {
    uint8_t failure;
    bool is_ok = statehouse_machine_leases_attach(NUMBER(0), LIST(1), &failure);
    return is_ok ? JS_UNDEFINED : fail(LEASE_FAILURES[failure]);
}

static JSValue detach(JSValue *arguments) {
    statehouse_machine_leases_detach(LIST(0));
    return JS_UNDEFINED;
}

static JSValue remaining(JSValue *arguments) {
    uint64_t remaining_ms;
    uint8_t failure;
    bool is_ok = statehouse_machine_leases_remaining(NUMBER(0), &remaining_ms, &failure);
    return is_ok ? JS_NewBigUint64(js, remaining_ms) : fail(LEASE_FAILURES[failure]);
}

static JSValue write_line(JSValue *arguments) {
    statehouse_machine_log_write(NUMBER(0), STRING(1));
    logged_lines++;
    return JS_UNDEFINED;
}

static JSValue user(JSValue *) {
    stored_string_t name;
    return statehouse_machine_identity_user(&name) ? take_text(name) : JS_UNDEFINED;
}

static JSValue roles(JSValue *) {
    stored_list_string_t names;
    statehouse_machine_profile_roles(&names);
    JSValue array = JS_NewArray(js);
    for (size_t at = 0; at < names.len; at++) append(array, at, take_text(names.ptr[at]));
    if (names.len > 0) free(names.ptr);
    return array;
}

static JSValue claims(JSValue *) {
    stored_string_t json;
    statehouse_machine_profile_claims(&json);
    return take_text(json);
}

static JSValue grant_access(JSValue *arguments) {
    statehouse_machine_access_grant_access(LIST(0));
    return JS_UNDEFINED;
}

static JSValue current_verdict(JSValue *) {
    Bytes verdict;
    return statehouse_machine_access_current_verdict(&verdict) ? take_bytes(verdict) : JS_UNDEFINED;
}

static JSValue seal_cursor(JSValue *arguments) {
    stored_string_t cursor;
    statehouse_machine_cursors_seal_cursor(LIST(0), LIST(1), &cursor);
    return take_text(cursor);
}

static JSValue open_cursor(JSValue *arguments) {
    Bytes position;
    bool is_open = statehouse_machine_cursors_open_cursor(LIST(0), STRING(1), &position);
    return is_open ? take_bytes(position) : JS_UNDEFINED;
}

static JSValue schedule(JSValue *arguments) {
    uint64_t id;
    uint8_t failure;
    bool is_ok = statehouse_machine_messages_schedule(LIST(0), NUMBER(1), NUMBER(2), &id, &failure);
    return is_ok ? JS_NewBigUint64(js, id) : fail(MESSAGE_FAILURES[failure]);
}

static JSValue cancel(JSValue *arguments) {
    return JS_NewBool(js, statehouse_machine_messages_cancel(NUMBER(0)));
}

static JSValue send(JSValue *arguments) {
    uint64_t id;
    uint8_t failure;
    bool is_ok = statehouse_machine_messages_send(STRING(0), LIST(1), OPTION(2), &id, &failure);
    return is_ok ? JS_NewBigUint64(js, id) : fail(MESSAGE_FAILURES[failure]);
}

static JSValue post(JSValue *arguments) {
    uint64_t id;
    uint8_t failure;
    bool is_ok = statehouse_machine_messages_post(STRING(0), LIST(1), OPTION(2), &id, &failure);
    return is_ok ? JS_NewBigUint64(js, id) : fail(MESSAGE_FAILURES[failure]);
}

static JSValue current_timer(JSValue *) {
    uint64_t id;
    return statehouse_machine_messages_current_timer(&id) ? JS_NewBigUint64(js, id) : JS_UNDEFINED;
}

static JSValue current_sender(JSValue *) {
    stored_string_t name;
    return statehouse_machine_messages_current_sender(&name) ? take_text(name) : JS_UNDEFINED;
}

static JSValue current_outcome(JSValue *) {
    statehouse_machine_messages_outcome_t outcome;
    if (!statehouse_machine_messages_current_outcome(&outcome)) return JS_UNDEFINED;
    JSValue values[] = {JS_NewBigUint64(js, outcome.id), JS_NewString(js, STATUSES[outcome.status]),
                        JS_NewUint32(js, outcome.code), take_bytes(outcome.body)};
    return new_record(&OUTCOME, values);
}

// Borrows the texts of an array. The list's `ptr` is NULL after an exception.
static stored_list_string_t strings_of(JSValue array) {
    int64_t count;
    if (JS_GetLength(js, array, &count) < 0) return (stored_list_string_t){};
    stored_list_string_t list = {js_calloc(js, count + 1, sizeof *list.ptr), count};
    for (size_t at = 0; list.ptr && at < list.len; at++) {
        JSValue text = JS_GetPropertyUint32(js, array, at);
        list.ptr[at] = string_of(text);
        JS_FreeValue(js, text);
    }
    return list;
}

// The converted request is an array of its fields, in which each name is followed by its value.
static JSValue start_request(JSValue *arguments) {
    JSValue fields[6], result = JS_EXCEPTION;
    for (size_t at = 0; at < COUNT(fields); at++) fields[at] = JS_GetPropertyUint32(js, arguments[1], at);
    stored_list_string_t lists[] = {strings_of(fields[1]), strings_of(fields[2]), strings_of(fields[3])};
    if (lists[0].ptr && lists[1].ptr && lists[2].ptr) {
        statehouse_machine_requests_request_t request = {
            .method = string_of(fields[0]),
            .path = lists[0],
            .query = {(void *)lists[1].ptr, lists[1].len / 2},
            .headers = {(void *)lists[2].ptr, lists[2].len / 2},
            .body = bytes_of(fields[4]),
            .deadline_ms = number_of(fields[5]),
        };
        uint64_t id;
        uint8_t failure;
        bool is_ok = statehouse_machine_requests_start(STRING(0), &request, LIST(2), &id, &failure);
        result = is_ok ? JS_NewBigUint64(js, id) : fail(MESSAGE_FAILURES[failure]);
    }
    for (size_t at = 0; at < COUNT(lists); at++) js_free(js, lists[at].ptr);
    for (size_t at = 0; at < COUNT(fields); at++) JS_FreeValue(js, fields[at]);
    return result;
}

static JSValue current_response(JSValue *) {
    statehouse_machine_requests_response_t response;
    if (!statehouse_machine_requests_current_response(&response)) return JS_UNDEFINED;
    JSValue headers = JS_NewArray(js);
    for (size_t at = 0; at < response.headers.len; at++) {
        JSValue pair = JS_NewArray(js);
        append(pair, 0, take_text(response.headers.ptr[at].f0));
        append(pair, 1, take_text(response.headers.ptr[at].f1));
        append(headers, at, pair);
    }
    if (response.headers.len > 0) free(response.headers.ptr);
    return new_record(&RESPONSE, (JSValue[]){headers, JS_NewBool(js, response.is_cut)});
}

static JSValue write_chunk(JSValue *arguments) {
    Bytes chunk = bytes_of(arguments[0]);
    snapshot_stream_write(chunk.ptr, chunk.len);
    return JS_UNDEFINED;
}

static JSValue read_chunk(JSValue *arguments) {
    Bytes chunk;
    snapshot_stream_read(NUMBER(0), &chunk);
    return take_bytes(chunk);
}

static JSValue fill_randomly(JSValue *arguments) {
    Bytes bytes = bytes_of(arguments[0]);
    if (__wasi_random_get(bytes.ptr, bytes.len) != 0) abort();
    return JS_UNDEFINED;
}

static JSValue count_logged_lines(JSValue *) { return JS_NewInt32(js, logged_lines); }

// The functions of one module are consecutive.
static const NativeFunction FUNCTIONS[] = {
    {INTERFACE("store"), "get", get, {BYTES}},
    {INTERFACE("store"), "getMany", get_many, {BYTES_LIST}},
    {INTERFACE("store"), "set", set, {BYTES, BYTES}},
    {INTERFACE("store"), "delete", delete_key, {BYTES}},
    {INTERFACE("store"), "deleteSpan", delete_span, {BYTES, OPTIONAL_BYTES}},
    {INTERFACE("store"), "scan", scan, {BYTES, OPTIONAL_BYTES, LIMIT, ANY}},
    {INTERFACE("events"), "emit", emit, {KIND, BYTES, BYTES}},
    {INTERFACE("leases"), "grant", grant, {U64}},
    {INTERFACE("leases"), "revoke", revoke, {U64}},
    {INTERFACE("leases"), "attach", attach, {U64, BYTES}},
    {INTERFACE("leases"), "detach", detach, {BYTES}},
    {INTERFACE("leases"), "remaining", remaining, {U64}},
    {INTERFACE("log"), "write", write_line, {LEVEL, LINE}},
    {INTERFACE("identity"), "user", user, {}},
    {INTERFACE("profile"), "roles", roles, {}},
    {INTERFACE("profile"), "claims", claims, {}},
    {INTERFACE("access"), "grantAccess", grant_access, {BYTES}},
    {INTERFACE("access"), "currentVerdict", current_verdict, {}},
    {INTERFACE("cursors"), "sealCursor", seal_cursor, {BYTES, BYTES}},
    {INTERFACE("cursors"), "openCursor", open_cursor, {BYTES, TEXT}},
    {INTERFACE("messages"), "schedule", schedule, {BYTES, U64, U64}},
    {INTERFACE("messages"), "cancel", cancel, {U64}},
    {INTERFACE("messages"), "send", send, {TEXT, BYTES, OPTIONAL_BYTES}},
    {INTERFACE("messages"), "post", post, {TEXT, BYTES, OPTIONAL_BYTES}},
    {INTERFACE("messages"), "currentTimer", current_timer, {}},
    {INTERFACE("messages"), "currentSender", current_sender, {}},
    {INTERFACE("messages"), "currentOutcome", current_outcome, {}},
    {INTERFACE("requests"), "start", start_request, {TEXT, REQUEST, BYTES}},
    {INTERFACE("requests"), "currentResponse", current_response, {}},
    {INTERFACE("snapshot-stream"), "write", write_chunk, {BYTES}},
    {INTERFACE("snapshot-stream"), "read", read_chunk, {U32}},
    {ENGINE, "encode", encode, {ANY}},
    {ENGINE, "decode", decode, {BUFFER, ANY, ANY}},
    {ENGINE, "fillRandomly", fill_randomly, {BYTES}},
    {ENGINE, "loggedLines", count_logged_lines, {}},
    {ENGINE, "runJobs", run_jobs, {}},
    {ENGINE, "setHooks", set_hooks, {ANY}},
};

static const char *const CONVERTERS[] = {
    [BYTES] = "bytes",   [OPTIONAL_BYTES] = "optionalBytes",
    [BUFFER] = "buffer", [BYTES_LIST] = "bytesList",
    [TEXT] = "text",     [LINE] = "line",
    [U32] = "u32",       [U64] = "u64",
    [LIMIT] = "limit",   [KIND] = "kind",
    [LEVEL] = "level",   [REQUEST] = "request",
};

// The string "put".
static JSValue put;

// Converts an argument. Only the usual values are handled here, because a call into JavaScript takes longer.
static JSValue convert(Parameter parameter, JSValue value) {
    bool takes_bytes = parameter == BYTES || parameter == OPTIONAL_BYTES || parameter == BUFFER;
    if (parameter == ANY || (takes_bytes && is_bytes(value))) return JS_DupValue(js, value);
    if (parameter == KIND && JS_IsStrictEqual(js, value, put)) {
        return JS_NewBigUint64(js, STATEHOUSE_MACHINE_EVENTS_KIND_PUT);
    }
    return call_hook(CONVERTERS[parameter], 1, &value);
}

static int parameter_count(const NativeFunction *function) {
    size_t count = 0;
    while (count < COUNT(function->parameters) && function->parameters[count] != END) count++;
    return count;
}

// QuickJS pads `given` with `undefined`, up to the function's length.
static JSValue call_native(JSContext *, JSValue, int, JSValue *given, int number) {
    const NativeFunction *function = &FUNCTIONS[number];
    if (!is_initialized && function->module != ENGINE) {
        JSValue names[] = {JS_NewString(js, function->module), JS_NewString(js, function->name)};
        return call_hook("refuseAtImport", COUNT(names), names);
    }
    JSValue arguments[COUNT(function->parameters)];
    int count = parameter_count(function), converted = 0;
    for (; converted < count; converted++) {
        arguments[converted] = convert(function->parameters[converted], given[converted]);
        if (JS_IsException(arguments[converted])) break;
    }
    JSValue result = converted == count ? function->run(arguments) : JS_EXCEPTION;
    while (converted > 0) JS_FreeValue(js, arguments[--converted]);
    return result;
}

// The module of each function.
static JSModuleDef *modules[COUNT(FUNCTIONS)];

static int fill_module(JSContext *, JSModuleDef *module) {
    for (size_t at = 0; at < COUNT(FUNCTIONS); at++) {
        if (modules[at] != module) continue;
        const NativeFunction *function = &FUNCTIONS[at];
        JSValue value = JS_NewCFunctionMagic(js, call_native, function->name, parameter_count(function),
                                             JS_CFUNC_generic_magic, at);
        if (JS_SetModuleExport(js, module, function->name, value) < 0) return -1;
    }
    return 0;
}

void add_modules(void) {
    put = JS_NewAtomString(js, "put");
    for (size_t at = 0; at < COUNT(FUNCTIONS); at++) {
        bool is_first = at == 0 || strcmp(FUNCTIONS[at].module, FUNCTIONS[at - 1].module) != 0;
        modules[at] = is_first ? JS_NewCModule(js, FUNCTIONS[at].module, fill_module) : modules[at - 1];
        if (!modules[at] || JS_AddModuleExport(js, modules[at], FUNCTIONS[at].name) < 0) abort();
    }
}
