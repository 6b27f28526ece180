#!/bin/sh
# Runs rustc for `statehouse module build`, with more flags for the crates of the machine itself.
case " $* " in
    *" --target wasm32-unknown-unknown "*)
        # Makes getrandom take its bytes from statehouse-guest. Cargo reads flags from only one of several
        # places, so a flag in any of them could hide the user's, or be hidden.
        case " $* " in
            *getrandom_backend=*) ;;
            *" --crate-name getrandom "*) set -- "$@" --cfg 'getrandom_backend="custom"' ;;
        esac
        # If the profile turned LTO off, cargo would compile all macros and their dependencies a second time.
        [ -z "$STATEHOUSE_NO_LTO" ] || set -- "$@" -C lto=off -C linker-plugin-lto=no
        ;;
esac
exec ${STATEHOUSE_RUSTC_WRAPPER:+"$STATEHOUSE_RUSTC_WRAPPER"} "$@"
