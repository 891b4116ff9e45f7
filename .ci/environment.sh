# shellcheck shell=bash disable=SC2034
# The settings of both tiers. They share one debug build, so the second one to run reuses it.

unset CARGO_TARGET_DIR
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 CI=true INSTA_UPDATE=no
export PATH="$PATH:$PWD/target/cargo-deny/bin:$PWD/target/actionlint/bin:$PWD/target/conda/bin"
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc-with-clippy RUSTDOC=$PWD/.ci/rustdoc-with-lints

# `cargo xtask` would wait for the builds of other parts.
xtask=target/debug/tribune-xtask
# Agents of different parts must not compete for a port.
own_network=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)
# Each commit searches other simulated worlds.
seed=$((16#$(git rev-parse HEAD | cut -c -8)))
# Without a C compiler, the builds have to wait for the installation.
command -v cc >/dev/null && before_build='' || before_build=install
