//! TCP throughput.
//!
//! The sender connects and presents the receiver's token. It sends load only after the receiver
//! has answered with a second secret, which shows that it agreed to the test.
//!
//! Both send hashes of the secrets. Whoever chooses a token can therefore neither choose the bytes
//! that a sender writes, nor make it take the greeting of another service for agreement.

use super::{Throttle, on_thread, sys};
use peermon_diagnosis::{Arrivals, Delay, TcpInfo, Transfer};
use socket2::SockRef;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Parallel streams in one transfer. Each takes a thread at both ends.
pub(crate) const STREAMS_MAX: u32 = 16;
/// Connections that a receiver serves at once, including those that have shown no token yet.
const CONNECTIONS_MAX: usize = 2 * STREAMS_MAX as usize;
/// Allows for two retransmissions of a SYN.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(3500);
/// The time between samples of `TCP_INFO`, and between checks for cancellation.
const TICK: Duration = Duration::from_millis(20);
/// Seconds of queueing at which a sender slows down. This is enough to show bufferbloat.
const QUEUEING_MAX: f64 = 0.2;
const BLOCK_SIZE: usize = 128 << 10;
/// The smallest receive buffer in bytes, which holds enough segments for a fast retransmission.
const WINDOW_MIN: usize = 16 << 10;

/// The sender's secret and the receiver's secret for one test.
pub(crate) type Token = [[u8; 16]; 2];

/// The limits of a transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// The length, of which the first third is a warm-up.
    pub(crate) duration: Duration,
    /// The highest rate.
    pub(crate) bits_per_second: Option<f64>,
}

/// How a connection differs from the host's own settings.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Options {
    /// Use Reno, which only slows down on loss and which Linux allows every user to select.
    pub(crate) fill_queue: bool,
    /// The largest IP packet in bytes.
    pub(crate) mtu: Option<u32>,
}

impl Options {
    /// Selects the congestion control, which is possible on an open connection too.
    pub(crate) fn apply_to_sender(self, socket: &impl AsFd) {
        if self.fill_queue {
            SockRef::from(socket).set_tcp_congestion(b"reno").ok();
        }
    }
}

/// Connects to a receiver.
///
/// # Errors
///
/// Fails if the receiver cannot be reached or does not know `token`.
pub(crate) async fn connect(
    target: SocketAddr,
    token: Token,
    options: Options,
) -> io::Result<TcpStream> {
    let mut stream = dial(target, options).await?;
    stream.write_all(&hash(token[0])).await?;
    expect_secret(&mut stream, token[1]).await?;
    stream.into_std()
}

/// Opens a connection. An MTU in `options` limits the packets of both directions.
///
/// # Errors
///
/// Fails if `target` cannot be reached.
pub(crate) async fn dial(
    target: SocketAddr,
    options: Options,
) -> io::Result<tokio::net::TcpStream> {
    let socket = if target.is_ipv4() {
        tokio::net::TcpSocket::new_v4()?
    } else {
        tokio::net::TcpSocket::new_v6()?
    };
    if let Some(mtu) = options.mtu {
        let headers = if target.is_ipv4() { 40 } else { 60 };
        SockRef::from(&socket)
            .set_tcp_mss(mtu.saturating_sub(headers))
            .ok();
    }
    options.apply_to_sender(&socket);

    let timed_out = |_| io::Error::from(ErrorKind::TimedOut);
    tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(target))
        .await
        .map_err(timed_out)?
}

/// Discards the data of senders that know `token`, until the future is dropped. Records the
/// address of the first of them in `first_source`.
pub(crate) async fn serve(
    listener: tokio::net::TcpListener,
    token: Token,
    duration_max: Duration,
    first_source: Arc<OnceLock<SocketAddr>>,
) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((mut stream, source)) = listener.accept().await else {
            tokio::time::sleep(TICK).await;
            continue;
        };
        let first_source = Arc::clone(&first_source);
        connections.spawn(async move {
            expect_secret(&mut stream, token[0]).await?;
            first_source.get_or_init(|| source);
            stream.write_all(&hash(token[1])).await?;
            let stream = stream.into_std()?;
            on_thread(move |cancel| receive(&stream, duration_max, None, u64::MAX, cancel)).await
        });
    }
}

