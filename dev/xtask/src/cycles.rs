//! Checks that the modules of each crate have no import cycle. Cargo already forbids one between crates.
//!
//! It reads the `use` items at the top level of each file, as rustfmt writes them. A module may share items with its own
//! ancestors and descendants, and tests may import anything.

use crate::metadata;
use anyhow::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The path of a module within its crate.
type Module = Vec<String>;
type Imports<'a> = BTreeMap<&'a Module, BTreeSet<Module>>;

pub(crate) fn check() -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for package in metadata::packages()? {
        let mut sources = BTreeMap::new();
        read_modules(
            &package.manifest_path.with_file_name("src"),
            &[],
            &mut sources,
        )?;
        if let Some(cycle) = find_cycle(&sources) {
            violations.push(format!(
                "{} has the import cycle {cycle}; move what these modules share into another",
                package.name
            ));
        }
    }
    Ok(violations)
}

fn read_modules(
    directory: &Path,
    parent: &[String],
    sources: &mut BTreeMap<Module, String>,
) -> Result<()> {
    let cannot_read = |path: &Path| format!("cannot read {}", path.display());
    for entry in directory
        .read_dir()
        .with_context(|| cannot_read(directory))?
    {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let module = match &*name {
            "tests" | "testing" => continue,
            "mod" | "lib" | "main" => parent.to_vec(),
            _ => [parent, &[name.into_owned()]].concat(),
        };
        if path.is_dir() {
            read_modules(&path, &module, sources)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.insert(
                module,
                std::fs::read_to_string(&path).with_context(|| cannot_read(&path))?,
            );
        }
    }
    Ok(())
}

/// Returns a cycle such as `a -> b::c -> a`, if there is one.
fn find_cycle(sources: &BTreeMap<Module, String>) -> Option<String> {
    let mut imports = Imports::new();
    for (module, source) in sources {
        let targets = imported_paths(source)
            .into_iter()
            .map(|path| resolve(module, &path, sources));
        let is_relative = |other: &Module| other.starts_with(module) || module.starts_with(other);
        imports.insert(
            module,
            targets.filter(|other| !is_relative(other)).collect(),
        );
    }
    let mut checked = BTreeSet::new();
    sources
        .keys()
        .find_map(|module| visit(module, &imports, &mut Vec::new(), &mut checked))
}

fn visit<'a>(
    module: &'a Module,
    imports: &'a Imports<'_>,
    chain: &mut Vec<&'a Module>,
    checked: &mut BTreeSet<&'a Module>,
) -> Option<String> {
    if let Some(start) = chain.iter().position(|importer| *importer == module) {
        let names = chain[start..]
            .iter()
            .chain([&module])
            .map(|one| one.join("::"));
        return Some(Vec::from_iter(names).join(" -> "));
    }
    if !checked.insert(module) {
        return None;
    }
    chain.push(module);
    let cycle = imports[module]
        .iter()
        .find_map(|next| visit(next, imports, chain, checked));
    chain.pop();
    cycle
}

/// Lists the paths that a file imports from its own crate, such as `crate::store::Store`.
fn imported_paths(source: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (start, _) in source.match_indices("use ") {
        let line_start = source[..start].rfind('\n').map_or(0, |index| index + 1);
        let visibility = &source[line_start..start];
        let tree = source[start + "use ".len()..]
            .split(';')
            .next()
            .unwrap_or_default();
        let is_top_level = visibility.is_empty() || visibility.starts_with("pub");
        if is_top_level && (tree.starts_with("crate::") || tree.starts_with("super::")) {
            expand(tree, &mut paths);
        }
    }
    paths
}

/// Adds `a::b` and `a::c::d` for the tree `a::{b, c::{d}}`.
fn expand(tree: &str, paths: &mut Vec<String>) {
    let mut prefixes = vec![String::new()];
    for token in tree.split_inclusive(['{', '}', ',']) {
        let name = token
            .trim_end_matches(['{', '}', ','])
            .split_whitespace()
            .next();
        let path = prefixes.concat() + name.unwrap_or_default();
        if token.ends_with('{') {
            prefixes.push(name.unwrap_or_default().into());
        } else if name.is_some() {
            paths.push(path);
        }
        if token.ends_with('}') {
            prefixes.pop();
        }
    }
}

/// Returns the module that has the item at `path`, as seen from `importer`.
fn resolve(importer: &Module, path: &str, sources: &BTreeMap<Module, String>) -> Module {
    let mut module = importer.clone();
    for segment in path.split("::") {
        match segment {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            name => module.push(name.into()),
        }
    }
    while !module.is_empty() && !sources.contains_key(&module) {
        module.pop();
    }
    module
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cycle_is_found_through_nested_and_relative_paths() {
        for (last, expected) in [
            (
                "pub(crate) use crate::{\n    a::Item as Other,\n};",
                Some("a -> b::c -> b::d -> a"),
            ),
            (
                "use super::Shared;\nmod tests {\n    use crate::a::Item;\n}",
                None,
            ),
        ] {
            let files = [
                ("a", "use crate::b::{self, c::{Thing}};"),
                ("b", "use self::c::Thing;"),
                ("b::c", "use super::d::Part;"),
                ("b::d", last),
            ];
            let sources = files
                .map(|(name, text)| (name.split("::").map(String::from).collect(), text.into()));
            assert_eq!(find_cycle(&sources.into()).as_deref(), expected);
        }
    }
}
