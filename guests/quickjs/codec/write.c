// Writes canonical JSON.

#include "codec.h"

// Writes a separator, a name in quotes, and a colon.
static inline void put_label(uint8_t separator, const Member *member) {
    uint8_t *to = memcpy(reserve(member->label.len), member->label.ptr, member->label.len);
    *to = separator;
    buffer.at = to + member->label.len;
}

bool put_integer(const Plan *plan, JSValue value, bool is_quoted) {
    Integer integer;
    if (!integer_of(plan, value, &integer)) return false;
    if (is_quoted) put_byte('"');
    if (integer.is_negative) put_byte('-');
    put_digits(integer.magnitude, 1);
    if (is_quoted) put_byte('"');
    return true;
}

// Writes a value whose JSON is a string, without the quotes.
__attribute__((noinline)) static bool put_unquoted(const Plan *plan, JSValue value) {
    Bytes text;
    int64_t time;
    const Member *member;
    switch (plan->kind) {
    case BASE64:
        if (!is_bytes(value)) return false;
        put_base64(bytes_of(value));
        return true;
    case TIMESTAMP:
        if (!timestamp_of(value, &time)) return false;
        put_timestamp(time);
        return true;
    case DATE:
        if (!narrow_of(value, &text) || !parse_date(text, &time)) return false;
        break;
    case DECIMAL:
        if (!decimal_of(plan, value, &text)) return false;
        break;
    case UUID:
        if (!narrow_of(value, &text) || !parse_uuid(text, (uint8_t[16]){0})) return false;
        break;
    case ENUM:
        if (!(member = member_by_tag(plan, value))) return false;
        text = member->name;
        break;
    default:
        return false;
    }
    put_bytes(text.ptr, text.len);
    return true;
}

// Writes a list or a tuple.
__attribute__((noinline)) static bool put_array(const Plan *plan, JSValue value) {
    const JSValue *items;
    uint32_t count;
    bool is_tuple = plan->kind == TUPLE;
    if (!items_of(value, &items, &count) || (is_tuple && count != plan->count)) return false;
    for (uint32_t at = 0; at < count; at++) {
        put_byte(at == 0 ? '[' : ',');
        if (!put_value(plan->members[is_tuple ? at : 0].plan, items[at])) return false;
    }
    return count == 0 ? put_word("[]") : put_word("]");
}

// Borrows the fields of a plain object, with `undefined` for an absent one. Returns the number of its other
// properties, or -1 for any other value, and if it has a getter.
int gather_fields(const Plan *plan, JSValue record, JSValue *values) {
    int count = property_count(record, models.object), at = 0, others = 0;
    // Properties are usually in the order of the fields, some of which may be absent.
    for (uint32_t field = 0; field < plan->count; field++) {
        JSValue value;
        bool is_next = at < count && property_at(record, at, &value) == plan->members[field].key;
        values[field] = is_next ? value : JS_UNDEFINED;
        at += is_next;
    }
    for (; at < count; at++) {
        JSValue value;
        JSAtom key = property_at(record, at, &value);
        if (key == JS_ATOM_NULL) return -1;
        uint32_t field = 0;
        while (field < plan->count && plan->members[field].key != key) field++;
        if (field < plan->count) values[field] = value;
        else others++;
    }
    return count < 0 ? -1 : others;
}

__attribute__((noinline)) static bool put_record(const Plan *plan, JSValue record) {
    JSValue gathered[FIELDS_MAX];
    const JSValue *value = values_like(record, plan->model);
    if (!value && gather_fields(plan, record, gathered) != 0) return false;
    if (!value) value = gathered;
    uint8_t separator = '{';
    for (const Member *field = plan->members; field < plan->members + plan->count; field++, value++) {
        if (field->plan->kind == OPTION && is_none(*value)) continue;
        put_label(separator, field);
        separator = ',';
        if (!put_value(field->plan, *value)) return false;
    }
    return separator == '{' ? put_word("{}") : put_word("}");
}

// Returns the case of a variant or a result, and borrows its value. Returns NULL unless the object is plain.
const Member *case_of(const Plan *plan, JSValue object, JSValue *value) {
    JSValue tag = *value = JS_UNDEFINED, found;
    for (int at = property_count(object, models.object); at-- > 0;) {
        JSAtom key = property_at(object, at, &found);
        if (key != models.tag && key != models.value) return NULL;
        *(key == models.tag ? &tag : value) = found;
    }
    return member_by_tag(plan, tag);
}

// Writes a variant or a result.
__attribute__((noinline)) static bool put_case(const Plan *plan, JSValue object) {
    JSValue value;
    const Member *member = case_of(plan, object, &value);
    if (!member) return false;
    if (member->plan->kind == NONE && plan->kind != RESULT) {
        put_byte('"');
        put_bytes(member->name.ptr, member->name.len);
        return is_none(value) && put_word("\"");
    }
    put_label('{', member);
    return put_value(member->plan, value) && put_word("}");
}

bool put_value(const Plan *plan, JSValue value) {
    switch (plan->kind) {
    case NONE:
        return is_none(value) && put_word("null");
    case BOOL:
        return JS_IsBool(value) && (JS_VALUE_GET_BOOL(value) ? put_word("true") : put_word("false"));
    case INTEGER:
        return put_integer(plan, value, plan->is_big);
    case FLOAT:
    case FLOAT32:
        return put_float(plan, value);
    case STRING:
        return put_word("\"") && put_text(value, AS_JSON) && put_word("\"");
    case OPTION:
        return is_none(value) ? put_word("null") : put_value(plan->members[0].plan, value);
    case LIST:
    case TUPLE:
        return put_array(plan, value);
    case MAP:
        return put_map(plan, value);
    case RECORD:
        return put_record(plan, value);
    case CASES:
    case RESULT:
        return put_case(plan, value);
    default:
        return put_word("\"") && put_unquoted(plan, value) && put_word("\"");
    }
}
