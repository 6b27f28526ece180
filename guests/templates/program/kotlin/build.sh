#!/bin/sh
# Compiles src/ with Kotlin's compiler for WASI. Maven fetches the compiler and the libraries of pom.xml.
set -eu
if ! command -v java >/dev/null || ! command -v mvn >/dev/null; then
    echo "Java 17 or newer with Maven is missing; install it: apt-get install default-jre-headless maven" >&2
    exit 1
fi
if ! cmp -s pom.xml build/lib/pom.xml; then
    rm -rf build/lib
    mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=build/lib
    cp pom.xml build/lib
fi
libraries=$(printf '%s:' build/lib/*.klib)
kotlin() {
    java -XX:TieredStopAtLevel=1 -cp 'build/lib/*' org.jetbrains.kotlin.cli.js.KotlinWasmCompiler \
        -Xwasm-target=wasm-wasi -libraries "${libraries%:}" -ir-output-name machine "$@"
}
kotlin -ir-output-dir build/klib src
kotlin -ir-output-dir build/linked -Xir-produce-js -Xir-dce -Xinclude="$PWD/build/klib/machine.klib"
mv build/linked/machine.wasm "$1"
