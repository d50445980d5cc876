//! NFS traffic and latency by mount, from `/proc/self/mountstats`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_labelled, push_labelled_opt};
use crate::rate::{RateTracker, per_second};
use peermon_host::CollectError;
use peermon_host::file::read_bounded;
use peermon_host::mounts::unescape;
use peermon_host::text::{lossy_str, parse_u64, split_fields};
use peermon_model::Unit::{Bytes, BytesPerSecond, Count, Ratio, Seconds};
use peermon_model::{LabelValues, Metric, Sample};
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

/// The mounts that have series. With more, the busiest have them.
const MOUNTS_MAX: usize = 32;
/// An NFSv4 mount takes about 4 KiB.
const FILE_BYTES_MAX: usize = 16 << 20;
/// The operations that have series, once a mount has used them. The totals of a mount include all.
const OPERATIONS: [&str; 8] = [
    "ACCESS", "COMMIT", "GETATTR", "LOOKUP", "OPEN", "READ", "READDIR", "WRITE",
];
/// These are sent without anybody waiting for them.
const BACKGROUND_OPERATIONS: [&str; 4] = ["NULL", "RENEW", "SEQUENCE", "DELEGRETURN"];

const EXPORT: &[&str] = &["export", "mountaddr", "protocol"];
const OPERATION: &[&str] = &["export", "mountaddr", "operation", "protocol"];
const MOUNT: &[&str] = &["export", "mountaddr", "mountpoint"];

metrics! {
    READ = &Metric::counter("node_mountstats_nfs_read_bytes_total", Bytes,
        "Bytes that programs have read from the mount, without O_DIRECT.").with_labels(EXPORT);
    WRITTEN = &Metric::counter("node_mountstats_nfs_write_bytes_total", Bytes,
        "Bytes that programs have written to the mount, without O_DIRECT.").with_labels(EXPORT);
    DIRECT_READ = &Metric::counter("node_mountstats_nfs_direct_read_bytes_total", Bytes,
        "Bytes that programs have read from the mount with O_DIRECT.").with_labels(EXPORT);
    DIRECT_WRITTEN = &Metric::counter("node_mountstats_nfs_direct_write_bytes_total", Bytes,
        "Bytes that programs have written to the mount with O_DIRECT.").with_labels(EXPORT);
    TOTAL_READ = &Metric::counter("node_mountstats_nfs_total_read_bytes_total", Bytes,
        "Bytes read from the NFS server.").with_labels(EXPORT);
    TOTAL_WRITTEN = &Metric::counter("node_mountstats_nfs_total_write_bytes_total", Bytes,
        "Bytes written to the NFS server.").with_labels(EXPORT);
    REQUESTS = &Metric::counter("node_mountstats_nfs_operations_requests_total", Count,
        "Completed requests of a common operation.").with_labels(OPERATION);
    TIMEOUTS = &Metric::counter("node_mountstats_nfs_operations_major_timeouts_total", Count,
        "Times that such a request had a major timeout.").with_labels(OPERATION);
    RESPONSE_TIME = &Metric::counter("node_mountstats_nfs_operations_response_time_seconds_total", Seconds,
        "Time from sending those requests to their replies.").with_labels(OPERATION);
    REQUEST_TIME = &Metric::counter("node_mountstats_nfs_operations_request_time_seconds_total", Seconds,
        "Time from queueing those requests to their completion.").with_labels(OPERATION);
    RATE = &Metric::gauge("peermon_nfs_bytes_per_second", BytesPerSecond,
        "Bytes read from and written to the mount's server per second.").with_labels(MOUNT);
    LATENCY = &Metric::gauge("peermon_nfs_latency_seconds", Seconds,
        "Mean time of the mount's requests that were completed in the last interval.").with_labels(MOUNT);
    WAITING = &Metric::gauge("peermon_nfs_waiting_ratio", Ratio,
        "Total time of those requests as a fraction of the interval, up to 1.").with_labels(MOUNT);
}

