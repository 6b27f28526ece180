// JSON as plain values: null, Boolean, Double, String, List and Map. Kotlin's standard library has none.
// Statehouse writes u64, s64, NaN and the infinities as strings, so read numbers with `long`, `ulong` and `double`.

val Any?.fields: Map<*, *> get() = this as Map<*, *>
val Any?.items: List<*> get() = this as List<*>
val Any?.long: Long get() = toJson(this).trim('"').toLong()
val Any?.ulong: ULong get() = toJson(this).trim('"').toULong()
val Any?.double: Double get() = if (this is String) toDouble() else this as Double

fun toJson(value: Any?): String = when (value) {
    null, is Boolean, is ULong, is UInt, is UShort, is UByte -> value.toString()
    is Number -> number(value)
    is String, is Char -> quoted(value.toString())
    is Iterable<*> -> value.joinToString(",", "[", "]") { toJson(it) }
    is Map<*, *> -> value.entries.joinToString(",", "{", "}") { "${quoted(it.key.toString())}:${toJson(it.value)}" }
    else -> error("JSON cannot hold $value")
}

/** A whole number gets no fraction, so that it also serves as an integer. */
private fun number(value: Number): String {
    val double = value.toDouble()
    return when {
        !double.isFinite() -> "\"$value\""
        value is Long || double == 0.0 && 1 / double < 0 -> value.toString()
        double % 1 == 0.0 && double in -9e15..9e15 -> value.toLong().toString()
        else -> value.toString()
    }
}

private fun quoted(text: String): String = buildString {
    append('"')
    for (c in text) {
        if (c < ' ' || c == '"' || c == '\\') append("\\u").append(c.code.toString(16).padStart(4, '0')) else append(c)
    }
    append('"')
}

/** Parses a line of standard input, which is valid JSON without spaces. */
fun parseJson(text: String): Any? = JsonReader(text).value()

private class JsonReader(val text: String) {
    var at = 0

    fun value(): Any? = when (text[at]) {
        '"' -> string()
        '[' -> elements(']') { value() }
        '{' -> elements('}') { string().also { at++ } to value() }.toMap()
        else -> word()
    }

    fun <T> elements(end: Char, element: () -> T): List<T> = buildList {
        if (text[at + 1] == end) at++
        while (text[at++] != end) add(element())
    }

    fun word(): Any? {
        val start = at
        while (at < text.length && text[at] !in ",]}") at++
        val word = text.substring(start, at)
        return if (word == "null") null else word.toBooleanStrictOrNull() ?: word.toDouble()
    }

    fun string(): String = buildString {
        while (text[++at] != '"') append(if (text[at] == '\\') escaped(text[++at]) else text[at])
        at++
    }

    fun escaped(mark: Char): Char = when (mark) {
        'u' -> text.substring(at + 1, at + 5).toInt(16).toChar().also { at += 4 }
        in "bfnrt" -> "\b\u000c\n\r\t"["bfnrt".indexOf(mark)]
        else -> mark
    }
}
