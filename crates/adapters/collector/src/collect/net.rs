//! Network interface statistics from `/proc/net/dev`, and link properties from sysfs.

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::error::FirstError;
use crate::limits::{INTERFACES_MAX, LINK_INTERVAL};
use crate::metrics::{metrics, push, push_labelled, push_labelled_opt, vital};
use crate::rate::{RateTracker, per_second};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::{PolledFile, read_trimmed};
use peermon_host::sysfs::speed_megabits;
use peermon_host::text::{Text, lossy_str, split_fields};
use peermon_model::Unit::{Bytes, BytesPerSecond, Count, None as NoUnit, PerSecond};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

metrics! {
    RX_RATE_ALL = vital("net.rx.rate");
    TX_RATE_ALL = vital("net.tx.rate");
    RX_RATE = &Metric::gauge("peermon_network_receive_bytes_per_second", BytesPerSecond,
        "Bytes received per second.")
        .with_labels(&["device"]);
    TX_RATE = &Metric::gauge("peermon_network_transmit_bytes_per_second", BytesPerSecond,
        "Bytes sent per second.")
        .with_labels(&["device"]);
    DROPS_RATE = &Metric::gauge("peermon_network_drops_per_second", PerSecond,
        "Packets dropped per second in both directions.")
        .with_labels(&["device"]);
    ERRORS_RATE = &Metric::gauge("peermon_network_errors_per_second", PerSecond,
        "Receive and transmit errors per second.")
        .with_labels(&["device"]);
    RX_BYTES = &Metric::counter("node_network_receive_bytes_total", Bytes, "Bytes received.")
        .with_labels(&["device"]);
    RX_PACKETS = &Metric::counter("node_network_receive_packets_total", Count, "Packets received.")
        .with_labels(&["device"]);
    RX_ERRORS = &Metric::counter("node_network_receive_errs_total", Count, "Receive errors.")
        .with_labels(&["device"]);
    RX_DROPS = &Metric::counter("node_network_receive_drop_total", Count,
        "Inbound packets dropped.")
        .with_labels(&["device"]);
    RX_FIFO = &Metric::counter("node_network_receive_fifo_total", Count, "Receive FIFO overruns.")
        .with_labels(&["device"]);
    RX_FRAME = &Metric::counter("node_network_receive_frame_total", Count,
        "Packets received with framing errors.")
        .with_labels(&["device"]);
    RX_COMPRESSED = &Metric::counter("node_network_receive_compressed_total", Count,
        "Compressed packets received.")
        .with_labels(&["device"]);
    RX_MULTICAST = &Metric::counter("node_network_receive_multicast_total", Count,
        "Multicast packets received.")
        .with_labels(&["device"]);
    TX_BYTES = &Metric::counter("node_network_transmit_bytes_total", Bytes, "Bytes sent.")
        .with_labels(&["device"]);
    TX_PACKETS = &Metric::counter("node_network_transmit_packets_total", Count, "Packets sent.")
        .with_labels(&["device"]);
    TX_ERRORS = &Metric::counter("node_network_transmit_errs_total", Count, "Transmit errors.")
        .with_labels(&["device"]);
    TX_DROPS = &Metric::counter("node_network_transmit_drop_total", Count,
        "Outbound packets dropped.")
        .with_labels(&["device"]);
    TX_FIFO = &Metric::counter("node_network_transmit_fifo_total", Count,
        "Transmit FIFO underruns.")
        .with_labels(&["device"]);
    TX_COLLISIONS = &Metric::counter("node_network_transmit_colls_total", Count,
        "Collisions while sending.")
        .with_labels(&["device"]);
    TX_CARRIER = &Metric::counter("node_network_transmit_carrier_total", Count,
        "Transmit errors caused by loss of carrier.")
        .with_labels(&["device"]);
    TX_COMPRESSED = &Metric::counter("node_network_transmit_compressed_total", Count,
        "Compressed packets sent.")
        .with_labels(&["device"]);
    UP = &Metric::gauge("node_network_up", NoUnit,
        "1 if the interface's operational state is up, otherwise 0.")
        .with_labels(&["device"]);
    CARRIER = &Metric::gauge("node_network_carrier", NoUnit,
        "1 if the interface has a carrier, otherwise 0.")
        .with_labels(&["device"]);
    CARRIER_CHANGES = &Metric::counter("node_network_carrier_changes_total", Count,
        "Number of times the carrier was gained or lost.")
        .with_labels(&["device"]);
    MTU = &Metric::gauge("node_network_mtu_bytes", Bytes, "Maximum transmission unit.")
        .with_labels(&["device"]);
    QUEUE = &Metric::gauge("node_network_transmit_queue_length", Count,
        "Capacity of the transmit queue in packets.")
        .with_labels(&["device"]);
    SPEED = &Metric::gauge("node_network_speed_bytes", BytesPerSecond,
        "Link speed in bytes per second.")
        .with_labels(&["device"]);
    FULL_DUPLEX = &Metric::gauge("peermon_network_full_duplex", NoUnit,
        "1 if the link is full duplex, otherwise 0.")
        .with_labels(&["device"]);
    INFO = &Metric::gauge("node_network_info", NoUnit,
        "Always 1. The labels describe the interface.")
        .with_labels(&[
            "device", "address", "adminstate", "broadcast", "duplex", "ifalias", "operstate",
        ]);
    RX_NO_HANDLER = &Metric::counter("node_network_receive_nohandler_total", Count,
        "Inbound packets dropped by an inactive interface, such as a standby bond member.")
        .with_labels(&["device"]);
}

