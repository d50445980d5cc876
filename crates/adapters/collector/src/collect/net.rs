//! Network interface statistics from `/proc/net/dev`, and link properties from sysfs.

use super::{Collector, Round, Setup};
use crate::error::{CollectError, FirstError};
use crate::file::{PolledFile, read_trimmed};
use crate::limits::{INTERFACES_MAX, LINK_INTERVAL};
use crate::metrics::{metrics, push, push_labelled, push_labelled_opt, vital};
use crate::rate::{RateTracker, per_second};
use crate::root::Root;
use crate::sysfs::speed_megabits;
use crate::text::{Text, lossy_str, split_fields};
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
const HEADER_LINES: usize = 2;

struct Net {
    file: PolledFile,
    root: Root,
    interfaces: HashMap<Arc<str>, Interface>,
    links_read: Option<Instant>,
}

struct Interface {
    name: Arc<str>,
    labels: LabelValues,
    sys: PathBuf,
    previous: RateTracker<[u64; RATES.len()]>,
    /// Whether the traffic can count towards host totals. False for loopback and stacked
    /// interfaces.
    in_totals: bool,
    /// Whether the interface is backed by a real or emulated device.
    is_physical: bool,
    link: Vec<Sample>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Net {
        file: setup.polled_file("proc/net/dev"),
        root: setup.root.clone(),
        interfaces: HashMap::new(),
        links_read: None,
    })
}

impl Collector for Net {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = self.file.read()?;
        let read_links = self
            .links_read
            .is_none_or(|at| round.now.since(at) >= LINK_INTERVAL);
        if read_links {
            self.links_read = Some(round.now);
        }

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
            let interface = self
                .interfaces
                .remove(&*name)
                .unwrap_or_else(|| Interface::new(&self.root, &name));
            listed.push((interface, &line[colon + 1..]));
        }
        if listed.len() > INTERFACES_MAX {
            listed.sort_by_cached_key(|(interface, columns)| interface.rank(columns));
        }

        // Totals for virtual and physical interfaces. The virtual total is used only if there is no
        // physical interface, as in a container.
        let mut sums: [Option<[f64; 2]>; 2] = [None; 2];
        for (interface, columns) in listed.iter_mut().take(INTERFACES_MAX) {
            if read_links || interface.link.is_empty() {
                interface.read_link();
            }
            if let Some(rates) = errors
                .check(interface.push_samples(&text, columns, round.now, out))
                .flatten()
            {
                let sum = sums[usize::from(interface.is_physical)].get_or_insert([0.0; 2]);
                sum[0] += rates[0];
                sum[1] += rates[1];
            }
        }
        self.interfaces.clear();
        self.interfaces.extend(
            listed
                .into_iter()
                .map(|(interface, _)| (Arc::clone(&interface.name), interface)),
        );

        let has_physical = self
            .interfaces
            .values()
            .any(|i| i.in_totals && i.is_physical);
        if let Some([received, sent]) = sums[usize::from(has_physical)] {
            push(out, RX_RATE_ALL, received);
            push(out, TX_RATE_ALL, sent);
        }
        errors.finish()
    }
}

impl Interface {
    fn new(root: &Root, name: &str) -> Self {
        let sys = root.path("sys/class/net").join(name);
        Interface {
            in_totals: false,
            is_physical: sys.join("device").exists(),
            name: name.into(),
            labels: [name].into(),
            sys,
            previous: RateTracker::default(),
            link: Vec::new(),
        }
    }

    /// Returns a sort key that puts guests' interfaces last, and unused ones after those in use.
    fn rank(&self, columns: &[u8]) -> (bool, bool, bool) {
        let is_guest = ["veth", "cali", "lxc", "tap", "vnet", "vif"]
            .iter()
            .any(|prefix| self.name.starts_with(prefix));
        let is_unused = split_fields(columns).all(|field| field == b"0");
        (is_guest, is_unused, !self.is_physical)
    }

    /// Appends the interface's samples. Returns its receive and transmit rates if they count
    /// towards the host totals.
    fn push_samples(
        &mut self,
        text: &Text<'_>,
        columns: &[u8],
        now: Instant,
        out: &mut Vec<Sample>,
    ) -> Result<Option<[f64; 2]>, CollectError> {
        let mut counters = [0_u64; RATES.len()];
        let mut fields = split_fields(columns);
        for (i, metric) in COLUMNS.iter().enumerate() {
            let value = text.parse_u64(
                fields.next(),
                format_args!("{} column {}", self.name, i + 1),
            )?;
            push_labelled(out, metric, &self.labels, value);
            if let Some((_, rate)) = RATE_COLUMNS.iter().find(|(column, _)| *column == i) {
                counters[*rate] = counters[*rate].saturating_add(value);
            }
        }
        out.extend_from_slice(&self.link);

        let Some((seconds, old)) = self.previous.replace(now, counters) else {
            return Ok(None);
        };
        let rates: [_; RATES.len()] =
            std::array::from_fn(|i| per_second(old[i], counters[i], seconds));
        for (metric, rate) in RATES.iter().zip(rates) {
            push_labelled_opt(out, metric, &self.labels, rate);
        }
        Ok(rates[0]
            .zip(rates[1])
            .map(|(r, t)| [r, t])
            .filter(|_| self.in_totals))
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

        self.in_totals = &*self.name != "lo" && !is_stacked(&self.sys);
        self.is_physical = self.sys.join("device").exists();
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
