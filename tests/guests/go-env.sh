# shellcheck shell=sh
# Sourced before Go runs, so that it contacts only its module proxy: it downloads no other toolchain, and no module
# from that module's own host.
export GOTOOLCHAIN=local
GOPROXY=$(PATH=$PATH:${STATEHOUSE_TOOLS:-$HOME/.cache/statehouse-tools}/guests/py/bin go env GOPROXY 2>/dev/null || true)
GOPROXY=$(echo "$GOPROXY" | sed -E 's/(^|[,|])direct([,|].*)?$//')
export GOPROXY="${GOPROXY:-off}"
