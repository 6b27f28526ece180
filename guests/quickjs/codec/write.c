// Writes canonical JSON.

#include "codec.h"

// Writes a separator, a name in quotes, and a colon.
static inline void put_label(uint8_t separator, Bytes name) {
    uint8_t *to = reserve(name.len + 4);
    to[0] = separator;
    to[1] = '"';
    if (name.len > 0) memcpy(to + 2, name.ptr, name.len);
    buffer.at = (uint8_t *)memcpy(to + 2 + name.len, "\":", 2) + 2;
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
static bool put_unquoted(const Plan *plan, JSValue value) {
    Bytes text;
    int64_t time;
    const Member *member;
    switch (plan->kind) {
    case STRING:
        return put_text(value, AS_JSON);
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
static bool put_array(const Plan *plan, JSValue value) {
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

// The properties of a plain object, and how many of them were found.
typedef struct {
    JSValue object;
    int count, found;
} Properties;

// Borrows a property, or returns `undefined`. Properties are usually in the order of the search.
static inline JSValue find(Properties *properties, JSAtom key) {
    JSValue value;
    for (int tried = 0; tried < properties->count; tried++) {
        int at = (properties->found + tried) % properties->count;
        if (property_at(properties->object, at, &value) != key) continue;
        properties->found++;
        return value;
    }
    return JS_UNDEFINED;
}

static bool put_record(const Plan *plan, JSValue record) {
    Properties properties = {record, property_count(record, models.object), 0};
    uint8_t separator = '{';
    for (const Member *field = plan->members; field < plan->members + plan->count; field++) {
        JSValue value = find(&properties, field->key);
        if (field->plan->kind == OPTION && is_none(value)) continue;
        put_label(separator, field->name);
        separator = ',';
        if (!put_value(field->plan, value)) return false;
    }
    return properties.found == properties.count && (separator == '{' ? put_word("{}") : put_word("}"));
}

// Writes a variant or a result.
static bool put_case(const Plan *plan, JSValue object) {
    Properties properties = {object, property_count(object, models.object), 0};
    const Member *member = member_by_tag(plan, find(&properties, models.tag));
    JSValue value = find(&properties, models.value);
    if (!member || properties.found != properties.count) return false;
    if (member->plan->kind == NONE && plan->kind != RESULT) {
        put_byte('"');
        put_bytes(member->name.ptr, member->name.len);
        return is_none(value) && put_word("\"");
    }
    put_label('{', member->name);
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
