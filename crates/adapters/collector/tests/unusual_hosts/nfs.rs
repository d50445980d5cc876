//! The statistics of NFS mounts.

use super::Host;
use crate::select::Select;
use crate::support::fixture;

const FILE: &str = "proc/self/mountstats";
const MOUNTS: (&str, &str) = (
    "proc/self/mounts",
    "nas:/ /data nfs4 rw,vers=4.2,clientaddr=10.77.0.2,addr=10.77.0.1 0 0\n\
     nas:/scratch /data3 nfs rw,vers=3,mountaddr=10.77.0.1,addr=10.77.0.1 0 0\n",
);

fn recorded(name: &str) -> String {
    std::fs::read_to_string(fixture("nfs-client").join(name)).unwrap()
}

#[test]
fn counters_are_those_of_node_exporter() {
    let samples = Host::new(&[(FILE, &recorded("mountstats")), MOUNTS]).collect("mountstats");
    let mut compared = 0;
    for line in recorded("node_exporter.txt").lines() {
        let (selector, value) = line.rsplit_once(' ').unwrap();
        // An operation has no series until it is used.
        let found = samples.value_of(selector);
        assert_eq!(
            found.unwrap_or(0.0),
            value.parse::<f64>().unwrap(),
            "{selector}"
        );
        compared += usize::from(found.is_some());
    }
    assert_eq!(compared, samples.list.len());
}

#[test]
fn latency_and_waiting_count_the_last_interval() {
    let before = recorded("mountstats");
    let mut host = Host::new(&[(FILE, &before)]);
    host.collect("mountstats");
    let after = before.replace(
        "READ: 161 161 0 27692 21119336 43 6377 6483",
        "READ: 171 171 0 0 0 0 0 6983",
    );
    host.write(FILE, &after);
    host.check(
        "mountstats",
        &[
            ("peermon_nfs_latency_seconds{mountpoint=/data}", 0.05),
            ("peermon_nfs_waiting_ratio{mountpoint=/data}", 0.5),
            ("peermon_nfs_waiting_ratio{mountpoint=/data3}", 0.0),
        ],
    );
}
