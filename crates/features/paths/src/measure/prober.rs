//! A STAMP sender.

use super::sys::{self, PathError};
use peermon_diagnosis::Probes;
use peermon_diagnosis::stamp::{self, NtpTime, PACKET_SIZE, Reply};
use peermon_diagnosis::stream::{Sender, UdpStream};
use peermon_host::adjtimex;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Probes in one series, which bounds the memory for replies to about 20 MB.
const PROBES_MAX: u32 = 400_000;
/// Sending stops after this long without a reply.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A sender that was not scheduled for longer than this skips probes instead of sending a burst.
const CATCH_UP_MAX: Duration = Duration::from_millis(5);
/// The shortest sleep of a stream. Waking for each packet would take most of a core.
const STREAM_TICK: Duration = Duration::from_micros(400);
/// The longest wait for the last reply of a stream, beyond the slowest one so far.
const STREAM_PATIENCE: Duration = Duration::from_millis(100);

/// A reflector, and how to send to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Destination {
    pub(crate) address: SocketAddr,
    /// The local address and shared port to send from, if the reflector's firewall or NAT router
    /// admits only those. Otherwise the kernel chooses.
    pub(crate) source: Option<SocketAddr>,
}

impl From<SocketAddr> for Destination {
    fn from(address: SocketAddr) -> Destination {
        Destination {
            address,
            source: None,
        }
    }
}

/// A series of evenly spaced probes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pattern {
    /// How long to send.
    pub(crate) duration: Duration,
    /// The time between probes.
    pub(crate) interval: Duration,
    /// The UDP payload in bytes.
    pub(crate) size: usize,
    /// Whether the reflector is known to number its own replies.
    pub(crate) stateful: bool,
}

impl Pattern {
    /// Returns a pattern of the smallest probes, for one of our reflectors.
    pub(crate) fn light(duration: Duration, interval: Duration) -> Pattern {
        Pattern {
            duration,
            interval,
            size: PACKET_SIZE,
            stateful: true,
        }
    }
}

/// Sends probes to a reflector and waits for the replies.
///
/// # Errors
///
/// Fails if there is no route to `target`.
pub(crate) fn probe(
    target: Destination,
    pattern: Pattern,
    cancel: &CancellationToken,
) -> io::Result<Probes> {
    let mut prober = Prober::connect(target)?;
    let mut replies = Vec::new();
    let start = Instant::now();
    let mut due = start;
    let mut answered = start;

    while start.elapsed() < pattern.duration
        && prober.sent < PROBES_MAX
        && answered.elapsed() < SILENCE_MAX
        && !cancel.is_cancelled()
    {
        prober.send(pattern.size);
        due = (due + pattern.interval).max(Instant::now() - CATCH_UP_MAX);
        while replies.len() < PROBES_MAX as usize
            && let Some(Event::Reply(reply)) = prober.next(due)
        {
            replies.push(reply);
            answered = Instant::now();
        }
    }
    let seconds = start.elapsed().as_secs_f64();

    // Once the last probe is back, only reordered ones can follow.
    let slowest = replies.iter().map(Reply::rtt).fold(0.0, f64::max).min(1.0);
    let mut deadline = Instant::now() + Duration::from_secs_f64(0.6 + slowest);
    while replies.len() < prober.sent as usize && !cancel.is_cancelled() {
        if replies
            .last()
            .is_some_and(|reply| reply.sequence == prober.sent - 1)
        {
            deadline = deadline.min(Instant::now() + Duration::from_millis(50));
        }
        let Some(Event::Reply(reply)) = prober.next(deadline) else {
            break;
        };
        replies.push(reply);
    }

    Ok(Probes {
        bits_per_second: f64::from(prober.sent) * pattern.size as f64 * 8.0 / seconds,
        ..stamp::summarise(prober.sent, replies, pattern.stateful)
    })
}

