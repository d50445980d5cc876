//! The interface of the simulator.

use std::cell::RefCell;
use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// A simulated machine, from one start of its daemon to the end of that process.
pub trait Machine: Debug + Send + Sync {
    /// Returns the time since the Unix epoch, by this machine's clock.
    fn system_time(&self) -> Duration;

    /// Returns where the process keeps the agreed time of its boot, in Unix microseconds. It starts as 0, for unknown.
    fn agreed_boot_time(&self) -> &AtomicU64;

    /// Returns the time since the machine booted.
    fn uptime(&self) -> Duration;

    /// Fills `bytes` from the seed of the simulation.
    fn fill_random(&self, bytes: &mut [u8]);

    /// Is ready while the process may run, and never again after it has ended.
    fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Returns a future that runs `work` on a stack of its own, from which it may call
    /// [`Machine::block_on`].
    fn thread(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()>;

    /// Suspends the calling thread until `future` is ready.
    fn block_on(&self, future: Pin<&mut dyn Future<Output = ()>>);

    /// Precedes each write to a file. It may block or fail.
    fn before_write(&self) -> io::Result<()>;

    /// Makes the present contents of `file` survive a power failure. It may block.
    fn sync(&self, file: &File) -> io::Result<()>;

    /// Sends a datagram from the gossip port.
    fn send_datagram(&self, to: SocketAddr, payload: &[u8]);

    /// Is ready when a datagram has arrived.
    fn poll_datagram(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Copies the next datagram into `buffer`, and returns its length and its source.
    fn receive_datagram(&self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)>;

    /// Returns the addresses of a host name.
    fn resolve(&self, host: &str) -> Vec<std::net::IpAddr>;

    /// Opens a TCP connection.
    fn connect(&self, to: SocketAddr) -> BoxFuture<io::Result<Box<dyn Stream>>>;

    /// Accepts a TCP connection to the gossip port, and returns it with its source.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn Stream>, SocketAddr)>;

    /// Sends a request to a target or receiver, and returns the status and body of its response. An
    /// error means that the request was not sent.
    fn http(&self, request: HttpRequest) -> BoxFuture<io::Result<(u16, Vec<u8>)>>;
}

/// A future on the heap.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A TCP connection, or a tunnel that stands for one.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The parts of an HTTP request that simulated servers read.
#[derive(Debug)]
pub struct HttpRequest {
    /// The whole URL.
    pub url: String,
    /// The body, which is empty if there is none.
    pub body: Vec<u8>,
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Machine>>> = const { RefCell::new(None) };
}

/// Returns the simulated machine on which the caller runs. In a real daemon there is none.
pub fn simulated() -> Option<Arc<dyn Machine>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok()?
}

/// Runs `work` on `machine`.
pub fn enter<T>(machine: &Arc<dyn Machine>, work: impl FnOnce() -> T) -> T {
    let _previous = Restore(CURRENT.replace(Some(Arc::clone(machine))));
    work()
}

/// Makes a machine the current one again, even after a panic.
struct Restore(Option<Arc<dyn Machine>>);

impl Drop for Restore {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}
