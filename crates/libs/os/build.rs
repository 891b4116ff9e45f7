//! Chooses between the Linux and the portable implementations of this crate's functions, by setting
//! `cfg(linux_forms)`. Stops the build on a system that is not Unix.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(linux_forms)");
    if env::var_os("CARGO_CFG_UNIX").is_none() {
        println!(
            "cargo::error=Tribune runs on Linux and macOS. On Windows, build and run it in WSL 2: \
             https://learn.microsoft.com/windows/wsl/install"
        );
    }
    let is_linux = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux");
    if is_linux && env::var_os("CARGO_CFG_TRIBUNE_PORTABLE").is_none() {
        println!("cargo::rustc-cfg=linux_forms");
    }
}
