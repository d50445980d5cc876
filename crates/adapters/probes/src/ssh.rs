//! Checks that the local SSH server sends its banner, since jobs are often started over SSH.

use crate::expected;
use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_model::Severity;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// Longer than for other probes because each run adds a line to the server's log.
const INTERVAL: Duration = Duration::from_mins(1);
const TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_PORT: u16 = 22;
const UNITS: [&str; 4] = ["ssh.service", "ssh.socket", "sshd.service", "sshd.socket"];
const BANNER_PREFIX: &[u8] = b"SSH-";

pub(crate) const KIND: Kind = Kind {
    name: "ssh",
    discover,
};

fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
    // Debian and Red Hat include the drop-in files first, so read them in the same order.
    let mut files = peermon_host::sysfs::entries(&context.root.path("etc/ssh/sshd_config.d"));
    files.retain(|f| f.extension().is_some_and(|e| e == "conf"));
    files.push(context.root.path("etc/ssh/sshd_config"));
    let configs: Vec<String> = files
        .iter()
        .filter_map(|f| std::fs::read_to_string(f).ok())
        .collect();

    let port = configs
        .iter()
        .find_map(|t| parse_port(t))
        .unwrap_or(DEFAULT_PORT);
    let addresses: Vec<IpAddr> = configs
        .iter()
        .flat_map(|t| parse_listen_addresses(t))
        .collect();

    // An enabled server that listens where the probe does not look is not broken.
    let has_socket_override = ["ssh", "sshd"].iter().any(|name| {
        context
            .root
            .path(&format!("etc/systemd/system/{name}.socket.d"))
            .exists()
    });
    let mut listen = configs
        .iter()
        .flat_map(|text| values(text, "listenaddress"));
    let is_address_known = configs.len() == files.len()
        && !has_socket_override
        && listen.all(|text| text.parse::<IpAddr>().is_ok());
    let is_expected = match expected::is_enabled(&context.root, &UNITS) {
        Some(false) => false,
        Some(true) if is_address_known => true,
        _ => expected::was_found(context, KIND.name),
    };

    // Including the address in the message makes a changed address a new target.
    let address_suffix = addresses
        .first()
        .map_or(String::new(), |ip| format!(" of {ip}"));
    vec![TargetSpec {
        instance: None,
        server: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(2),
        timeout: Duration::from_secs(5),
        timeout_message: format!("SSH server on port {port}{address_suffix} is not responding"),
        severity: Severity::Avoid,
        optional: !is_expected,
        make: Box::new(move || Box::new(Ssh(port, addresses.clone()))),
    }]
}

/// Returns the first `Port` in an sshd configuration.
fn parse_port(config: &str) -> Option<u16> {
    values(config, "port").find_map(|port| port.parse().ok())
}

/// Lists the values of a keyword in an sshd configuration.
fn values<'a>(config: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    config.lines().filter_map(move |line| {
        let mut fields = line.split_whitespace();
        fields
            .next()
            .filter(|first| first.eq_ignore_ascii_case(keyword))?;
        fields.next()
    })
}

/// Returns the `ListenAddress` entries of an sshd configuration, excluding wildcards.
fn parse_listen_addresses(config: &str) -> impl Iterator<Item = IpAddr> {
    let ip = |text: &str| {
        text.parse()
            .or_else(|_| text.parse::<SocketAddr>().map(|a| a.ip()))
            .ok()
    };
    values(config, "listenaddress")
        .filter_map(ip)
        .filter(|ip| !ip.is_unspecified())
}

/// The server's port and listen addresses. If there are no addresses, loopback is probed.
struct Ssh(u16, Vec<IpAddr>);

impl Probe for Ssh {
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
        let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let addresses = if self.1.is_empty() {
            &loopback[..]
        } else {
            &self.1
        };
        let mut error = None;
        let succeeded = addresses.iter().any(|ip| {
            check_banner(context, &SocketAddr::new(*ip, self.0))
                .map_err(|e| error.get_or_insert(e))
                .is_ok()
        });
        match error.filter(|_| !succeeded) {
            None => ProbeOutcome::good(),
            Some(error) => ProbeOutcome::failed(
                Severity::Avoid,
                format!("SSH server on port {} {error}", self.0),
            ),
        }
    }
}

fn check_banner(context: &ProbeContext, address: &SocketAddr) -> Result<(), &'static str> {
    let mut stream =
        TcpStream::connect_timeout(address, TIMEOUT).map_err(|_| "is not accepting connections")?;
    expected::set_found(context, KIND.name);
    stream
        .set_read_timeout(Some(TIMEOUT))
        .map_err(|_| "is not responding")?;
    let mut prefix = [0; BANNER_PREFIX.len()];
    stream
        .read_exact(&mut prefix)
        .map_err(|_| "is not responding")?;
    if prefix == BANNER_PREFIX {
        Ok(())
    } else {
        Err("sent an invalid banner")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::TcpListener;

    #[test]
    fn sshd_config_is_parsed() {
        assert_eq!(
            parse_port("# Port 1\nUsePAM yes\n port 2222\nPort 3\n"),
            Some(2222)
        );
        let config = "ListenAddress 10.0.0.8\nListenAddress 0.0.0.0\nlistenaddress \
                      [fd00::1]:2222\nListenAddress somewhere\n";
        assert_eq!(
            parse_listen_addresses(config)
                .map(|ip| ip.to_string())
                .collect::<Vec<_>>(),
            ["10.0.0.8", "fd00::1"]
        );
        assert_eq!(
            (parse_port(""), parse_port("Port x"), parse_port("Port")),
            (None, None, None)
        );
    }

    #[test]
    fn invalid_banner_and_closed_port_are_reported() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let mut probe = Ssh(port, vec![]);
        let server = std::thread::spawn(move || {
            for banner in ["SSH-2.0-test\r\n", "220 smtp\r\n"] {
                let (mut stream, _) = listener.accept().expect("a connection");
                stream.write_all(banner.as_bytes()).expect("write banner");
            }
        });

        assert_eq!(
            probe
                .run(&ProbeContext::default())
                .expect("a server")
                .message,
            ""
        );
        let mut message = || {
            probe
                .run(&ProbeContext::default())
                .expect("probe returns a result")
                .message
        };
        assert_eq!(
            message(),
            format!("SSH server on port {port} sent an invalid banner")
        );
        server.join().expect("server thread succeeds");
        assert_eq!(
            message(),
            format!("SSH server on port {port} is not accepting connections")
        );
    }
}
