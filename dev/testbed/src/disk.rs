use crate::wait::{owner_is_gone, report};
use anyhow::{Context, Result, bail};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

/// A size-limited tmpfs for testing full disks. It is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk {
    path: PathBuf,
}

/// Name of the file that uses up the free space.
const FILLER: &str = "filler";

impl SmallDisk {
    /// Mounts a tmpfs of `bytes` bytes at `path`, creating the directory if necessary.
    ///
    /// # Errors
    ///
    /// Fails without root privileges.
    pub fn mount(path: &Path, bytes: usize) -> Result<SmallDisk> {
        std::fs::create_dir_all(path).with_context(|| format!("creating {}", path.display()))?;
        let options =
            std::ffi::CString::new(format!("size={bytes},mode=0700")).context("mount options")?;
        mount(
            "tmpfs",
            path,
            "tmpfs",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .with_context(|| format!("mounting a tmpfs on {}", path.display()))?;
        Ok(SmallDisk { path: path.into() })
    }

    /// Fills the file system completely.
    ///
    /// # Errors
    ///
    /// Fails on any I/O error other than running out of space.
    pub fn fill(&self) -> Result<()> {
        let mut filler = File::options()
            .create(true)
            .append(true)
            .open(self.path.join(FILLER))
            .context("opening the filler")?;
        loop {
            match filler.write(&[0; 1024]) {
                Ok(_) => {}
                Err(e) if e.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(e) => bail!("filling {}: {e}", self.path.display()),
            }
        }
    }

    /// Releases the space used by [`SmallDisk::fill`].
    ///
    /// # Errors
    ///
    /// Fails if the disk has not been filled.
    pub fn free_space(&self) -> Result<()> {
        std::fs::remove_file(self.path.join(FILLER)).context("removing the filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        detach(&self.path);
    }
}

/// Unmounts the file systems left behind by killed test runs.
pub(crate) fn remove_leftovers() {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    // Testbed paths contain no characters that `/proc/self/mounts` escapes.
    for path in mounts
        .lines()
        .filter_map(|l| l.split(' ').nth(1))
        .map(Path::new)
        .filter(|p| p.starts_with(std::env::temp_dir()))
    {
        if path
            .components()
            .any(|c| owner_is_gone(&c.as_os_str().to_string_lossy()))
        {
            detach(path);
        }
    }
}

fn detach(path: &Path) {
    // Unmount lazily, because an exiting daemon may still have files open.
    if let Err(e) = unmount(path, UnmountFlags::DETACH) {
        report(&format!("cannot unmount {}: {e}", path.display()));
    }
}
