# shellcheck shell=sh
# Finds Zig, whose clang compiles for WASI, and defines the flags for WebAssembly's exceptions. build.sh reads this file.
if ! zig=$(command -v zig || command -v python-zig); then
    echo "Zig 0.17 is missing; install it with \`pip install ziglang==0.17.0\`, or from https://ziglang.org/download" >&2
    exit 1
fi
# shellcheck disable=SC2034
zig_lib=$("$zig" env | sed -n 's/^ *\.lib_dir = "\(.*\)",$/\1/p')

# compile cc|c++ ARGUMENT...
compile() {
    driver=$1
    shift
    "$zig" "$driver" -target wasm32-wasi -O2 -g0 -mexception-handling -mllvm -wasm-use-legacy-eh=false "$@"
}

# Writes the tags of longjmp and of C++'s exceptions, which clang leaves to the runtime libraries.
compile_tags() {
    for tag in __c_longjmp __cpp_exception; do
        printf '.tagtype %s i32\n.globl %s\n%s:\n' $tag $tag $tag
    done >build/tags.s
    compile cc -w -c build/tags.s -o "$1"
}
