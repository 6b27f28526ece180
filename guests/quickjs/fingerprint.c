// Hashes the variables and objects that a function can change with its arguments. A part of `internals.c`.
//
// Values count by their bits, and objects by their addresses, so only two hashes of one call are comparable.
// The functions and instances of the library are left out: their caches never change an answer.

static struct {
    JSContext *context;
    JSValue files, runs;
    // The library's folder is the beginning of this name.
    const char *library_file;
    size_t folder_length;
    // The objects and variables that were found. Each has its mark set, as during a garbage collection.
    JSGCObjectHeader **found;
    size_t count, capacity;
    uint64_t hash;
} walk;

static void mix(const void *start, size_t length) {
    for (size_t at = 0; at < length; at += sizeof(uint64_t)) {
        uint64_t word = 0;
        if (length - at >= sizeof word) memcpy(&word, (const char *)start + at, sizeof word);
        else memcpy(&word, (const char *)start + at, length - at);
        walk.hash = (walk.hash ^ word) * 0x9e3779b97f4a7c15;
        walk.hash ^= walk.hash >> 32;
    }
}

// Returns the name of a function's source file, which the caller frees, or NULL if the build has added it.
static const char *file_of(JSFunctionBytecode *code) {
    int line = code->line_num, number = find_source(walk.context, walk.runs, &line);
    if (number < 0) return NULL;
    JSValue file = JS_GetPropertyUint32(walk.context, walk.files, number);
    const char *name = JS_ToCString(walk.context, file);
    if (!name) abort();
    JS_FreeValue(walk.context, file);
    return name;
}

typedef enum { OF_AUTHOR, OF_LIBRARY, OF_ENGINE } Owner;

static Owner owner_of_function(JSValue value) {
    JSFunctionBytecode *code = JS_GetFunctionBytecode(value);
    if (!code) return JS_GetClassID(value) == JS_CLASS_C_FUNCTION ? OF_ENGINE : OF_AUTHOR;
    const char *file = file_of(code);
    // A polyfill may keep the state of the author's objects.
    if (!file) return OF_AUTHOR;
    bool is_of_library = strncmp(file, walk.library_file, walk.folder_length) == 0;
    JS_FreeCString(walk.context, file);
    return is_of_library ? OF_LIBRARY : OF_AUTHOR;
}

static Owner owner_of_prototype(JSObject *prototype) {
    if (!prototype) return OF_ENGINE;
    JSProperty *property;
    JSShapeProperty *name = find_own_property(&property, prototype, JS_ATOM_constructor);
    return name && !(name->flags & JS_PROP_TMASK) ? owner_of_function(property->u.value) : OF_AUTHOR;
}

static void note_found(JSRuntime *runtime, JSGCObjectHeader *object) {
    bool is_wanted =
        JS_GC_TYPE(object) == JS_GC_OBJ_TYPE_JS_OBJECT || JS_GC_TYPE(object) == JS_GC_OBJ_TYPE_VAR_REF;
    if (!is_wanted || JS_GC_MARK(object)) return;
    if (walk.count == walk.capacity) {
        walk.capacity = 2 * walk.capacity + 32;
        walk.found = realloc(walk.found, walk.capacity * sizeof *walk.found);
        if (!walk.found) abort();
    }
    JS_GC_MARK(object) = 1;
    walk.found[walk.count++] = object;
}

static void mix_value(JSValue value) {
    mix(&value, sizeof value);
    // A string can grow in place.
    if (JS_VALUE_GET_TAG(value) == JS_TAG_STRING) mix(&(uint32_t){JS_VALUE_GET_STRING(value)->len}, 4);
    if (JS_IsObject(value)) note_found(NULL, &JS_VALUE_GET_OBJ(value)->header);
}

