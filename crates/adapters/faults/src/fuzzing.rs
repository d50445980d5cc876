//! The parsers that `dev/fuzz` has targets for. Each returns whether it understood its input.

use crate::machine_check::Assembler;
use crate::record::Record;
use crate::{patterns, smartctl};

/// Parses a record of `/dev/kmsg`, and looks for a hardware error in it.
pub fn kernel_log(line: &str) -> bool {
    let Some(record) = Record::parse(line) else {
        return false;
    };
    patterns::classify(&record);
    let mut assembler = Assembler::default();
    assembler.push(&record);
    assembler.finish_if_quiet();
    assembler.finish_if_quiet();
    true
}

/// Parses the output of `smartctl -j`.
pub fn smartctl(output: &[u8]) -> bool {
    !matches!(smartctl::parse(output), smartctl::Answer::Failed(_))
}
