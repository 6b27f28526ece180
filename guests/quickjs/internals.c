// QuickJS itself, and the functions of `internals.h`, which need its private types.

#include "quickjs.c"

#include "internals.h"
#include "stack.c"

bool characters_of(JSContext *context, JSValue value, Characters *characters) {
    if (JS_VALUE_GET_TAG(value) == JS_TAG_STRING_ROPE) {
        // A rope with a second reference keeps its joined string.
        JSValue rope = js_dup(value);
        value = js_linearize_string_rope(context, rope);
        if (JS_IsException(value)) abort();
        JS_FreeValue(context, rope);
        JS_FreeValue(context, value);
    }
    if (JS_VALUE_GET_TAG(value) != JS_TAG_STRING) return false;
    JSString *string = JS_VALUE_GET_STRING(value);
    *characters = (Characters){strv(string), string->len, string->is_wide_char};
    return true;
}

JSValue new_binary(JSContext *context, const uint8_t *bytes, size_t length) {
    if (length == 0) return js_empty_string(context->rt);
    JSValue string = js_new_string8_len(context, (const char *)bytes, length);
    if (JS_IsException(string)) abort();
    return string;
}

bool big_integer_of(JSValue value, Integer *integer) {
    uint64_t bits;
    bool has_sign_bit = true;
    if (JS_VALUE_GET_TAG(value) == JS_TAG_SHORT_BIG_INT) {
        bits = (int64_t)JS_VALUE_GET_SHORT_BIG_INT(value);
    } else if (JS_VALUE_GET_TAG(value) == JS_TAG_BIG_INT) {
        _Static_assert(JS_LIMB_BITS == 32, "two limbs make 64 bits");
        JSBigInt *big = JS_VALUE_GET_PTR(value);
        has_sign_bit = big->len == 2;
        if (!has_sign_bit && (big->len != 3 || big->tab[2] != 0)) return false;
        bits = (uint64_t)big->tab[1] << 32 | big->tab[0];
    } else {
        return false;
    }
    bool is_negative = has_sign_bit && bits >> 63;
    *integer = (Integer){is_negative ? -bits : bits, is_negative};
    return true;
}

bool items_of(JSValue value, const JSValue **items, uint32_t *count) {
    if (!JS_IsObject(value)) return false;
    JSObject *array = JS_VALUE_GET_OBJ(value);
    if (array->class_id != JS_CLASS_ARRAY || !array->fast_array || array->shape->prop_count != 1) {
        return false;
    }
    *items = array->u.array.u.values;
    *count = array->u.array.count;
    JSValue length = array->prop[0].u.value;
    return JS_VALUE_GET_TAG(length) == JS_TAG_INT && (uint32_t)JS_VALUE_GET_INT(length) == *count;
}

int property_count(JSValue value, JSValue model) {
    if (!JS_IsObject(value)) return -1;
    JSObject *object = JS_VALUE_GET_OBJ(value), *other = JS_VALUE_GET_OBJ(model);
    bool is_alike = object->class_id == other->class_id && object->shape->proto == other->shape->proto;
    return is_alike ? object->shape->prop_count : -1;
}

JSAtom property_at(JSValue object, int at, JSValue *value) {
    JSShapeProperty *property = &get_shape_prop(JS_VALUE_GET_OBJ(object)->shape)[at];
    if (property->flags & JS_PROP_TMASK) return JS_ATOM_NULL;
    *value = JS_VALUE_GET_OBJ(object)->prop[at].u.value;
    return property->atom;
}

const JSValue *values_like(JSValue value, JSValue model) {
    _Static_assert(sizeof(JSProperty) == sizeof(JSValue), "properties are an array of values");
    if (!JS_IsObject(value)) return NULL;
    JSObject *object = JS_VALUE_GET_OBJ(value), *other = JS_VALUE_GET_OBJ(model);
    return object->shape == other->shape && object->class_id == other->class_id ? &object->prop->u.value
                                                                                : NULL;
}

uint32_t retain_values(const JSValue *values, uint32_t count, JSValue *retained) {
    JSValue *to = retained;
    for (const JSValue *end = values + count; values < end; values++) {
        if (JS_VALUE_HAS_REF_COUNT(*values)) *to++ = js_dup(*values);
    }
    return to - retained;
}

bool is_shared(JSValue object) { return JS_REF_COUNT(JS_VALUE_GET_PTR(object)) != 1; }

void release_values(JSContext *context, const JSValue *values, uint32_t count) {
    for (const JSValue *end = values + count; values < end; values++) JS_FreeValue(context, *values);
}

