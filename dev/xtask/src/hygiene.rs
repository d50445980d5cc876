//! Checks that no file contains a machine-specific path, a download URL, a stub, or a profile that
//! aborts on a panic, and that only its owner writes the state of targets.

use crate::metadata;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;

/// A string that must not appear in the repository.
struct Ban {
    text: &'static str,
    /// File name suffixes that the ban applies to. Empty means all files.
    suffixes: &'static [&'static str],
    reason: &'static str,
}

const SOURCES: &[&str] = &[".rs", ".py", ".sh", ".ts", ".js", "Makefile", ".toml"];

const BANS: &[Ban] = &[
    Ban {
        text: "/root/",
        suffixes: &[],
        reason: "machine-specific path; use a relative one",
    },
    Ban {
        text: "/home/",
        suffixes: &[],
        reason: "machine-specific path; use a relative one",
    },
    Ban {
        text: "todo!(",
        suffixes: SOURCES,
        reason: "a stub; implement or remove it",
    },
    Ban {
        text: "unimplemented!(",
        suffixes: SOURCES,
        reason: "a stub; implement or remove it",
    },
    Ban {
        text: "panic = \"abort\"",
        suffixes: &[".toml"],
        reason: "the daemon restarts a part that panics, which needs unwinding",
    },
    Ban {
        text: "FIXME",
        suffixes: SOURCES,
        reason: "unfinished work; finish it or document the limitation",
    },
    Ban {
        text: "\"resolved\": \"http",
        suffixes: &["package-lock.json"],
        reason: "a download URL; set npm's omit-lockfile-registry-resolved",
    },
];

/// Cargo's identifier for crates.io, which is not used for downloads.
const CARGO_SOURCE: &str = "source = \"registry+https://github.com/rust-lang/crates.io-index\"";

/// This file is exempt because it lists the banned strings.
const THIS_FILE: &str = "dev/xtask/src/hygiene.rs";

/// Larger files are assumed to be data and skipped.
const FILE_BYTES_MAX: u64 = 4 << 20;

pub(crate) fn check() -> Result<Vec<String>> {
    let root = metadata::root();
    let out = Command::new("git")
        .args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ])
        .current_dir(root)
        .output()
        .context("cannot run git ls-files")?;
    ensure!(
        out.status.success(),
        "git ls-files failed: {}",
        String::from_utf8_lossy(&out.stderr).trim()
    );

    let listed = String::from_utf8(out.stdout).context("a file name is not UTF-8: rename it")?;
    let mut violations = Vec::new();
    for name in listed.split('\0').filter(|n| !n.is_empty()) {
        let path = root.join(name);
        // Skip deleted files and symbolic links.
        let Ok(metadata) = path.symlink_metadata() else {
            continue;
        };
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            continue;
        }

        let bytes = std::fs::read(&path).with_context(|| format!("cannot read {name}"))?;
        // Skip binary files.
        if let Ok(text) = std::str::from_utf8(&bytes) {
            violations.extend(check_file(name, text));
        }
    }
    Ok(violations)
}

fn check_file(name: &str, text: &str) -> Vec<String> {
    let mut violations = Vec::new();
    if name == THIS_FILE {
        return violations;
    }
    let may_write_targets =
        name.starts_with("crates/features/sources/") || name.contains("/tests/");
    if text.contains(".target_writer(") && !may_write_targets {
        violations.push(format!(
            "{name} writes the state of targets, which belongs to features/sources"
        ));
    }

    // Fixtures contain the paths of the hosts they were recorded on.
    let recorded = Path::new(name).starts_with("testdata");
    for (i, line) in text.lines().enumerate() {
        for ban in BANS {
            let applies = ban.suffixes.is_empty() || ban.suffixes.iter().any(|e| name.ends_with(e));
            if applies
                && !(recorded && ban.text.starts_with('/'))
                && contains_banned(line, ban.text)
            {
                violations.push(format!("{name}:{}: {:?}: {}", i + 1, ban.text, ban.reason));
            }
        }
        let lock = name.ends_with(".lock") || name.ends_with("-lock.json");
        if lock && line.contains("://") && line.trim() != CARGO_SOURCE {
            violations.push(format!(
                "{name}:{}: a download URL in a lock file: {}",
                i + 1,
                line.trim()
            ));
        }
    }
    violations
}

/// Returns whether `line` contains `word`. A path matches only as the start of an absolute path.
fn contains_banned(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        !word.starts_with('/')
            || !before.is_some_and(|c| {
                c.is_alphanumeric() || matches!(c, '.' | '-' | '_' | '}' | '*' | '$')
            })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_banned_strings_are_reported() {
        /// The file name, its content, and part of the expected message.
        const CASES: &[(&str, &str, &str)] = &[
            ("a.md", "see /home/me/x", "a.md:1: \"/home/\""),
            ("a.md", "fine\n\"/root/.cache\"", "a.md:2: \"/root/\""),
            ("a.md", "crates/home/x and ../home/y", ""),
            ("testdata/old/proc/mounts", "/dev/sda1 /home/ ext4", ""),
            ("a.rs", "fn f() { todo!() }", "a stub"),
            ("a.rs", "fn f() { unimplemented!(\"later\") }", "a stub"),
            ("a.rs", "// FIXME: later", "unfinished"),
            ("a.md", "we search for FIXME", ""),
            (
                "web/package-lock.json",
                "\"resolved\": \"https://x/y.tgz\"",
                "a download URL",
            ),
            (
                "Cargo.lock",
                "source = \"registry+https://github.com/rust-lang/crates.io-index\"",
                "",
            ),
            (
                "Cargo.lock",
                "source = \"git+https://example.org/x\"",
                "a download URL in a lock file",
            ),
            (
                "web/package-lock.json",
                "\"resolved\": \"https://example.org/x.tgz\"",
                "a download URL in a lock file",
            ),
            (THIS_FILE, "FIXME /root/", ""),
        ];
        for (file, text, expected) in CASES {
            let found = check_file(file, text).join("\n");
            assert_eq!(
                expected.is_empty(),
                found.is_empty(),
                "{file}: {text}: {found}"
            );
            assert!(found.contains(expected), "{file}: {text}: {found}");
        }
    }
}