/// Sends a paced stream to one of our reflectors, for at most `duration`.
///
/// # Errors
///
/// Fails if there is no route to `target`.
pub(crate) fn stream(
    target: Destination,
    mut sender: Sender,
    duration: Duration,
    cancel: &CancellationToken,
) -> io::Result<UdpStream> {
    let mut prober = Prober::connect(target)?;
    let payload = sender.packet_bytes().saturating_sub(header_bytes(target)) as usize;
    let start = Instant::now();
    let mut due = start;
    let mut answered = start;
    let mut slowest = Duration::ZERO;

    while let Some(interval) = sender.interval()
        && start.elapsed() < duration
        && answered.elapsed() < SILENCE_MAX
        && !cancel.is_cancelled()
    {
        let now = Instant::now();
        due = due.max(now - CATCH_UP_MAX);
        while due <= now {
            prober.send(payload);
            sender.handle_sent(start.elapsed().as_secs_f64());
            due += Duration::from_secs_f64(interval);
        }
        while now.elapsed() < STREAM_PATIENCE
            && let Some(Event::Reply(reply)) = prober.next(now)
        {
            sender.handle_reply(&reply);
            answered = now;
            slowest = slowest.max(Duration::from_secs_f64(reply.rtt().min(2.0)));
        }
        std::thread::sleep(STREAM_TICK);
    }

    // Waiting for the last packet also lets the queue drain before the next sub-test.
    let mut deadline = Instant::now() + STREAM_PATIENCE + 2 * slowest;
    while !cancel.is_cancelled()
        && Instant::now() < deadline
        && let Some(Event::Reply(reply)) = prober.next(deadline)
    {
        sender.handle_reply(&reply);
        if !sender.is_waiting() {
            deadline = deadline.min(Instant::now() + STREAM_PATIENCE / 4);
        }
    }
    Ok(sender.finish())
}

/// Returns the size of the IP and UDP headers of a packet to `target`.
pub(crate) fn header_bytes(target: Destination) -> u32 {
    if target.address.is_ipv4() { 28 } else { 48 }
}

/// One STAMP session. It uses one source port, so multipath routers keep it on one route.
pub(crate) struct Prober {
    socket: UdpSocket,
    session: [u8; 2],
    /// Whether earlier sessions used the same port, so that their late replies can arrive.
    shares_port: bool,
    clock_error: Option<f64>,
    sent: u32,
}

pub(crate) enum Event {
    Reply(Reply),
    Error(PathError, NtpTime),
}

impl Prober {
    pub(crate) fn connect(target: Destination) -> io::Result<Prober> {
        let socket = match target.source {
            Some(source) => {
                let socket = sys::share_udp(source)?;
                socket.connect(target.address)?;
                socket
            }
            None => sys::connect_udp(target.address)?,
        };
        Ok(Prober {
            socket,
            shares_port: target.source.is_some(),
            session: crate::measure::random()?,
            clock_error: adjtimex::max_error_seconds(),
            sent: 0,
        })
    }

    pub(crate) fn set(&self, option: sys::IpOption, value: i32) -> io::Result<()> {
        sys::set_ip_option(&self.socket, option, value)
    }

    /// Sends a probe of `size` bytes and returns its sequence number. A failure counts as loss.
    pub(crate) fn send(&mut self, size: usize) -> u32 {
        let mut packet = vec![0; size.max(PACKET_SIZE)];
        packet[..PACKET_SIZE].copy_from_slice(&stamp::request(
            self.sent,
            sys::now(),
            self.clock_error,
        ));
        packet[14..16].copy_from_slice(&self.session);

        // An ICMP error about an earlier packet fails one call. A local firewall's drop is final.
        if self
            .socket
            .send(&packet)
            .is_err_and(|error| error.kind() != io::ErrorKind::PermissionDenied)
        {
            self.socket.send(&packet).ok();
        }
        self.sent += 1;
        self.sent - 1
    }

    /// Returns an event that is already queued or that arrives before `deadline`.
    pub(crate) fn next(&self, deadline: Instant) -> Option<Event> {
        loop {
            let timeout = deadline.saturating_duration_since(Instant::now());
            if let Some(datagram) = sys::receive(&self.socket, timeout) {
                if let Some(error) = datagram.error {
                    return Some(Event::Error(error, datagram.arrival));
                }
                // Other makers' reflectors need not return the session's ID.
                if (!self.shares_port || sys::field(datagram.data(), 14) == Some(self.session))
                    && let Some(reply) = Reply::parse(datagram.data(), datagram.arrival)
                {
                    return Some(Event::Reply(reply));
                }
            }
            if Instant::now() >= deadline {
                return None;
            }
        }
    }
}
