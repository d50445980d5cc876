//! Finds ports for programs that cannot report which one they have chosen.

use anyhow::{Context, Result};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::Mutex;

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
                CLAIMS.lock().expect("no holder panics").push(claim);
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
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
    Ok(claim)
}

#[cfg(test)]
mod tests {
    use super::*;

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
