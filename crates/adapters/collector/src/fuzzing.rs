//! The private parsers that `dev/fuzz` has targets for. Each returns whether it understood its input.

use crate::collect::networks::diag;
use crate::collect::workloads::{self, RunMarker};
use crate::faults::kernel_log::Record;
use crate::faults::machine_check::Assembler;
use crate::faults::{patterns, smartctl};

/// Recognises the workload of a cgroup, such as `/system.slice/nginx.service`.
pub fn cgroup_path(path: &str) -> bool {
    workloads::is_recognised(path)
}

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

/// Parses the command of a shell that may be a job of `peermon run`.
pub fn run_marker(command: &str) -> bool {
    RunMarker::program_name(command);
    RunMarker::parse(command).is_some()
}

/// Parses a netlink datagram that lists TCP connections.
pub fn socket_list(datagram: &[u8]) -> bool {
    let mut has_connection = false;
    diag::parse_messages(datagram, |_| has_connection = true).is_ok() && has_connection
}

/// Parses the output of `smartctl -j`.
pub fn smartctl(output: &[u8]) -> bool {
    !matches!(smartctl::parse(output), smartctl::Answer::Failed(_))
}
