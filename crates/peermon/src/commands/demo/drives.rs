//! Gives the demo's file server two invented drives, each with one file system.

const TRACE: &str = "file-server";
const TB: f64 = 1e12;
/// The bytes of an average read or write.
const REQUEST_BYTES: f64 = 128e3;

struct Drive {
    device: &'static str,
    mountpoint: &'static str,
    size_bytes: f64,
    used_ratio: f64,
    busy_ratio: f64,
    latency_seconds: f64,
    read_bytes_per_second: f64,
    written_bytes_per_second: f64,
}

/// The second drive is the one that is failing, and is therefore slow.
const DRIVES: [Drive; 2] = [
    Drive {
        device: "nvme0n1",
        mountpoint: "/",
        size_bytes: 0.5 * TB,
        used_ratio: 0.21,
        busy_ratio: 0.02,
        latency_seconds: 0.0002,
        read_bytes_per_second: 0.4e6,
        written_bytes_per_second: 1.1e6,
    },
    Drive {
        device: "nvme1n1",
        mountpoint: "/home",
        size_bytes: 8.0 * TB,
        used_ratio: 0.82,
        busy_ratio: 0.35,
        latency_seconds: 0.003,
        read_bytes_per_second: 14e6,
        written_bytes_per_second: 2e6,
    },
];

/// Returns the lines that add drives to the trace with this name.
pub(super) fn trace_lines(trace: &str) -> String {
    if trace != TRACE {
        return String::new();
    }
    let lines = |drive| disk_lines(drive) + &file_system_lines(drive);
    DRIVES.iter().map(lines).collect()
}

fn disk_lines(drive: &Drive) -> String {
    let read = drive.read_bytes_per_second;
    let written = drive.written_bytes_per_second;
    let labels = format!(r#"{{device="{}"}}"#, drive.device);
    // Each row has a metric, its first value and its change per second.
    let series = [
        ("node_disk_read_bytes_total", 0.0, read),
        ("node_disk_written_bytes_total", 0.0, written),
        ("peermon_disk_read_bytes_per_second", read, 0.0),
        ("peermon_disk_write_bytes_per_second", written, 0.0),
        ("peermon_disk_reads_per_second", read / REQUEST_BYTES, 0.0),
        (
            "peermon_disk_writes_per_second",
            written / REQUEST_BYTES,
            0.0,
        ),
        ("peermon_disk_device_busy_ratio", drive.busy_ratio, 0.0),
        ("peermon_disk_latency_seconds", drive.latency_seconds, 0.0),
    ];
    series
        .map(|(metric, value, change)| format!("sample {metric}{labels} {value} {change}\n"))
        .concat()
}

fn file_system_lines(drive: &Drive) -> String {
    let labels = format!(
        r#"{{device="/dev/{}",fstype="xfs",mountpoint="{}"}}"#,
        drive.device, drive.mountpoint
    );
    let available = drive.size_bytes * (1.0 - drive.used_ratio);
    let series = [
        ("node_filesystem_size_bytes", drive.size_bytes),
        ("node_filesystem_avail_bytes", available),
        ("peermon_filesystem_used_ratio", drive.used_ratio),
        (
            "peermon_filesystem_inodes_used_ratio",
            drive.used_ratio / 10.0,
        ),
    ];
    series
        .map(|(metric, value)| format!("sample {metric}{labels} {value} 0\n"))
        .concat()
}
