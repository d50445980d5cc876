//! Discovery from JSON and YAML files.

use super::{Group, Groups, LIST_BYTES_MAX, Refresh, invalid_list, parse_json};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use peermon_localfile::{Access, Directory, Error};
use std::path::{Path, PathBuf};

const EXTENSIONS: [&str; 3] = ["json", "yml", "yaml"];
/// The files that one pattern may match.
const FILES_MAX: usize = 5_000;

pub(super) fn check(patterns: &[PathBuf]) -> Result<String, DefinitionError> {
    for pattern in patterns {
        let extension = pattern.extension().unwrap_or_default();
        let is_valid = pattern.is_absolute()
            && EXTENSIONS
                .iter()
                .any(|known| extension.eq_ignore_ascii_case(known))
            && split(pattern)
                .is_some_and(|(directory, _)| !directory.to_string_lossy().contains('*'));
        if !is_valid {
            return Err(Invalid(format!(
                "invalid pattern {}; write an absolute path that ends with .json, .yml or .yaml, \
                 with `*` only in its last part",
                pattern.display()
            )));
        }
    }
    Ok(format!("{patterns:?}"))
}

pub(super) async fn refresh(patterns: &[PathBuf], env: &Env) -> Refresh {
    let patterns = Vec::from_iter(patterns.iter().map(|path| (path.clone(), env.access(path))));
    let read = peermon_runtime::blocking(move || {
        let mut refresh = Refresh::default();
        for (pattern, access) in patterns {
            read_matching(&pattern, access, &mut refresh);
        }
        refresh
    });
    read.await
        .unwrap_or_else(|error| Refresh::failed(RunError::other(error)))
}

fn split(pattern: &Path) -> Option<(&Path, glob::Pattern)> {
    let name = glob::Pattern::new(pattern.file_name()?.to_str()?).ok()?;
    Some((pattern.parent()?, name))
}

fn read_matching(pattern: &Path, access: Access, refresh: &mut Refresh) {
    let (directory, name) = split(pattern).expect("the pattern was checked");
    let paths = match list(directory, &name, access) {
        Ok(paths) => paths,
        Err(error) => {
            let origin = directory.to_string_lossy().into_owned();
            return refresh.failures.push((origin, describe(directory, error)));
        }
    };
    for path in paths {
        if let Err(error) = read(&path, access, &mut refresh.groups) {
            refresh
                .failures
                .push((path.to_string_lossy().into(), error));
        }
    }
}

fn list(directory: &Path, name: &glob::Pattern, access: Access) -> Result<Vec<PathBuf>, Error> {
    let mut paths = Vec::new();
    for entry in Directory::open(directory, access)?.names()? {
        let entry = entry?;
        if entry.to_str().is_some_and(|entry| name.matches(entry)) {
            paths.push(directory.join(entry));
        }
        if paths.len() > FILES_MAX {
            return Err(std::io::Error::other(format!("more than {FILES_MAX} files match")).into());
        }
    }
    // At the limit, the same files are refused each time.
    paths.sort();
    Ok(paths)
}

fn read(path: &Path, access: Access, groups: &mut Groups) -> Result<(), RunError> {
    let is_trusted = peermon_localfile::is_protected(path);
    let bytes = peermon_localfile::read(path, access, LIST_BYTES_MAX as u64);
    let text = bytes.and_then(|bytes| Ok(peermon_model::text::decode(&bytes)?));
    let text = text.map_err(|error| describe(path, error))?;
    let entries = match path
        .extension()
        .is_some_and(|one| one.eq_ignore_ascii_case("json"))
    {
        true => parse_json(text.as_bytes()),
        false => peermon_yaml::from_str::<Option<_>>(&text)
            .map(Option::unwrap_or_default)
            .map_err(|error| invalid_list(error.position.line)),
    };

    let origin = path.to_string_lossy();
    let entries = entries.map_err(|error| RunError::context(&*origin, error))?;
    let found = entries.into_groups("__meta_filepath", &origin);
    let added = groups.extend(found.map(|group| Group {
        is_trusted,
        ..group
    }));
    added.map_err(|error| RunError::context(&*origin, error))
}

fn describe(path: &Path, error: Error) -> RunError {
    match error {
        Error::NotPublic => RunError::File(path.into(), error)
            .hint("let all users read it, or add it to this node's sources.directories"),
        _ => RunError::File(path.into(), error),
    }
}
