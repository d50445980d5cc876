//! Finds ports for programs that cannot report which one they have chosen.

use anyhow::{Context, Result};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::Mutex;

/// The default gossip port.
pub const PORT: u16 = 19810;
/// These are below Linux's ephemeral ports, so no connection and no bind to port 0 takes one.
const PORTS: Range<u16> = 20_000..32_000;
/// Keeps consecutive processes from reusing a port whose connections are still closing.
const PORTS_PER_PROCESS: usize = 37;

/// The sockets whose names tell other processes which ports this one has.
static CLAIMS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// Returns a loopback address whose port is free for TCP and UDP in this network namespace.
///
/// No other caller gets the port until this process exits, so a server can also restart on it.
///
/// # Errors
///
/// Fails if no port is free, or if sockets cannot be created.
pub fn free_address() -> Result<SocketAddr> {
    let skipped = std::process::id() as usize * PORTS_PER_PROCESS % PORTS.len();
    let mut ports = PORTS.cycle().skip(skipped).take(PORTS.len());
    loop {
        let port = ports.next().context("no port is free")?;
        match claim(port) {
            Ok(claim) => {
                let mut claims = CLAIMS.lock().expect("no holder panics");
                claims.push(claim);
                allow_another_file();
                return Ok((Ipv4Addr::LOCALHOST, port).into());
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error).context("looking for a free port"),
        }
    }
}

fn claim(port: u16) -> io::Result<UnixDatagram> {
    let name = unix::SocketAddr::from_abstract_name(format!("peermon-test-port-{port}"))?;
    let claim = UnixDatagram::bind_addr(&name)?;
    if is_in_use(port) {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    Ok(claim)
}

/// Looks for `port` in the kernel's socket tables. Binding it as a trial would be a race: a child
/// that another thread is starting would hold the socket until it executes its program.
fn is_in_use(port: u16) -> bool {
    let suffix = format!(":{port:04X}");
    ["tcp", "tcp6", "udp", "udp6"].iter().any(|protocol| {
        // Two tables are missing if IPv6 is disabled.
        let path = format!("/proc/thread-self/net/{protocol}");
        let table = std::fs::read_to_string(path).unwrap_or_default();
        table
            .lines()
            .filter_map(|line| line.split_whitespace().nth(1))
            .any(|local| local.ends_with(&suffix))
    })
}

/// Keeps the claims of hundreds of tests from using up the usual soft limit of 1,024 open files.
fn allow_another_file() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.current.map(|files| files + 1);
    // This fails at the hard limit, where nothing more can be done.
    setrlimit(Resource::Nofile, limit).ok();
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[test]
    fn unused_port_is_given_out_once() -> Result<()> {
        assert_ne!(free_address()?, free_address()?);
        Ok(())
    }

    #[test]
    fn port_of_a_udp_socket_is_not_free() -> Result<()> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        assert!(claim(socket.local_addr()?.port()).is_err());
        Ok(())
    }
}