static void mix_properties(JSObject *object, int required_flags) {
    for (int at = 0; at < object->shape->prop_count; at++) {
        JSShapeProperty *name = &get_shape_prop(object->shape)[at];
        JSProperty *property = &object->prop[at];
        if (name->atom == JS_ATOM_NULL || (name->flags & required_flags) != required_flags) continue;
        mix(&name->atom, sizeof name->atom);
        switch (name->flags & JS_PROP_TMASK) {
        case JS_PROP_NORMAL:
            mix_value(property->u.value);
            break;
        case JS_PROP_VARREF:
            mix_value(*property->u.var_ref->pvalue);
            break;
        case JS_PROP_GETSET:
            if (property->u.getset.getter) mix_value(JS_MKPTR(JS_TAG_OBJECT, property->u.getset.getter));
            if (property->u.getset.setter) mix_value(JS_MKPTR(JS_TAG_OBJECT, property->u.getset.setter));
        }
    }
}

static void mix_object(JSObject *object, bool is_argument) {
    JSValue value = JS_MKPTR(JS_TAG_OBJECT, object);
    if (owner_of_function(value) != OF_AUTHOR) return;
    JSFunctionBytecode *code = JS_GetFunctionBytecode(value);
    Owner class_owner = owner_of_prototype(object->shape->proto);
    if (class_owner == OF_LIBRARY && !is_argument) return;
    if (class_owner == OF_AUTHOR) note_found(NULL, &object->shape->proto->header);
    // The built-in globals are not enumerable.
    mix_properties(object, object == JS_VALUE_GET_OBJ(walk.context->global_obj) ? JS_PROP_ENUMERABLE : 0);
    if (code) {
        for (int at = 0; at < code->closure_var_count; at++) mix_value(*object->u.func.var_refs[at]->pvalue);
    } else if (object->class_id == JS_CLASS_ARRAY && object->fast_array) {
        for (uint32_t at = 0; at < object->u.array.count; at++) mix_value(object->u.array.u.values[at]);
    } else if (object->class_id >= JS_CLASS_MAP && object->class_id <= JS_CLASS_WEAKSET) {
        struct list_head *link;
        list_for_each(link, &object->u.map_state->records) {
            JSMapRecord *record = list_entry(link, JSMapRecord, link);
            if (record->empty) continue;
            mix_value(record->key);
            mix_value(record->value);
        }
    } else if (object->class_id == JS_CLASS_ARRAY_BUFFER) {
        mix(object->u.array_buffer->data, object->u.array_buffer->byte_length);
    } else if (object->class_id == JS_CLASS_DATE) {
        mix_value(object->u.object_data);
    } else if (walk.context->rt->class_array[object->class_id].gc_mark) {
        walk.context->rt->class_array[object->class_id].gc_mark(walk.context->rt, value, note_found);
    }
}

JSValue fingerprint_of(JSContext *context, JSValue files, JSValue runs, int count, JSValue *values) {
    walk = (typeof(walk)){context, files, runs};
    JSStackFrame *caller = context->rt->current_stack_frame->prev_frame;
    JSFunctionBytecode *code = caller && JS_IsArray(runs) ? JS_GetFunctionBytecode(caller->cur_func) : NULL;
    walk.library_file = code ? file_of(code) : NULL;
    const char *slash = walk.library_file ? strrchr(walk.library_file, '/') : NULL;
    if (slash) {
        walk.folder_length = slash + 1 - walk.library_file;
        for (int at = 0; at < count; at++) mix_value(values[at]);
        mix_value(context->global_obj);
    }
    size_t argument_count = walk.count;
    for (size_t at = 0; at < walk.count; at++) {
        JSGCObjectHeader *object = walk.found[at];
        if (JS_GC_TYPE(object) == JS_GC_OBJ_TYPE_VAR_REF) mix_value(*((JSVarRef *)object)->pvalue);
        else mix_object((JSObject *)object, at < argument_count);
    }
    for (size_t at = 0; at < walk.count; at++) JS_GC_MARK(walk.found[at]) = 0;
    free(walk.found);
    JS_FreeCString(context, walk.library_file);
    return slash ? js_float64(walk.hash >> 11) : JS_UNDEFINED;
}
