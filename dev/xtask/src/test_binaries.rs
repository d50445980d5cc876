//! Checks that each crate has at most one integration test binary, because each one is linked
//! separately.

use crate::metadata;
use anyhow::{Context, Result};
use std::path::Path;

pub(crate) fn check() -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for package in metadata::packages()? {
        let targets = package.targets.iter();
        let tests = Vec::from_iter(targets.filter(|target| target.kind == ["test"]));
        match tests[..] {
            [test] if test.src_path.ends_with("main.rs") => {
                let main = &test.src_path;
                for module in undeclared_modules(main)? {
                    violations.push(format!("{}: add `mod {module};`", main.display()));
                }
            }
            [] | [_] => {}
            _ => violations.push(format!(
                "{} has {} integration test binaries; make them modules of one",
                package.name,
                tests.len()
            )),
        }
    }
    Ok(violations)
}

/// Returns the modules beside `main` that it does not declare, whose tests would never run.
fn undeclared_modules(main: &Path) -> Result<Vec<String>> {
    let cannot_read = || format!("cannot read {}", main.display());
    let source = std::fs::read_to_string(main).with_context(cannot_read)?;

    let mut undeclared = Vec::new();
    for entry in main.with_file_name("").read_dir()? {
        let path = entry?.path();
        let is_module = path.extension().is_some_and(|extension| extension == "rs")
            || path.join("mod.rs").is_file()
            || path.join("main.rs").is_file();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        if is_module && path != main && !source.contains(&format!("mod {name};")) {
            undeclared.push(name.into_owned());
        }
    }
    Ok(undeclared)
}
