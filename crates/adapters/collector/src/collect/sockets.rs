//! System-wide socket and file descriptor counts.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::PolledFile;
use crate::metrics::{metrics, push};
use crate::text::split_fields;
use peermon_model::Unit::{Bytes, Count};
use peermon_model::{Metric, Sample};

metrics! {
    USED = &Metric::gauge("sockets.used", Count, "Sockets in use.").prom("node_sockstat_sockets_used", "", &[]);
    TCP_USED = &Metric::gauge("sockets.tcp.used", Count, "IPv4 TCP sockets in use.").prom("node_sockstat_TCP_inuse", "", &[]);
    TCP_ORPHANS = &Metric::gauge("sockets.tcp.orphans", Count, "Orphaned TCP sockets, which no longer belong to a process.").prom("node_sockstat_TCP_orphan", "", &[]);
    TCP_TIME_WAIT = &Metric::gauge("sockets.tcp.time_wait", Count, "TCP sockets in the TIME_WAIT state.").prom("node_sockstat_TCP_tw", "", &[]);
    TCP_ALLOCATED = &Metric::gauge("sockets.tcp.allocated", Count, "Allocated TCP sockets.").prom("node_sockstat_TCP_alloc", "", &[]);
    TCP_PAGES = &Metric::gauge("sockets.tcp.mem.pages", Count, "Memory used for TCP buffers, in pages.").prom("node_sockstat_TCP_mem", "", &[]);
    TCP_BYTES = &Metric::gauge("sockets.tcp.mem", Bytes, "Memory used for TCP buffers.").prom("node_sockstat_TCP_mem_bytes", "", &[]);
    UDP_USED = &Metric::gauge("sockets.udp.used", Count, "IPv4 UDP sockets in use.").prom("node_sockstat_UDP_inuse", "", &[]);
    TCP6_USED = &Metric::gauge("sockets.tcp6.used", Count, "IPv6 TCP sockets in use.").prom("node_sockstat_TCP6_inuse", "", &[]);
    UDP6_USED = &Metric::gauge("sockets.udp6.used", Count, "IPv6 UDP sockets in use.").prom("node_sockstat_UDP6_inuse", "", &[]);
    FILES = &Metric::gauge("files.open", Count, "Number of open files across all processes.").prom("node_filefd_allocated", "", &[]);
    FILES_MAX = &Metric::gauge("files.open.max", Count, "System-wide limit on open files.").prom("node_filefd_maximum", "", &[]);
    UDP_PAGES = &Metric::gauge("sockets.udp.mem.pages", Count,
        "Memory used for UDP buffers, in pages.")
        .prom("node_sockstat_UDP_mem", "", &[]);
    UDPLITE_USED = &Metric::gauge("sockets.udplite.used", Count, "IPv4 UDP-Lite sockets in use.")
        .prom("node_sockstat_UDPLITE_inuse", "", &[]);
    RAW_USED = &Metric::gauge("sockets.raw.used", Count, "IPv4 raw sockets in use.")
        .prom("node_sockstat_RAW_inuse", "", &[]);
    FRAGMENTS = &Metric::gauge("sockets.fragments.used", Count, "IPv4 packets awaiting reassembly.")
        .prom("node_sockstat_FRAG_inuse", "", &[]);
    FRAGMENT_BYTES = &Metric::gauge("sockets.fragments.mem", Bytes,
        "Memory used for IPv4 reassembly.")
        .prom("node_sockstat_FRAG_memory", "", &[]);
    UDP_BYTES = &Metric::gauge("sockets.udp.mem", Bytes, "Memory used for UDP buffers.")
        .prom("node_sockstat_UDP_mem_bytes", "", &[]);
}

/// Line prefix, key and metric of each `sockstat` field.
const FIELDS: [(&str, &str, &&Metric); 14] = [
    ("sockets:", "used", &USED),
    ("TCP:", "inuse", &TCP_USED),
    ("TCP:", "orphan", &TCP_ORPHANS),
    ("TCP:", "tw", &TCP_TIME_WAIT),
    ("TCP:", "alloc", &TCP_ALLOCATED),
    ("TCP:", "mem", &TCP_PAGES),
    ("UDP:", "inuse", &UDP_USED),
    ("UDP:", "mem", &UDP_PAGES),
    ("UDPLITE:", "inuse", &UDPLITE_USED),
    ("RAW:", "inuse", &RAW_USED),
    ("FRAG:", "inuse", &FRAGMENTS),
    ("FRAG:", "memory", &FRAGMENT_BYTES),
    ("TCP6:", "inuse", &TCP6_USED),
    ("UDP6:", "inuse", &UDP6_USED),
];

struct Sockets {
    files: [PolledFile; 2],
    file_nr: PolledFile,
    page_bytes: u64,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Sockets {
        files: [
            setup.polled_file("proc/net/sockstat"),
            setup.polled_file("proc/net/sockstat6"),
        ],
        file_nr: setup.polled_file("proc/sys/fs/file-nr"),
        page_bytes: setup.root.page_bytes(),
    })
}

impl Collector for Sockets {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        for file in &mut self.files {
            let Some(text) = file.read_optional()? else {
                continue;
            };
            for line in text.lines() {
                let mut fields = split_fields(line);
                let protocol = fields.next().unwrap_or_default();
                while let (Some(key), value) = (fields.next(), fields.next()) {
                    let wanted = FIELDS
                        .iter()
                        .find(|(t, k, _)| t.as_bytes() == protocol && k.as_bytes() == key);
                    let Some((protocol, key, metric)) = wanted else {
                        continue;
                    };
                    let value = text.parse_u64(value, format_args!("{protocol} {key}"))?;
                    push(out, metric, value);
                    if std::ptr::eq(**metric, TCP_PAGES) {
                        push(out, TCP_BYTES, value.saturating_mul(self.page_bytes));
                    } else if std::ptr::eq(**metric, UDP_PAGES) {
                        push(out, UDP_BYTES, value.saturating_mul(self.page_bytes));
                    }
                }
            }
        }

        let Some(text) = self.file_nr.read_optional()? else {
            return Ok(());
        };
        let mut fields = split_fields(text.bytes);
        push(out, FILES, text.parse_u64(fields.next(), "open files")?);
        push(
            out,
            FILES_MAX,
            text.parse_u64(fields.nth(1), "the open file limit")?,
        );
        Ok(())
    }
}
