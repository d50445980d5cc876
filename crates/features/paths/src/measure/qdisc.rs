//! Reads queueing disciplines over rtnetlink, which needs no privileges.

use super::sys::field;
use peermon_diagnosis::Qdisc;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netdevice, recv, send,
    socket_with,
};

const RTM_GETQDISC: u16 = 38;
const RTM_GETTCLASS: u16 = 42;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const DUMP_FLAGS: u16 = 0x301;
/// Lower message types end a dump.
const NLMSG_MIN_TYPE: u16 = 16;
const HEADER_BYTES: usize = 16;
/// The size of `struct tcmsg`, which precedes the attributes.
const TCMSG_BYTES: usize = 20;
/// The largest datagram of a dump.
const RECEIVE_BYTES: usize = 32 << 10;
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
    let Some(dumper) = Dumper::open() else {
        return Vec::new();
    };
    let index = netdevice::name_to_index(&dumper.0, interface).ok();
    let mut entries = dumper.dump(RTM_GETQDISC, 0);
    let has_ingress = entries
        .iter()
        .any(|entry| Some(entry.interface) == index && entry.parent == TC_H_INGRESS);
    let ifb_name = |index| {
        let name = netdevice::index_to_name(&dumper.0, index).ok();
        name.filter(|name| name.starts_with("ifb"))
    };
    entries.retain(|entry| {
        Some(entry.interface) == index || (has_ingress && ifb_name(entry.interface).is_some())
    });

    // HTB keeps its rates in its classes.
    let classful = entries.iter().filter(|entry| entry.kind == "htb");
    let classes: Vec<Entry> = classful
        .flat_map(|entry| dumper.dump(RTM_GETTCLASS, entry.interface))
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
    let Some(dumper) = Dumper::open() else {
        return Vec::new();
    };
    let index = netdevice::name_to_index(&dumper.0, interface).ok();
    let mut counters = Vec::new();
    for entry in dumper.dump(RTM_GETQDISC, 0) {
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

struct Dumper(std::os::fd::OwnedFd);

impl Dumper {
    fn open() -> Option<Dumper> {
        // The kernel queues each part of a dump before the call returns, so nothing has to wait.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, None);
        socket.ok().map(Dumper)
    }

    /// Returns the entries that could be read.
    fn dump(&self, kind: u16, interface: u32) -> Vec<Entry> {
        let mut request = [0; HEADER_BYTES + TCMSG_BYTES];
        request[..4].copy_from_slice(&((HEADER_BYTES + TCMSG_BYTES) as u32).to_ne_bytes());
        request[4..6].copy_from_slice(&kind.to_ne_bytes());
        request[6..8].copy_from_slice(&DUMP_FLAGS.to_ne_bytes());
        request[HEADER_BYTES + 4..][..4].copy_from_slice(&interface.to_ne_bytes());
        send(&self.0, &request, SendFlags::empty()).ok();

        let mut entries = Vec::new();
        let mut buffer = vec![0; RECEIVE_BYTES];
        while let Ok((length @ 1.., _)) = recv(&self.0, &mut buffer[..], RecvFlags::empty()) {
            let mut rest = &buffer[..length];
            while let Some(length) = u32_at(rest, 0).map(|length| length as usize)
                && let Some(body) = rest.get(HEADER_BYTES..length)
            {
                if field(rest, 4).map(u16::from_ne_bytes) < Some(NLMSG_MIN_TYPE) {
                    return entries;
                }
                entries.extend(parse(body));
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
        entries
    }
}

pub(crate) fn parse(message: &[u8]) -> Option<Entry> {
    let attributes = message.get(TCMSG_BYTES..)?;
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

fn attribute(mut attributes: &[u8], name: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let value = attributes.get(4..length)?;
        // The two highest bits are flags.
        if u16::from_ne_bytes(field(attributes, 2)?) & 0x3fff == name {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    field(bytes, offset).map(u32::from_ne_bytes)
}
