fun main() {
    val args = parseJson(readln()).fields.values.single().fields
    println(toJson(mapOf("ok" to (args["value"] ?: args["number"]?.let { it.double / 2 }))))
}
