//! System-wide socket and file descriptor counts.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::split_fields;
use peermon_model::Unit::{Bytes, Count};
use peermon_model::{Metric, Sample};

metrics! {
    USED = &Metric::gauge("node_sockstat_sockets_used", Count, "Sockets in use.");
    TCP_USED = &Metric::gauge("node_sockstat_TCP_inuse", Count, "IPv4 TCP sockets in use.");
    TCP_ORPHANS = &Metric::gauge("node_sockstat_TCP_orphan", Count,
        "Orphaned TCP sockets, which no longer belong to a process.");
    TCP_TIME_WAIT = &Metric::gauge("node_sockstat_TCP_tw", Count,
        "TCP sockets in the TIME_WAIT state.");
    TCP_ALLOCATED = &Metric::gauge("node_sockstat_TCP_alloc", Count, "Allocated TCP sockets.");
    TCP_PAGES = &Metric::gauge("node_sockstat_TCP_mem", Count,
        "Memory used for TCP buffers, in pages.");
    TCP_BYTES = &Metric::gauge("node_sockstat_TCP_mem_bytes", Bytes,
        "Memory used for TCP buffers.");
    UDP_USED = &Metric::gauge("node_sockstat_UDP_inuse", Count, "IPv4 UDP sockets in use.");
    TCP6_USED = &Metric::gauge("node_sockstat_TCP6_inuse", Count, "IPv6 TCP sockets in use.");
    UDP6_USED = &Metric::gauge("node_sockstat_UDP6_inuse", Count, "IPv6 UDP sockets in use.");
    FILES = &Metric::gauge("node_filefd_allocated", Count,
        "Number of open files across all processes.");
    FILES_MAX = &Metric::gauge("node_filefd_maximum", Count, "System-wide limit on open files.");
    UDP_PAGES = &Metric::gauge("node_sockstat_UDP_mem", Count,
        "Memory used for UDP buffers, in pages.");
    UDPLITE_USED = &Metric::gauge("node_sockstat_UDPLITE_inuse", Count,
        "IPv4 UDP-Lite sockets in use.");
    RAW_USED = &Metric::gauge("node_sockstat_RAW_inuse", Count, "IPv4 raw sockets in use.");
    FRAGMENTS = &Metric::gauge("node_sockstat_FRAG_inuse", Count,
        "IPv4 packets awaiting reassembly.");
    FRAGMENT_BYTES = &Metric::gauge("node_sockstat_FRAG_memory", Bytes,
        "Memory used for IPv4 reassembly.");
    UDP_BYTES = &Metric::gauge("node_sockstat_UDP_mem_bytes", Bytes,
        "Memory used for UDP buffers.");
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
