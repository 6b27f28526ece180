// Writes the keys of rows and the fields of indexes, and reads keys other than decimals and bytes.

#include "codec.h"

#define TOP_BIT (UINT64_C(1) << 63)

static bool put_big_endian(uint64_t bits) {
    bits = __builtin_bswap64(bits);
    put_bytes(&bits, sizeof bits);
    return true;
}

static bool put_delimited(Bytes bytes) {
    for (size_t at = 0; at < bytes.len; at++) {
        put_byte(bytes.ptr[at]);
        if (bytes.ptr[at] == 0) put_byte(0xff);
    }
    put_bytes("\0\1", 2);
    return true;
}

static bool put_ordered_float(double number) {
    uint64_t bits = isnan(number) ? UINT64_C(0x7ff8) << 48 : 0;
    if (number < 0 || number > 0) memcpy(&bits, &number, sizeof bits);
    return put_big_endian(number < 0 ? ~bits : bits ^ TOP_BIT);
}

static bool put_ordered_decimal(Bytes text) {
    const uint8_t *first = text.ptr, *end = first + text.len, *point = memchr(first, '.', text.len);
    uint8_t inversion = *first == '-' ? 0xff : 0;
    if (!point) point = end;
    // The sign and the point are below the digits.
    while (first < end && *first <= '0') first++;
    while (first < end && end[-1] <= '0') end--;
    put_byte(first == end ? 2 : inversion ? 1 : 3);
    if (first == end) return true;
    put_byte((128 + (point - first) + (first > point)) ^ inversion);
    for (; first < end; first++) {
        if (first != point) put_byte(*first ^ inversion);
    }
    put_byte(inversion);
    return true;
}

static bool put_tuple(const Plan *plan, JSValue value) {
    const JSValue *items;
    uint32_t count;
    if (!items_of(value, &items, &count) || count != plan->count) return false;
    for (uint32_t at = 0; at < count; at++) {
        if (!put_key(plan->members[at].plan, items[at])) return false;
    }
    return true;
}

// Writes the fields of an index, and ignores the record's other fields.
static bool put_fields(const Plan *plan, JSValue record) {
    int count = property_count(record, models.object);
    for (const Member *field = plan->members; field < plan->members + plan->count; field++) {
        JSValue value = JS_UNDEFINED;
        JSAtom key = JS_ATOM_NULL;
        for (int at = 0; at < count && key != field->key; at++) {
            if ((key = property_at(record, at, &value)) == JS_ATOM_NULL) return false;
        }
        if (!put_key(field->plan, key == field->key ? value : JS_UNDEFINED)) return false;
    }
    return count >= 0;
}

bool put_key(const Plan *plan, JSValue value) {
    Integer integer;
    Bytes text;
    int64_t time;
    double number;
    const Member *member;
    switch (plan->kind) {
    case STRING:
        return put_text(value, AS_KEY) && put_delimited((Bytes){0});
    case INTEGER:
        if (!integer_of(plan, value, &integer)) return false;
        if (integer.is_negative) return put_big_endian(TOP_BIT - integer.magnitude);
        return put_big_endian((plan->below_max > 0 ? TOP_BIT : 0) + integer.magnitude);
    case TUPLE:
        return put_tuple(plan, value);
    case RECORD:
        return put_fields(plan, value);
    case OPTION:
        put_byte(!is_none(value));
        return is_none(value) || put_key(plan->members[0].plan, value);
    case BOOL:
        put_byte(JS_VALUE_GET_BOOL(value));
        return JS_IsBool(value);
    case BASE64:
        return is_bytes(value) && put_delimited(bytes_of(value));
    case ENUM:
        return (member = member_by_tag(plan, value)) && put_delimited(member->name);
    case FLOAT:
    case FLOAT32:
        return rounded_float_of(plan, value, &number) && put_ordered_float(number);
    case TIMESTAMP:
        return timestamp_of(value, &time) && put_big_endian(time ^ TOP_BIT);
    case DATE:
        return narrow_of(value, &text) && parse_date(text, &time) && put_big_endian(time ^ TOP_BIT);
    case DECIMAL:
        return decimal_of(plan, value, &text) && put_ordered_decimal(text);
    case UUID:
        if (!narrow_of(value, &text) || !parse_uuid(text, reserve(16))) return false;
        buffer.at += 16;
        return true;
    default:
        return false;
    }
}

