// The component's exports. The first query is that of the build: it evaluates the bundle.

#include <stdlib.h>
#include <string.h>

#include "engine.h"
#include "internals.h"

// Leaves room in the stack of 1 MiB for the functions that do not check its depth.
#define STACK_BYTES_MAX (896 << 10)
// An instance allocates at least this much before it first looks for cycles, which writes to the whole heap.
#define GARBAGE_BYTES_MIN (4 << 20)
// The host keeps the last line that begins so, and shows it only if the call runs out of fuel.
#define POSITION_MARK "statehouse: still running"
// QuickJS polls after every 10,000 jumps and calls. A call reports its position from this poll on.
#define POLLS_MIN 16

// The hooks for a bundle that fails before it sets its own, as it does if QuickJS cannot compile it.
// The bundler has checked all other syntax.
static const char FIRST_HOOKS[] =
    "({ trackRejection() {}, explain: (error) => `an import or a regular expression is invalid: ${error}` })";

// A function of the machine: `owner[name]`. `finish` takes any outcome that is not an answer already.
typedef struct {
    JSValue owner;
    JSAtom name;
    JSValue finish;
} Export;

// The result of `save` and `restore`, in the layout of the canonical ABI.
typedef struct {
    bool is_failure;
    Bytes reason;
} TransferResult;

JSContext *js;
bool is_initialized;

static JSRuntime *runtime;
static JSValue hooks;
static Export apply, query, save, restore;
// The tags of the variant `input`.
static JSValue tags[4];
// Whether a promise was rejected during the current call.
static bool has_rejections;
// The polls of the current call, and the origins of the bundle's lines.
static uint32_t polls;
static JSValue source_files, source_runs;
// Converts a command or a query. The library of typed machines asks for the cheaper strings.
static JSValue (*take_request)(Bytes) = take_bytes;

void __wasm_call_ctors(void);

// `setHooks(object)`: the functions that `call_hook` calls.
JSValue set_hooks(JSValue *arguments) {
    hooks = JS_DupValue(js, arguments[0]);
    return JS_UNDEFINED;
}

JSValue call_hook(const char *name, int count, JSValue *arguments) {
    JSValue hook = JS_GetPropertyStr(js, hooks, name);
    if (JS_IsException(hook)) return hook;
    JSValue result = JS_Call(js, hook, JS_UNDEFINED, count, arguments);
    JS_FreeValue(js, hook);
    return result;
}

static void track_rejection(JSContext *, JSValue promise, JSValue reason, bool is_handled, void *) {
    has_rejections = true;
    JSValue arguments[] = {promise, reason, JS_NewBool(js, is_handled)};
    // Without this record, the failure would go unnoticed.
    if (JS_IsException(call_hook("trackRejection", COUNT(arguments), arguments))) abort();
}

// Reports the position whenever a call's length has doubled: without fuel, it can no longer do that.
static int report_position(JSContext *, void *) {
    polls++;
    if (polls < POLLS_MIN || (polls & (polls - 1)) != 0) return 0;
    char text[1000] = POSITION_MARK;
    size_t length = strlen(POSITION_MARK);
    length += write_stack(js, source_files, source_runs, text + length, sizeof text - length);
    stored_string_t line = {(uint8_t *)text, length};
    statehouse_machine_log_write(STATEHOUSE_MACHINE_LOG_LEVEL_DEBUG, &line);
    return 0;
}

// Takes the pending exception, as a rejected promise.
static JSValue take_exception(void) {
    JSValue error = JS_GetException(js), promise = JS_NewSettledPromise(js, true, error);
    if (JS_IsException(promise)) abort();
    JS_FreeValue(js, error);
    return promise;
}

// `runJobs()`: runs jobs until there are none. One that throws counts as a rejection without a handler.
JSValue run_jobs(JSValue *) {
    JSContext *context;
    while (JS_IsJobPending(runtime)) {
        if (JS_ExecutePendingJob(runtime, &context) < 0) JS_FreeValue(js, take_exception());
    }
    return JS_UNDEFINED;
}

