//! Finds the files that an imported configuration names, which it may have had elsewhere.

use std::path::{Path, PathBuf};

/// The meaning of the paths in one configuration file.
#[derive(Clone, Debug)]
pub struct Paths {
    /// Where relative paths start.
    pub directory: PathBuf,
    /// The starts of paths as they are written, and the absolute paths that replace them.
    pub mappings: Vec<(PathBuf, PathBuf)>,
}

/// Why a pattern gives no files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing matches this path.
    #[error(
        "no file has the name {0}; if the files are elsewhere on this machine, add --map-path FROM=TO"
    )]
    NoFile(PathBuf),
    /// The pattern is malformed.
    #[error(transparent)]
    Pattern(#[from] glob::PatternError),
    /// A directory cannot be read.
    #[error(transparent)]
    Read(#[from] glob::GlobError),
}

impl Paths {
    /// Returns the paths of a file in the absolute `directory`, without mappings.
    pub fn new(directory: impl Into<PathBuf>) -> Paths {
        Paths {
            directory: directory.into(),
            mappings: Vec::new(),
        }
    }

    /// Returns where a path is on this machine. The longest mapping applies.
    pub fn join(&self, path: impl AsRef<Path>) -> PathBuf {
        let (start, rest) = self.split(path.as_ref());
        start.join(rest).components().collect()
    }

    /// Returns the files that match a pattern, in order of their names. It blocks.
    ///
    /// # Errors
    ///
    /// Fails if there are none.
    pub fn find(&self, pattern: &str) -> Result<Vec<PathBuf>, Error> {
        let (start, rest) = self.split(Path::new(pattern));
        let escaped = Paths::new(glob::Pattern::escape(&start.to_string_lossy())).join(rest);
        let found = glob::glob(&escaped.to_string_lossy())?.collect::<Result<Vec<_>, _>>()?;
        match found.is_empty() {
            true => Err(Error::NoFile(self.join(pattern))),
            false => Ok(found),
        }
    }

    fn split<'a>(&'a self, path: &'a Path) -> (&'a Path, &'a Path) {
        let mapped = self.mappings.iter().filter_map(|(from, to)| {
            let rest = without_dot(path).strip_prefix(without_dot(from)).ok()?;
            Some((to.as_path(), rest))
        });
        let longest = mapped.min_by_key(|(_, rest)| rest.as_os_str().len());
        longest.unwrap_or((self.directory.as_path(), path))
    }
}

fn without_dot(path: &Path) -> &Path {
    path.strip_prefix(".").unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_mapping_of_whole_components_applies() {
        let mut paths = Paths::new("/site");
        for (from, to) in [("/etc/p/", "/a"), ("/etc/p/key", "/b"), ("rules", "/c")] {
            paths.mappings.push((from.into(), to.into()));
        }
        for (written, expected) in [
            ("/etc/p/*.yml", "/a/*.yml"),
            ("/etc/p/key", "/b"),
            ("/etc/p2/x", "/etc/p2/x"),
            ("./rules/x", "/c/x"),
            ("x", "/site/x"),
        ] {
            assert_eq!(paths.join(written).to_str(), Some(expected));
        }
    }
}
