#!/usr/bin/env bash
# Fuzzes the MessagePack decoder. Usage: run.sh [SECONDS]; an input that fails is saved in target/fuzz.
set -euo pipefail
cd "$(dirname "$0")"
target=$(realpath -m ../../../../target/fuzz)
host=$(rustc --print host-tuple)

# With --target, build scripts get none of these flags.
coverage=(-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares})
RUSTFLAGS="${coverage[*]}" RUSTC_WORKSPACE_WRAPPER='' cargo build --quiet --locked --target "$host" --target-dir "$target"
mkdir -p "$target/corpus-msgpack"
"$target/$host/debug/msgpack" -max_total_time="${1:-60}" -max_len=1024 -timeout=30 -verbosity=0 -print_final_stats=1 \
    -artifact_prefix="$target/" "$target/corpus-msgpack" seeds
