//! Generates secrets and keeps them private.

use crate::Failure;
use rustix::fs::{FileType, Mode, fchmod, fstat};
use rustix::rand::{GetRandomFlags, getrandom};

/// Returns cryptographically secure random bytes.
pub(crate) fn random() -> Result<[u8; 32], Failure> {
    let mut bytes = [0; 32];
    match getrandom(&mut bytes, GetRandomFlags::empty()) {
        Ok(length) if length == bytes.len() => Ok(bytes),
        Ok(_) => Err(Failure::new("getrandom returned too few bytes")),
        Err(error) => Err(Failure::new(format!("cannot get random bytes: {error}"))),
    }
}

/// If standard output is a file, makes it readable only by its owner. The shell creates it with
/// the umask, which usually lets every user read it.
pub(crate) fn protect_stdout() {
    let stdout = std::io::stdout();
    let file_type = fstat(&stdout).map(|stat| FileType::from_raw_mode(stat.st_mode));
    if file_type == Ok(FileType::RegularFile) {
        // This fails for another user's file, whose owner decides who may read it.
        fchmod(&stdout, Mode::RUSR | Mode::WUSR).ok();
    }
}
