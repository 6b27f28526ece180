// Lists the running functions with their lines in the sources. A part of `internals.c`.
//
// It runs at moments that differ between replicas, so it must not call JavaScript.

static int number_at(JSContext *context, JSValue runs, uint32_t run, uint32_t member) {
    JSValue members = JS_GetPropertyUint32(context, runs, run);
    int32_t number;
    if (JS_ToInt32Free(context, &number, JS_GetPropertyUint32(context, members, member)) < 0) abort();
    JS_FreeValue(context, members);
    return number;
}

// Converts a line of the bundle to a line of a source. Returns that file's number, or -1.
static int find_source(JSContext *context, JSValue runs, int *line) {
    uint32_t low = 0, high;
    if (js_get_length32(context, &high, runs) < 0) abort();
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (number_at(context, runs, middle, 0) <= *line) low = middle + 1;
        else high = middle;
    }
    if (low == 0) return -1;
    *line += number_at(context, runs, low - 1, 2) - number_at(context, runs, low - 1, 0);
    return number_at(context, runs, low - 1, 1);
}

size_t write_stack(JSContext *context, JSValue files, JSValue runs, char *text, size_t room) {
    size_t length = 0;
    for (JSStackFrame *frame = context->rt->current_stack_frame; frame; frame = frame->prev_frame) {
        JSFunctionBytecode *code = JS_GetFunctionBytecode(frame->cur_func);
        if (!code) continue;
        // A loop without calls does not store its position, so it gets the first line of its function.
        int column, line = code->line_num;
        if (frame->cur_pc && frame->cur_pc > code->byte_code_buf)
            line = find_line_num(context, code, frame->cur_pc - code->byte_code_buf - 1, &column);
        int number = find_source(context, runs, &line);
        if (number < 0) continue;
        JSValue file = JS_GetPropertyUint32(context, files, number);
        const char *name = JS_ToCString(context, file);
        if (!name) abort();
        size_t added = snprintf(text + length, room - length, "\n    at %s:%d", name, line);
        JS_FreeCString(context, name);
        JS_FreeValue(context, file);
        if (added >= room - length) break;
        length += added;
    }
    return length;
}
