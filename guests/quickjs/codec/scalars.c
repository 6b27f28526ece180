// Numbers, timestamps, dates, decimals and UUIDs, for both JSON and keys.

#include "codec.h"

// The years 1 to 9999, in days since 1970.
#define DAY_MIN (-719162)
#define DAY_END 2932897
// The calendar counts from March 1 of the year 0, so that a leap day is the last of its year.
#define EPOCH_DAY 719468
#define DAYS_OF_400_YEARS 146097
#define SAFE_INTEGER_MAX 9007199254740991.0

static bool is_in_range(const Plan *plan, Integer integer) {
    return integer.magnitude <= (integer.is_negative ? plan->below_max : plan->above_max);
}

bool float_of(JSValue value, double *number) {
    if (!JS_IsNumber(value)) return false;
    *number = JS_VALUE_GET_TAG(value) == JS_TAG_INT ? JS_VALUE_GET_INT(value) : JS_VALUE_GET_FLOAT64(value);
    return true;
}

bool integer_of(const Plan *plan, JSValue value, Integer *integer) {
    if (JS_VALUE_GET_TAG(value) == JS_TAG_INT && JS_VALUE_GET_INT(value) >= 0) {
        *integer = (Integer){JS_VALUE_GET_INT(value), false};
        return integer->magnitude <= plan->above_max;
    }
    if (plan->is_big && big_integer_of(value, integer)) return is_in_range(plan, *integer);
    double number;
    if (!float_of(value, &number) || !(fabs(number) <= SAFE_INTEGER_MAX)) return false;
    *integer = (Integer){fabs(number), number < 0};
    return trunc(number) == number && is_in_range(plan, *integer);
}

JSValue new_integer(const Plan *plan, Integer integer) {
    if (!is_in_range(plan, integer)) return DECLINED;
    uint64_t bits = integer.is_negative ? -integer.magnitude : integer.magnitude;
    if (!plan->is_big) return JS_NewInt64(js, bits);
    JSValue value = integer.is_negative ? JS_NewBigInt64(js, bits) : JS_NewBigUint64(js, bits);
    if (JS_IsException(value)) abort();
    return value;
}

// Writes a number with at least `width` digits.
void put_digits(uint64_t number, int width) {
    int count = 1;
    for (uint64_t rest = number; rest >= 10; rest /= 10) count++;
    if (count < width) count = width;
    uint8_t *start = reserve(count);
    buffer.at = start + count;
    for (uint8_t *at = buffer.at; at > start; number /= 10) *--at = '0' + number % 10;
}

// Writes a number below 100 and the character after it, and returns their end.
static inline uint8_t *write_pair(uint8_t *to, uint32_t number, uint8_t next) {
    to[0] = '0' + number / 10;
    to[1] = '0' + number % 10;
    to[2] = next;
    return to + 3;
}

// Returns the number in `count` digits, or -1.
static int32_t digits_at(const uint8_t *at, int count) {
    int32_t number = 0;
    for (; count > 0; count--, at++) {
        if (!is_digit(*at)) return -1;
        number = number * 10 + *at - '0';
    }
    return number;
}

static int64_t floored(int64_t dividend, int64_t divisor) {
    return dividend / divisor - (dividend % divisor < 0);
}

