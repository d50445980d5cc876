//! Whether this node's own ssh server greets: a node that nobody can log in to is no use to whoever starts jobs by ssh.

use super::{Kind, Plan, Probe, Told, Tried, attributes_of};
use peermon_model::Severity;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// Rarer than others: each try is a line in the server's log.
const EVERY: Duration = Duration::from_mins(1);
const WAIT: Duration = Duration::from_secs(2);
const PORT: u16 = 22;
const GREETING: &[u8] = b"SSH-";

attributes_of!("ssh", "waiting for the greeting of this node's ssh server");
pub(super) const KIND: Kind = Kind { name: "ssh", failed: &FAILED, time: &TIME, list };

fn list(_: &Told) -> Vec<Plan> {
    // What is included comes first in Debian's and Red Hat's configuration, and the first port holds.
    let mut files = crate::sysfs::entries("/etc/ssh/sshd_config.d".as_ref());
    files.retain(|f| f.extension().is_some_and(|e| e == "conf"));
    files.push("/etc/ssh/sshd_config".into());
    let texts: Vec<String> = files.iter().filter_map(|f| std::fs::read_to_string(f).ok()).collect();
    let port = texts.iter().find_map(|t| port(t)).unwrap_or(PORT);
    let at: Vec<IpAddr> = texts.iter().flat_map(|t| listens(t)).collect();
    // Bound to another address it is another thing to try, so that is in the words.
    let of = at.first().map_or(String::new(), |ip| format!(" of {ip}"));
    vec![Plan {
        instance: None,
        every: EVERY,
        late: Duration::from_secs(2),
        fails: Duration::from_secs(5),
        words: format!("the ssh server on port {port}{of} does not greet"),
        severity: Severity::Avoid,
        once_good: true,
        make: Box::new(move || Box::new(Ssh(port, at.clone()))),
    }]
}

/// The first port that the server's configuration names.
fn port(config: &str) -> Option<u16> {
    let lines = config.lines().map(|l| l.split_whitespace());
    lines.filter_map(|mut words| words.next()?.eq_ignore_ascii_case("port").then(|| words.next()?.parse().ok())?).next()
}

/// The addresses that it listens on, if not on all.
fn listens(config: &str) -> impl Iterator<Item = IpAddr> {
    let lines = config.lines().map(|l| l.split_whitespace());
    let named = lines.filter_map(|mut words| words.next()?.eq_ignore_ascii_case("listenaddress").then(|| words.next())?);
    let ip = |text: &str| text.parse().or_else(|_| text.parse::<SocketAddr>().map(|a| a.ip())).ok();
    named.filter_map(ip).filter(|ip| !ip.is_unspecified())
}

/// Its port, and the addresses it listens on; none: all.
struct Ssh(u16, Vec<IpAddr>);

impl Probe for Ssh {
    fn try_once(&mut self, _: &Told) -> Option<Tried> {
        let here = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let at = if self.1.is_empty() { &here[..] } else { &self.1 };
        let mut why = None;
        let greets = at.iter().any(|ip| greeting(&SocketAddr::new(*ip, self.0)).map_err(|e| why.get_or_insert(e)).is_ok());
        match why.filter(|_| !greets) {
            None => Tried::good(),
            Some(why) => Tried::failed(Severity::Avoid, format!("the ssh server on port {} {why}", self.0)),
        }
    }
}

fn greeting(to: &SocketAddr) -> Result<(), &'static str> {
    let mut stream = TcpStream::connect_timeout(to, WAIT).map_err(|_| "does not accept connections any more")?;
    stream.set_read_timeout(Some(WAIT)).map_err(|_| "does not greet any more")?;
    let mut said = [0; GREETING.len()];
    stream.read_exact(&mut said).map_err(|_| "does not greet any more")?;
    if said == GREETING { Ok(()) } else { Err("greets as something else") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::TcpListener;

    #[test]
    fn ports_are_read() {
        assert_eq!(port("# Port 1\nUsePAM yes\n port 2222\nPort 3\n"), Some(2222));
        let config = "ListenAddress 10.0.0.8\nListenAddress 0.0.0.0\nlistenaddress [fd00::1]:2222\nListenAddress somewhere\n";
        assert_eq!(listens(config).map(|ip| ip.to_string()).collect::<Vec<_>>(), ["10.0.0.8", "fd00::1"]);
        assert_eq!((port(""), port("Port x"), port("Port")), (None, None, None));
    }

    #[test]
    fn a_server_that_has_greeted_and_is_gone_is_missed() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let mut probe = Ssh(port, vec![]);
        let server = std::thread::spawn(move || {
            for greeting in ["SSH-2.0-test\r\n", "220 smtp\r\n"] {
                let (mut s, _) = listener.accept().expect("a connection");
                s.write_all(greeting.as_bytes()).expect("it is written");
            }
        });
        assert_eq!(probe.try_once(&Told::default()).expect("a server").words, "");
        let mut words = || probe.try_once(&Told::default()).expect("it always says something").words;
        assert_eq!(words(), format!("the ssh server on port {port} greets as something else"));
        server.join().expect("it served twice");
        assert_eq!(words(), format!("the ssh server on port {port} does not accept connections any more"));
    }
}
