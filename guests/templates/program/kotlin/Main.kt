/** Sends a request to the tables, and returns its reply. */
fun ask(request: String, vararg members: Pair<String, Any?>): Any? {
    println(toJson(mapOf(request to mapOf(*members))))
    return parseJson(readln())
}

fun add(author: String, text: String): Pair<String, Any?> {
    if (text.isEmpty()) return "err" to "empty-text"
    return "ok" to ask("insert", "table" to "notes", "value" to mapOf("author" to author, "text" to text))
}

fun remove(id: Long): Pair<String, Any?> =
    if (ask("delete", "table" to "notes", "key" to id) == true) "ok" to null else "err" to "unknown-note"

fun latest(author: String): Pair<String, Any?> {
    val page = ask(
        "find",
        "table" to "notes",
        "by" to listOf("author"),
        "prefix" to listOf(author),
        "reverse" to true,
        "limit" to 100,
    )
    // Each row is a list of its key and its value.
    return "ok" to page.fields["rows"].items.map { row -> row.items[1].fields["text"] }
}

fun answer() {
    val (name, value) = parseJson(readln()).fields.entries.single()
    val args = value.fields
    val result = when (name) {
        "add" -> add(args["author"] as String, args["text"] as String)
        "remove" -> remove(args["id"].long)
        "latest" -> latest(args["author"] as String)
        else -> error("no function handles $name")
    }
    println(toJson(mapOf(result)))
}

fun main() {
    // An uncaught exception crashes the call, but only the program can print its message.
    runCatching(::answer).onFailure { it.printStackTrace() }.getOrThrow()
}
