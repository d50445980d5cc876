//! A blocking HTTP/1.1 connection.

use crate::limits;
use crate::socket::{Io, Socket};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response};
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::time::Instant;

/// One connection. Its methods fail with [`ErrorKind::TimedOut`] at their deadline, and with
/// [`ErrorKind::InvalidData`] if the response is malformed or too large.
pub(crate) struct HttpConnection {
    socket: Socket,
    sender: http1::SendRequest<Full<Bytes>>,
    /// Performs the I/O. `None` once the connection has closed.
    driver: Option<http1::Connection<Io, Full<Bytes>>>,
}

impl HttpConnection {
    pub(crate) fn new(
        socket: Socket,
        tls: Option<rustls::ClientConnection>,
        deadline: Instant,
    ) -> io::Result<HttpConnection> {
        let mut builder = http1::Builder::new();
        builder.max_buf_size(limits::HEADER_BYTES_MAX);
        let mut handshake = pin!(builder.handshake(socket.io(tls, deadline)?));
        let (sender, driver) = socket.block_on(deadline, |cx| {
            handshake.as_mut().poll(cx).map_err(to_io_error)
        })?;
        Ok(HttpConnection {
            socket,
            sender,
            driver: Some(driver),
        })
    }

    /// Returns whether the connection is still open and can take another request.
    pub(crate) fn is_reusable(&mut self) -> bool {
        self.run(Instant::now(), std::future::pending::<hyper::Result<()>>())
            .ok();
        self.driver.is_some() && self.sender.is_ready()
    }

    /// Sends a request and waits for the response headers.
    pub(crate) fn send(
        &mut self,
        request: Request<Full<Bytes>>,
        deadline: Instant,
    ) -> io::Result<Response<Incoming>> {
        let response = self.sender.send_request(request);
        self.run(deadline, response)
    }

    /// Returns the next available bytes of `body`, or `None` at its end.
    pub(crate) fn read(
        &mut self,
        body: &mut Incoming,
        deadline: Instant,
    ) -> io::Result<Option<Bytes>> {
        let frame = self.run(deadline, async { body.frame().await.transpose() })?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    /// Reads the rest of `body`.
    pub(crate) fn read_all(
        &mut self,
        mut body: Incoming,
        deadline: Instant,
    ) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.read(&mut body, deadline)? {
            if bytes.len() + chunk.len() > limits::BODY_BYTES_MAX {
                let message = format!("the body is larger than {} bytes", limits::BODY_BYTES_MAX);
                return Err(io::Error::new(ErrorKind::InvalidData, message));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    fn run<T>(
        &mut self,
        deadline: Instant,
        future: impl Future<Output = hyper::Result<T>>,
    ) -> io::Result<T> {
        let mut future = pin!(future);
        self.socket.block_on(deadline, |cx| {
            // The driver passes its errors on to the request or body in progress.
            self.driver
                .take_if(|driver| Pin::new(driver).poll(cx).is_ready());
            future.as_mut().poll(cx).map_err(to_io_error)
        })
    }
}

fn to_io_error(error: hyper::Error) -> io::Error {
    if error.is_parse() {
        io::Error::new(ErrorKind::InvalidData, error)
    } else {
        io::Error::other(error)
    }
}
