//! Compiles the eBPF programs with clang, falling back to the prebuilt object in `bpf/`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    for file in ["capture.bpf.c", "kernel.h", "build.sh", "capture.o"] {
        println!("cargo:rerun-if-changed=bpf/{file}");
    }

    let out =
        PathBuf::from(env::var_os("OUT_DIR").expect("cargo should set OUT_DIR")).join("capture.o");
    let little_endian = env::var("CARGO_CFG_TARGET_ENDIAN").as_deref() != Ok("big");
    let origin = match compile(&out, if little_endian { "el" } else { "eb" }) {
        Ok(clang) => clang,
        // `Capture::load` reports an empty object as `LoadError::NotBuilt`.
        Err(_) if !little_endian => {
            fs::write(&out, []).expect("OUT_DIR should be writable");
            "clang was unavailable and the prebuilt object is little-endian".into()
        }
        Err(reason) => {
            fs::copy("bpf/capture.o", &out).expect("cannot copy the prebuilt object to OUT_DIR");
            format!("prebuilt object ({reason})")
        }
    };
    println!("cargo:rustc-env=PEERMON_BPF_FROM={origin}");
}

/// Compiles the programs to `out`. Returns the compiler version or a one-line error.
fn compile(out: &Path, endian: &str) -> Result<String, String> {
    let version = Command::new("clang")
        .arg("--version")
        .output()
        .map_err(|_| "clang not found".to_string())?;
    let version = String::from_utf8_lossy(&version.stdout)
        .lines()
        .next()
        .unwrap_or("clang")
        .trim()
        .to_string();

    let result = Command::new("sh")
        .arg("bpf/build.sh")
        .arg(out)
        .arg(endian)
        .output();
    match result {
        Ok(output) if output.status.success() => Ok(version),
        _ => Err(format!("compilation with {version} failed")),
    }
}
