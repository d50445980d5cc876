//! A scripted peer for tests, which can break any rule that comes after the TLS handshake.
//!
//! It writes HTTP/2 frames directly, and reads only when a method has to wait for something. All
//! methods fail if the other end closes the connection.

use crate::connection::{Io, PROOF_HEADER};
use crate::limits::STREAM_WINDOW;
use crate::paced::{FRAME_HEADER_BYTES, HEADERS, PREFACE};
use crate::{frame, tls};
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

const DATA: u8 = 0;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// Also acknowledges settings and pings.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const DEFAULT_WINDOW: usize = 65_535;
const UNLIMITED_WINDOW: u32 = 1 << 30;
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

/// The identity of a scripted peer.
#[derive(Clone, Debug)]
pub struct HostilePeer {
    /// The key that it authenticates with.
    pub key: NodeKey,
    /// The proof of membership that it sends with each request.
    pub proof: String,
}

impl HostilePeer {
    /// Creates a peer with a given key and no proof.
    pub fn new(key: NodeKey) -> Self {
        let proof = String::new();
        HostilePeer { key, proof }
    }

    /// Creates a peer with a new key.
    pub fn outsider() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let seed = peermon_trust::derive_secret(&[0; 32], b"outsider", NEXT.fetch_add(1, Relaxed));
        HostilePeer::new(NodeKey::from_seed(&seed))
    }

    /// Creates a peer with the key in a daemon's state directory.
    pub fn member(state_dir: &Path) -> io::Result<Self> {
        let text = std::fs::read_to_string(state_dir.join("node.key"))?;
        // A seed is written like a node ID: 32 bytes in hexadecimal.
        let seed = text.trim().parse::<NodeId>();
        let seed = seed.map_err(|_| io::Error::other("invalid node key"))?;
        Ok(HostilePeer::new(NodeKey::from_seed(&seed.0)))
    }

    /// Connects to a node.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<Session> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let connector = tls::connector(tls::credentials(self.key.clone()), None);
        let name = "peer".try_into().expect("a valid DNS name");
        let mut stream = Box::new(Box::pin(connector.connect(name, stream)).await?);
        stream.write_all(PREFACE).await?;
        self.start(stream).await
    }

    /// Accepts a connection from a node.
    pub async fn accept(&self, listener: &TcpListener) -> io::Result<Session> {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let acceptor = tls::acceptor(tls::credentials(self.key.clone()));
        let mut stream = Box::new(Box::pin(acceptor.accept(stream)).await?);
        stream.read_exact(&mut [0; PREFACE.len()]).await?;
        self.start(stream).await
    }

    async fn start(&self, io: Box<dyn Io>) -> io::Result<Session> {
        let mut session = Session {
            io,
            proof: self.proof.clone(),
            next_stream: 1,
            windows: HashMap::from([(0, DEFAULT_WINDOW)]),
        };
        session.set_window(UNLIMITED_WINDOW).await?;
        let increment = UNLIMITED_WINDOW.to_be_bytes();
        session.write(WINDOW_UPDATE, 0, 0, &increment).await?;
        Ok(session)
    }
}

/// Sends a daemon datagrams that it cannot decrypt, and returns the listener that it will dial to
/// ask for newer settings.
pub async fn provoke_dial(daemon: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind((daemon.ip(), 0)).await?;
    let socket = UdpSocket::bind(listener.local_addr()?).await?;
    for version in 0..16 {
        let mut datagram = [0x5a; 100];
        datagram[0] = version << 4;
        socket.send_to(&datagram, daemon).await?;
    }
    Ok(listener)
}

/// Encodes an item of a response.
pub fn item_frame(payload: &[u8]) -> Vec<u8> {
    frame::with_header(frame::ITEM, payload)
}

/// Encodes an error in a response, without checking it.
pub fn error_frame(json: &[u8]) -> Vec<u8> {
    frame::with_header(frame::ERROR, json)
}

