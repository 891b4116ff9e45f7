#!/bin/sh -eu
# Builds the live tests in the source package of rs-consul.
version=0.15.0
cargo info --quiet --registry crates-io "rs-consul@$version" >/dev/null
set -- "${CARGO_HOME:-$HOME/.cargo}"/registry/cache/*/"rs-consul-$version.crate"
tar -xzf "$1" --strip-components=1
# The package asks for a certain toolchain, which its code does not need.
rm rust-toolchain
printf '\n[workspace]\n' >>Cargo.toml
# Tribune's lints are not for this package.
unset RUSTC_WORKSPACE_WRAPPER
CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
    cargo build --quiet --locked --target-dir build --test test_runner --message-format=json >built
cp "$(jq --raw-output 'select(.target.name == "test_runner").executable // empty' built)" test_runner
