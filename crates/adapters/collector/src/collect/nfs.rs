//! NFS client and server counters, from `/proc/net/rpc/nfs` and `/proc/net/rpc/nfsd`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{Text, split_fields};
use peermon_model::Unit::{Bytes, Count};
use peermon_model::{Metric, Sample};

metrics! {
    CLIENT_PACKETS = &Metric::counter("node_nfs_packets_total", Count,
        "NFS client packets, by transport.")
        .with_labels(&["protocol"]);
    CLIENT_CONNECTIONS = &Metric::counter("node_nfs_connections_total", Count,
        "TCP connections of the NFS client.");
    CLIENT_REQUESTS = &Metric::counter("node_nfs_requests_total", Count,
        "NFS requests sent, by version and operation.")
        .with_labels(&["method", "proto"]);
    CLIENT_RPCS = &Metric::counter("node_nfs_rpcs_total", Count, "RPCs sent by the NFS client.");
    CLIENT_RETRANSMITS = &Metric::counter("node_nfs_rpc_retransmissions_total", Count,
        "RPCs retransmitted by the NFS client.");
    CLIENT_AUTH_REFRESHES = &Metric::counter("node_nfs_rpc_authentication_refreshes_total", Count,
        "RPC credential refreshes.");
    SERVER_PACKETS = &Metric::counter("node_nfsd_packets_total", Count,
        "NFS server packets, by transport.")
        .with_labels(&["proto"]);
    SERVER_CONNECTIONS = &Metric::counter("node_nfsd_connections_total", Count,
        "TCP connections of the NFS server.");
    SERVER_REQUESTS = &Metric::counter("node_nfsd_requests_total", Count,
        "NFS requests received, by version and operation.")
        .with_labels(&["method", "proto"]);
    SERVER_RPCS = &Metric::counter("node_nfsd_server_rpcs_total", Count,
        "RPCs received by the NFS server.");
    SERVER_ERRORS = &Metric::counter("node_nfsd_rpc_errors_total", Count,
        "RPCs rejected by the NFS server, by cause.")
        .with_labels(&["error"]);
    SERVER_CACHE_HITS = &Metric::counter("node_nfsd_reply_cache_hits_total", Count,
        "Retransmitted requests served from the reply cache.");
    SERVER_CACHE_MISSES = &Metric::counter("node_nfsd_reply_cache_misses_total", Count,
        "Cacheable requests not found in the reply cache.");
    SERVER_CACHE_NOCACHE = &Metric::counter("node_nfsd_reply_cache_nocache_total", Count,
        "Idempotent requests that bypassed the reply cache.");
    SERVER_STALE_HANDLES = &Metric::counter("node_nfsd_file_handles_stale_total", Count,
        "Requests with a stale file handle.");
    SERVER_READ_BYTES = &Metric::counter("node_nfsd_disk_bytes_read_total", Bytes,
        "Bytes read by NFS clients.");
    SERVER_WRITE_BYTES = &Metric::counter("node_nfsd_disk_bytes_written_total", Bytes,
        "Bytes written by NFS clients.");
    SERVER_THREADS = &Metric::gauge("node_nfsd_server_threads", Count,
        "Number of NFS server threads.");
}

// Operation names in column order, spelt as in node_exporter's `method` label. `-` marks a column
// that is not exported.
const V2_OPERATIONS: &str = "\
    Null GetAttr SetAttr Root Lookup ReadLink Read WrCache Write Create Remove Rename Link \
    SymLink MkDir RmDir ReadDir FsStat";
const V3_OPERATIONS: &str = "\
    Null GetAttr SetAttr Lookup Access ReadLink Read Write Create MkDir SymLink MkNod Remove \
    RmDir Rename Link ReadDir ReadDirPlus FsStat FsInfo PathConf Commit";
const V4_CLIENT_OPERATIONS: &str = "\
    Null Read Write Commit Open OpenConfirm OpenNoattr OpenDowngrade Close Setattr FsInfo Renew \
    SetClientID SetClientIDConfirm Lock Lockt Locku Access Getattr Lookup LookupRoot Remove \
    Rename Link Symlink Create Pathconf StatFs ReadLink ReadDir ServerCaps DelegReturn GetACL \
    SetACL FsLocations ReleaseLockowner Secinfo FsidPresent ExchangeID CreateSession \
    DestroySession Sequence GetLeaseTime ReclaimComplete LayoutGet GetDeviceInfo LayoutCommit \
    LayoutReturn SecinfoNoName TestStateID FreeStateID GetDeviceList BindConnToSession \
    DestroyClientID Seek Allocate DeAllocate LayoutStats Clone";
