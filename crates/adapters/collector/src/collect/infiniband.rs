//! InfiniBand and RoCE port statistics, from `/sys/class/infiniband`.

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::error::FirstError;
use crate::limits::INFINIBAND_PORTS_MAX;
use crate::metrics::{metrics, push_labelled, push_labelled_opt};
use crate::rate::{RateTracker, per_second};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, file_name, numbered_entries, read_u64};
use peermon_model::Unit::{Bytes, BytesPerSecond, Count, None as NoUnit};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

metrics! {
    RX_RATE = &Metric::gauge("peermon_infiniband_receive_bytes_per_second", BytesPerSecond,
        "Bytes received per second on the port.")
        .with_labels(&["device", "port"]);
    TX_RATE = &Metric::gauge("peermon_infiniband_transmit_bytes_per_second", BytesPerSecond,
        "Bytes sent per second on the port.")
        .with_labels(&["device", "port"]);
    RX_BYTES = &Metric::counter("node_infiniband_port_data_received_bytes_total", Bytes,
        "Bytes received on the port.")
        .with_labels(&["device", "port"]);
    TX_BYTES = &Metric::counter("node_infiniband_port_data_transmitted_bytes_total", Bytes,
        "Bytes sent on the port.")
        .with_labels(&["device", "port"]);
    RX_PACKETS = &Metric::counter("node_infiniband_port_packets_received_total", Count,
        "Packets received on the port.")
        .with_labels(&["device", "port"]);
    TX_PACKETS = &Metric::counter("node_infiniband_port_packets_transmitted_total", Count,
        "Packets sent on the port.")
        .with_labels(&["device", "port"]);
    RX_ERRORS = &Metric::counter("node_infiniband_port_errors_received_total", Count,
        "Packets received with errors on the port.")
        .with_labels(&["device", "port"]);
    TX_DISCARDS = &Metric::counter("node_infiniband_port_discards_transmitted_total", Count,
        "Outbound packets discarded by the port.")
        .with_labels(&["device", "port"]);
    TX_WAIT = &Metric::counter("node_infiniband_port_transmit_wait_total", Count,
        "Ticks during which the port had data to send but no flow-control credit.")
        .with_labels(&["device", "port"]);
    SYMBOL_ERRORS = &Metric::counter("node_infiniband_symbol_error_total", Count,
        "Symbol errors on the port's physical lanes.")
        .with_labels(&["device", "port"]);
    RECOVERIES = &Metric::counter("node_infiniband_link_error_recovery_total", Count,
        "Number of times the link recovered from an error.")
        .with_labels(&["device", "port"]);
    DOWNS = &Metric::counter("node_infiniband_link_downed_total", Count,
        "Number of times the link went down.")
        .with_labels(&["device", "port"]);
    STATE = &Metric::gauge("node_infiniband_state_id", NoUnit,
        "Port state: 1 is down, 2 initialising, 3 armed and 4 active.")
        .with_labels(&["device", "port"]);
    SPEED = &Metric::gauge("node_infiniband_rate_bytes_per_second", BytesPerSecond,
        "Link speed in bytes per second.")
        .with_labels(&["device", "port"]);
}

/// File name, metric and scale factor of each counter. Data is counted in units of 4 bytes.
const COUNTERS: [(&str, &&Metric, u64); 10] = [
    ("port_rcv_data", &RX_BYTES, 4),
    ("port_xmit_data", &TX_BYTES, 4),
    ("port_rcv_packets", &RX_PACKETS, 1),
    ("port_xmit_packets", &TX_PACKETS, 1),
    ("port_rcv_errors", &RX_ERRORS, 1),
    ("port_xmit_discards", &TX_DISCARDS, 1),
    ("port_xmit_wait", &TX_WAIT, 1),
    ("symbol_error", &SYMBOL_ERRORS, 1),
    ("link_error_recovery", &RECOVERIES, 1),
    ("link_downed", &DOWNS, 1),
];

