#!/bin/sh
# Compiles Lua's interpreter for WASI, together with all .lua files of this folder. It runs main.lua.
set -eu
# shellcheck source=SCRIPTDIR/../zig.sh
. ./zig.sh

lua=${LUA_SOURCE:-lua-5.4.7}
if [ ! -f "$lua/src/lua.h" ]; then
    echo "Lua's source is missing; get it with \`curl https://www.lua.org/ftp/lua-5.4.7.tar.gz | tar -xz\`," \
        "or set LUA_SOURCE to its folder" >&2
    exit 1
fi

# Lua's errors use longjmp, which WebAssembly implements by exceptions.
c() {
    compile cc -mllvm -wasm-enable-sjlj -D_WASI_EMULATED_SIGNAL -D_WASI_EMULATED_PROCESS_CLOCKS -DL_tmpnam=32 \
        -I "$lua/src" "$@"
}

runtime=build/runtime-$("$zig" version)-$(cksum <"$lua/src/lua.h" | cut -d ' ' -f 1)
if [ ! -d "$runtime" ]; then
    rm -rf build/unfinished
    mkdir build/unfinished
    compile_tags build/unfinished/tags.o
    for file in "$lua"/src/*.c; do
        # Only os.time reads the clock. start.c explains why.
        case ${file##*/} in lua.c | luac.c) continue ;; loslib.c) time='time' ;; *) time=no_time ;; esac
        c -w "-Dtime=$time" -c "$file" -o "build/unfinished/${file##*/}.o"
    done
    mv build/unfinished "$runtime"
fi

for file in ./*.lua; do
    printf '{"%s", (const unsigned char[]){\n' "$(basename "$file" .lua)"
    od -An -v -tu1 "$file" | sed 's/[0-9][0-9]*/&,/g'
    printf '0}, %d},\n' "$(($(wc -c <"$file")))"
done >build/scripts.h
c -Wall -Wextra -I build -Wl,-z,stack-size=1048576 start.c "$runtime"/*.o -o "$1"
