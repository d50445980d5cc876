//! Bounds the kernel memory that the clients of a listener can occupy.
//!
//! The kernel charges a socket's send queue to the daemon's cgroup until the client takes the data,
//! even after the daemon has closed the socket. A client that requests responses and never reads
//! them could therefore get the daemon killed. The types in this crate keep each queue small, and
//! let a server count a connection against its limit for as long as the queue exists.

use socket2::SockRef;
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};

/// The size of each buffer of a TCP socket, which the kernel doubles. It allows about 2 MB/s at a
/// round-trip time of 100 ms. Below 64 KiB, transfers on loopback stall on delayed acknowledgements.
const TCP_BUFFER_BYTES: usize = 128 * 1024;
/// Data that may wait for a TCP client's window to open. The rest of the send buffer is for data in
/// flight, so a client that does not read cannot fill it.
const TCP_UNSENT_BYTES_MAX: u32 = 16 * 1024;
/// The send buffer of a Unix socket, which the kernel doubles. There is no round trip to cover.
const UNIX_BUFFER_BYTES: usize = 16 * 1024;
/// The first and the longest delay between checks of a send queue. The kernel has no event for a
/// queue that has become empty.
const CHECK_DELAY_MIN: Duration = Duration::from_millis(5);
const CHECK_DELAY_MAX: Duration = Duration::from_secs(1);

/// An accepted TCP connection with small buffers.
///
/// Dropping it discards the data that the client has not received, so call [`TcpClient::finish`]
/// after the last response.
#[derive(Debug)]
pub struct TcpClient(TcpStream);

impl TcpClient {
    /// Limits the buffers of `stream`.
    pub fn new(stream: TcpStream) -> TcpClient {
        let socket = SockRef::from(&stream);
        let limited = socket
            .set_send_buffer_size(TCP_BUFFER_BYTES)
            .and_then(|()| socket.set_recv_buffer_size(TCP_BUFFER_BYTES))
            .and_then(|()| socket.set_tcp_notsent_lowat(TCP_UNSENT_BYTES_MAX));
        if let Err(error) = limited {
            tracing::debug!(%error, "cannot limit the buffers of a TCP connection");
        }
        TcpClient(stream)
    }

    /// Returns the stream, for reading and writing.
    pub fn stream(&mut self) -> &mut TcpStream {
        &mut self.0
    }

    /// Ends the output, and waits until the client has received all of it or has disconnected.
    ///
    /// A client can delay this forever, so the caller needs a timeout.
    pub async fn finish(&self) {
        SockRef::from(&self.0).shutdown(Shutdown::Write).ok();
        wait_while(|| self.has_unsent_data()).await;
    }

    fn has_unsent_data(&self) -> bool {
        // After a reset, the kernel has freed the queue but still reports its last length.
        self.0.peer_addr().is_ok() && queued_bytes(&self.0) > 0
    }
}

impl Drop for TcpClient {
    fn drop(&mut self) {
        // After an ordinary close, the kernel would keep the queue for minutes.
        if self.has_unsent_data() {
            tracing::debug!("resetting a TCP connection whose client has not taken its data");
            self.0.set_zero_linger().ok();
        }
    }
}

/// An accepted Unix connection with a small send buffer.
///
/// Only the client can free the data that it has been sent, so a server must count the connection
/// until [`UnixClient::finish`] returns.
#[derive(Debug)]
pub struct UnixClient(UnixStream);

impl UnixClient {
    /// Limits the send buffer of `stream`. What the client sends is charged to the client.
    pub fn new(stream: UnixStream) -> UnixClient {
        if let Err(error) = SockRef::from(&stream).set_send_buffer_size(UNIX_BUFFER_BYTES) {
            tracing::debug!(%error, "cannot limit the buffer of a Unix connection");
        }
        UnixClient(stream)
    }

    /// Returns the stream, for reading and writing.
    pub fn stream(&mut self) -> &mut UnixStream {
        &mut self.0
    }

    /// Ends input and output, and waits until the client has read all data or closed its socket.
    pub async fn finish(&self) {
        SockRef::from(&self.0).shutdown(Shutdown::Both).ok();
        wait_while(|| queued_bytes(&self.0) > 0).await;
    }
}

async fn wait_while(condition: impl Fn() -> bool) {
    let mut delay = CHECK_DELAY_MIN;
    while condition() {
        tokio::time::sleep(delay).await;
        delay = CHECK_DELAY_MAX.min(delay * 2);
    }
}

/// Returns the length of a socket's send queue, or zero if the kernel does not tell.
#[expect(unsafe_code, reason = "rustix and socket2 do not wrap SIOCOUTQ")]
fn queued_bytes(socket: &impl AsFd) -> libc::c_int {
    let mut bytes: libc::c_int = 0;
    // SAFETY: on a socket, `TIOCOUTQ` is `SIOCOUTQ`, which writes one `int` to its argument.
    unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    /// Time after which a future counts as blocked.
    const BLOCKED: Duration = Duration::from_millis(50);
    /// Larger than the default buffers of a socket.
    const RESPONSE_BYTES: usize = 16 << 20;

    async fn tcp_pair() -> io::Result<(TcpClient, TcpStream)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let client = TcpStream::connect(listener.local_addr()?).await?;
        Ok((TcpClient::new(listener.accept().await?.0), client))
    }

    async fn write_until_blocked(stream: &mut (impl AsyncWrite + Unpin)) {
        let response = vec![0; RESPONSE_BYTES];
        assert!(timeout(BLOCKED, stream.write_all(&response)).await.is_err());
    }

    #[tokio::test]
    async fn unix_connection_lasts_until_its_data_is_read_or_discarded() -> io::Result<()> {
        for reads in [true, false] {
            let (server, mut client) = UnixStream::pair()?;
            let mut server = UnixClient::new(server);
            write_until_blocked(server.stream()).await;
            assert!(queued_bytes(&server.0) < 64 * 1024);
            assert!(timeout(BLOCKED, server.finish()).await.is_err());

            if reads {
                client.read_to_end(&mut Vec::new()).await?;
            } else {
                drop(client);
            }
            server.finish().await;
        }
        Ok(())
    }

    #[tokio::test]
    async fn dropped_tcp_connection_leaves_no_queue() -> io::Result<()> {
        let (mut server, mut client) = tcp_pair().await?;
        write_until_blocked(server.stream()).await;
        assert!(queued_bytes(&server.0) < 512 * 1024);
        assert!(timeout(BLOCKED, server.finish()).await.is_err());

        drop(server);
        let end = client.read_to_end(&mut Vec::new()).await;
        assert_eq!(
            end.map_err(|error| error.kind()),
            Err(io::ErrorKind::ConnectionReset)
        );
        Ok(())
    }

    #[tokio::test]
    async fn tcp_connection_finishes_when_its_client_disconnects() -> io::Result<()> {
        let (mut server, client) = tcp_pair().await?;
        write_until_blocked(server.stream()).await;
        drop(client);
        server.finish().await;
        Ok(())
    }

    #[tokio::test]
    async fn finished_tcp_connection_delivers_everything() -> io::Result<()> {
        let (mut server, mut client) = tcp_pair().await?;
        let reader = tokio::spawn(async move { client.read_to_end(&mut Vec::new()).await });

        let response = vec![0; RESPONSE_BYTES];
        server.stream().write_all(&response).await?;
        server.finish().await;
        drop(server);
        assert_eq!(reader.await??, RESPONSE_BYTES);
        Ok(())
    }
}
