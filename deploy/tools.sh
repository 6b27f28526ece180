# Installs tools for the scripts that build and test packages.
# shellcheck shell=bash

tools=${STATEHOUSE_TOOLS:-$HOME/.cache/statehouse-tools}

fail() {
    echo "$*" >&2
    exit 1
}

# Runs apt-get as root, or fails without asking for a password.
apt_get() {
    local sudo=()
    [ "$(id -u)" = 0 ] || sudo=(sudo --non-interactive)
    "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=300 "$@" >/dev/null
}

# Installs the Debian packages that are missing.
need() {
    local name missing=()
    for name; do
        [ "$(dpkg-query -Wf '${db:Status-Status}' "$name" 2>/dev/null)" = installed ] || missing+=("$name")
    done
    [ ${#missing[@]} != 0 ] || return 0
    echo "installing: ${missing[*]}" >&2
    { apt_get update && apt_get install --no-install-recommends "${missing[@]}"; } ||
        fail "please install the missing packages: apt-get install ${missing[*]}"
}

# Downloads Debian packages into a directory without installing them.
download() ( # DIRECTORY PACKAGE...
    mkdir -p "$1" && cd "$1" && shift || exit
    apt-get -qq download "$@" 2>/dev/null || { apt_get update && apt-get -qq download "$@"; }
)

# Downloads the packages of another processor. Uses its own package lists, so that the system's stay as they are.
download_foreign() ( # ARCHITECTURE DIRECTORY PACKAGE...
    mkdir -p "$2/lists/partial" && cd "$2" || exit
    options=(-qq -o Acquire::Retries=3 -o "APT::Architecture=$1" -o "APT::Architectures=$1"
        -o "Dir::State::Lists=$PWD/lists" -o Dir::State::Status=/dev/null -o "Dir::Cache=$PWD")
    apt-get "${options[@]}" update && apt-get "${options[@]}" download "${@:3}"
)

# Puts a program from conda-forge on the PATH. Without micromamba, uses the system's program.
need_conda() { # PROGRAM PACKAGE
    PATH=$tools/conda-$1/bin:$PATH
    [ ! -x "$tools/conda-$1/bin/$1" ] || return 0
    if ! command -v micromamba >/dev/null; then
        command -v "$1" >/dev/null || fail "please install $1, or micromamba to have it installed"
        return 0
    fi
    echo "installing: $2" >&2
    rm -rf "$tools/conda-$1"
    micromamba create --quiet --yes --prefix "$tools/conda-$1" --override-channels --channel conda-forge "$2" >&2
}

# Debian 12 has promtool in the server's package. Installing that would start a server, so it is unpacked.
need_promtool() {
    PATH=$PATH:$tools/prometheus/usr/bin
    command -v promtool >/dev/null && return
    local package=prometheus
    grep -q 'bookworm\|jammy' /etc/os-release || package=promtool
    rm -rf "$tools/prometheus"
    download "$tools/prometheus" "$package"
    dpkg-deb --extract "$tools"/prometheus/*.deb "$tools/prometheus"
}
