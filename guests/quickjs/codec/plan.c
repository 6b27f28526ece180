// Turns the library's types into plans.

#include "codec.h"

// Bounds the recursion, well below the general codec's limit on nested JSON.
#define DEPTH_MAX 32

static const struct {
    const char *name;
    Kind kind;
} KINDS[] = {
    {"_", NONE},        {"bool", BOOL},     {"u8", INTEGER},    {"u16", INTEGER},
    {"u32", INTEGER},   {"u64", INTEGER},   {"s8", INTEGER},    {"s16", INTEGER},
    {"s32", INTEGER},   {"s64", INTEGER},   {"f64", FLOAT},     {"string", STRING},
    {"bytes", BASE64},  {"date", DATE},     {"uuid", UUID},     {"timestamp", TIMESTAMP},
    {"option", OPTION}, {"list", LIST},     {"tuple", TUPLE},   {"decimal", DECIMAL},
    {"record", RECORD}, {"variant", CASES}, {"result", RESULT}, {"enum", ENUM},
    {"f32", FLOAT32},   {"map", MAP},
};

Models models;
static JSClassID plan_class;

static void free_plan(JSRuntime *runtime, JSValue owner) {
    Plan *plan = JS_GetOpaque(owner, plan_class);
    for (Member *member = plan->members; member < plan->members + plan->count; member++) {
        JS_FreeValueRT(runtime, member->owner);
        JS_FreeValueRT(runtime, member->tag);
        JS_FreeValueRT(runtime, member->model);
        JS_FreeAtomRT(runtime, member->key);
        free(member->label.ptr);
        free(member->former_name.ptr);
        free(member->default_json.ptr);
    }
    JS_FreeValueRT(runtime, plan->model);
    free(plan);
}

static JSValue with_property(JSValue object, JSAtom name, int flags) {
    if (JS_DefinePropertyValue(js, object, name, JS_NULL, flags) < 0) abort();
    return object;
}

void prepare_plans(void) {
    JS_NewClassID(JS_GetRuntime(js), &plan_class);
    JS_NewClass(JS_GetRuntime(js), plan_class, &(JSClassDef){.class_name = "Plan", .finalizer = free_plan});
    models.tag = JS_NewAtom(js, "tag");
    models.value = JS_NewAtom(js, "value");
    models.text = JS_NewAtom(js, "text");
    models.plan = JS_NewAtom(js, "plan");
    models.has_deleted = JS_NewAtom(js, "hasDeleted");
    models.microseconds = JS_ValueToAtom(js, JS_NewSymbol(js, "statehouse.microseconds", true));
    models.object = JS_NewObject(js);
    models.bare_case = with_property(JS_NewObject(js), models.tag, JS_PROP_C_W_E);
    models.full_case = with_property(JS_NewObject(js), models.tag, JS_PROP_C_W_E);
    with_property(models.full_case, models.value, JS_PROP_C_W_E);
    models.date = JS_NewDate(js, 0);
    models.map = new_map(js);
}

const Plan *plan_of(JSValue owner) {
    static const Plan unhandled = {.kind = UNHANDLED, .is_mutable = true};
    const Plan *plan = JS_GetOpaque(owner, plan_class);
    return plan ? plan : &unhandled;
}

const Member *member_by_tag(const Plan *plan, JSValue tag) {
    if (!JS_IsString(tag)) return NULL;
    const Member *end = plan->members + plan->count;
    // A literal or a decoded tag is the very same string.
    for (const Member *member = plan->members; member < end; member++) {
        if (JS_VALUE_GET_PTR(member->tag) == JS_VALUE_GET_PTR(tag)) return member;
    }
    for (const Member *member = plan->members; member < end; member++) {
        if (JS_IsStrictEqual(js, member->tag, tag)) return member;
    }
    return NULL;
}

static Bytes new_label(Bytes name) {
    uint8_t *label = malloc(name.len + 4);
    if (!label) abort();
    memcpy(label, ",\"", 2);
    memcpy(label + 2, name.ptr, name.len);
    memcpy(label + 2 + name.len, "\":", 2);
    return (Bytes){label, name.len + 4};
}

