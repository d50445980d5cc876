//! Runs every target without instrumentation, so that the targets and their seeds stay valid.

use peermon_fuzz::TARGETS;

const REGRESSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/regressions");

#[test]
fn seeds_are_accepted_and_their_prefixes_cause_no_panic() {
    for target in TARGETS {
        let seeds = (target.seeds)();
        assert!(!seeds.is_empty(), "{} has no seeds", target.name);
        for (index, seed) in seeds.iter().enumerate() {
            let result = (target.run)(seed);
            assert!(result.is_some(), "{} rejects seed {index}", target.name);
            (target.run)(&seed[..seed.len() / 2]);
        }
        (target.run)(&[]);
    }
}

#[test]
fn inputs_that_once_failed_cause_no_panic() -> std::io::Result<()> {
    for directory in std::fs::read_dir(REGRESSIONS)? {
        let directory = directory?;
        let target = TARGETS.iter().find(|t| directory.file_name() == t.name);
        let run = target.expect("each directory is named after a target").run;
        for file in std::fs::read_dir(directory.path())? {
            run(&std::fs::read(file?.path())?);
        }
    }
    Ok(())
}

#[test]
fn readme_lists_every_target() {
    let readme = include_str!("../README.md");
    for target in TARGETS {
        let name = format!("`{}`", target.name);
        assert!(readme.contains(&name), "add {name} to README.md");
    }
}