/// The columns of `/proc/net/dev`.
const COLUMNS: [&&Metric; 16] = [
    &RX_BYTES,
    &RX_PACKETS,
    &RX_ERRORS,
    &RX_DROPS,
    &RX_FIFO,
    &RX_FRAME,
    &RX_COMPRESSED,
    &RX_MULTICAST,
    &TX_BYTES,
    &TX_PACKETS,
    &TX_ERRORS,
    &TX_DROPS,
    &TX_FIFO,
    &TX_COLLISIONS,
    &TX_CARRIER,
    &TX_COMPRESSED,
];
/// Pairs of a column index and the index in [`RATES`] of the rate that it contributes to.
const RATE_COLUMNS: [(usize, usize); 6] = [(0, 0), (8, 1), (3, 2), (11, 2), (2, 3), (10, 3)];
const RATES: [&&Metric; 4] = [&RX_RATE, &TX_RATE, &DROPS_RATE, &ERRORS_RATE];
/// The index of [`ERRORS_RATE`] in [`RATES`].
const ERRORS: usize = 3;
const HEADER_LINES: usize = 2;

struct Net {
    file: PolledFile,
    root: Root,
    interfaces: HashMap<Arc<str>, Interface>,
    cap: DeviceCap,
}

struct Interface {
    name: Arc<str>,
    labels: LabelValues,
    sys: PathBuf,
    /// The columns as of this round.
    columns: [u64; COLUMNS.len()],
    /// The counters as of the previous round, for the host's totals.
    traffic: RateTracker<Counters>,
    /// The counters when the interface's series were last refreshed.
    previous: RateTracker<Counters>,
    /// Whether there were errors since the devices' series were last refreshed.
    has_new_errors: bool,
    /// Whether the traffic can count towards host totals. False for loopback and stacked
    /// interfaces.
    in_totals: bool,
    /// Whether the interface is backed by a real or emulated device.
    is_physical: bool,
    link: Vec<Sample>,
    link_read: Option<Instant>,
}

/// The counter behind each of [`RATES`].
type Counters = [u64; RATES.len()];

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Net {
        file: setup.polled_file("proc/net/dev"),
        root: setup.root.clone(),
        interfaces: HashMap::new(),
        cap: DeviceCap::new(INTERFACES_MAX),
    })
}

