//! Lays out an optimised executable so that a running daemon has few of its pages in memory.

use std::env;
use std::process::Command;

/// The first version of the GNU C library that can read packed relocations.
const GLIBC_WITH_RELR: (u32, u32) = (2, 36);

fn main() {
    println!("cargo::rerun-if-changed=layout.ld");
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") && !has_other_linker() {
        let directory = env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
        println!("cargo::rustc-link-arg-bins=-Wl,-T,{directory}/layout.ld");
        if is_for_this_host() && glibc_version() >= Some(GLIBC_WITH_RELR) {
            println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
        }
    }
}

/// Returns whether the flags choose a linker that cannot insert a script into its default one.
fn has_other_linker() -> bool {
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    ["gold", "mold", "wild"]
        .iter()
        .any(|linker| flags.contains(linker))
}

/// The packages are linked by another program, for an older C library.
fn is_for_this_host() -> bool {
    env::var("HOST") == env::var("TARGET") && env::var_os("RUSTC_LINKER").is_none()
}

fn glibc_version() -> Option<(u32, u32)> {
    let output = Command::new("getconf")
        .arg("GNU_LIBC_VERSION")
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let (major, minor) = text.trim().strip_prefix("glibc ")?.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}
