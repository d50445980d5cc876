//! TCP, UDP and IP counters, from `/proc/net/snmp` and `/proc/net/netstat`.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::PolledFile;
use crate::metrics::{by_prometheus_suffix, metrics, push, push_opt};
use crate::rate::{RateTracker, per_second};
use crate::text::{Text, lossy_str, split_fields};
use peermon_model::Unit::{Bytes, Count, PerSecond, Ratio};
use peermon_model::{Metric, Sample};

metrics! {
    RETRANSMIT_RATE = &Metric::gauge("tcp.retransmits.rate", PerSecond, "TCP segments retransmitted per second.");
    RETRANSMIT_RATIO = &Metric::gauge("tcp.retransmits.share", Ratio, "Fraction of the TCP segments sent in the last interval that were retransmissions.");
    TCP_ACTIVEOPENS = &Metric::counter("tcp.opens.active", Count, "Outgoing TCP connection attempts.").prom_untyped("node_netstat_Tcp_ActiveOpens");
    TCP_PASSIVEOPENS = &Metric::counter("tcp.opens.passive", Count, "Incoming TCP connections.").prom_untyped("node_netstat_Tcp_PassiveOpens");
    ESTABLISHED = &Metric::gauge("tcp.established", Count, "Currently established TCP connections.").prom_untyped("node_netstat_Tcp_CurrEstab");
    TCP_INSEGS = &Metric::counter("tcp.rx.segments", Count, "TCP segments received.").prom_untyped("node_netstat_Tcp_InSegs");
    SENT = &Metric::counter("tcp.tx.segments", Count, "TCP segments sent, excluding retransmissions.").prom_untyped("node_netstat_Tcp_OutSegs");
    RETRANSMITS = &Metric::counter("tcp.retransmits", Count, "TCP segments retransmitted.").prom_untyped("node_netstat_Tcp_RetransSegs");
    TCP_INERRS = &Metric::counter("tcp.rx.errors", Count, "TCP segments received with errors.").prom_untyped("node_netstat_Tcp_InErrs");
    TCP_OUTRSTS = &Metric::counter("tcp.tx.resets", Count, "TCP resets sent.").prom_untyped("node_netstat_Tcp_OutRsts");
    TCPEXT_LISTENOVERFLOWS = &Metric::counter("tcp.listen.overflows", Count, "Number of times a listening socket's accept queue overflowed.").prom_untyped("node_netstat_TcpExt_ListenOverflows");
    TCPEXT_LISTENDROPS = &Metric::counter("tcp.listen.drops", Count, "Connection requests dropped by listening sockets.").prom_untyped("node_netstat_TcpExt_ListenDrops");
    TCPEXT_SYNCOOKIESSENT = &Metric::counter("tcp.syncookies", Count, "SYN cookies sent.").prom_untyped("node_netstat_TcpExt_SyncookiesSent");
    TCPEXT_TCPTIMEOUTS = &Metric::counter("tcp.timeouts", Count, "TCP retransmission timeouts.").prom_untyped("node_netstat_TcpExt_TCPTimeouts");
    TCPEXT_TCPOFOQUEUE = &Metric::counter("tcp.rx.out_of_order", Count, "TCP segments received out of order.").prom_untyped("node_netstat_TcpExt_TCPOFOQueue");
    TCPEXT_TCPRCVQDROP = &Metric::counter("tcp.rx.queue_drops", Count, "Segments dropped because a receive buffer was full.").prom_untyped("node_netstat_TcpExt_TCPRcvQDrop");
    UDP_INDATAGRAMS = &Metric::counter("udp.rx", Count, "Datagrams received.").prom_untyped("node_netstat_Udp_InDatagrams");
    UDP_OUTDATAGRAMS = &Metric::counter("udp.tx", Count, "Datagrams sent.").prom_untyped("node_netstat_Udp_OutDatagrams");
    UDP_INERRORS = &Metric::counter("udp.rx.errors", Count, "Datagrams that could not be delivered.").prom_untyped("node_netstat_Udp_InErrors");
    UDP_NOPORTS = &Metric::counter("udp.rx.no_port", Count, "UDP datagrams received for a port with no listener.").prom_untyped("node_netstat_Udp_NoPorts");
    UDP_RCVBUFERRORS = &Metric::counter("udp.rx.buffer_errors", Count, "Datagrams dropped because a receive buffer was full.").prom_untyped("node_netstat_Udp_RcvbufErrors");
    UDP_SNDBUFERRORS = &Metric::counter("udp.tx.buffer_errors", Count, "Datagrams not sent because a send buffer was full.").prom_untyped("node_netstat_Udp_SndbufErrors");
    IPEXT_INOCTETS = &Metric::counter("ip.rx.bytes", Bytes, "Bytes received over IPv4, headers included.").prom_untyped("node_netstat_IpExt_InOctets");
    IPEXT_OUTOCTETS = &Metric::counter("ip.tx.bytes", Bytes, "Bytes sent over IPv4, headers included.").prom_untyped("node_netstat_IpExt_OutOctets");
    ICMP_INMSGS = &Metric::counter("icmp.rx", Count, "ICMP messages received.")
        .prom_untyped("node_netstat_Icmp_InMsgs");
    ICMP_OUTMSGS = &Metric::counter("icmp.tx", Count, "ICMP messages sent.")
        .prom_untyped("node_netstat_Icmp_OutMsgs");
    ICMP_INERRORS = &Metric::counter("icmp.rx.errors", Count, "Invalid ICMP messages received.")
        .prom_untyped("node_netstat_Icmp_InErrors");
    TCPEXT_SYNCOOKIESRECV = &Metric::counter("tcp.syncookies.accepted", Count,
        "Valid SYN cookies received.")
        .prom_untyped("node_netstat_TcpExt_SyncookiesRecv");
    TCPEXT_SYNCOOKIESFAILED = &Metric::counter("tcp.syncookies.failed", Count,
        "Invalid SYN cookies received.")
        .prom_untyped("node_netstat_TcpExt_SyncookiesFailed");
    TCPEXT_TCPSYNRETRANS = &Metric::counter("tcp.retransmits.syn", Count,
        "SYN and SYN-ACK segments retransmitted.")
        .prom_untyped("node_netstat_TcpExt_TCPSynRetrans");
    UDPLITE_INERRORS = &Metric::counter("udplite.rx.errors", Count,
        "UDP-Lite datagrams that could not be delivered.")
        .prom_untyped("node_netstat_UdpLite_InErrors");
}

