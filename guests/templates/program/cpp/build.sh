#!/bin/sh
# Compiles all .cpp files of this folder for WASI, with exceptions.
set -eu
# shellcheck source=SCRIPTDIR/../zig.sh
. ./zig.sh

json=${NLOHMANN_JSON:-/usr/include/nlohmann}
if [ ! -f "$json/json.hpp" ]; then
    echo "$json/json.hpp is missing; install it with \`apt-get install nlohmann-json3-dev\`, or set NLOHMANN_JSON to" \
        "a folder with json.hpp from https://github.com/nlohmann/json/releases" >&2
    exit 1
fi
# Only this library, and not the other headers of the computer.
mkdir -p build/include
ln -sfn "$(realpath "$json")" build/include/nlohmann

# Zig's own C++ library for WASI aborts instead of throwing, so these objects take its place.
runtime=build/runtime-$("$zig" version)
if [ ! -d "$runtime" ]; then
    echo "compiling the C++ library with exceptions, which takes minutes and happens once" >&2
    rm -rf build/unfinished
    mkdir build/unfinished
    compile_tags build/unfinished/tags.o
    compile cc -fwasm-exceptions -w -DNDEBUG -D_LIBUNWIND_HIDE_SYMBOLS -I "$zig_lib/libunwind/include" \
        -c "$zig_lib/libunwind/src/Unwind-wasm.c" -o build/unfinished/unwind.o
    for file in "$zig_lib"/libcxxabi/src/*.cpp "$zig_lib"/libcxx/src/*.cpp "$zig_lib"/libcxx/src/ryu/*.cpp; do
        case ${file##*/} in
        # The replacements for exceptions, a second `new`, and threads.
        cxa_noexception.cpp | stdlib_new_delete.cpp | cxa_thread_atexit.cpp) continue ;;
        atomic.cpp | barrier.cpp | condition_variable*.cpp | future.cpp | *mutex*.cpp | thread.cpp) continue ;;
        esac
        compile c++ -fwasm-exceptions -w -std=c++23 -DNDEBUG -D_LIBCPP_BUILDING_LIBRARY -D_LIBCXXABI_BUILDING_LIBRARY \
            -DLIBCXX_BUILDING_LIBCXXABI -D_LIBCXXABI_HAS_NO_THREADS -DLIBC_NAMESPACE=__llvm_libc_common_utils \
            -I "$zig_lib/libcxx/src" -I "$zig_lib/libcxx/libc" -I "$zig_lib/libunwind/include" \
            -c "$file" -o "build/unfinished/${file##*/}.o"
    done
    mv build/unfinished "$runtime"
fi

rm -f build/*.cpp.o
for file in ./*.cpp; do
    compile c++ -fwasm-exceptions -std=c++20 -Wall -Wextra -isystem build/include -c "$file" -o "build/$file.o"
done
compile cc -Wl,-z,stack-size=1048576 build/*.cpp.o "$runtime"/*.o -o "$1"