struct Mountstats {
    path: PathBuf,
    /// The table of mounts, which has the servers' addresses.
    table: PathBuf,
    /// By the labels of [`MOUNT`].
    previous: RateTracker<HashMap<LabelValues, Totals>>,
    omitted: usize,
}

/// One NFS mount.
#[derive(Default)]
struct Mount {
    export: String,
    path: String,
    address: String,
    protocol: String,
    /// The first six numbers of the line `bytes:`.
    bytes: Vec<u64>,
    operations: Vec<Operation>,
}

struct Operation {
    name: String,
    requests: u64,
    timeouts: u64,
    response_millis: u64,
    request_millis: u64,
}

#[derive(Clone, Copy)]
struct Totals {
    bytes: u64,
    requests: u64,
    millis: u64,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Mountstats {
        path: setup.root.path("proc/self/mountstats"),
        table: setup.root.path("proc/self/mounts"),
        previous: RateTracker::default(),
        omitted: 0,
    })
}

impl Collector for Mountstats {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = read_bounded(&self.path, FILE_BYTES_MAX)?.unwrap_or_default();
        let mut mounts = parse(&text);
        if !mounts.is_empty() {
            add_addresses(
                &mut mounts,
                &read_bounded(&self.table, FILE_BYTES_MAX)?.unwrap_or_default(),
            );
        }
        let mut mounts = distinct(mounts);
        let totals = mounts.iter().map(|mount| (mount.labels(), mount.totals()));
        let previous = self.previous.replace(round.now, totals.collect());
        let earlier = |mount: &Mount| {
            let (seconds, totals) = previous.as_ref()?;
            Some((*seconds, *totals.get(&mount.labels())?))
        };

        mounts.sort_by_cached_key(|mount| {
            let before = earlier(mount).map_or(0, |(_, totals)| totals.millis);
            std::cmp::Reverse(mount.totals().millis.saturating_sub(before))
        });
        self.omitted = mounts.len().saturating_sub(MOUNTS_MAX);
        for mount in mounts.iter().take(MOUNTS_MAX) {
            mount.push_counters(out);
            if let Some((seconds, before)) = earlier(mount) {
                mount.push_rates(before, seconds, out);
            }
        }
        Ok(())
    }

    fn omitted(&self) -> usize {
        self.omitted
    }
}

impl Mount {
    fn labels(&self) -> LabelValues {
        [&self.export, &self.address, &self.path].into()
    }

    fn totals(&self) -> Totals {
        let awaited = || {
            self.operations
                .iter()
                .filter(|one| !BACKGROUND_OPERATIONS.contains(&one.name.as_str()))
        };
        Totals {
            bytes: self
                .bytes
                .iter()
                .skip(4)
                .copied()
                .fold(0, u64::saturating_add),
            requests: awaited()
                .map(|one| one.requests)
                .fold(0, u64::saturating_add),
            millis: awaited()
                .map(|one| one.request_millis)
                .fold(0, u64::saturating_add),
        }
    }

    fn push_counters(&self, out: &mut Vec<Sample>) {
        let labels = [&self.export, &self.address, &self.protocol].into();
        let metrics = [
            READ,
            WRITTEN,
            DIRECT_READ,
            DIRECT_WRITTEN,
            TOTAL_READ,
            TOTAL_WRITTEN,
        ];
        for (metric, bytes) in metrics.into_iter().zip(&self.bytes) {
            push_labelled(out, metric, &labels, *bytes);
        }

        let used = self.operations.iter().filter(|one| one.requests > 0);
        for one in used.filter(|one| OPERATIONS.contains(&one.name.as_str())) {
            let labels = [&self.export, &self.address, &one.name, &self.protocol].into();
            push_labelled(out, REQUESTS, &labels, one.requests);
            push_labelled(out, TIMEOUTS, &labels, one.timeouts);
            push_labelled(
                out,
                RESPONSE_TIME,
                &labels,
                one.response_millis as f64 / 1e3,
            );
            push_labelled(out, REQUEST_TIME, &labels, one.request_millis as f64 / 1e3);
        }
    }

