// Reads canonical JSON.

#include "codec.h"

// Frees the parts of a value that is declined.
JSValue decline(JSValue *values, uint32_t count) {
    while (count > 0) JS_FreeValue(js, values[--count]);
    return DECLINED;
}

// Moves values into an array.
JSValue new_array(JSValue *values, uint32_t count) {
    JSValue array = JS_NewArrayFrom(js, count, values);
    if (JS_IsException(array)) abort();
    return array;
}

// Skips a name in quotes if it comes next.
static inline bool skip_name(Input *input, Bytes name) {
    Input rest = *input;
    if (!skip(&rest, '"') || !skip_bytes(&rest, name.ptr, name.len) || !skip(&rest, '"')) return false;
    input->at = rest.at;
    return true;
}

// If the integer `is_quoted`, the input is after the opening quote.
JSValue read_integer(const Plan *plan, Input *input, bool is_quoted) {
    Integer integer = {0, skip(input, '-')};
    const uint8_t *start = input->at, *at = start;
    // Up to 19 digits cannot overflow.
    const uint8_t *safe_end = input->end - at > 19 ? at + 19 : input->end;
    for (; at < safe_end && is_digit(*at); at++) integer.magnitude = integer.magnitude * 10 + (*at - '0');
    for (; at == safe_end && at < input->end && is_digit(*at); at++, safe_end++) {
        if (integer.magnitude > (UINT64_MAX - (*at - '0')) / 10) return DECLINED;
        integer.magnitude = integer.magnitude * 10 + (*at - '0');
    }
    if (at == start || (*start == '0' && (at > start + 1 || integer.is_negative))) return DECLINED;
    input->at = at;
    return is_quoted && !skip(input, '"') ? DECLINED : new_integer(plan, integer);
}

// Reads a value whose JSON is a string without escapes.
__attribute__((noinline)) static JSValue read_formatted(const Plan *plan, Input *input) {
    const uint8_t *quote = skip(input, '"') ? memchr(input->at, '"', input->end - input->at) : NULL;
    if (!quote) return DECLINED;
    Bytes text = {(uint8_t *)input->at, quote - input->at};
    input->at = quote + 1;
    int64_t time;
    if (plan->kind == BASE64) return read_base64(text);
    if (plan->kind == DECIMAL) return new_decimal(plan, text);
    if (plan->kind == TIMESTAMP) return parse_timestamp(text, &time) ? new_timestamp(time) : DECLINED;
    bool is_valid = plan->kind == DATE ? parse_date(text, &time) : parse_uuid(text, (uint8_t[16]){0});
    return is_valid ? new_binary(js, text.ptr, text.len) : DECLINED;
}

// Reads a list or a tuple. The first items wait on the stack, so that a short array is allocated once.
__attribute__((noinline)) static JSValue read_array(const Plan *plan, Input *input) {
    JSValue first[FIELDS_MAX];
    uint32_t count = 0;
    bool is_tuple = plan->kind == TUPLE;
    if (!skip(input, '[')) return DECLINED;
    if (!is_tuple && skip(input, ']')) return new_array(NULL, 0);
    for (; count < (is_tuple ? plan->count : FIELDS_MAX) && (count == 0 || skip(input, ',')); count++) {
        first[count] = read_value(plan->members[is_tuple ? count : 0].plan, input);
        if (JS_IsNull(first[count])) return decline(first, count);
    }
    JSValue array = new_array(first, count);
    for (; !is_tuple && skip(input, ','); count++) {
        JSValue item = read_value(plan->members[0].plan, input);
        if (JS_IsNull(item)) return decline(&array, 1);
        append(array, count, item);
    }
    return count >= plan->count && skip(input, ']') ? array : decline(&array, 1);
}

// Reads a field, or takes it for absent. If it only comes later, the record does not end, and is declined.
static JSValue read_field(const Member *field, Input *input, bool is_first) {
    const uint8_t *start = input->at;
    if (skip_bytes(input, field->label.ptr + is_first, field->label.len - is_first)) {
        return read_value(field->plan, input);
    }
    if (input->is_row && field->former_name.len > 0 && (is_first || skip(input, ','))) {
        if (skip_name(input, field->former_name))
            return skip(input, ':') ? read_value(field->plan, input) : DECLINED;
    }
    input->at = start;
    Bytes json = field->default_json;
    if (input->is_row && json.len > 0) {
        return read_value(field->plan, &(Input){json.ptr, json.ptr + json.len, true});
    }
    return field->plan->kind == OPTION ? JS_UNDEFINED : DECLINED;
}

// Its array would enlarge the frame of `read_value`, which most values only pass through.
__attribute__((noinline)) static JSValue read_record(const Plan *plan, Input *input) {
    JSValue values[FIELDS_MAX];
    if (!skip(input, '{')) return DECLINED;
    const uint8_t *start = input->at;
    // The number of fields before the first that is none.
    uint32_t leading = 0;
    for (uint32_t at = 0; at < plan->count; at++) {
        values[at] = read_field(&plan->members[at], input, input->at == start);
        if (JS_IsNull(values[at])) return decline(values, at);
        if (leading == at && !JS_IsUndefined(values[at])) leading++;
    }
    if (!skip(input, '}')) return decline(values, plan->count);
    JSValue record = new_like(js, leading == 0 ? models.object : plan->members[leading - 1].model, values);
    for (uint32_t at = leading; at < plan->count; at++) {
        if (!JS_IsUndefined(values[at])) add_field(js, record, plan->members[at].key, values[at]);
    }
    return record;
}

// Reads an enum, a variant or a result.
__attribute__((noinline)) static JSValue read_case(const Plan *plan, Input *input) {
    bool is_bare = plan->kind == ENUM || !skip(input, '{');
    const Member *member = plan->members, *end = member + plan->count;
    while (member < end && !skip_name(input, member->name)) member++;
    if (member == end || is_bare != (member->plan->kind == NONE && plan->kind != RESULT)) return DECLINED;
    JSValue parts[] = {JS_DupValue(js, member->tag), JS_UNDEFINED};
    if (plan->kind == ENUM) return parts[0];
    if (!is_bare) {
        parts[1] = skip(input, ':') ? read_value(member->plan, input) : DECLINED;
        if (JS_IsNull(parts[1]) || !skip(input, '}')) return decline(parts, 2);
    }
    return new_like(js, JS_IsUndefined(parts[1]) ? models.bare_case : models.full_case, parts);
}

JSValue read_value(const Plan *plan, Input *input) {
    switch (plan->kind) {
    case UNHANDLED:
        return DECLINED;
    case NONE:
        return skip_bytes(input, "null", 4) ? JS_UNDEFINED : DECLINED;
    case BOOL:
        return skip_bytes(input, "true", 4) ? JS_TRUE : skip_bytes(input, "false", 5) ? JS_FALSE : DECLINED;
    case INTEGER:
        return read_integer(plan, input, plan->is_big && skip(input, '"'));
    case FLOAT:
    case FLOAT32:
        return read_float(plan, input);
    case STRING:
        return skip(input, '"') ? read_text(input, AS_JSON) : DECLINED;
    case OPTION:
        return skip_bytes(input, "null", 4) ? JS_UNDEFINED : read_value(plan->members[0].plan, input);
    case LIST:
    case TUPLE:
        return read_array(plan, input);
    case MAP:
        return read_map(plan, input);
    case RECORD:
        return read_record(plan, input);
    case ENUM:
    case CASES:
    case RESULT:
        return read_case(plan, input);
    default:
        return read_formatted(plan, input);
    }
}
