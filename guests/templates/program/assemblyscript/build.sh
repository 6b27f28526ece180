#!/bin/sh
# Compiles assembly/main.ts for WASI.
set -eu
if ! command -v npm >/dev/null; then
    echo "Node.js 20 or newer with npm is missing; install it from https://nodejs.org" >&2
    exit 1
fi
if ! cmp -s package.json node_modules/installed.json; then
    npm install --no-audit --no-fund --loglevel error
    cp package.json node_modules/installed.json
fi
node_modules/.bin/asc assembly/main.ts --config node_modules/@assemblyscript/wasi-shim/asconfig.json \
    --optimize --outFile "$1"