// Adds the member `[key, name, plan, default, former name]`.
static bool add_member(Plan *plan, JSValue row) {
    const JSValue *parts;
    uint32_t count;
    Bytes name, default_json, former_name;
    if (!items_of(row, &parts, &count) || count != 5 || !JS_IsString(parts[0])) return false;
    if (!narrow_of(parts[1], &name) || !narrow_of(parts[3], &default_json)) return false;
    const Plan *inner = plan_of(parts[2]);
    if (!narrow_of(parts[4], &former_name) || inner->depth == DEPTH_MAX) return false;
    JSAtom key = JS_ValueToAtom(js, parts[0]);
    Bytes label = new_label(name);
    Member *member = &plan->members[plan->count++];
    *member = (Member){.plan = inner,
                       .owner = JS_DupValue(js, parts[2]),
                       .key = key,
                       .tag = JS_AtomToString(js, key),
                       .name = {label.ptr + 2, name.len},
                       .label = label,
                       .former_name = copy_of(former_name),
                       .default_json = copy_of(default_json),
                       .model = plan->kind == RECORD ? JS_NewObject(js) : JS_UNDEFINED};
    if (inner->depth >= plan->depth) plan->depth = inner->depth + 1;
    for (Member *each = plan->members; plan->kind == RECORD && each <= member; each++) {
        if (each < member && each->key == key) return false;
        with_property(member->model, each->key, JS_PROP_C_W_E);
    }
    return true;
}

static void set_kind(Plan *plan, Bytes text) {
    for (size_t at = 0; at < COUNT(KINDS); at++) {
        const char *name = KINDS[at].name;
        if (!is_word(text, name)) continue;
        plan->kind = KINDS[at].kind;
        if (plan->kind != INTEGER) return;
        int bits = atoi(name + 1);
        bool is_signed = name[0] == 's';
        plan->is_big = bits == 64;
        plan->above_max = UINT64_MAX >> (64 - bits + is_signed);
        plan->below_max = is_signed ? plan->above_max + 1 : 0;
    }
}

// Notes what a snapshot needs to know.
static void set_mutability(Plan *plan) {
    Kind kind = plan->kind;
    const Plan *inner = kind == OPTION ? plan->members[0].plan : NULL;
    bool is_container = kind >= LIST && kind != ENUM;
    plan->is_mutable = inner ? inner->is_mutable : is_container || kind == BASE64 || kind == TIMESTAMP;
    bool is_number = kind == FLOAT || kind == FLOAT32 || (kind == INTEGER && !plan->is_big);
    plan->has_references = inner ? inner->has_references : !is_number && kind != BOOL;
    plan->first_mutable = plan->count;
    for (uint32_t at = plan->count; at-- > 0;) {
        plan->members[at].next_mutable = plan->first_mutable;
        if (plan->members[at].plan->is_mutable) plan->first_mutable = at;
    }
}

// `plan(kind, members, prototype of decimals)`. Returns `undefined` for a type that is not handled.
JSValue new_plan(JSContext *, JSValue, int, JSValue *arguments) {
    Bytes kind;
    const JSValue *rows;
    uint32_t count;
    if (!narrow_of(arguments[0], &kind) || !items_of(arguments[1], &rows, &count)) return JS_UNDEFINED;
    if (count > UINT16_MAX || !JS_IsObject(arguments[2])) return JS_UNDEFINED;
    Plan *plan = calloc(1, sizeof(Plan) + count * sizeof(Member));
    JSValue owner = JS_NewObjectClass(js, plan_class);
    if (!plan || JS_IsException(owner)) abort();
    JS_SetOpaque(owner, plan);
    set_kind(plan, kind);
    plan->model = JS_UNDEFINED;
    if (plan->kind == DECIMAL) {
        plan->model = with_property(JS_NewObjectProto(js, arguments[2]), models.text, JS_PROP_ENUMERABLE);
    }
    bool is_handled = plan->kind != UNHANDLED;
    if (plan->kind == OPTION || plan->kind == LIST) is_handled = count == 1;
    if (plan->kind == MAP) is_handled = count == 2;
    if (plan->kind == RECORD || plan->kind == TUPLE) is_handled = count <= FIELDS_MAX;
    for (uint32_t at = 0; is_handled && at < count; at++) is_handled = add_member(plan, rows[at]);
    if (!is_handled) return JS_FreeValue(js, owner), JS_UNDEFINED;
    set_mutability(plan);
    if (plan->kind == RECORD)
        plan->model = JS_DupValue(js, count ? plan->members[count - 1].model : models.object);
    return owner;
}