/// Sends data and measures what the receiver acknowledges. Closing `stream` afterwards resets it.
///
/// # Errors
///
/// Fails if the connection breaks.
pub(crate) fn send(
    mut stream: &TcpStream,
    load: Load,
    cancel: &CancellationToken,
) -> io::Result<Transfer> {
    stream.set_nonblocking(false)?;
    stream.set_write_timeout(Some(TICK))?;
    // Discard unsent data on close, so that the load ends with the test.
    SockRef::from(stream).set_linger(Some(Duration::ZERO))?;
    let mut pacer = Pacer {
        cap: load.bits_per_second,
        holding_back: false,
    };
    pacer.apply(stream, None)?;

    let block = crate::measure::payload(BLOCK_SIZE);
    let mut latest = Sample::take(stream)?;
    let start = latest.time;
    let mut warm = latest.clone();
    let mut rtts = Vec::new();
    let mut window = None;
    while latest.time - start < load.duration && !cancel.is_cancelled() {
        while latest.time.elapsed() < TICK {
            ignore_timeout(stream.write(&block))?;
        }
        latest = Sample::take(stream)?;
        pacer.update(stream, &latest, latest.time - start)?;
        window = window.max(latest.optional(Sample::SND_WND));
        if latest.time - start < load.duration / 3 {
            warm = latest.clone();
        } else {
            rtts.push(f64::from(latest.get(Sample::RTT)) / 1e6);
        }
    }

    let seconds = (latest.time - warm.time).as_secs_f64().max(1e-3);
    let share = |field| {
        Some(
            (latest.wide(field)?.saturating_sub(warm.wide(field)?) as f64 / 1e6 / seconds).min(1.0),
        )
    };
    let count = |field| u64::from(latest.get(field).wrapping_sub(warm.get(field)));
    let mss = latest.get(Sample::SND_MSS);
    Ok(Transfer {
        streams: 1,
        seconds: (latest.time - start).as_secs_f64(),
        bytes: latest.delivered(),
        bits_per_second: latest.delivered().saturating_sub(warm.delivered()) as f64 * 8.0 / seconds,
        rtt: Delay::from_samples(rtts),
        arrivals: None,
        tcp_info: Some(TcpInfo {
            segments: count(Sample::DATA_SEGS_OUT),
            retransmits: count(Sample::TOTAL_RETRANS),
            reordered: count(Sample::REORD_SEEN),
            path_mtu_bytes: latest.optional(Sample::PMTU),
            mss_bytes: mss,
            min_rtt_seconds: f64::from(latest.get(Sample::MIN_RTT)) / 1e6,
            congestion_window_bytes: u64::from(latest.get(Sample::SND_CWND)) * u64::from(mss),
            receive_window_bytes: window,
            window_scaling: latest
                .raw
                .get(Sample::OPTIONS)
                .map(|options| options & Sample::OPT_WSCALE != 0),
            receive_window_limited: share(Sample::RWND_LIMITED),
            send_buffer_limited: share(Sample::SNDBUF_LIMITED),
            idle: share(Sample::BUSY_TIME).map(|busy| 1.0 - busy),
        }),
    })
}