impl Collector for Net {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = self.file.read()?;
        let mut errors = FirstError::default();
        let mut listed = Vec::with_capacity(self.interfaces.len());
        for line in text.lines().skip(HEADER_LINES) {
            // There may be no space after the colon, as in "eth0:123".
            let colon = line
                .iter()
                .rposition(|b| *b == b':')
                .ok_or_else(|| text.parse_error(Some(line), "a line", "interface statistics"));
            let Some(colon) = errors.check(colon) else {
                continue;
            };
            let name = lossy_str(line[..colon].trim_ascii());
            let mut interface = self
                .interfaces
                .remove(&*name)
                .unwrap_or_else(|| Interface::new(&self.root, &name));
            if errors
                .check(interface.parse(&text, &line[colon + 1..]))
                .is_some()
            {
                listed.push(interface);
            }
        }

        let totals = totals(&mut listed, round.now);
        if round.with_details {
            self.push_interfaces(&mut listed, round.now, out);
        }
        if let Some([received, sent]) = totals {
            push(out, RX_RATE_ALL, received);
            push(out, TX_RATE_ALL, sent);
        }

        self.interfaces.clear();
        for interface in listed {
            self.interfaces
                .insert(Arc::clone(&interface.name), interface);
        }
        errors.finish()
    }

    fn omitted(&self) -> usize {
        self.cap.omitted()
    }
}

impl Net {
    fn push_interfaces(&mut self, listed: &mut [Interface], now: Instant, out: &mut Vec<Sample>) {
        if listed.len() > INTERFACES_MAX {
            listed.sort_by_cached_key(Interface::rank);
        }
        let conditions = listed.iter().map(|i| (&i.labels, i.condition()));
        let selected = self.cap.select(now, conditions);

        for (interface, has_series) in listed.iter_mut().zip(selected) {
            interface.has_new_errors = false;
            if has_series {
                interface.push_samples(now, out);
            }
        }
    }
}

/// Updates the rates of all interfaces, and returns the bytes per second that the host receives and
/// sends. Virtual interfaces count only if there is no physical one, as in a container.
fn totals(interfaces: &mut [Interface], now: Instant) -> Option<[f64; 2]> {
    let has_physical = interfaces.iter().any(|i| i.in_totals && i.is_physical);
    let mut totals = None;
    for interface in interfaces {
        if let Some([received, sent]) = interface.update_traffic(now)
            && interface.in_totals
            && interface.is_physical == has_physical
        {
            let sum = totals.get_or_insert([0.0; 2]);
            sum[0] += received;
            sum[1] += sent;
        }
    }
    totals
}

impl Interface {
    fn new(root: &Root, name: &str) -> Self {
        let mut interface = Interface {
            name: name.into(),
            labels: [name].into(),
            sys: root.path("sys/class/net").join(name),
            columns: [0; COLUMNS.len()],
            traffic: RateTracker::default(),
            previous: RateTracker::default(),
            has_new_errors: false,
            in_totals: false,
            is_physical: false,
            link: Vec::new(),
            link_read: None,
        };
        interface.classify();
        interface
    }

    fn classify(&mut self) {
        self.in_totals = &*self.name != "lo" && !is_stacked(&self.sys);
        self.is_physical = self.sys.join("device").exists();
    }

    /// Parses the part of the interface's line after the colon.
    fn parse(&mut self, text: &Text<'_>, line: &[u8]) -> Result<(), CollectError> {
        let mut fields = split_fields(line);
        for (i, column) in self.columns.iter_mut().enumerate() {
            *column = text.parse_u64(
                fields.next(),
                format_args!("{} column {}", self.name, i + 1),
            )?;
        }
        Ok(())
    }

    fn counters(&self) -> Counters {
        let mut counters = Counters::default();
        for (column, rate) in RATE_COLUMNS {
            counters[rate] = counters[rate].saturating_add(self.columns[column]);
        }
        counters
    }

    /// Notes new errors, and returns the receive and transmit rates since the previous round.
    fn update_traffic(&mut self, now: Instant) -> Option<[f64; 2]> {
        let new = self.counters();
        let (seconds, old) = self.traffic.replace(now, new)?;
        self.has_new_errors |= new[ERRORS] > old[ERRORS];
        let rate = |i: usize| per_second(old[i], new[i], seconds);
        Some([rate(0)?, rate(1)?])
    }

