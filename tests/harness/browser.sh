# shellcheck shell=bash disable=SC2154 # the caller sets `here` and `packages`
# For suites with a browser: installs Chromium, and the npm packages of the folder $here in $packages. Sets CHROMIUM.

browser=${CHROMIUM:-chromium}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo --non-interactive "$@"; fi
}

missing=()
[ -n "${CHROMIUM:-}" ] || command -v chromium >/dev/null || missing+=(chromium fonts-dejavu-core)
command -v npm >/dev/null || missing+=(nodejs npm)
if [ ${#missing[@]} != 0 ]; then
    if ! command -v apt-get >/dev/null || ! as_root true 2>/dev/null; then
        echo "please install the missing packages: apt-get install ${missing[*]}" >&2
        exit 1
    fi
    as_root apt-get update -qq
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}"
fi
if ! CHROMIUM=$(command -v "$browser"); then
    echo "there is no program $browser: set CHROMIUM to the path of Chromium or Chrome" >&2
    exit 1
fi
if ! cmp -s "$here/package-lock.json" "$packages/installed"; then
    mkdir -p "$packages"
    cp "$here"/package{,-lock}.json "$packages"
    (cd "$packages" && npm ci --ignore-scripts --no-audit --no-fund && cp package-lock.json installed)
fi