struct Tcp {
    files: [Table; 2],
    previous: RateTracker<[Option<u64>; 2]>,
}

/// A file of alternating header and value lines. The column mapping is cached per header.
struct Table {
    file: PolledFile,
    pairs: Vec<Pair>,
}

struct Pair {
    names: Vec<u8>,
    columns: Vec<(usize, &'static Metric)>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let table = |path| Table {
        file: setup.polled_file(path),
        pairs: Vec::new(),
    };
    Box::new(Tcp {
        files: [table("proc/net/snmp"), table("proc/net/netstat")],
        previous: RateTracker::default(),
    })
}

impl Collector for Tcp {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut counts = [None, None];
        for table in &mut self.files {
            table.read(|metric, value| {
                push(out, metric, value);
                if std::ptr::eq(metric, SENT) {
                    counts[0] = Some(value);
                } else if std::ptr::eq(metric, RETRANSMITS) {
                    counts[1] = Some(value);
                }
            })?;
        }

        let Some((seconds, old)) = self.previous.replace(round.now, counts) else {
            return Ok(());
        };
        let rate = |i: usize| per_second(old[i]?, counts[i]?, seconds);
        push_opt(out, RETRANSMIT_RATE, rate(1));

        // `OutSegs` excludes retransmissions. The ratio is undefined if nothing was sent.
        let ratio = rate(1)
            .zip(rate(0))
            .filter(|(resent, sent)| resent + sent > 0.0)
            .map(|(resent, sent)| resent / (resent + sent));
        push_opt(out, RETRANSMIT_RATIO, ratio);
        Ok(())
    }
}

impl Table {
    fn read(&mut self, mut on_value: impl FnMut(&'static Metric, u64)) -> Result<(), CollectError> {
        let Some(text) = self.file.read_optional()? else {
            return Ok(());
        };
        let mut lines = text.lines();
        let mut index = 0;
        while let (Some(names), Some(values)) = (lines.next(), lines.next()) {
            if self.pairs.get(index).is_none_or(|p| p.names != names) {
                self.pairs.truncate(index);
                self.pairs.push(Pair {
                    names: names.to_vec(),
                    columns: select_columns(names),
                });
            }
            let pair = &self.pairs[index];
            if !pair.columns.is_empty() {
                read_pair(&text, pair, values, &mut on_value)?;
            }
            index += 1;
        }
        Ok(())
    }
}

fn read_pair(
    text: &Text<'_>,
    pair: &Pair,
    values: &[u8],
    on_value: &mut impl FnMut(&'static Metric, u64),
) -> Result<(), CollectError> {
    let mut values = split_fields(values).enumerate();
    for (column, metric) in &pair.columns {
        let token = values.find(|(i, _)| i == column).map(|(_, w)| w);
        let field = || lossy_str(split_fields(&pair.names).nth(*column).unwrap_or_default());
        let protocol = || lossy_str(split_fields(&pair.names).next().unwrap_or_default());
        let value = token.and_then(crate::text::parse_u64);
        let value = value.ok_or_else(|| {
            text.parse_error(
                token,
                format_args!("{} {}", protocol(), field()),
                "an integer",
            )
        })?;
        on_value(metric, value);
    }
    Ok(())
}

/// Returns the index and metric of each known column in a header line, in column order.
fn select_columns(names: &[u8]) -> Vec<(usize, &'static Metric)> {
    let mut fields = split_fields(names).enumerate();
    let Some((_, protocol)) = fields.next() else {
        return Vec::new();
    };
    let protocol = lossy_str(protocol).trim_end_matches(':').to_string();
    let metric = |field: &[u8]| {
        let full = format!("{protocol}_{}", lossy_str(field));
        by_prometheus_suffix(METRICS, "node_netstat_")
            .find(|(k, _)| *k == full)
            .map(|(_, a)| a)
    };
    fields
        .filter_map(|(i, field)| Some((i, metric(field)?)))
        .collect()
}
