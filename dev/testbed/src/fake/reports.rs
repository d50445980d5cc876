//! The reports about one node.

use super::FakeService;
use peermon_api::*;

impl FakeService {
    /// Returns a report with a failing probe and an unreachable peer.
    pub fn health(&self) -> Result<HealthResponse, Error> {
        let text = "name server 10.0.0.53 is not responding".to_string();
        let reason = ReasonView {
            probe: "resolver".into(),
            text,
            severity: "avoid".into(),
            seconds: 75.0,
        };
        let probe = |probe: &str, instance: Option<&str>, history: &str, reason| ProbeView {
            probe: probe.into(),
            instance: instance.map(Into::into),
            history: history.into(),
            attempts: 40,
            seconds: 0.0002,
            mean_seconds: Some(0.000_15),
            reason,
        };
        let peer = |name: &str, reachable: bool, history: &str| PeerHealthView {
            name: name.into(),
            id: "01".repeat(32),
            reachable: Some(reachable),
            reason: (!reachable).then(|| "the last probe timed out".into()),
            seconds: 9.0,
            history: history.into(),
            rtt_seconds: Some(0.000_3),
            http: None,
            mtu_black_hole: false,
            reachable_ratio: 0.98,
            reaches_local: Some(true),
        };

        Ok(HealthResponse {
            name: "here-1".into(),
            score: 0.0,
            reasons: vec![reason.clone()],
            probes: vec![
                probe(
                    "resolver",
                    Some("10.0.0.53"),
                    "............................xxxx",
                    Some(reason),
                ),
                probe("sockets", None, "................................", None),
            ],
            outbound: Reachability {
                reachable: 1,
                total: 2,
            },
            inbound: Reachability {
                reachable: 2,
                total: 2,
            },
            peers: vec![
                peer("near-2", true, "........"),
                peer("node-3", false, "........x"),
            ],
        })
    }

    /// Returns two processes of one user.
    pub fn processes(&self) -> Result<ProcessesResponse, Error> {
        let process = |pid, cpus, command: &str| ProcessView {
            pid,
            user: Some("ada".into()),
            command: Some(command.into()),
            workload: (pid == 4711).then(|| peermon_model::Workload {
                kind: peermon_model::WorkloadKind::Job,
                id: "812".into(),
                name: None,
                user: Some("ada".into()),
            }),
            cpus,
            mem: 3 << 30,
            read: Some(0.0),
            written: Some(12e6),
            age_seconds: 2.0,
            state: Some("sleeping".into()),
            parent: Some(1),
            threads: Some(4),
            running_seconds: Some(300.0),
        };
        let user = UserView {
            user: "ada".into(),
            processes: 2,
            cpus: 3.5,
            mem: 6 << 30,
            read: None,
            written: Some(24e6),
        };
        let gpu = GpuProcessView {
            gpu: 0,
            pid: 4711,
            user: None,
            command: None,
            mem: Some(2 << 30),
        };

        Ok(ProcessesResponse {
            name: "here-1".into(),
            processes: vec![
                process(4711, Some(3.5), "solver"),
                process(12, None, "less"),
            ],
            users: vec![user],
            gpus: vec![gpu],
            tracked: 90,
        })
    }

    /// Returns a CPU, a disk, a file system and an interface.
    pub fn devices(&self) -> Result<DeviceStats, Error> {
        Ok(DeviceStats {
            name: "alpha".into(),
            cpus: vec![CpuView {
                name: "0".into(),
                busy: Some(0.5),
                ..CpuView::default()
            }],
            disks: vec![DiskView {
                name: "sda".into(),
                read: Some(1e6),
                ..DiskView::default()
            }],
            file_systems: vec![FileSystemView {
                mountpoint: "/".into(),
                size: Some(1 << 40),
                responsive: true,
                ..FileSystemView::default()
            }],
            interfaces: vec![InterfaceView {
                name: "eth0".into(),
                link: Some(true),
                ..InterfaceView::default()
            }],
            ..DeviceStats::default()
        })
    }
}