// Reads an integer, a timestamp or a date.
static JSValue read_word(const Plan *plan, Input *input) {
    uint64_t bits;
    if (input->end - input->at < 8) return DECLINED;
    memcpy(&bits, input->at, 8);
    input->at += 8;
    bits = __builtin_bswap64(bits);
    if (plan->kind == TIMESTAMP) return new_timestamp(bits ^ TOP_BIT);
    if (plan->kind == DATE) {
        buffer.at = buffer.start;
        return put_date(bits ^ TOP_BIT) ? new_binary(js, buffer.start, buffered().len) : DECLINED;
    }
    uint64_t zero = plan->below_max > 0 ? TOP_BIT : 0;
    return new_integer(plan, (Integer){bits < zero ? zero - bits : bits - zero, bits < zero});
}

static JSValue read_uuid(Input *input) {
    uint8_t text[36], *to = text;
    if (input->end - input->at < 16) return DECLINED;
    for (int at = 0; at < 16; at++, input->at++) {
        if (at >= 4 && at <= 10 && at % 2 == 0) *to++ = '-';
        *to++ = "0123456789abcdef"[*input->at >> 4];
        *to++ = "0123456789abcdef"[*input->at & 15];
    }
    return new_binary(js, text, sizeof text);
}

static JSValue read_enum(const Plan *plan, Input *input) {
    for (const Member *member = plan->members; member < plan->members + plan->count; member++) {
        Input rest = *input;
        if (!skip_bytes(&rest, member->name.ptr, member->name.len) || !skip_bytes(&rest, "\0\1", 2)) continue;
        *input = rest;
        return JS_DupValue(js, member->tag);
    }
    return DECLINED;
}

JSValue read_key(const Plan *plan, Input *input) {
    JSValue items[FIELDS_MAX];
    switch (plan->kind) {
    case STRING:
        return read_text(input, AS_KEY);
    case INTEGER:
    case TIMESTAMP:
    case DATE:
        return read_word(plan, input);
    case TUPLE:
        for (uint32_t at = 0; at < plan->count; at++) {
            items[at] = read_key(plan->members[at].plan, input);
            if (JS_IsNull(items[at])) return decline(items, at);
        }
        return new_array(items, plan->count);
    case BOOL:
        return skip(input, 1) ? JS_TRUE : skip(input, 0) ? JS_FALSE : DECLINED;
    case UUID:
        return read_uuid(input);
    case ENUM:
        return read_enum(plan, input);
    default:
        return DECLINED;
    }
}

static bool skip_count(Input *input, ptrdiff_t count) {
    if (input->end - input->at < count) return false;
    input->at += count;
    return true;
}

// Skips the next byte with this value, and all bytes before it.
static bool skip_through(Input *input, uint8_t last) {
    const uint8_t *found = memchr(input->at, last, input->end - input->at);
    return found && skip_count(input, found + 1 - input->at);
}

// Skips one field of an index.
bool skip_key(const Plan *plan, Input *input) {
    switch (plan->kind) {
    case STRING:
    case BASE64:
    case ENUM:
        while (skip_through(input, 0)) {
            if (skip(input, 1)) return true;
        }
        return false;
    case INTEGER:
    case FLOAT:
    case FLOAT32:
    case TIMESTAMP:
    case DATE:
        return skip_count(input, 8);
    case OPTION:
        return skip(input, 0) || (skip(input, 1) && skip_key(plan->members[0].plan, input));
    case DECIMAL:
        if (skip(input, 1)) return skip_count(input, 1) && skip_through(input, 0xff);
        return skip(input, 2) || (skip_count(input, 2) && skip_through(input, 0));
    case BOOL:
        return skip_count(input, 1);
    case UUID:
        return skip_count(input, 16);
    default:
        return false;
    }
}
