@file:OptIn(ExperimentalWasmInterop::class)

@WasmImport("wasi_snapshot_preview1", "proc_exit")
external fun exit(status: Int)

fun ask(request: String): String {
    println(request)
    return readln()
}

fun ok(answer: Any?) = println("""{"ok":$answer}""")

fun main() {
    val call = readln()
    val name = call.drop(2).substringBefore('"')
    val members = call.drop(name.length + 5)
    if (name in listOf("refuse", "fail", "raise")) ask("""{"delete":{"table":"notes","key":1}}""")
    when (name) {
        "add" -> ok(ask("""{"insert":{"table":"notes",$members"""))
        "find" -> ok(ask("""{"find":{"table":"notes","by":["author"],"limit":10,$members"""))
        "large" -> {
            ask("""{"set":{"table":"texts","key":1,"value":"${"x".repeat(1 shl 20)}"}}""")
            ok(ask("""{"get":{"table":"texts","key":1}}""").length)
        }
        "allocate" -> ok(List(members.filter { it.isDigit() }.toInt()) { ByteArray(1_000_000) }.size)
        "recover" -> ok(runCatching { error("\"caught\"") }.exceptionOrNull()?.message)
        "leave" -> ok("\"left\"").also { exit(0) }
        "refuse" -> println("""{"err":"no"}""")
        "fail" -> ok(null).also { exit(3) }
        else -> error("raised")
    }
}
