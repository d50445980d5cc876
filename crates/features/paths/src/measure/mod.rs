//! Measures network paths without privileges.
//!
//! Measurements block until they finish or are cancelled. Async callers run them with
//! [`on_thread`].

pub(crate) mod disk;
pub(crate) mod host;
mod interface;
pub(crate) mod iperf3;
mod netlink;
mod prober;
pub(crate) mod qdisc;
mod reflector;
pub(crate) mod route;
mod sys;
pub(crate) mod tcp;
mod throttle;

pub(crate) use prober::{Destination, Pattern, probe, stream};
pub(crate) use reflector::Reflector;
pub(crate) use sys::{bind_udp, share_udp};
pub(crate) use throttle::Throttle;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use tokio_util::sync::CancellationToken;

/// Runs `work` on a thread of its own. Dropping the future cancels the token that `work` receives.
///
/// # Errors
///
/// Fails if `work` fails or the thread cannot be started.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce(&CancellationToken) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let cancel = CancellationToken::new();
    let _guard = cancel.clone().drop_guard();
    std::thread::Builder::new()
        .name("path-test".into())
        .spawn(move || drop(sender.send(work(&cancel))))?;
    receiver.await.map_err(io::Error::other)?
}

/// Returns up to 256 unpredictable bytes.
///
/// # Errors
///
/// Fails if the kernel provides no randomness.
pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    rustix::rand::getrandom(&mut bytes[..], rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes)
}

/// Returns the wildcard address of the same family as `address`.
pub(crate) fn unspecified(address: IpAddr) -> IpAddr {
    if address.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

/// Returns data that links and file systems cannot compress.
fn payload(size: usize) -> Vec<u8> {
    let mut data = vec![0; size];
    rustix::rand::getrandom(&mut data[..], rustix::rand::GetRandomFlags::empty()).ok();
    data
}
