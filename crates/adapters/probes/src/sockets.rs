//! Checks that sockets can be created. This test from CoDeeN detects descriptor exhaustion.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_model::Severity;
use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::net::{AddressFamily, SocketType, socket};
use std::time::Duration;

/// Number of descriptors that a run holds, as in CoDeeN. They share one socket, which costs the
/// kernel far less. The `limits` probe covers a system that has nearly used up its files.
const DESCRIPTORS: usize = 50;
/// Time between runs, as in CoDeeN.
const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) const KIND: Kind = Kind {
    name: "sockets",
    discover,
};

fn discover(_: &ProbeContext) -> Vec<TargetSpec> {
    vec![TargetSpec {
        instance: None,
        server: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(2),
        timeout: Duration::from_secs(5),
        timeout_message: "opening sockets is slow".into(),
        severity: Severity::Avoid,
        optional: false,
        make: Box::new(|| Box::new(Sockets)),
    }]
}

struct Sockets;

impl Probe for Sockets {
    fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
        let mut open = Vec::with_capacity(DESCRIPTORS);
        for _ in 0..DESCRIPTORS {
            let opened = match open.first() {
                None => socket(AddressFamily::INET, SocketType::STREAM, None),
                Some(first) => fcntl_dupfd_cloexec(first, 0),
            };
            match opened {
                Ok(s) => open.push(s),
                // IPv4 is disabled on this host.
                Err(Errno::AFNOSUPPORT) => return None,
                Err(e) => {
                    // Close the sockets first, because reporting the error may need a descriptor.
                    drop(open);
                    return ProbeOutcome::failed(
                        Severity::Avoid,
                        format!("cannot open sockets: {}", describe_error(e)),
                    );
                }
            }
        }
        ProbeOutcome::good()
    }
}

fn describe_error(e: Errno) -> String {
    match e {
        Errno::MFILE => "too many open files in a process".into(),
        Errno::NFILE => "too many open files in the system".into(),
        Errno::NOBUFS | Errno::NOMEM => "out of memory".into(),
        other => std::io::Error::from(other).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_succeeds_on_local_host() {
        assert!(
            Sockets
                .run(&ProbeContext::default())
                .expect("IPv4 is available")
                .message
                .is_empty()
        );
    }
}