/// Reads and discards up to `bytes_max` bytes for at most `duration`, and measures their rate.
///
/// # Errors
///
/// Fails if the connection breaks.
pub(crate) fn receive(
    mut stream: &TcpStream,
    duration: Duration,
    throttle: Option<&Throttle>,
    bytes_max: u64,
    cancel: &CancellationToken,
) -> io::Result<Transfer> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(TICK))?;
    let block_size = throttle.map_or(BLOCK_SIZE, |throttle| throttle.bytes_in(TICK));
    let mut block = vec![0; block_size.clamp(1, BLOCK_SIZE)];
    let mut warm = Sample::take(stream)?;
    let start = warm.time;
    let mut bytes = 0;
    let mut warm_bytes = 0;

    while start.elapsed() < duration && bytes < bytes_max && !cancel.is_cancelled() {
        if throttle.is_some_and(|throttle| !throttle.is_open()) {
            std::thread::sleep(Duration::from_millis(1));
            continue;
        }
        let count = match ignore_timeout(stream.read(&mut block))? {
            Some(0) => break,
            count => count.unwrap_or(0),
        };
        bytes += count as u64;
        if let Some(throttle) = throttle {
            throttle.charge(count);
        }
        if start.elapsed() < duration / 3 && bytes < bytes_max / 3 && warm.time.elapsed() >= TICK {
            warm = Sample::take(stream)?;
            warm_bytes = bytes;
        }
    }

    let latest = Sample::take(stream)?;
    let seconds = (latest.time - warm.time).as_secs_f64().max(1e-3);
    let count = |field| Some(latest.optional(field)?.wrapping_sub(warm.get(field)).into());
    let arrivals = count(Sample::DATA_SEGS_IN).zip(count(Sample::RCV_OOOPACK));
    Ok(Transfer {
        streams: 1,
        seconds: (latest.time - start).as_secs_f64(),
        bytes,
        bits_per_second: (bytes - warm_bytes) as f64 * 8.0 / seconds,
        arrivals: arrivals.map(|(segments, after_gap)| Arrivals {
            segments,
            after_gap,
        }),
        ..Transfer::default()
    })
}

/// Keeps the other end from having more than about `bytes` in flight.
///
/// # Errors
///
/// Fails if the socket is closed.
pub(crate) fn limit_window(stream: &TcpStream, bytes: usize) -> io::Result<()> {
    // The kernel doubles the value.
    SockRef::from(stream).set_recv_buffer_size(bytes.max(WINDOW_MIN) / 2)
}

/// Adds up two transfers that ran at the same time.
pub(crate) fn combine(mut total: Transfer, other: Transfer) -> Transfer {
    total.streams += other.streams;
    total.bytes += other.bytes;
    total.bits_per_second += other.bits_per_second;
    if let Some((total, other)) = total.tcp_info.as_mut().zip(other.tcp_info) {
        total.segments += other.segments;
        total.retransmits += other.retransmits;
        total.reordered += other.reordered;
    }
    total
}

/// Returns the kernel's estimate of a connection's round-trip time in seconds.
pub(crate) fn rtt(stream: &impl std::os::fd::AsRawFd) -> Option<f64> {
    let micros = sys::field(&sys::tcp_info(stream).ok()?, Sample::RTT)?;
    Some(f64::from(u32::from_ne_bytes(micros)) / 1e6)
}

async fn expect_secret(stream: &mut tokio::net::TcpStream, expected: [u8; 16]) -> io::Result<()> {
    let mut secret = [0; 16];
    tokio::time::timeout(CONNECT_TIMEOUT, stream.read_exact(&mut secret)).await??;
    if secret.ct_eq(&hash(expected)).into() {
        Ok(())
    } else {
        Err(io::Error::other("the other end did not agree to this test"))
    }
}