struct Infiniband {
    root: Root,
    previous: BTreeMap<LabelValues, RateTracker<[Option<u64>; 2]>>,
    /// The ports that have ever been active.
    used: BTreeSet<LabelValues>,
    cap: DeviceCap,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Infiniband {
        root: setup.root.clone(),
        previous: BTreeMap::new(),
        used: BTreeSet::new(),
        cap: DeviceCap::new(INFINIBAND_PORTS_MAX),
    })
}

impl Collector for Infiniband {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let ports = self.select_ports(round.now);
        self.previous
            .retain(|labels, _| ports.iter().any(|p| p.labels == *labels));

        let mut errors = FirstError::default();
        for port in &ports {
            let previous = self.previous.entry(port.labels.clone()).or_default();
            errors.check(port.read(round.now, previous, out));
        }
        errors.finish()
    }

    fn omitted(&self) -> usize {
        self.cap.omitted()
    }
}

impl Infiniband {
    /// Returns the ports whose counters are read.
    fn select_ports(&mut self, now: Instant) -> Vec<Port> {
        let mut ports = list_ports(&self.root.path("sys/class/infiniband"));
        let active = ports.iter().filter(|port| port.is_active);
        self.used.extend(active.map(|port| port.labels.clone()));
        if ports.len() > INFINIBAND_PORTS_MAX {
            // Unused virtual functions must not displace other ports.
            ports.sort_by_key(|port| !self.used.contains(&port.labels));
        }

        let conditions = ports.iter().map(|port| {
            if !port.is_active && self.used.contains(&port.labels) {
                (&port.labels, Condition::Faulty)
            } else {
                (&port.labels, Condition::Healthy)
            }
        });
        let mut selected = self.cap.select(now, conditions).into_iter();
        ports.retain(|_| selected.next() == Some(true));
        ports
    }
}

struct Port {
    dir: PathBuf,
    labels: LabelValues,
    is_active: bool,
}

fn list_ports(dir: &Path) -> Vec<Port> {
    let mut ports = Vec::new();
    for device in entries(dir) {
        for (number, dir) in numbered_entries(&device.join("ports"), "") {
            ports.push(Port {
                labels: [file_name(&device), number.to_string()].into(),
                is_active: read_trimmed(&dir.join("state")).is_some_and(|s| s.ends_with("ACTIVE")),
                dir,
            });
        }
    }
    ports
}

impl Port {
    fn read(
        &self,
        now: Instant,
        previous: &mut RateTracker<[Option<u64>; 2]>,
        out: &mut Vec<Sample>,
    ) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        let mut traffic = [None; 2];
        for (index, (file, metric, scale)) in COUNTERS.into_iter().enumerate() {
            // Older drivers have 32-bit counters that saturate, and 64-bit ones in `counters_ext`.
            let extended = read_u64(&self.dir.join(format!("counters_ext/{file}_64")));
            let value = match extended {
                Ok(None) => read_u64(&self.dir.join("counters").join(file)),
                other => other,
            };
            let Some(n) = errors.check(value).flatten() else {
                continue;
            };
            let n = n.saturating_mul(scale);
            push_labelled(out, metric, &self.labels, n);
            if let Some(t) = traffic.get_mut(index) {
                *t = Some(n);
            }
        }

        let read = |file: &str| read_trimmed(&self.dir.join(file));
        // The formats are "4: ACTIVE" and "100 Gb/sec (4X EDR)".
        let state = read("state").and_then(|s| s.split(':').next()?.trim().parse::<u64>().ok());
        push_labelled_opt(out, STATE, &self.labels, state);
        let gigabits = read("rate")
            .and_then(|r| r.split_whitespace().next()?.parse::<f64>().ok())
            .filter(|g| g.is_finite());
        push_labelled_opt(out, SPEED, &self.labels, gigabits.map(|g| g * 1e9 / 8.0));

        if let Some((seconds, old)) = previous.replace(now, traffic) {
            for (i, rate) in [RX_RATE, TX_RATE].into_iter().enumerate() {
                let rates = old[i]
                    .zip(traffic[i])
                    .and_then(|(old, new)| per_second(old, new, seconds));
                push_labelled_opt(out, rate, &self.labels, rates);
            }
        }
        errors.finish()
    }
}