    fn push_rates(&self, before: Totals, seconds: f64, out: &mut Vec<Sample>) {
        let (labels, now) = (self.labels(), self.totals());
        let waiting = per_second(before.millis, now.millis, seconds).map(|millis| millis / 1e3);
        let requests =
            per_second(before.requests, now.requests, seconds).filter(|rate| *rate > 0.0);
        push_labelled_opt(
            out,
            RATE,
            &labels,
            per_second(before.bytes, now.bytes, seconds),
        );
        push_labelled_opt(
            out,
            LATENCY,
            &labels,
            waiting.zip(requests).map(|(time, count)| time / count),
        );
        push_labelled_opt(out, WAITING, &labels, waiting.map(|ratio| ratio.min(1.0)));
    }

    /// Takes one of the lines that follow the mount's first.
    fn add_line(&mut self, key: &[u8], values: &[&[u8]]) {
        let numbers = Vec::from_iter(values.iter().map_while(|field| parse_u64(field)));
        match (key, values, &numbers[..]) {
            (b"bytes:", _, _) => self.bytes = numbers.into_iter().take(6).collect(),
            (b"xprt:", [protocol, ..], _) => self.protocol = lossy_str(protocol).into(),
            (
                [b'A'..=b'Z', .., b':'],
                _,
                &[
                    requests,
                    _,
                    timeouts,
                    _,
                    _,
                    _,
                    response_millis,
                    request_millis,
                    ..,
                ],
            ) => {
                self.operations.push(Operation {
                    name: lossy_str(&key[..key.len() - 1]).into(),
                    requests,
                    timeouts,
                    response_millis,
                    request_millis,
                });
            }
            _ => {}
        }
    }
}

/// Returns the NFS mounts.
fn parse(text: &[u8]) -> Vec<Mount> {
    let mut mounts = Vec::<Mount>::new();
    let mut is_nfs = false;
    for line in text.split(|byte| *byte == b'\n') {
        let field = |bytes| lossy_str(&unescape(bytes)).into_owned();
        match Vec::from_iter(split_fields(line))[..] {
            [b"device", export, _, _, path, _, _, b"nfs" | b"nfs4", ..] => {
                is_nfs = true;
                mounts.push(Mount {
                    export: field(export),
                    path: field(path),
                    ..Mount::default()
                });
            }
            [b"device" | b"no", ..] => is_nfs = false,
            [key, ref values @ ..] if is_nfs => mounts
                .last_mut()
                .expect("it has begun")
                .add_line(key, values),
            _ => {}
        }
    }
    mounts
}

fn add_addresses(mounts: &mut [Mount], table: &[u8]) {
    let mut addresses = HashMap::new();
    for line in table.split(|byte| *byte == b'\n') {
        if let [_, path, b"nfs" | b"nfs4", options, ..] = Vec::from_iter(split_fields(line))[..] {
            let address = options
                .split(|byte| *byte == b',')
                .find_map(|option| option.strip_prefix(b"addr="));
            addresses.insert(
                lossy_str(&unescape(path)).into_owned(),
                address.unwrap_or_default(),
            );
        }
    }
    for mount in mounts {
        mount.address = lossy_str(addresses.get(&mount.path).copied().unwrap_or_default()).into();
    }
}

/// Mounts of one export share their counters, so only that with the shortest path is kept.
fn distinct(mut mounts: Vec<Mount>) -> Vec<Mount> {
    mounts.sort_by_key(|mount| std::cmp::Reverse(mount.path.len()));
    let key = |mount: &Mount| {
        (
            mount.export.clone(),
            mount.address.clone(),
            mount.protocol.clone(),
        )
    };
    let distinct = BTreeMap::from_iter(mounts.into_iter().map(|mount| (key(&mount), mount)));
    distinct.into_values().collect()
}
