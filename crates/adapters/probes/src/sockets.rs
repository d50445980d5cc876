//! Checks that sockets can be created. This test from CoDeeN detects descriptor exhaustion.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_model::Severity;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, socket};
use std::time::Duration;

/// Number of unconnected sockets opened per run, as in CoDeeN.
const SOCKETS: usize = 50;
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
        let mut open = Vec::with_capacity(SOCKETS);
        for _ in 0..SOCKETS {
            match socket(AddressFamily::INET, SocketType::STREAM, None) {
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
