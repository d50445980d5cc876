use crate::Failure;
use crate::output::Output;
use std::fs;
use std::path::PathBuf;

/// Generate manual pages
///
/// Prints peermon(1) to standard output, or writes one page per command to DIR.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon man | man -l -
  peermon man /usr/local/share/man/man1")]
pub(crate) struct Args {
    /// Output directory, created if missing
    dir: Option<PathBuf>,
}

pub(crate) fn run(
    args: &Args,
    command: clap::Command,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Some(dir) = &args.dir else {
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
