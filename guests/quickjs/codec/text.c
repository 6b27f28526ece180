// The buffer, and the bytes of strings: UTF-8 with the escapes of JSON or of keys, and base64.

#include "codec.h"

#ifdef __wasm_simd128__
#include <wasm_simd128.h>
#endif

// A buffer above this size is freed after its call.
#define KEPT_BYTES_MAX (64 << 10)
// Room is reserved for this many characters at a time.
#define CHUNK_LENGTH 256
#define EACH_BYTE(byte) (UINT64_C(0x0101010101010101) * (byte))

static const char ESCAPED[] = "\"\\\b\f\n\r\t", ESCAPES[] = "\"\\bfnrt";
static const char ALPHABET[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
// The characters that are one byte, and never escaped.
static const bool IS_PLAIN[256] = {[' ' ... '!'] = true, ['#' ... '['] = true, [']' ... 0x7f] = true};

Buffer buffer;

void grow_buffer(size_t length) {
    size_t used = buffer.at - buffer.start;
    uint64_t size = (uint64_t)used + used / 2 + length;
    uint8_t *start = size <= INT32_MAX ? realloc(buffer.start, size) : NULL;
    if (!start) abort();
    buffer = (Buffer){start, start + used, start + size};
}

void reset_buffer(void) {
    buffer.at = buffer.start;
    if (!buffer.start || buffer.end - buffer.start > KEPT_BYTES_MAX) grow_buffer(CHUNK_LENGTH);
}

// Returns the end of the plain characters at `at`.
static inline const uint8_t *skip_plain(const uint8_t *at, const uint8_t *end) {
#ifdef __wasm_simd128__
    // The last vector overlaps the one before it.
    for (const uint8_t *last = end - 16; at <= last; at = at + 16 < last ? at + 16 : last) {
        v128_t bytes = wasm_v128_load(at);
        // As signed bytes, those above ASCII are below the space too.
        v128_t quotes = wasm_i8x16_eq(bytes, wasm_i8x16_splat('"'));
        v128_t backslashes = wasm_i8x16_eq(bytes, wasm_i8x16_splat('\\'));
        uint32_t others =
            wasm_i8x16_bitmask(wasm_i8x16_lt(bytes, wasm_i8x16_splat(' ')) | quotes | backslashes);
        if (others) return at + __builtin_ctz(others);
        if (at == last) return end;
    }
#endif
    for (uint64_t word; end - at >= 8; at += 8) {
        memcpy(&word, at, 8);
        // A subtraction sets a byte's top bit if it borrows. That can only mislead about later bytes.
        uint64_t quotes = (word ^ EACH_BYTE('"')) - EACH_BYTE(1);
        uint64_t backslashes = (word ^ EACH_BYTE('\\')) - EACH_BYTE(1);
        uint64_t others = (word | (word - EACH_BYTE(' ')) | quotes | backslashes) & EACH_BYTE(0x80);
        if (others) return at + __builtin_ctzll(others) / 8;
    }
    while (at < end && IS_PLAIN[*at]) at++;
    return at;
}

// Writes at most six bytes for a character of ASCII that is not plain, and returns their end.
static uint8_t *escape(uint8_t *to, uint8_t code, Escaping escaping) {
    if (escaping != AS_JSON) {
        *to++ = code;
        if (escaping == AS_KEY && code == 0) *to++ = 0xff;
        return to;
    }
    const char *known = memchr(ESCAPED, code, sizeof ESCAPED - 1);
    uint8_t bytes[] = {'\\', 'u', '0', '0', '0' + (code >> 4), "0123456789abcdef"[code & 15]};
    if (known) bytes[1] = ESCAPES[known - ESCAPED];
    return (uint8_t *)memcpy(to, bytes, sizeof bytes) + (known ? 2 : sizeof bytes);
}

// The same for any character that is not plain.
static inline uint8_t *encode_character(uint8_t *to, uint32_t code, Escaping escaping) {
    if (code < 0x80) return escape(to, code, escaping);
    if (code < 0x800) {
        *to++ = 0xc0 | code >> 6;
    } else {
        if (code >= 0x10000) *to++ = 0xf0 | code >> 18;
        *to++ = code >= 0x10000 ? 0x80 | (code >> 12 & 63) : 0xe0 | code >> 12;
        *to++ = 0x80 | (code >> 6 & 63);
    }
    *to++ = 0x80 | (code & 63);
    return to;
}

static void put_narrow(const uint8_t *at, const uint8_t *end, Escaping escaping) {
    const uint8_t *start = at;
    at = skip_plain(at, end);
    put_bytes(start, at - start);
    while (at < end) {
        const uint8_t *stop = end - at > CHUNK_LENGTH ? at + CHUNK_LENGTH : end;
        uint8_t *to = reserve(6 * (stop - at));
        for (; at < stop; at++) {
            if (IS_PLAIN[*at]) *to++ = *at;
            else to = encode_character(to, *at, escaping);
        }
        buffer.at = to;
    }
}

static bool put_wide(const uint16_t *at, const uint16_t *end, Escaping escaping) {
    while (at < end) {
        const uint16_t *stop = end - at > CHUNK_LENGTH ? at + CHUNK_LENGTH : end;
        uint8_t *to = reserve(6 * (stop - at));
        while (at < stop) {
            uint32_t code = *at++;
            if (code < 0x80 && IS_PLAIN[code]) {
                *to++ = code;
                continue;
            }
            if ((code & 0xf800) == 0xd800) {
                if (code >= 0xdc00 || at == end || (*at & 0xfc00) != 0xdc00) return false;
                code = 0x10000 + ((code & 0x3ff) << 10 | (*at++ & 0x3ff));
            }
            to = encode_character(to, code, escaping);
        }
        buffer.at = to;
    }
    return true;
}

// Writes a string without its quotes or its end. Declines lone surrogates.
bool put_text(JSValue text, Escaping escaping) {
    Characters all;
    if (!characters_of(js, text, &all)) return false;
    if (all.is_wide) return put_wide(all.start, (const uint16_t *)all.start + all.length, escaping);
    put_narrow(all.start, (const uint8_t *)all.start + all.length, escaping);
    return true;
}

// The results of `read_character` besides a code point.
enum { INVALID = -1, ENDED = -2 };

static inline int32_t read_escape(Input *input) {
    if (input->end - input->at >= 5 && skip_bytes(input, "u00", 3)) {
        int high = hex_value(input->at[0]), low = hex_value(input->at[1]);
        input->at += 2;
        return high < 0 || low < 0 ? INVALID : high << 4 | low;
    }
    const char *known = input->at < input->end ? memchr(ESCAPES, *input->at++, sizeof ESCAPES - 1) : NULL;
    return known ? ESCAPED[known - ESCAPES] : INVALID;
}

// Reads a character that is not plain.
__attribute__((always_inline)) static inline int32_t read_character(Input *input, Escaping escaping) {
    int32_t code = *input->at++;
    if (code < 0x80) {
        if (escaping == AS_JSON) return code == '"' ? ENDED : code == '\\' ? read_escape(input) : INVALID;
        return code != 0 || skip(input, 0xff) ? code : skip(input, 1) ? ENDED : INVALID;
    }
    int more = code < 0xe0 ? 1 : code < 0xf0 ? 2 : 3;
    if (code < 0xc2 || code > 0xf4 || input->end - input->at < more) return INVALID;
    code &= 63 >> more;
    for (int left = more; left > 0; left--) {
        if ((*input->at & 0xc0) != 0x80) return INVALID;
        code = code << 6 | (*input->at++ & 63);
    }
    if (more == 2 && (code < 0x800 || (code & 0xf800) == 0xd800)) return INVALID;
    return more == 3 && (code < 0x10000 || code > 0x10ffff) ? INVALID : code;
}

// Decodes into the buffer, with one or two bytes for each unit. Returns `ENDED`, `INVALID`, or a code point
// that needs two.
__attribute__((always_inline)) static inline int32_t decode_text(Input *input, Escaping escaping, int width) {
    Input rest = *input;
    for (buffer.at = buffer.start; rest.at < rest.end;) {
        const uint8_t *stop = rest.end - rest.at > CHUNK_LENGTH ? rest.at + CHUNK_LENGTH : rest.end;
        // The last byte may begin a pair of surrogates.
        uint8_t *to = reserve(width * (stop - rest.at + 1));
        for (; rest.at < stop; to += width) {
            int32_t code = *rest.at;
            if (IS_PLAIN[code]) {
                rest.at++;
            } else if ((code = read_character(&rest, escaping)) < 0 || (width == 1 && code > 0xff)) {
                if (code == ENDED) input->at = rest.at;
                buffer.at = to;
                return code;
            } else if (code > 0xffff) {
                *(uint16_t *)to = 0xd800 | (code - 0x10000) >> 10;
                to += 2;
                code = 0xdc00 | (code & 0x3ff);
            }
            if (width == 1) *to = code;
            else *(uint16_t *)to = code;
        }
        buffer.at = to;
    }
    return INVALID;
}

// Reads a string and its end: the closing quote of JSON, or the bytes `00 01` of a key.
JSValue read_text(Input *input, Escaping escaping) {
    const uint8_t *start = input->at, *stop = skip_plain(start, input->end);
    input->at = stop;
    if (escaping == AS_JSON ? skip(input, '"') : skip_bytes(input, "\0\1", 2)) {
        return new_binary(js, start, stop - start);
    }
    input->at = start;
    int32_t result = decode_text(input, escaping, 1);
    if (result == ENDED) return new_binary(js, buffer.start, buffered().len);
    if (result == INVALID || decode_text(input, escaping, 2) != ENDED) return DECLINED;
    JSValue text = JS_NewStringUTF16(js, (const uint16_t *)buffer.start, buffered().len / 2);
    if (JS_IsException(text)) abort();
    return text;
}

void put_base64(Bytes bytes) {
    uint8_t *to = reserve((bytes.len + 2) / 3 * 4);
    for (size_t at = 0; at < bytes.len; at += 3) {
        const uint8_t *group = bytes.ptr + at;
        size_t left = bytes.len - at;
        uint32_t bits = group[0] << 16 | (left > 1 ? group[1] << 8 : 0) | (left > 2 ? group[2] : 0);
        *to++ = ALPHABET[bits >> 18];
        *to++ = ALPHABET[bits >> 12 & 63];
        *to++ = left > 1 ? ALPHABET[bits >> 6 & 63] : '=';
        *to++ = left > 2 ? ALPHABET[bits & 63] : '=';
    }
    buffer.at = to;
}

static int base64_value(uint8_t letter) {
    if (letter >= 'a') return letter <= 'z' ? letter - 'a' + 26 : -1;
    if (letter >= 'A') return letter <= 'Z' ? letter - 'A' : -1;
    return is_digit(letter) ? letter - '0' + 52 : letter == '+' ? 62 : letter == '/' ? 63 : -1;
}

JSValue read_base64(Bytes text) {
    if (text.len % 4 != 0) return DECLINED;
    for (int padding = 0; padding < 2 && text.len > 0 && text.ptr[text.len - 1] == '='; padding++) text.len--;
    buffer.at = buffer.start;
    uint8_t *to = reserve(text.len);
    uint32_t bits = 0, count = 0;
    for (size_t at = 0; at < text.len; at++) {
        int value = base64_value(text.ptr[at]);
        if (value < 0) return DECLINED;
        bits = bits << 6 | value;
        if ((count += 6) >= 8) *to++ = bits >> (count -= 8);
    }
    return bits & ((1 << count) - 1) ? DECLINED : new_bytes((Bytes){buffer.start, to - buffer.start});
}
