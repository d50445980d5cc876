//! Compiles the eBPF programs with clang. Without a suitable clang, uses the prebuilt object.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The exit status of a shell that cannot find a command.
const COMMAND_NOT_FOUND: i32 = 127;

fn main() {
    for file in ["capture.bpf.c", "kernel.h", "build.sh", "capture.o"] {
        println!("cargo:rerun-if-changed=bpf/{file}");
    }

    let out =
        PathBuf::from(env::var_os("OUT_DIR").expect("cargo should set OUT_DIR")).join("capture.o");
    let little_endian = env::var("CARGO_CFG_TARGET_ENDIAN").as_deref() != Ok("big");
    let endian = if little_endian { "el" } else { "eb" };
    let origin = match find_clang(endian) {
        Ok(version) => {
            compile(&out, endian);
            version
        }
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

/// Returns the version of clang, or the reason why it cannot compile the programs.
fn find_clang(endian: &str) -> Result<String, &'static str> {
    // Compiling an empty file tests the code generator. The option needs clang 10, as CO-RE does.
    let has_target = Command::new("clang")
        .args(["-target", &format!("bpf{endian}")])
        .args(["-fdebug-compilation-dir=.", "-S", "-o-", "-xc", "/dev/null"])
        .output()
        .map_err(|_| "clang not found")?
        .status
        .success();
    if !has_target {
        return Err("clang is older than version 10 or has no BPF target");
    }

    let output = Command::new("clang").arg("--version").output();
    let text = output.map_err(|_| "clang not found")?.stdout;
    let text = String::from_utf8_lossy(&text);
    Ok(text.lines().next().unwrap_or("clang").trim().into())
}

/// Compiles the programs to `out`, or fails the build with clang's messages.
fn compile(out: &Path, endian: &str) {
    let status = Command::new("sh")
        .arg("bpf/build.sh")
        .arg(out)
        .arg(endian)
        .status()
        .expect("cannot run bpf/build.sh");

    // The last step needs llvm-strip, which is packaged separately and only reduces the size.
    assert!(
        matches!(status.code(), Some(0 | COMMAND_NOT_FOUND)),
        "cannot compile bpf/capture.bpf.c; see clang's messages above"
    );
}
