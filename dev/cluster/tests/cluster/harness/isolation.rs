//! Gives each simulation its own process.

use std::cell::Cell;
use std::process::{Command, Stdio};

/// Tells a child process which of its test's simulations to run.
const CASE_VARIABLE: &str = "SIMULATE_TEST_CASE";

thread_local! {
    static CASES: Cell<u32> = const { Cell::new(0) };
}

/// Runs `work` in a child process that executes the calling test. A test may call this repeatedly.
pub(super) fn in_own_process(work: impl FnOnce()) {
    CASES.set(CASES.get() + 1);
    let case = CASES.get().to_string();
    if let Ok(chosen) = std::env::var(CASE_VARIABLE) {
        if chosen == case {
            work();
        }
        return;
    }

    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread has its name");
    let output = Command::new("/proc/self/exe")
        .args(["--exact", test, "--include-ignored"])
        .env(CASE_VARIABLE, &case)
        .stderr(Stdio::inherit())
        .output()
        .expect("the test can execute itself");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains("running 1 test"),
        "case {case} ended with {}:\n{stdout}",
        output.status
    );
}
