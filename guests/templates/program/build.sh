#!/bin/sh
# Compiles the program for WASI preview 1, and writes it to the path in "$1". For example:
#
#     GOOS=wasip1 GOARCH=wasm go build -o "$1" .
#     rustc --target wasm32-wasip1 -O main.rs -o "$1"
#     zig cc -target wasm32-wasi -O2 main.c -o "$1"
set -eu
echo "build.sh has no compiler yet: replace these two lines with a command that writes $1" >&2
exit 1
