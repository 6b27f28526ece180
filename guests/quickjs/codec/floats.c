// The JSON of `f32` and `f64`.

#include "codec.h"
#include "dtoa.h"

// Enough digits of an `f32` to tell whether it is exactly between two shorter numbers.
#define EXACT_DIGITS 41
#define F32_DIGITS_MAX 9

// Declines a number that is too large for its type.
bool rounded_float_of(const Plan *plan, JSValue value, double *number) {
    double exact;
    if (!float_of(value, &exact)) return false;
    *number = plan->kind == FLOAT32 ? (float)exact : exact;
    return isfinite(*number) || !isfinite(exact);
}

static double parse_double(const char *text) {
    JSATODTempMem scratch;
    return js_atod(text, NULL, 10, 0, &scratch);
}

// Whether the double of a text rounds to the same `f32` as the text. It may not, if it is halfway between two.
static bool rounds_once(double number, bool is_text_whole) {
    double near = (float)number, other = 2 * number - near;
    return near == number || (float)other != other || (is_text_whole && fabs(number) < 0x1p53);
}

static bool skip_digits(Input *input) {
    const uint8_t *start = input->at;
    while (input->at < input->end && is_digit(*input->at)) input->at++;
    return input->at > start;
}

JSValue read_float(const Plan *plan, Input *input) {
    if (skip(input, '"')) {
        if (skip_bytes(input, "NaN\"", 4)) return JS_NewFloat64(js, NAN);
        double infinity = skip(input, '-') ? -INFINITY : INFINITY;
        return skip_bytes(input, "Infinity\"", 9) ? JS_NewFloat64(js, infinity) : DECLINED;
    }
    const uint8_t *start = input->at;
    skip(input, '-');
    if (!(skip(input, '0') || skip_digits(input))) return DECLINED;
    const uint8_t *whole_end = input->at;
    if (skip(input, '.') && !skip_digits(input)) return DECLINED;
    if (skip(input, 'e') && !((skip(input, '+') || skip(input, '-')) && skip_digits(input))) return DECLINED;
    char text[32] = {0};
    if ((size_t)(input->at - start) >= sizeof text) return DECLINED;
    double number = parse_double(memcpy(text, start, input->at - start));
    if (plan->kind == FLOAT32) {
        if (!rounds_once(number, input->at == whole_end)) return DECLINED;
        number = (float)number;
    }
    return isfinite(number) ? JS_NewNumber(js, number) : DECLINED;
}

// Returns `digits` times ten to the power of `exponent`.
static double scaled(uint32_t digits, int exponent) {
    char text[32] = {0};
    size_t length = u32toa(text, digits);
    text[length] = 'e';
    i32toa(text + length + 1, exponent);
    return parse_double(text);
}

// Replaces a positive `f32` by the number with the fewest digits that identifies it, like `formatF32`.
static bool shorten(double *number) {
    char text[2 * EXACT_DIGITS], *digits = text + 1;
    JSDTOATempMem scratch;
    js_dtoa(text, *number, 10, EXACT_DIGITS, JS_DTOA_FORMAT_FIXED | JS_DTOA_EXP_ENABLED, &scratch);
    // Overwrites the point.
    digits[0] = text[0];
    int exponent = atoi(digits + EXACT_DIGITS + 1);
    for (uint32_t count = 1, low = 0; count <= F32_DIGITS_MAX; count++, exponent--) {
        const char *rest = digits + count;
        low = low * 10 + rest[-1] - '0';
        bool is_tie = *rest == '5' && rest[1 + strspn(rest + 1, "0")] == 'e';
        bool is_high_nearer = is_tie ? low % 2 == 1 : *rest >= '5';
        for (int is_second = 0; is_second < 2; is_second++) {
            double candidate = scaled(low + (is_high_nearer != is_second), exponent);
            // Only the neighbours of the number matter, and the least `f32` is the step between small ones.
            if (fabs(candidate - *number) > *number * 0x1p-24 + 0x1p-149) continue;
            if (!rounds_once(candidate, exponent >= 0)) return false;
            if ((float)candidate != *number) continue;
            *number = candidate;
            return true;
        }
    }
    return false;
}

bool put_float(const Plan *plan, JSValue value) {
    double number;
    if (!rounded_float_of(plan, value, &number)) return false;
    if (isnan(number)) return put_word("\"NaN\"");
    if (isinf(number)) return put_word(number < 0 ? "\"-Infinity\"" : "\"Infinity\"");
    if (number == 0) return put_word(signbit(number) ? "-0.0" : "0");
    if (number < 0) put_byte('-');
    number = fabs(number);
    if (plan->kind == FLOAT32 && !shorten(&number)) return false;
    JSDTOATempMem scratch;
    char *to = (char *)reserve(js_dtoa_max_len(number, 10, 0, JS_DTOA_FORMAT_FREE) + 1);
    buffer.at += js_dtoa(to, number, 10, 0, JS_DTOA_FORMAT_FREE, &scratch);
    return true;
}
