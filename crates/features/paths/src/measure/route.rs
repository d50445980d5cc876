//! Traceroute, path MTU and capacity, measured with STAMP probes.

use super::prober::{Destination, Event, Prober, header_bytes};
use super::sys::{self, PathError};
use peermon_diagnosis::stamp::Reply;
use peermon_diagnosis::{Hop, Route};
use std::io;
use std::time::{Duration, Instant};

const HOPS_MAX: u8 = 30;
/// The time after which the traceroute gives up.
const TRACE_TIME: Duration = Duration::from_millis(1500);
/// The time after which the MTU search settles for its lower bound.
const MTU_TIME: Duration = Duration::from_secs(3);
/// Long enough to exhaust the burst allowance of most shapers in its first half.
const TRAIN_PACKETS: usize = 64;

/// Explores the route to a reflector. Large packets are sent only if `interface_mtu` is given.
///
/// # Errors
///
/// Fails if there is no route to `target`.
pub(crate) fn explore(target: Destination, interface_mtu: Option<u32>) -> io::Result<Route> {
    let Some((mut explorer, first)) = Explorer::start(target)? else {
        return Ok(Route::default());
    };
    let routers = first
        .ttl
        .map(|ttl| 255 - ttl)
        .filter(|routers| *routers <= HOPS_MAX);
    // The MTU comes first, because routers limit the rate of their ICMP messages.
    let mtu = interface_mtu.and_then(|limit| explorer.path_mtu(limit.min(65535)));
    Ok(Route {
        reachable: true,
        routers,
        mtu,
        mtu_signalled: explorer
            .signalled_mtu
            .is_some_and(|signalled| Some(signalled) == mtu),
        hops: explorer.trace(routers.unwrap_or(HOPS_MAX))?,
        capacity_bits_per_second: mtu.and_then(|mtu| explorer.capacity(mtu.min(1500))),
    })
}

/// Returns the largest IP packet that reaches a reflector, if larger ones up to `interface_mtu`
/// are dropped without an ICMP error.
///
/// # Errors
///
/// Fails if there is no route to `target`, or it does not answer.
pub(crate) fn black_hole(target: Destination, interface_mtu: u32) -> io::Result<Option<u32>> {
    let (mut explorer, _) = Explorer::start(target)?.ok_or(io::ErrorKind::TimedOut)?;
    let limit = interface_mtu.min(65535);
    let mtu = explorer.path_mtu(limit).ok_or(io::ErrorKind::TimedOut)?;
    Ok((mtu < limit && explorer.signalled_mtu != Some(mtu)).then_some(mtu))
}

struct Explorer {
    prober: Prober,
    /// How long to wait for an answer.
    patience: Duration,
    /// Bytes of IP and UDP headers.
    headers: u32,
    signalled_mtu: Option<u32>,
}

impl Explorer {
    /// Returns an explorer and the first reply, or `None` if the reflector does not answer.
    fn start(target: Destination) -> io::Result<Option<(Explorer, Reply)>> {
        let mut prober = Prober::connect(target)?;
        prober.set((libc::IP_RECVERR, libc::IPV6_RECVERR), 1)?;
        // Forbid fragmentation, and ignore the MTU that the kernel has cached.
        prober.set(
            (libc::IP_MTU_DISCOVER, libc::IPV6_MTU_DISCOVER),
            libc::IP_PMTUDISC_PROBE,
        )?;

        let first = (0..20).find_map(|_| {
            prober.send(0);
            match prober.next(Instant::now() + Duration::from_millis(100))? {
                Event::Reply(reply) => Some(reply),
                Event::Error(..) => None,
            }
        });
        Ok(first.map(|first| {
            let explorer = Explorer {
                prober,
                patience: Duration::from_secs_f64(0.1 + 1.5 * first.rtt().min(1.0)),
                headers: header_bytes(target),
                signalled_mtu: None,
            };
            (explorer, first)
        }))
    }

