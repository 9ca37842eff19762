#!/bin/sh -eu
# Stands in for cargo, which would compile all dependencies again for a project outside the workspace.
#
# `build` and `run` link the project with those libraries of the workspace that its manifest names.
# `cargo xtask install` builds such a project from nothing.
bin=$(dirname "$0")
case "$*" in
"new "* | "add "*) exec "$bin/real/cargo" --offline "$@" ;;
build | run) source=src/main.rs program=target/debug/$(basename "$PWD") ;;
"run --example "*) source=examples/$3.rs program=target/debug/$3 ;;
*) echo "the test of the tutorial does not know: cargo $*" >&2; exit 1 ;;
esac

command=$1
if [ ! -e "$program" ] || [ -n "$(find "$source" -newer "$program")" ]; then
    set --
    for name in $(sed '1,/^\[dependencies]/d; /^\[/,$d; s/ .*//; y/-/_/' Cargo.toml); do
        set -- "$@" --extern "$name=$(grep "/lib$name[-.][^/]*$" "$bin/libraries")"
    done
    # Cargo builds each library in a directory of its own.
    while read -r library; do set -- "$@" -L "dependency=${library%/*}"; done <"$bin/libraries"
    mkdir -p target/debug
    rustc --edition 2024 --deny warnings -C strip=symbols "$@" -o "$program" "$source"
fi
if [ "$command" != build ]; then exec "$program"; fi
