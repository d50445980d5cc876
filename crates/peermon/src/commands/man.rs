//! `peermon help --man`.

use crate::Failure;
use crate::output::Output;
use std::fs;
use std::path::Path;

/// Writes one page per command to `dir`, or else prints peermon(1).
pub(super) fn run(
    dir: Option<&Path>,
    command: clap::Command,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Some(dir) = dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(command).render(&mut page)?;
        return Ok(output.out.write_all(&page)?);
    };

    let to_failure = |e| {
        Failure::new(format!(
            "cannot write the manual to {}: {e}; choose a writable directory",
            dir.display()
        ))
    };
    fs::create_dir_all(dir).map_err(to_failure)?;
    clap_mangen::generate_to(command, dir).map_err(to_failure)
}
