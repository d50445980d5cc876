//! Fuzzes the target named by `FUZZ_TARGET`.
//!
//! Without that variable, writes the seeds of each target to `corpus/NAME` and prints its name.

#![no_main]

use peermon_fuzz::{TARGETS, Target};
use std::sync::LazyLock;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let Ok(name) = std::env::var("FUZZ_TARGET") else {
        write_seeds().expect("the current directory is writable");
        std::process::exit(0);
    };
    let target = TARGETS.iter().find(|target| target.name == name);
    target.expect("FUZZ_TARGET names a target in dev/fuzz/src/lib.rs")
});

libfuzzer_sys::fuzz_target!(
    init: {
        LazyLock::force(&TARGET);
    },
    |input: &[u8]| {
        (TARGET.run)(input);
    }
);

fn write_seeds() -> std::io::Result<()> {
    for target in TARGETS {
        let directory = format!("corpus/{}", target.name);
        std::fs::create_dir_all(&directory)?;
        for (index, seed) in (target.seeds)().iter().enumerate() {
            std::fs::write(format!("{directory}/seed-{index}"), seed)?;
        }
        println!("{}", target.name);
    }
    Ok(())
}