bool parse_date(Bytes text, int64_t *days) {
    static const uint8_t LENGTHS[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    if (text.len != 10 || text.ptr[4] != '-' || text.ptr[7] != '-') return false;
    int year = digits_at(text.ptr, 4), month = digits_at(text.ptr + 5, 2), day = digits_at(text.ptr + 8, 2);
    bool has_leap_day = month == 2 && year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    if (year < 1 || month < 1 || month > 12) return false;
    if (day < 1 || day > LENGTHS[month - 1] + has_leap_day) return false;
    year -= month <= 2;
    int day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    *days = year * 365 + year / 4 - year / 100 + year / 400 + day_of_year - EPOCH_DAY;
    return true;
}

bool put_date(int64_t days) {
    if (days < DAY_MIN || days >= DAY_END) return false;
    int era = (days + EPOCH_DAY) / DAYS_OF_400_YEARS, day = (days + EPOCH_DAY) % DAYS_OF_400_YEARS;
    int year = (day - day / 1460 + day / 36524 - day / 146096) / 365;
    int day_of_year = day - (year * 365 + year / 4 - year / 100), month = (5 * day_of_year + 2) / 153;
    year += era * 400 + (month >= 10);
    uint8_t *to = write_pair(reserve(11), year / 100, 0) - 1;
    to = write_pair(write_pair(to, year % 100, '-'), (month + 2) % 12 + 1, '-');
    buffer.at = write_pair(to, day_of_year - (153 * month + 2) / 5 + 1, 0) - 1;
    return true;
}

// Reads `2027-01-31T10:00:00Z`, with 0, 3 or 6 fractional digits.
bool parse_timestamp(Bytes text, int64_t *time_us) {
    const uint8_t *at = text.ptr;
    int64_t days;
    if (text.len != 20 && ((text.len != 24 && text.len != 27) || at[19] != '.')) return false;
    if (at[10] != 'T' || at[13] != ':' || at[16] != ':' || at[text.len - 1] != 'Z') return false;
    uint32_t hour = digits_at(at + 11, 2), minute = digits_at(at + 14, 2), second = digits_at(at + 17, 2);
    int32_t fraction = digits_at(at + 20, (int)text.len - 21) * (text.len == 24 ? 1000 : 1);
    if (hour > 23 || minute > 59 || second > 59 || fraction < 0) return false;
    if (!parse_date((Bytes){text.ptr, 10}, &days)) return false;
    *time_us = days * DAY_US + ((hour * 60 + minute) * 60 + second) * INT64_C(1000000) + fraction;
    return true;
}

void put_timestamp(int64_t time_us) {
    int64_t days = floored(time_us, DAY_US), rest_us = time_us - days * DAY_US;
    int second = rest_us / 1000000, fraction = rest_us % 1000000;
    put_date(days);
    put_byte('T');
    uint8_t *to = write_pair(write_pair(reserve(9), second / 3600, ':'), second / 60 % 60, ':');
    buffer.at = write_pair(to, second % 60, 0) - 1;
    if (fraction > 0) {
        put_byte('.');
        if (fraction % 1000 == 0) put_digits(fraction / 1000, 3);
        else put_digits(fraction, 6);
    }
    put_byte('Z');
}

bool timestamp_of(JSValue value, int64_t *time_us) {
    int count = property_count(value, models.date);
    double ms;
    if (count < 0 || count > 1 || !float_of(*time_of(value), &ms)) return false;
    if (!(ms >= DAY_MIN * 864e5 && ms < DAY_END * 864e5)) return false;
    *time_us = (int64_t)ms * 1000;
    if (count == 0) return true;
    JSValue hidden;
    Integer exact;
    if (property_at(value, 0, &hidden) != models.microseconds) return false;
    if (!big_integer_of(hidden, &exact)) return false;
    int64_t exact_us = exact.is_negative ? -exact.magnitude : exact.magnitude;
    if (floored(exact_us, 1000) == (int64_t)ms) *time_us = exact_us;
    return exact.magnitude <= INT64_MAX;
}

JSValue new_timestamp(int64_t time_us) {
    if (time_us < DAY_MIN * DAY_US || time_us >= DAY_END * DAY_US) return DECLINED;
    JSValue date = new_like(js, models.date, NULL);
    *time_of(date) = JS_NewFloat64(js, floored(time_us, 1000));
    if (time_us % 1000 == 0) return date;
    JSValue exact = JS_NewBigInt64(js, time_us);
    if (JS_IsException(exact) || JS_DefinePropertyValue(js, date, models.microseconds, exact, 0) < 0) abort();
    return date;
}

static bool is_decimal(Bytes text) {
    bool is_negative = text.len > 0 && text.ptr[0] == '-', has_point = false, is_zero = true;
    const uint8_t *start = text.ptr + is_negative, *end = text.ptr + text.len;
    if (start == end || (*start == '0' && start + 1 < end && start[1] != '.')) return false;
    for (const uint8_t *at = start; at < end; at++) {
        if (is_digit(*at)) is_zero &= *at == '0';
        else if (*at == '.' && !has_point && at > start && at + 1 < end) has_point = true;
        else return false;
    }
    return end - start - has_point <= DIGITS_MAX && !(is_negative && is_zero);
}

bool decimal_of(const Plan *plan, JSValue value, Bytes *text) {
    JSValue field;
    if (property_count(value, plan->model) != 1 || property_at(value, 0, &field) != models.text) return false;
    return narrow_of(field, text) && is_decimal(*text);
}

JSValue new_decimal(const Plan *plan, Bytes text) {
    if (!is_decimal(text)) return DECLINED;
    JSValue decimal = new_like(js, plan->model, (JSValue[]){new_binary(js, text.ptr, text.len)});
    JS_PreventExtensions(js, decimal);
    return decimal;
}

// Returns the value of a hexadecimal digit in lower case, or -1.
int hex_value(uint8_t digit) {
    return is_digit(digit) ? digit - '0' : digit >= 'a' && digit <= 'f' ? digit - 'a' + 10 : -1;
}

bool parse_uuid(Bytes text, uint8_t bytes[16]) {
    if (text.len != 36) return false;
    const uint8_t *digit = text.ptr;
    for (int at = 0; at < 16; at++, digit += 2) {
        if (at >= 4 && at <= 10 && at % 2 == 0 && *digit++ != '-') return false;
        int high = hex_value(digit[0]), low = hex_value(digit[1]);
        if (high < 0 || low < 0) return false;
        bytes[at] = high << 4 | low;
    }
    return true;
}
