# shellcheck shell=bash
# Functions for the two wrappers that run clippy during a build. Each takes a rustc command.

# True if the command builds a library or a program that has `test = false`. Clippy normally reads
# a crate together with its unit tests, but such a crate is never built with them.
has_no_unit_tests() { # rustc command...
    local section
    case " $* " in
    *" --crate-name build_script_"*) return 1 ;;
    *" --crate-type bin "*) section='\[\[bin\]\]' ;;
    *" --crate-type lib "* | *" --crate-type proc-macro "*) section='\[lib\]' ;;
    *) return 1 ;;
    esac
    sed -n "/^$section/,/^\$/p" "$CARGO_MANIFEST_DIR/Cargo.toml" | grep -qx 'test = false'
}

# Lets clippy read the crate without generating code. Its output goes into the folder, so that
# cargo does not mistake it for the result of the build.
lint_into() { # folder, rustc command...
    local folder=$1 arguments=() previous='' argument
    shift
    for argument; do
        case "$previous $argument" in
        "--out-dir "*) argument=$folder ;;
        *" --emit="*) argument=--emit=metadata ;;
        *" --json="*) argument=${argument/,artifacts/} ;;
        "-C incremental="*) argument+=-clippy ;;
        esac
        arguments+=("$argument")
        previous=$argument
    done
    clippy-driver "${arguments[@]}" -D warnings
}