/// One connection of a [`HostilePeer`].
pub struct Session {
    io: Box<dyn Io>,
    proof: String,
    next_stream: u32,
    /// The bytes that may be sent on each stream. Stream 0 is the connection.
    windows: HashMap<u32, usize>,
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Session {
    /// Sets the bytes that the other end may send on each stream.
    pub async fn set_window(&mut self, bytes: u32) -> io::Result<()> {
        let setting = [&INITIAL_WINDOW_SIZE[..], &bytes.to_be_bytes()].concat();
        self.write(SETTINGS, 0, 0, &setting).await
    }

    /// Starts a request, and returns its stream.
    pub async fn open(&mut self, path: &str) -> io::Result<u32> {
        self.open_for(path, None).await
    }

    /// Like [`Session::open`], in the name of a client of the member.
    pub async fn open_for(&mut self, path: &str, client: Option<&str>) -> io::Result<u32> {
        let path = format!("/v1/{path}");
        let mut headers = vec![
            (":method", "POST"),
            (":scheme", "https"),
            (":authority", "peer"),
            (":path", &path),
            (PROOF_HEADER, &self.proof),
        ];
        headers.extend(client.map(|name| (crate::CLIENT_HEADER, name)));
        let block = header_block(&headers);
        self.open_stream(&block).await
    }

    /// Asks for a tunnel to `target`, and returns its stream.
    pub async fn open_tunnel(&mut self, target: NodeId) -> io::Result<u32> {
        let block = header_block(&[
            (":method", "CONNECT"),
            (":authority", &format!("{target}:0")),
            (PROOF_HEADER, &self.proof),
        ]);
        self.open_stream(&block).await
    }

    /// Sends a whole request, and returns its stream.
    pub async fn request(&mut self, path: &str, body: &[u8]) -> io::Result<u32> {
        let stream = self.open(path).await?;
        self.send(stream, body).await?;
        self.finish(stream).await?;
        Ok(stream)
    }

    /// Waits for a request, sends the headers of a successful response, and returns the stream.
    pub async fn begin_response(&mut self) -> io::Result<u32> {
        let (stream, _) = self.receive().await?;
        let block = header_block(&[(":status", "200")]);
        self.write(HEADERS, END_HEADERS, stream, &block).await?;
        Ok(stream)
    }

    /// Sends data, as flow control allows, and leaves the stream open.
    pub async fn send(&mut self, stream: u32, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let window = (*self.window(0)).min(*self.window(stream));
            let count = bytes.len().min(window).min(PAYLOAD_BYTES_MAX);
            if count == 0 {
                let frame = self.read().await?;
                if frame.kind == RESET && frame.stream == stream {
                    return Err(io::ErrorKind::ConnectionReset.into());
                }
                continue;
            }
            *self.window(0) -= count;
            *self.window(stream) -= count;
            self.write(DATA, 0, stream, &bytes[..count]).await?;
            bytes = &bytes[count..];
        }
        Ok(())
    }

    /// Ends this side of a stream.
    pub async fn finish(&mut self, stream: u32) -> io::Result<()> {
        self.write(DATA, END_STREAM, stream, &[]).await
    }

    /// Waits until the other end finishes a stream. Returns it, and the data read meanwhile.
    pub async fn receive(&mut self) -> io::Result<(u32, Vec<u8>)> {
        let mut body = Vec::new();
        loop {
            let frame = self.read().await?;
            if frame.kind == DATA {
                body.extend(frame.payload);
            }
            if [DATA, HEADERS].contains(&frame.kind) && frame.flags & END_STREAM != 0 {
                return Ok((frame.stream, body));
            }
        }
    }

    /// Answers pings and discards everything else, until the connection closes.
    pub async fn wait_until_closed(&mut self) {
        while self.read().await.is_ok() {}
    }

    /// Sends any HTTP/2 frame.
    pub async fn write(&mut self, kind: u8, flags: u8, stream: u32, data: &[u8]) -> io::Result<()> {
        let length = (data.len() as u32).to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), data].concat();
        self.io.write_all(&frame).await?;
        self.io.flush().await
    }

    async fn open_stream(&mut self, block: &[u8]) -> io::Result<u32> {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.write(HEADERS, END_HEADERS, stream, block).await?;
        Ok(stream)
    }

    async fn read(&mut self) -> io::Result<Frame> {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.io.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, stream @ ..] = header;
        let stream = u32::from_be_bytes(stream);
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        self.io.read_exact(&mut payload).await?;

        match (kind, flags) {
            (SETTINGS, 0) => self.write(SETTINGS, END_STREAM, 0, &[]).await?,
            (PING, 0) => self.write(PING, END_STREAM, 0, &payload).await?,
            (WINDOW_UPDATE, _) => {
                let increment = payload[..].try_into().map_err(io::Error::other)?;
                *self.window(stream) += u32::from_be_bytes(increment) as usize;
            }
            (GO_AWAY, _) => return Err(io::ErrorKind::ConnectionAborted.into()),
            _ => {}
        }
        Ok(Frame {
            kind,
            flags,
            stream,
            payload,
        })
    }

    fn window(&mut self, stream: u32) -> &mut usize {
        self.windows.entry(stream).or_insert(STREAM_WINDOW as usize)
    }
}

/// Encodes header fields as HPACK literals (RFC 7541, sections 5.1 and 6.2.2).
fn header_block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(text.len().min(127) as u8);
            if let Some(mut rest) = text.len().checked_sub(127) {
                while rest >= 128 {
                    block.push(rest as u8 | 128);
                    rest >>= 7;
                }
                block.push(rest as u8);
            }
            block.extend(text.bytes());
        }
    }
    block
}
