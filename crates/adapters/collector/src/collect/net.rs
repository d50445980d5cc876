//! Network interface statistics from `/proc/net/dev`, and link properties from sysfs.

use super::{Collector, Round, Setup};
use crate::error::{CollectError, FirstError};
use crate::file::{PolledFile, read_trimmed};
use crate::limits::{INTERFACES_MAX, LINK_INTERVAL};
use crate::metrics::{metrics, push, push_instance, push_instance_opt, vital};
use crate::rate::{RateTracker, per_second};
use crate::root::Root;
use crate::sysfs::speed_megabits;
use crate::text::{Text, lossy_str, split_fields};
use peermon_model::Unit::{BitsPerSecond, Bytes, BytesPerSecond, Count, None as NoUnit, PerSecond};
use peermon_model::{Instant, Metric, Sample};
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

metrics! {
    RX_RATE_ALL = vital("net.rx.rate");
    TX_RATE_ALL = vital("net.tx.rate");
    RX_RATE = &Metric::gauge("net.{}.rx.rate", BytesPerSecond, "Bytes received per second.");
    TX_RATE = &Metric::gauge("net.{}.tx.rate", BytesPerSecond, "Bytes sent per second.");
    DROPS_RATE = &Metric::gauge("net.{}.drops.rate", PerSecond, "Packets dropped per second in both directions.");
    ERRORS_RATE = &Metric::gauge("net.{}.errors.rate", PerSecond, "Receive and transmit errors per second.");
    RX_BYTES = &counter("net.{}.rx.bytes", Bytes, "Bytes received.", "node_network_receive_bytes_total");
    RX_PACKETS = &counter("net.{}.rx.packets", Count, "Packets received.", "node_network_receive_packets_total");
    RX_ERRORS = &counter("net.{}.rx.errors", Count, "Receive errors.", "node_network_receive_errs_total");
    RX_DROPS = &counter("net.{}.rx.drops", Count, "Inbound packets dropped.", "node_network_receive_drop_total");
    RX_FIFO = &counter("net.{}.rx.fifo", Count, "Receive FIFO overruns.", "node_network_receive_fifo_total");
    RX_FRAME = &counter("net.{}.rx.frame", Count, "Packets received with framing errors.", "node_network_receive_frame_total");
    RX_COMPRESSED = &counter("net.{}.rx.compressed", Count, "Compressed packets received.", "node_network_receive_compressed_total");
    RX_MULTICAST = &counter("net.{}.rx.multicast", Count, "Multicast packets received.", "node_network_receive_multicast_total");
    TX_BYTES = &counter("net.{}.tx.bytes", Bytes, "Bytes sent.", "node_network_transmit_bytes_total");
    TX_PACKETS = &counter("net.{}.tx.packets", Count, "Packets sent.", "node_network_transmit_packets_total");
    TX_ERRORS = &counter("net.{}.tx.errors", Count, "Transmit errors.", "node_network_transmit_errs_total");
    TX_DROPS = &counter("net.{}.tx.drops", Count, "Outbound packets dropped.", "node_network_transmit_drop_total");
    TX_FIFO = &counter("net.{}.tx.fifo", Count, "Transmit FIFO underruns.", "node_network_transmit_fifo_total");
    TX_COLLISIONS = &counter("net.{}.tx.collisions", Count, "Collisions while sending.", "node_network_transmit_colls_total");
    TX_CARRIER = &counter("net.{}.tx.carrier", Count, "Transmit errors caused by loss of carrier.", "node_network_transmit_carrier_total");
    TX_COMPRESSED = &counter("net.{}.tx.compressed", Count, "Compressed packets sent.", "node_network_transmit_compressed_total");
    UP = &link("net.{}.up", NoUnit, "1 if the interface's operational state is up, otherwise 0.", "node_network_up");
    CARRIER = &link("net.{}.carrier", NoUnit, "1 if the interface has a carrier, otherwise 0.", "node_network_carrier");
    CARRIER_CHANGES = &counter("net.{}.carrier_changes", Count, "Number of times the carrier was gained or lost.", "node_network_carrier_changes_total");
    MTU = &link("net.{}.mtu", Bytes, "Maximum transmission unit.", "node_network_mtu_bytes");
    QUEUE = &link("net.{}.queue", Count, "Capacity of the transmit queue in packets.", "node_network_transmit_queue_length");
    SPEED = &Metric::gauge("net.{}.speed", BitsPerSecond, "Link speed in bits per second.");
    SPEED_BYTES = &link("net.{}.speed_bytes", BytesPerSecond, "Link speed in bytes per second.", "node_network_speed_bytes");
    FULL_DUPLEX = &Metric::gauge("net.{}.full_duplex", NoUnit, "1 if the link is full duplex, otherwise 0.");
    INFO = &link("net.{}.info", NoUnit, "Always 1. The labels describe the interface.", "node_network_info");
    RX_NO_HANDLER = &Metric::counter("net.{}.rx.no_handler", Count,
        "Inbound packets dropped by an inactive interface, such as a standby bond member.")
        .prom("node_network_receive_nohandler_total", "device", &[]);
}

const fn counter(
    name: &'static str,
    unit: peermon_model::Unit,
    help: &'static str,
    prometheus: &'static str,
) -> Metric {
    Metric::counter(name, unit, help).prom(prometheus, "device", &[])
}

const fn link(
    name: &'static str,
    unit: peermon_model::Unit,
    help: &'static str,
    prometheus: &'static str,
) -> Metric {
    Metric::gauge(name, unit, help).prom(prometheus, "device", &[])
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
            push_instance(out, metric, &self.name, value);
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
            push_instance_opt(out, metric, &self.name, rate);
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
        push_instance_opt(out, UP, &self.name, state.as_ref().map(|s| s == "up"));
        push_instance_opt(out, CARRIER, &self.name, number("carrier"));
        push_instance_opt(out, CARRIER_CHANGES, &self.name, number("carrier_changes"));
        push_instance_opt(
            out,
            RX_NO_HANDLER,
            &self.name,
            number("statistics/rx_nohandler"),
        );
        push_instance_opt(out, MTU, &self.name, number("mtu"));
        push_instance_opt(out, QUEUE, &self.name, number("tx_queue_len"));
        let megabits = speed_megabits(&self.sys);
        push_instance_opt(out, SPEED, &self.name, megabits.map(|m| m * 1e6));
        push_instance_opt(
            out,
            SPEED_BYTES,
            &self.name,
            megabits.map(|m| m * 1e6 / 8.0),
        );
        push_instance_opt(
            out,
            FULL_DUPLEX,
            &self.name,
            duplex
                .as_ref()
                .filter(|d| *d != "unknown")
                .map(|d| d == "full"),
        );

        let up = read("flags")
            .and_then(|f| u64::from_str_radix(f.trim_start_matches("0x"), 16).ok())
            .map(|f| f & 1 == 1);
        let labels = [
            ("address", read("address")),
            (
                "adminstate",
                up.map(|u| if u { "up" } else { "down" }.into()),
            ),
            ("broadcast", read("broadcast")),
            ("duplex", duplex),
            ("ifalias", read("ifalias")),
            ("operstate", state),
        ];
        if labels.iter().any(|(_, v)| v.is_some()) {
            let labels = labels
                .into_iter()
                .map(|(k, v)| (k, v.unwrap_or_default()))
                .collect();
            out.push(Sample {
                metric: INFO.into(),
                instance: Some(Arc::clone(&self.name)),
                labels: Some(labels),
                value: 1.0,
            });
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
