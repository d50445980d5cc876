//! UDP probes are dropped on a path on which TCP shows no such harm.

use crate::flow::Flow;
use crate::model::TCP_HEADER_BYTES;
use crate::{Direction, Domain, Finding, Leg, Severity};
use peermon_model::units::percent;

const ADVICE: &str = "TCP transfers are not affected. If programs need UDP on this path, check the \
                      firewalls and traffic classes along the route.";
/// With a longer round trip in seconds, a stream can end before its first reply arrives.
const ROUND_TRIP_MAX: f64 = 0.5;
/// The IP size that the probes of [`Leg::udp`] stay within.
const UDP_PROBE_BYTES_MAX: u32 = 1280;

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    cut_off(flow)
        .or_else(|| size_limit(flow))
        .or_else(|| loss(flow))
}

/// A firewall's flood protection lets the first probes pass, and then drops all of them.
fn cut_off(flow: &Flow<'_>) -> Option<Finding> {
    let has_silent_stream = |leg: &Leg| {
        let streams = [&leg.overload, &leg.large_packets, &leg.small_packets];
        // Unlike the streams, the probes of `udp` are not fitted to the path's MTU.
        let fits = leg.route.as_ref().and_then(|route| route.mtu) >= Some(UDP_PROBE_BYTES_MAX);
        streams.into_iter().flatten().any(|stream| stream.sent == 0)
            || (fits && leg.udp.as_ref().is_some_and(|probes| probes.received == 0))
    };
    let was_reached = |leg: &Leg| leg.route.as_ref().is_some_and(|route| route.reachable);
    let legs = [flow.leg, flow.opposite];
    let idle = flow.all.latency.as_ref()?;
    let is_cut_off = match &idle.rtt {
        Some(rtt) => rtt.p95_seconds < ROUND_TRIP_MAX && legs.into_iter().any(has_silent_stream),
        // The idle probes follow those of the routes.
        None => idle.sent > 0 && legs.into_iter().all(was_reached),
    };
    if !is_cut_off || flow.direction != Direction::Forward {
        return None;
    }

    let (a, b) = (&flow.all.a.name, &flow.all.b.name);
    let summary = format!("UDP stopped passing between {a} and {b} during the test.");
    let finding = flow.finding(Domain::Network, summary).undirected();
    Some(
        finding
            .evidence("The first probes were answered, but no packet of a later stream was.")
            .evidence("The path's capacity, its queue and light loss may have gone unmeasured.")
            .advice("Look for a firewall with protection against UDP floods on the route."),
    )
}

fn size_limit(flow: &Flow<'_>) -> Option<Finding> {
    let limit = flow.probe_size_limit()?;
    if flow.black_hole().is_some() {
        return None;
    }

    let summary = format!("UDP packets over {limit} bytes are dropped from {flow}.");
    let finding = flow.finding(Domain::Network, summary);
    let segment = flow.tcp_info().map(|info| info.mss_bytes);
    Some(match segment {
        Some(bytes) if f64::from(bytes) + TCP_HEADER_BYTES > f64::from(limit) => finding
            .severity(Severity::Info)
            .evidence(format!("TCP segments of {bytes} bytes arrived."))
            .advice(ADVICE),
        // This may be a black hole that TCP avoids through MSS clamping or its own probing.
        _ => finding
            .evidence("TCP worked, but did not show that larger packets arrive.")
            .advice("Correct the MTU along the route, or allow ICMP \"packet too big\" messages."),
    })
}

fn loss(flow: &Flow<'_>) -> Option<Finding> {
    let (loss, _) = flow.probe_loss()?;
    // A queue that other traffic keeps full drops probes too.
    if !flow.spares_tcp(loss) || flow.is_congested() {
        return None;
    }

    let info = flow.tcp_info()?;
    let summary = format!("{flow} loses {} of its UDP packets.", percent(loss.share()));
    let evidence = format!(
        "{} of {} probes were lost, but TCP retransmitted only {} of {} segments.",
        loss.lost, loss.sent, info.retransmits, info.segments
    );
    let finding = flow.finding(Domain::Network, summary);
    Some(
        finding
            .severity(Severity::Info)
            .evidence(evidence)
            .advice(ADVICE),
    )
}