JSValue new_like(JSContext *context, JSValue model, JSValue *values) {
    JSObject *other = JS_VALUE_GET_OBJ(model);
    // Objects may share only such a shape.
    assert(other->shape->is_hashed);
    JSValue object = JS_NewObjectFromShape(context, js_dup_shape(other->shape), other->class_id, NULL);
    if (JS_IsException(object)) abort();
    JSProperty *properties = JS_VALUE_GET_OBJ(object)->prop;
    for (int at = other->shape->prop_count; at-- > 0;) properties[at].u.value = values[at];
    return object;
}

void add_field(JSContext *context, JSValue object, JSAtom name, JSValue value) {
    if (add_known_property(context, object, name, value)) return;
    if (JS_DefinePropertyValue(context, object, name, value, JS_PROP_C_W_E) < 0) abort();
}

JSValue *time_of(JSValue date) { return &JS_VALUE_GET_OBJ(date)->u.object_data; }

JSValue new_map(JSContext *context) {
    JSValue map = js_map_constructor(context, JS_UNDEFINED, 0, NULL, 0);
    if (JS_IsException(map)) abort();
    return map;
}

bool add_entry(JSContext *context, JSValue map, JSValue key, JSValue value) {
    uint32_t before = entry_count(map);
    JSValue result = js_map_set(context, map, 2, (JSValue[]){key, value}, 0);
    if (JS_IsException(result)) abort();
    JS_FreeValue(context, result);
    JS_FreeValue(context, key);
    JS_FreeValue(context, value);
    return entry_count(map) > before;
}

uint32_t entry_count(JSValue map) { return JS_VALUE_GET_OBJ(map)->u.map_state->record_count; }

void next_entry(JSValue map, void **position, JSValue *key, JSValue *value) {
    struct list_head *link = *position ? *position : &JS_VALUE_GET_OBJ(map)->u.map_state->records;
    JSMapRecord *record;
    // An iterator keeps a deleted entry in the list.
    do {
        link = link->next;
        record = list_entry(link, JSMapRecord, link);
    } while (record->empty);
    *position = link;
    *key = record->key;
    *value = record->value;
}

// Creates the built-in functions that each instance would otherwise create at their first use.
static void create_built_ins(JSContext *context) {
    struct list_head *link;
    list_for_each(link, &context->rt->gc_obj_list) {
        JSObject *object = (JSObject *)list_entry(link, JSGCObjectHeader, link);
        if (JS_GC_TYPE(object) != JS_GC_OBJ_TYPE_JS_OBJECT) continue;
        for (int at = 0; at < object->shape->prop_count; at++) {
            JSShapeProperty *name = &get_shape_prop(object->shape)[at];
            if ((name->flags & JS_PROP_TMASK) != JS_PROP_AUTOINIT) continue;
            if (js_autoinit_get_id(&object->prop[at]) != JS_AUTOINIT_ID_PROP) continue;
            if (JS_AutoInitProperty(context, object, name->atom, &object->prop[at], name) < 0) abort();
        }
    }
}

// Rare paths still count, so a frozen count drifts. It starts in the middle of the counts with that bit, and
// beyond them all paths count again, far from zero and from an overflow.
static void freeze_counts(JSRuntime *runtime) {
    const int frozen = JS_FROZEN + JS_FROZEN / 2;
    struct list_head *link;
    list_for_each(link, &runtime->gc_obj_list) {
        JSGCObjectHeader *object = list_entry(link, JSGCObjectHeader, link);
        // Such a shape belongs to one object, which changes it in place.
        if (JS_GC_TYPE(object) == JS_GC_OBJ_TYPE_SHAPE && !((JSShape *)object)->is_hashed) continue;
        JS_REF_COUNT(object) = frozen;
    }
    for (int at = 1; at < runtime->atom_size; at++) {
        if (!atom_is_free(runtime->atom_array[at])) JS_REF_COUNT(runtime->atom_array[at]) = frozen;
    }
}

// Fills the holes of the heap, so that the allocations of an instance lie together. Leaves it room, because
// growing a memory takes system calls.
static void close_holes(void) {
    const size_t nursery_bytes = 256 << 10;
    uint8_t *blocks = malloc(nursery_bytes + JS_ARENA_MAX_SMALL_SIZE);
    void *volatile room = malloc(512 << 10);
    if (!blocks) abort();
    for (size_t size = 64 << 10; size >= 8; size /= 2) {
        void *volatile block;
        do block = malloc(size);
        while (block && (uintptr_t)block < (uintptr_t)room);
        free(block);
    }
    free(room);
    nursery = blocks;
    nursery_end = blocks + nursery_bytes;
}

void freeze_heap(JSContext *context) {
    // A collection would reorder the list of objects.
    JS_SetGCThreshold(context->rt, -1);
    create_built_ins(context);
    free_spare_blocks(context->rt);
    freeze_counts(context->rt);
    close_holes();
}