    fn path_mtu(&mut self, limit: u32) -> Option<u32> {
        let deadline = Instant::now() + MTU_TIME;
        let mut low = 0;
        let mut high = limit;
        let mut size = limit;
        while low < high {
            match self.fits(size, deadline) {
                Some(true) => low = size,
                Some(false) => high = size - 1,
                None => break,
            }
            size = (low + high).div_ceil(2);
            if let Some(mtu) = self.signalled_mtu.filter(|mtu| (low..=high).contains(mtu)) {
                high = mtu;
                size = mtu;
            }
        }
        (low > 0).then_some(low)
    }

    /// Sends a large probe followed by a small one. Only a reply to the small one alone counts
    /// against the size, so a slow or lossy path is not mistaken for a small MTU.
    fn fits(&mut self, size: u32, deadline: Instant) -> Option<bool> {
        let mut large = Vec::new();
        let mut small = Vec::new();
        let mut misses = 0;
        while Instant::now() < deadline {
            for _ in 0..4 {
                large.push(self.prober.send(size.saturating_sub(self.headers) as usize));
            }
            small.push(self.prober.send(0));

            let timeout = Instant::now() + self.patience;
            while let Some(event) = self.prober.next(timeout) {
                match event {
                    Event::Reply(reply) if large.contains(&reply.sequence) => return Some(true),
                    Event::Reply(reply) if small.contains(&reply.sequence) => {
                        misses += 1;
                        break;
                    }
                    Event::Error(PathError::TooBig { mtu }, _) if (1..size).contains(&mtu) => {
                        self.signalled_mtu = Some(mtu);
                        return Some(false);
                    }
                    _ => {}
                }
            }
            if misses == 3 {
                return Some(false);
            }
            // Let a full queue drain, since it also drops large packets first.
            std::thread::sleep(Duration::from_millis(15));
        }
        None
    }

    fn trace(&mut self, routers: u8) -> io::Result<Vec<Option<Hop>>> {
        let deadline = Instant::now() + TRACE_TIME;
        let mut hops = Vec::new();
        'route: for ttl in (1..=routers).take_while(|_| Instant::now() < deadline) {
            self.prober.set(sys::TTL, ttl.into())?;
            let sent = sys::now();
            let sequence = self.prober.send(0);

            let timeout = Instant::now() + self.patience;
            let hop = loop {
                match self.prober.next(timeout) {
                    Some(Event::Error(PathError::Expired { router }, arrival)) => {
                        break Some(Hop {
                            address: router,
                            rtt_seconds: arrival.since(sent).max(0.0),
                        });
                    }
                    Some(Event::Reply(reply)) if reply.sequence == sequence => break 'route,
                    Some(_) => {}
                    None => break None,
                }
            };
            hops.push(hop);
        }
        self.prober.set(sys::TTL, 255)?;
        Ok(hops)
    }

    /// Returns the higher rate of two trains: other traffic and preemption only spread one out.
    fn capacity(&mut self, size: u32) -> Option<f64> {
        (0..2).filter_map(|_| self.train(size)).reduce(f64::max)
    }

    /// Returns `None` if the path did not spread the train out, which then shows only how fast
    /// this host sends.
    fn train(&mut self, size: u32) -> Option<f64> {
        let payload = size.saturating_sub(self.headers) as usize;
        let sent: Vec<u32> = (0..TRAIN_PACKETS)
            .map(|_| self.prober.send(payload))
            .collect();

        let mut replies: Vec<Reply> = Vec::new();
        let deadline = Instant::now() + Duration::from_secs(1);
        while replies.len() < TRAIN_PACKETS
            && let Some(event) = self
                .prober
                .next(deadline.min(Instant::now() + self.patience))
        {
            if let Event::Reply(reply) = event
                && sent.contains(&reply.sequence)
            {
                replies.push(reply);
            }
        }

        let tail = &replies[replies.len() / 2..];
        let seconds = tail.last()?.reflected.since(tail[0].reflected);
        let sending_seconds = tail.last()?.sent.since(tail[0].sent);
        (tail.len() >= 4 && seconds > 1.25 * sending_seconds.abs())
            .then(|| (tail.len() - 1) as f64 * f64::from(size) * 8.0 / seconds)
    }
}