// Calls a function of the machine, and frees the arguments.
static JSValue call(const Export *export, int count, JSValue *arguments) {
    logged_lines = 0;
    polls = 0;
    has_rejections = false;
    JSValue outcome = JS_Invoke(js, export->owner, export->name, count, arguments);
    if (JS_IsException(outcome)) outcome = take_exception();
    while (count > 0) JS_FreeValue(js, arguments[--count]);
    bool is_answer = JS_IsString(outcome) || is_bytes(outcome);
    if (is_answer && !has_rejections && !JS_IsJobPending(runtime)) return outcome;
    JSValue finished = JS_Call(js, export->finish, JS_UNDEFINED, 1, &outcome);
    JS_FreeValue(js, outcome);
    return finished;
}

// Moves a value into a text for the host.
static stored_string_t into_text(JSValue value) {
    Bytes bytes = utf8_of(value);
    JS_FreeValue(js, value);
    return (stored_string_t){bytes.ptr, bytes.len};
}

// Calls `apply` or `query`. Returns whether it has answered.
static bool answer(const Export *export, JSValue position, JSValue input, Bytes *bytes, Refusal *refusal) {
    JSValue outcome = call(export, 2, (JSValue[]){position, input});
    if (!JS_IsException(outcome)) {
        *bytes = JS_IsString(outcome) ? utf8_of(outcome) : copy_of(bytes_of(outcome));
        JS_FreeValue(js, outcome);
        return true;
    }
    // `finish` throws a refusal. If it fails itself, the code is 0, which is a crash.
    JSValue error = JS_GetException(js), code = JS_GetPropertyStr(js, error, "code");
    if (JS_ToUint32(js, &refusal->code, code) < 0) abort();
    refusal->message = into_text(JS_GetPropertyStr(js, error, "message"));
    JS_FreeValue(js, code);
    JS_FreeValue(js, error);
    return false;
}

static JSValue take_payload(statehouse_machine_types_input_t *input) {
    switch (input->tag) {
    case STATEHOUSE_MACHINE_TYPES_INPUT_CREATED:
        return take_bytes(input->val.created);
    case STATEHOUSE_MACHINE_TYPES_INPUT_COMMAND:
        return take_request(input->val.command);
    case STATEHOUSE_MACHINE_TYPES_INPUT_LEASE_ENDED: {
        stored_list_list_u8_t keys = input->val.lease_ended.keys;
        JSValue array = JS_NewArray(js);
        for (size_t at = 0; at < keys.len; at++) append(array, at, take_bytes(keys.ptr[at]));
        if (keys.len > 0) free(keys.ptr);
        return new_record(&LEASE_END, (JSValue[]){JS_NewBigUint64(js, input->val.lease_ended.lease), array});
    }
    default: {
        statehouse_machine_types_upgrade_t upgrade = input->val.upgraded;
        return new_record(&UPGRADE, (JSValue[]){take_text(upgrade.previous), take_bytes(upgrade.argument)});
    }
    }
}

bool exports_statehouse_machine_behavior_apply(statehouse_machine_types_context_t *context,
                                               statehouse_machine_types_input_t *input, Bytes *bytes,
                                               Refusal *refusal) {
    JSValue position[] = {JS_NewBigUint64(js, context->index), JS_NewUint32(js, context->offset),
                          JS_NewBigUint64(js, context->time), JS_NewBigUint64(js, context->revision)};
    JSValue variant[] = {JS_DupValue(js, tags[input->tag]), take_payload(input)};
    return answer(&apply, new_record(&CONTEXT, position), new_record(&VARIANT, variant), bytes, refusal);
}

static Export find_export(JSValue exports, const char *interface, const char *name) {
    JSValue found = JS_GetPropertyStr(js, JS_GetPropertyStr(js, exports, interface), name);
    return (Export){JS_GetPropertyStr(js, found, "owner"), JS_NewAtom(js, name),
                    JS_GetPropertyStr(js, found, "finish")};
}

