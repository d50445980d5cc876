//! What remains of a daemon's files after its end.
//!
//! The files are real. The daemon appends to them or replaces them, so a power failure is modelled by
//! cutting each file somewhere after its last synchronised byte. Changes of directories are kept.

use peermon_scenario::random::Random;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(crate) struct Disk {
    directory: PathBuf,
    /// The length that survives a power failure, by inode. The open file keeps that from being reused.
    synchronised: BTreeMap<u64, (File, u64)>,
}

impl Disk {
    pub(crate) fn open(directory: &Path) -> io::Result<Disk> {
        fs::create_dir_all(directory)?;
        let mut disk = Disk {
            directory: directory.into(),
            synchronised: BTreeMap::new(),
        };
        disk.write_back()?;
        Ok(disk)
    }

    pub(crate) fn sync(&mut self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        self.synchronised
            .insert(metadata.ino(), (file.try_clone()?, metadata.len()));
        Ok(())
    }

    /// Synchronises all files, as the kernel does periodically.
    pub(crate) fn write_back(&mut self) -> io::Result<()> {
        self.synchronised.clear();
        files(&self.directory)?
            .iter()
            .try_for_each(|path| self.sync(&File::open(path)?))
    }

    /// Drops all or part of what has not been synchronised.
    pub(crate) fn lose_power(&self, random: &mut Random) -> io::Result<()> {
        for path in files(&self.directory)? {
            let metadata = fs::metadata(&path)?;
            let safe = self
                .synchronised
                .get(&metadata.ino())
                .map_or(0, |(_, length)| metadata.len().min(*length));
            let kept = if random.chance(0.5) {
                0.0
            } else {
                random.fraction()
            };
            let length = safe + (kept * (metadata.len() - safe) as f64) as u64;
            File::options().write(true).open(path)?.set_len(length)?;
        }
        Ok(())
    }

    /// Replaces the directory with a copy, because the frozen tasks of the daemon keep their locks.
    pub(crate) fn release(&mut self) -> io::Result<()> {
        self.synchronised.clear();
        let old = self.directory.with_extension("old");
        fs::rename(&self.directory, &old)?;
        copy_tree(&old, &self.directory)?;
        fs::remove_dir_all(old)
    }
}

/// Returns the entries in an order that does not depend on the file system.
fn entries(directory: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    Ok(entries)
}

pub(crate) fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in entries(directory)? {
        match entry.file_type()?.is_dir() {
            true => all.extend(files(&entry.path())?),
            false => all.push(entry.path()),
        }
    }
    Ok(all)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in entries(from)? {
        let copy = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_tree(&entry.path(), &copy)?,
            false => drop(fs::copy(entry.path(), copy)?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn power_failure_keeps_only_what_was_synchronised_for_certain() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let mut disk = Disk::open(directory.path())?;
        let mut file = File::create(directory.path().join("log"))?;
        file.write_all(&[1; 100])?;
        disk.sync(&file)?;
        file.write_all(&[2; 100])?;

        disk.lose_power(&mut Random::new(1))?;
        assert!((100..200).contains(&file.metadata()?.len()));
        Ok(())
    }
}