    /// Returns a sort key that puts guests' interfaces last, and unused ones after those in use.
    fn rank(&self) -> (bool, bool, bool) {
        let is_guest = ["veth", "cali", "lxc", "tap", "vnet", "vif"]
            .iter()
            .any(|prefix| self.name.starts_with(prefix));
        let is_unused = self.columns.iter().all(|value| *value == 0);
        (is_guest, is_unused, !self.is_physical)
    }

    fn condition(&self) -> Condition {
        if self.has_new_errors {
            Condition::Faulty
        } else {
            Condition::Healthy
        }
    }

    fn push_samples(&mut self, now: Instant, out: &mut Vec<Sample>) {
        for (metric, value) in COLUMNS.iter().zip(self.columns) {
            push_labelled(out, metric, &self.labels, value);
        }
        // The margin keeps a refresh that is slightly early from skipping the link.
        let is_recent = |at| now.since(at) < LINK_INTERVAL.mul_f64(0.9);
        if !self.link_read.is_some_and(is_recent) {
            self.link_read = Some(now);
            self.read_link();
        }
        out.extend_from_slice(&self.link);

        let new = self.counters();
        if let Some((seconds, old)) = self.previous.replace(now, new) {
            for (i, metric) in RATES.iter().enumerate() {
                push_labelled_opt(
                    out,
                    metric,
                    &self.labels,
                    per_second(old[i], new[i], seconds),
                );
            }
        }
    }

    /// Refreshes the link properties. All files are optional because containers may lack sysfs.
    fn read_link(&mut self) {
        let read = |file: &str| read_trimmed(&self.sys.join(file));
        let number = |file: &str| read(file)?.parse::<f64>().ok().filter(|n| *n >= 0.0);
        let state = read("operstate");
        let duplex = read("duplex");

        let out = &mut self.link;
        out.clear();
        push_labelled_opt(out, UP, &self.labels, state.as_ref().map(|s| s == "up"));
        push_labelled_opt(out, CARRIER, &self.labels, number("carrier"));
        push_labelled_opt(
            out,
            CARRIER_CHANGES,
            &self.labels,
            number("carrier_changes"),
        );
        push_labelled_opt(
            out,
            RX_NO_HANDLER,
            &self.labels,
            number("statistics/rx_nohandler"),
        );
        push_labelled_opt(out, MTU, &self.labels, number("mtu"));
        push_labelled_opt(out, QUEUE, &self.labels, number("tx_queue_len"));
        let megabits = speed_megabits(&self.sys);
        push_labelled_opt(out, SPEED, &self.labels, megabits.map(|m| m * 1e6 / 8.0));
        push_labelled_opt(
            out,
            FULL_DUPLEX,
            &self.labels,
            duplex
                .as_ref()
                .filter(|d| *d != "unknown")
                .map(|d| d == "full"),
        );

        let up = read("flags")
            .and_then(|f| u64::from_str_radix(f.trim_start_matches("0x"), 16).ok())
            .map(|f| f & 1 == 1);
        let details = [
            read("address"),
            up.map(|u| if u { "up" } else { "down" }.into()),
            read("broadcast"),
            duplex,
            read("ifalias"),
            state,
        ];
        if details.iter().any(Option::is_some) {
            let details = details.iter().map(|v| v.as_deref().unwrap_or_default());
            let labels = std::iter::once(&*self.name).chain(details).collect();
            push_labelled(out, INFO, &labels, 1.0);
        }

        self.classify();
    }
}

/// Returns whether the interface is layered on others, as bonds, bridges and VLANs are.
fn is_stacked(sys: &Path) -> bool {
    let Ok(files) = fs::read_dir(sys) else {
        return false;
    };
    files
        .flatten()
        .any(|f| f.file_name().as_encoded_bytes().starts_with(b"lower_"))
}