fn hash(secret: [u8; 16]) -> [u8; 16] {
    let digest = ring::digest::digest(&ring::digest::SHA256, &secret);
    *digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

fn ignore_timeout(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Enforces the rate cap, and keeps a deep queue from delaying gossip until nodes seem to be down.
struct Pacer {
    cap: Option<f64>,
    holding_back: bool,
}

impl Pacer {
    fn update(&mut self, stream: &TcpStream, sample: &Sample, elapsed: Duration) -> io::Result<()> {
        let [rtt, min_rtt] =
            [Sample::RTT, Sample::MIN_RTT].map(|field| f64::from(sample.get(field)) / 1e6);
        let fill = (rtt - min_rtt) / QUEUEING_MAX.max(2.0 * min_rtt);
        if fill < 1.0 && !self.holding_back {
            return Ok(());
        }

        // The queue stays partly full, so the bottleneck stays busy and throughput is unaffected.
        self.holding_back = fill > 0.25;
        let average = sample.delivered() as f64 * 8.0 / elapsed.as_secs_f64();
        let gain = if fill < 1.0 { 1.4 } else { 0.85 };
        self.apply(stream, self.holding_back.then_some(gain * average.max(1e4)))
    }

    fn apply(&self, stream: &TcpStream, limit: Option<f64>) -> io::Result<()> {
        let rate = limit
            .into_iter()
            .chain(self.cap)
            .fold(f64::INFINITY, f64::min);
        // The cast saturates to the value that means unlimited.
        sys::set_option(
            stream,
            libc::SOL_SOCKET,
            libc::SO_MAX_PACING_RATE,
            (rate / 8.0) as usize,
        )
    }
}

/// A reading of `TCP_INFO`.
#[derive(Clone)]
struct Sample {
    time: Instant,
    raw: Vec<u8>,
}

impl Sample {
    // Offsets in `struct tcp_info`. The libc crate lacks the newer fields.
    const OPTIONS: usize = 5;
    const SND_MSS: usize = 16;
    const SACKED: usize = 28;
    const PMTU: usize = 60;
    const RTT: usize = 68;
    const SND_CWND: usize = 80;
    const TOTAL_RETRANS: usize = 100;
    const BYTES_ACKED: usize = 120;
    const MIN_RTT: usize = 148;
    const DATA_SEGS_IN: usize = 152;
    const DATA_SEGS_OUT: usize = 156;
    const BUSY_TIME: usize = 168;
    const RWND_LIMITED: usize = 176;
    const SNDBUF_LIMITED: usize = 184;
    const REORD_SEEN: usize = 220;
    const RCV_OOOPACK: usize = 224;
    const SND_WND: usize = 228;

    const OPT_WSCALE: u8 = 4;

    fn take(stream: &TcpStream) -> io::Result<Sample> {
        Ok(Sample {
            raw: sys::tcp_info(stream)?,
            time: Instant::now(),
        })
    }

    fn optional(&self, offset: usize) -> Option<u32> {
        sys::field(&self.raw, offset).map(u32::from_ne_bytes)
    }

    fn get(&self, offset: usize) -> u32 {
        self.optional(offset).unwrap_or(0)
    }

    fn wide(&self, offset: usize) -> Option<u64> {
        sys::field(&self.raw, offset).map(u64::from_ne_bytes)
    }

    /// Includes selective acknowledgements, so that a loss at either end of the interval does not
    /// distort the rate.
    fn delivered(&self) -> u64 {
        self.wide(Self::BYTES_ACKED).unwrap_or(0)
            + u64::from(self.get(Self::SACKED)) * u64::from(self.get(Self::SND_MSS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_ends_must_know_the_token() -> io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let limit = Duration::from_secs(1);
        tokio::spawn(serve(listener, [[1; 16], [2; 16]], limit, Arc::default()));

        assert!(
            connect(address, [[0; 16], [2; 16]], Options::default())
                .await
                .is_err()
        );
        assert!(
            connect(address, [[1; 16], [0; 16]], Options::default())
                .await
                .is_err()
        );
        connect(address, [[1; 16], [2; 16]], Options::default())
            .await
            .map(drop)
    }

    #[tokio::test]
    async fn greeting_of_another_service_is_not_agreement() -> io::Result<()> {
        let token = [*b"chosen by a peer", *b"SSH-2.0-OpenSSH_"];
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let service = async {
            let (mut stream, _) = listener.accept().await?;
            let mut received = [0; 16];
            stream.read_exact(&mut received).await?;
            stream.write_all(&token[1]).await.map(|()| received)
        };

        let (connection, received) = tokio::join!(
            connect(listener.local_addr()?, token, Options::default()),
            service
        );
        assert!(connection.is_err());
        assert_ne!(received?, token[0]);
        Ok(())
    }
}
