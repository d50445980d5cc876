//! Repository checks run by `make check`, and the test runner. `cargo xtask` lists them.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool"
)]

mod comparisons;
mod cycles;
mod hygiene;
mod layers;
mod metadata;
mod test;
mod test_binaries;

use std::process::ExitCode;

struct Check {
    name: &'static str,
    description: &'static str,
    /// Returns one message per violation.
    run: fn() -> anyhow::Result<Vec<String>>,
}

const CHECKS: &[Check] = &[
    Check {
        name: "layers",
        description: "dependencies point to lower layers, and sans-IO crates do no I/O",
        run: layers::check,
    },
    Check {
        name: "cycles",
        description: "the modules of a crate do not import each other in a cycle",
        run: cycles::check,
    },
    Check {
        name: "comparisons",
        description: "the lock file of dev/bench/comparisons is up to date",
        run: comparisons::check,
    },
    Check {
        name: "hygiene",
        description: "no machine-specific paths, stubs, download URLs or aborting profiles",
        run: hygiene::check,
    },
    Check {
        name: "tests",
        description: "each crate has one integration test binary, which includes all its files",
        run: test_binaries::check,
    },
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match &arguments[..] {
        [command, tier, filters @ ..] if command == "test" => test::run(tier, filters),
        [command] if command == "count" => test::count(),
        _ => return run_checks(&arguments),
    };
    if let Err(error) = result {
        eprintln!("error: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run_checks(arguments: &[String]) -> ExitCode {
    let selected: Vec<&Check> = CHECKS
        .iter()
        .filter(|check| arguments == ["all"] || arguments == [check.name])
        .collect();
    if selected.is_empty() {
        eprintln!("usage: cargo xtask all | CHECK | test TIER [FILTER...] | count\n\nChecks:");
        for check in CHECKS {
            eprintln!("  {:<12} {}", check.name, check.description);
        }
        return ExitCode::from(2);
    }

    let mut status = ExitCode::SUCCESS;
    for check in selected {
        let violations = (check.run)().unwrap_or_else(|error| vec![format!("{error:#}")]);
        if violations.is_empty() {
            println!("{}: ok", check.name);
        }
        for violation in violations {
            eprintln!("{}: {violation}", check.name);
            status = ExitCode::FAILURE;
        }
    }
    status
}