/// Indexed by the operation numbers of RFC 7530.
const V4_SERVER_OPERATIONS: &str = "\
    - - - Access Close Commit Create DelegPurge DelegReturn GetAttr GetFH Link Lock Lockt Locku \
    Lookup LookupRoot Nverify Open OpenAttr OpenConfirm OpenDgrd PutFH - - Read ReadDir ReadLink \
    Remove Rename Renew RestoreFH SaveFH SecInfo SetAttr SetClientID SetClientIDConfirm Verify \
    Write RelLockOwner";

/// The contents of one statistics file. Each line consists of a key followed by numbers.
struct Layout {
    /// Key, column, metric and label values of each single value.
    values: &'static [(
        &'static str,
        usize,
        &'static Metric,
        &'static [&'static str],
    )],
    /// The metric of the request counters.
    requests: &'static Metric,
    /// Key, operation names and protocol version of each line of request counters.
    versions: [(&'static str, &'static str, &'static str); 3],
    /// The first operation to export. node_exporter omits the server's `Null` operation.
    first_operation: usize,
}

static CLIENT: Layout = Layout {
    values: &[
        ("net", 1, CLIENT_PACKETS, &["udp"]),
        ("net", 2, CLIENT_PACKETS, &["tcp"]),
        ("net", 3, CLIENT_CONNECTIONS, &[]),
        ("rpc", 0, CLIENT_RPCS, &[]),
        ("rpc", 1, CLIENT_RETRANSMITS, &[]),
        ("rpc", 2, CLIENT_AUTH_REFRESHES, &[]),
    ],
    requests: CLIENT_REQUESTS,
    versions: [
        ("proc2", V2_OPERATIONS, "2"),
        ("proc3", V3_OPERATIONS, "3"),
        ("proc4", V4_CLIENT_OPERATIONS, "4"),
    ],
    first_operation: 0,
};

static SERVER: Layout = Layout {
    values: &[
        ("net", 1, SERVER_PACKETS, &["udp"]),
        ("net", 2, SERVER_PACKETS, &["tcp"]),
        ("net", 3, SERVER_CONNECTIONS, &[]),
        ("rpc", 0, SERVER_RPCS, &[]),
        ("rpc", 2, SERVER_ERRORS, &["fmt"]),
        ("rpc", 3, SERVER_ERRORS, &["auth"]),
        ("rpc", 4, SERVER_ERRORS, &["cInt"]),
        ("rc", 0, SERVER_CACHE_HITS, &[]),
        ("rc", 1, SERVER_CACHE_MISSES, &[]),
        ("rc", 2, SERVER_CACHE_NOCACHE, &[]),
        ("fh", 0, SERVER_STALE_HANDLES, &[]),
        ("io", 0, SERVER_READ_BYTES, &[]),
        ("io", 1, SERVER_WRITE_BYTES, &[]),
        ("th", 0, SERVER_THREADS, &[]),
    ],
    requests: SERVER_REQUESTS,
    versions: [
        ("proc2", V2_OPERATIONS, "2"),
        ("proc3", V3_OPERATIONS, "3"),
        ("proc4ops", V4_SERVER_OPERATIONS, "4"),
    ],
    first_operation: 1,
};

struct Nfs {
    client: PolledFile,
    server: PolledFile,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Nfs {
        client: setup.polled_file("proc/net/rpc/nfs"),
        server: setup.polled_file("proc/net/rpc/nfsd"),
    })
}

impl Collector for Nfs {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let client = CLIENT.read(&mut self.client, out);
        let server = SERVER.read(&mut self.server, out);
        client.and(server)
    }
}

impl Layout {
    /// Appends the samples in `file`. Lines and columns vary between kernels, so all are optional.
    fn read(&self, file: &mut PolledFile, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = file.read_optional()? else {
            return Ok(());
        };

        for &(key, column, metric, labels) in self.values {
            if let Some(field) = columns(text, key).nth(column) {
                let value = text.parse_u64(Some(field), key)?;
                push_labelled(out, metric, &labels.iter().collect(), value);
            }
        }

        for (key, operations, version) in self.versions {
            // The first column is the number of counters that follow.
            let counters = operations.split(' ').zip(columns(text, key).skip(1));
            for (operation, field) in counters.skip(self.first_operation) {
                if operation != "-" {
                    let count = text.parse_u64(Some(field), key)?;
                    push_labelled(out, self.requests, &[operation, version].into(), count);
                }
            }
        }
        Ok(())
    }
}

/// Returns the fields after `key` on the line that starts with it.
fn columns<'a>(text: Text<'a>, key: &str) -> impl Iterator<Item = &'a [u8]> {
    text.lines()
        .map(split_fields)
        .find_map(|mut fields| (fields.next()? == key.as_bytes()).then_some(fields))
        .into_iter()
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v4_server_operations_follow_rfc_7530() {
        let operations: Vec<_> = V4_SERVER_OPERATIONS.split(' ').collect();
        for (number, name) in [(3, "Access"), (25, "Read"), (37, "Verify"), (38, "Write")] {
            assert_eq!(operations[number], name);
        }
    }
}
