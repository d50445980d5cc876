//! TCP, UDP and IP counters, from `/proc/net/snmp` and `/proc/net/netstat`.

use super::{Collector, Round, Setup};
use crate::metrics::{by_name_suffix, metrics, push, push_opt};
use crate::rate::{RateTracker, per_second};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{Text, lossy_str, split_fields};
use peermon_model::Unit::{Bytes, Count, PerSecond, Ratio};
use peermon_model::{Metric, Sample};

metrics! {
    RETRANSMIT_RATE = &Metric::gauge("peermon_tcp_retransmits_per_second", PerSecond,
        "TCP segments retransmitted per second.");
    RETRANSMIT_RATIO = &Metric::gauge("peermon_tcp_retransmits_ratio", Ratio,
        "Fraction of the TCP segments sent in the last interval that were retransmissions.");
    TCP_ACTIVEOPENS = &Metric::counter("node_netstat_Tcp_ActiveOpens", Count,
        "Outgoing TCP connection attempts.");
    TCP_PASSIVEOPENS = &Metric::counter("node_netstat_Tcp_PassiveOpens", Count,
        "Incoming TCP connections.");
    ESTABLISHED = &Metric::gauge("node_netstat_Tcp_CurrEstab", Count,
        "Currently established TCP connections.");
    TCP_INSEGS = &Metric::counter("node_netstat_Tcp_InSegs", Count, "TCP segments received.");
    SENT = &Metric::counter("node_netstat_Tcp_OutSegs", Count,
        "TCP segments sent, excluding retransmissions.");
    RETRANSMITS = &Metric::counter("node_netstat_Tcp_RetransSegs", Count,
        "TCP segments retransmitted.");
    TCP_INERRS = &Metric::counter("node_netstat_Tcp_InErrs", Count,
        "TCP segments received with errors.");
    TCP_OUTRSTS = &Metric::counter("node_netstat_Tcp_OutRsts", Count, "TCP resets sent.");
    TCPEXT_LISTENOVERFLOWS = &Metric::counter("node_netstat_TcpExt_ListenOverflows", Count,
        "Number of times a listening socket's accept queue overflowed.");
    TCPEXT_LISTENDROPS = &Metric::counter("node_netstat_TcpExt_ListenDrops", Count,
        "Connection requests dropped by listening sockets.");
    TCPEXT_SYNCOOKIESSENT = &Metric::counter("node_netstat_TcpExt_SyncookiesSent", Count,
        "SYN cookies sent.");
    TCPEXT_TCPTIMEOUTS = &Metric::counter("node_netstat_TcpExt_TCPTimeouts", Count,
        "TCP retransmission timeouts.");
    TCPEXT_TCPOFOQUEUE = &Metric::counter("node_netstat_TcpExt_TCPOFOQueue", Count,
        "TCP segments received out of order.");
    TCPEXT_TCPRCVQDROP = &Metric::counter("node_netstat_TcpExt_TCPRcvQDrop", Count,
        "Segments dropped because a receive buffer was full.");
    UDP_INDATAGRAMS = &Metric::counter("node_netstat_Udp_InDatagrams", Count,
        "Datagrams received.");
    UDP_OUTDATAGRAMS = &Metric::counter("node_netstat_Udp_OutDatagrams", Count, "Datagrams sent.");
    UDP_INERRORS = &Metric::counter("node_netstat_Udp_InErrors", Count,
        "Datagrams that could not be delivered.");
    UDP_NOPORTS = &Metric::counter("node_netstat_Udp_NoPorts", Count,
        "UDP datagrams received for a port with no listener.");
    UDP_RCVBUFERRORS = &Metric::counter("node_netstat_Udp_RcvbufErrors", Count,
        "Datagrams dropped because a receive buffer was full.");
    UDP_SNDBUFERRORS = &Metric::counter("node_netstat_Udp_SndbufErrors", Count,
        "Datagrams not sent because a send buffer was full.");
    IPEXT_INOCTETS = &Metric::counter("node_netstat_IpExt_InOctets", Bytes,
        "Bytes received over IPv4, headers included.");
    IPEXT_OUTOCTETS = &Metric::counter("node_netstat_IpExt_OutOctets", Bytes,
        "Bytes sent over IPv4, headers included.");
    ICMP_INMSGS = &Metric::counter("node_netstat_Icmp_InMsgs", Count, "ICMP messages received.");
    ICMP_OUTMSGS = &Metric::counter("node_netstat_Icmp_OutMsgs", Count, "ICMP messages sent.");
    ICMP_INERRORS = &Metric::counter("node_netstat_Icmp_InErrors", Count,
        "Invalid ICMP messages received.");
    TCPEXT_SYNCOOKIESRECV = &Metric::counter("node_netstat_TcpExt_SyncookiesRecv", Count,
        "Valid SYN cookies received.");
    TCPEXT_SYNCOOKIESFAILED = &Metric::counter("node_netstat_TcpExt_SyncookiesFailed", Count,
        "Invalid SYN cookies received.");
    TCPEXT_TCPSYNRETRANS = &Metric::counter("node_netstat_TcpExt_TCPSynRetrans", Count,
        "SYN and SYN-ACK segments retransmitted.");
    UDPLITE_INERRORS = &Metric::counter("node_netstat_UdpLite_InErrors", Count,
        "UDP-Lite datagrams that could not be delivered.");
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
        let value = token.and_then(peermon_host::text::parse_u64);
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
        by_name_suffix(METRICS, "node_netstat_")
            .find(|(k, _)| *k == full)
            .map(|(_, a)| a)
    };
    fields
        .filter_map(|(i, field)| Some((i, metric(field)?)))
        .collect()
}
