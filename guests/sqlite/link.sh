#!/bin/sh
# Links this crate's library with SQLite into a core module. `guests/build.sh sqlite` runs it.
#
#   link.sh LIBRARY.a OUTPUT.wasm
#
# SQLite's source is the copy in the crate libsqlite3-sys, at the version in Cargo.lock. Compiling it takes
# minutes, so the object is cached by the digest of the source, the flags and the compiler's version.
set -eu

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
tools=${STATEHOUSE_TOOLS:-$HOME/.cache/statehouse-tools}
"$here/../../tests/guests/install" c
zig() { "$tools/guests/py/bin/python" -m ziglang "$@"; }

target="-target wasm32-wasi -mcpu=generic+bulk_memory+sign_ext+nontrapping_fptoint -O2 -g0"
# src/platform.rs supplies the file system and the allocator.
options="OS_OTHER ZERO_MALLOC THREADSAFE=0 TEMP_STORE=3 MAX_MMAP_SIZE=0
    DEFAULT_CACHE_SIZE=-8192 DEFAULT_MEMSTATUS=0 DEFAULT_PCACHE_INITSZ=0 DEFAULT_SYNCHRONOUS=0
    OMIT_DEPRECATED OMIT_LOAD_EXTENSION OMIT_PROGRESS_CALLBACK OMIT_SHARED_CACHE OMIT_TRACE OMIT_WAL
    ENABLE_FTS5 ENABLE_MATH_FUNCTIONS ENABLE_PERCENTILE ENABLE_PREUPDATE_HOOK ENABLE_RTREE"
flags="$target -DNDEBUG -DHAVE_LOCALTIME_R"
for option in $options; do flags="$flags -DSQLITE_$option"; done

version=$(sed -n '/^name = "libsqlite3-sys"$/{n;s/^version = "\(.*\)"$/\1/p;}' "$here/../Cargo.lock")
for source in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"libsqlite3-sys-$version/sqlite3/sqlite3.c"; do break; done
[ -f "$source" ] || { echo "the crate libsqlite3-sys $version is missing: run guests/build.sh sqlite" >&2; exit 1; }

object=$tools/sqlite/$({ zig version; echo "$flags"; cat "$source" "$here/src/sqlite.c"; } | sha256sum | cut -c 1-16).o
if [ ! -f "$object" ]; then
    echo "compiling SQLite, which takes a few minutes the first time" >&2
    mkdir -p "$tools/sqlite"
    # shellcheck disable=SC2086 # the flags are words
    zig cc $flags -I "${source%/*}" -c "$here/src/sqlite.c" -o "$object.$$.o"
    mv "$object.$$.o" "$object"
fi

behavior=statehouse:machine/behavior@0.1.0
exports=-Wl,--export=cabi_realloc
for name in apply query; do
    exports="$exports,--export=$behavior#$name,--export=cabi_post_$behavior#$name"
done
# shellcheck disable=SC2086 # the flags are words
zig cc $target -mexec-model=reactor -s -Wl,-z,stack-size=262144 "$exports" "$1" "$object" -o "$2"
