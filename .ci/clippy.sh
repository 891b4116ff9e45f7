# shellcheck shell=bash
# Functions that rustc-with-clippy and rustc-after-clippy share.

# True if the command builds a library or a program that has `test = false`. Clippy normally lints
# a crate together with its unit tests, but such a crate has none.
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

# Lints the crate without generating code, and leaves its metadata in the folder. Clippy also writes
# the list of the crate's inputs, from which cargo learns that a change in clippy.toml concerns it.
lint_into() { # folder, rustc command...
    local metadata=$1/$CARGO_CRATE_NAME-$$.rmeta arguments=() argument
    shift
    for argument; do
        case $argument in
        --emit=*) argument=--emit=dep-info,metadata=$metadata ;;
        # Cargo would mistake an announced file for the result of the build.
        --json=*) argument=${argument/,artifacts/} ;;
        incremental=*) argument+=-clippy ;;
        esac
        arguments+=("$argument")
    done
    clippy-driver "${arguments[@]}" -D warnings
}
