//! Reads queueing disciplines.

use super::netlink::{Netlink, Request};
use super::sys::field;
use peermon_diagnosis::Qdisc;
use peermon_host::netlink::{attribute, u32_at};

/// `RTM_GETQDISC`, with a `struct tcmsg`.
const GET_QDISCS: Request = Request {
    kind: 38,
    fixed_bytes: 20,
    is_dump: true,
};
/// `RTM_GETTCLASS`.
const GET_CLASSES: Request = Request {
    kind: 42,
    ..GET_QDISCS
};
const TC_H_ROOT: u32 = 0xffff_ffff;
const TC_H_INGRESS: u32 = 0xffff_fff1;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_STATS: u16 = 3;
/// Distinct entries in a report. A router can have thousands of classes.
const QDISCS_MAX: usize = 32;

/// A qdisc or class as the kernel reports it.
pub(crate) struct Entry {
    interface: u32,
    parent: u32,
    kind: String,
    bytes_per_second: Option<u64>,
    drops: u64,
    overlimits: u64,
}

/// Returns the qdiscs of `interface`, and those of the IFB devices that may shape its input.
pub(crate) fn list(interface: &str) -> Vec<Qdisc> {
    let Some(netlink) = Netlink::open() else {
        return Vec::new();
    };
    let index = netlink.index_of(interface);
    let mut entries = netlink.ask(GET_QDISCS, 0, parse);
    let has_ingress = entries
        .iter()
        .any(|entry| Some(entry.interface) == index && entry.parent == TC_H_INGRESS);
    let ifb_name = |index| {
        let name = netlink.name_of(index);
        name.filter(|name| name.starts_with("ifb"))
    };
    entries.retain(|entry| {
        Some(entry.interface) == index || (has_ingress && ifb_name(entry.interface).is_some())
    });

    // HTB keeps its rates in its classes.
    let classful = entries.iter().filter(|entry| entry.kind == "htb");
    let classes: Vec<Entry> = classful
        .flat_map(|entry| netlink.ask(GET_CLASSES, entry.interface, parse))
        .collect();

    let mut qdiscs = Vec::new();
    for entry in entries.into_iter().chain(classes) {
        let qdisc = Qdisc {
            kind: entry.kind,
            ingress_device: ifb_name(entry.interface),
            limit_bits_per_second: entry.bytes_per_second.map(|rate| rate as f64 * 8.0),
        };
        if qdiscs.len() < QDISCS_MAX && !qdiscs.contains(&qdisc) {
            qdiscs.push(qdisc);
        }
    }
    qdiscs
}

/// Returns the counters of the root and ingress qdiscs of `interface`.
pub(crate) fn counters(interface: &str) -> Vec<(&'static str, u64)> {
    let Some(netlink) = Netlink::open() else {
        return Vec::new();
    };
    let index = netlink.index_of(interface);
    let mut counters = Vec::new();
    for entry in netlink.ask(GET_QDISCS, 0, parse) {
        match entry.parent {
            _ if Some(entry.interface) != index => {}
            TC_H_ROOT => counters.extend([
                ("qdisc_drops", entry.drops),
                ("qdisc_overlimits", entry.overlimits),
            ]),
            TC_H_INGRESS => counters.push(("ingress_drops", entry.drops)),
            _ => {}
        }
    }
    counters
}

pub(crate) fn parse(message: &[u8]) -> Option<Entry> {
    let attributes = message.get(GET_QDISCS.fixed_bytes..)?;
    let kind = String::from_utf8_lossy(attribute(attributes, TCA_KIND)?);
    let kind = kind.trim_end_matches('\0');
    // A `struct tc_stats`.
    let statistic = |offset| u32_at(attribute(attributes, TCA_STATS)?, offset);
    Some(Entry {
        interface: u32_at(message, 4)?,
        parent: u32_at(message, 12)?,
        bytes_per_second: attribute(attributes, TCA_OPTIONS).and_then(|it| rate_limit(kind, it)),
        kind: kind.into(),
        drops: statistic(12).unwrap_or(0).into(),
        overlimits: statistic(16).unwrap_or(0).into(),
    })
}

/// Returns the limit in bytes per second. The numbers are those of `linux/pkt_sched.h`.
fn rate_limit(kind: &str, options: &[u8]) -> Option<u64> {
    let narrow = |options, name, offset| u32_at(attribute(options, name)?, offset).map(u64::from);
    let wide = |options, name| field(attribute(options, name)?, 0).map(u64::from_ne_bytes);
    let rate = match kind {
        // `TCA_TBF_RATE64`, or the rate in `TCA_TBF_PARMS`.
        "tbf" => wide(options, 4).or(narrow(options, 1, 8)),
        // `TCA_HTB_CEIL64`, or the ceiling in `TCA_HTB_PARMS`.
        "htb" => wide(options, 7).or(narrow(options, 1, 20)),
        // `TCA_CAKE_BASE_RATE64`.
        "cake" => wide(options, 2),
        // `TCA_FQ_FLOW_MAX_RATE`.
        "fq" => narrow(options, 7, 0),
        // `TCA_NETEM_RATE64` or `TCA_NETEM_RATE`, after a `struct tc_netem_qopt`.
        "netem" => wide(options.get(24..)?, 8).or(narrow(options.get(24..)?, 6, 0)),
        _ => None,
    };
    rate.filter(|rate| ![0, u64::from(u32::MAX)].contains(rate))
}