static void start_engine(void) {
    // The module does not export `_initialize`, which would run again in each instance.
    __wasm_call_ctors();
    runtime = JS_NewRuntime();
    JS_SetMaxStackSize(runtime, STACK_BYTES_MAX);
    JS_SetHostPromiseRejectionTracker(runtime, track_rejection, NULL);
    js = JS_NewContext(runtime);
    hooks = JS_Eval(js, FIRST_HOOKS, strlen(FIRST_HOOKS), "engine", JS_EVAL_TYPE_GLOBAL);
    const char *const names[] = {"created", "command", "lease-ended", "upgraded"};
    for (size_t at = 0; at < COUNT(tags); at++) tags[at] = JS_NewAtomString(js, names[at]);
    prepare_records();
    add_modules();
    add_tables(add_codec());
}

// Runs the top level of the bundle. Returns whether that succeeded.
static bool initialize(Bytes bundle, Refusal *refusal) {
    start_engine();
    char *source = realloc(bundle.ptr, bundle.len + 1);
    if (!source) abort();
    source[bundle.len] = 0;
    JSValue module =
        JS_Eval(js, source, bundle.len, "bundle.js", JS_EVAL_TYPE_MODULE | JS_EVAL_FLAG_COMPILE_ONLY);
    // Zeros take no room in the component.
    explicit_bzero(source, bundle.len);
    free(source);
    JSValue promise = JS_IsException(module) ? module : JS_EvalFunction(js, JS_DupValue(js, module));
    if (JS_IsException(promise)) promise = take_exception();
    if (JS_PromiseState(js, promise) != JS_PROMISE_FULFILLED) {
        JSValue error = JS_PromiseResult(js, promise);
        *refusal = (Refusal){1, into_text(call_hook("explain", 1, &error))};
        return false;
    }
    JSValue exports = JS_GetModuleNamespace(js, JS_VALUE_GET_PTR(module));
    apply = find_export(exports, "behavior", "apply");
    query = find_export(exports, "behavior", "query");
    save = find_export(exports, "snapshot", "save");
    restore = find_export(exports, "snapshot", "restore");
    if (JS_IsBool(JS_GetPropertyStr(js, apply.owner, "statehouse.takesStrings"))) take_request = take_binary;
    JSValue origins = call_hook("origins", 0, NULL);
    source_files = JS_GetPropertyStr(js, origins, "files");
    source_runs = JS_GetPropertyStr(js, origins, "runs");
    if (JS_IsArray(source_runs)) JS_SetInterruptHandler(runtime, report_position, NULL);

    JS_RunGC(runtime);
    JSMemoryUsage usage;
    JS_ComputeMemoryUsage(runtime, &usage);
    // A resident machine has one instance, which may replace the objects of its top level.
    if (JS_IsUndefined(save.owner)) freeze_heap(js);
    JS_SetGCThreshold(runtime, usage.malloc_size + usage.malloc_size / 2 + GARBAGE_BYTES_MIN);
    return is_initialized = true;
}

bool exports_statehouse_machine_behavior_query(statehouse_machine_types_view_t *view, Bytes *request,
                                               Bytes *bytes, Refusal *refusal) {
    *bytes = (Bytes){0};
    if (!is_initialized) return initialize(*request, refusal);
    JSValue position[] = {JS_NewBigUint64(js, view->index), JS_NewBigUint64(js, view->time),
                          JS_NewBigUint64(js, view->revision)};
    return answer(&query, new_record(&VIEW, position), take_request(*request), bytes, refusal);
}

// Calls `save` or `restore`. The result lasts until the next such call.
static TransferResult *transfer(const Export *export) {
    static TransferResult result;
    free(result.reason.ptr);
    JSValue outcome = call(export, 0, NULL);
    result = (TransferResult){.is_failure = JS_IsException(outcome)};
    if (result.is_failure) {
        outcome = JS_GetException(js);
        result.reason = utf8_of(outcome);
    }
    JS_FreeValue(js, outcome);
    return &result;
}

// The generated bindings are those of the stored world, which lacks these exports.
__attribute__((export_name("statehouse:machine/snapshot@0.1.0#save"))) TransferResult *export_save(void) {
    return transfer(&save);
}

__attribute__((export_name("statehouse:machine/snapshot@0.1.0#restore"))) TransferResult *
export_restore(void) {
    return transfer(&restore);
}
