//! The cgroup layouts of every manager, and attempts to imitate them.

use super::Host;
use crate::select::Select;
use peermon_api::workloads::{MEMORY, from_labels};
use peermon_collector::limits::{CGROUPS_PER_USER_MAX, USER_CONTAINERS_MAX, WORKLOADS_MAX};
use peermon_collector::{ProcessPrivacy, process_arguments, user_processes};
use peermon_model::Samples;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::time::Duration;

/// `#` in a path or expectation stands for this container ID.
const ID: &str = "3f4c5d6e7f8091a2b3c4d5e6f708192a3b4c5d6e7f8091a2b3c4d5e6f708192a";
const ADA: u32 = 1000;
const BOB: u32 = 1001;
const ADA_S_UNIT: &str = "user.slice/user-1000.slice/user@1000.service";

#[derive(Clone, Copy, PartialEq, Debug)]
enum Version {
    V1,
    V2,
}
use Version::{V1, V2};

struct Machine {
    host: Host,
    version: Version,
}

impl Machine {
    fn new(version: Version) -> Self {
        let host = Host::new(&[
            (
                "etc/passwd",
                "root:x:0:0\nada:x:1000:1000\nbob:x:1001:1001\n",
            ),
            ("proc/stat", "cpu  0 0 0 0 0 0 0\nbtime 1000\n"),
        ]);
        if version == V2 {
            host.write("sys/fs/cgroup/cgroup.controllers", "");
        }
        Machine { host, version }
    }

    fn file(&self, controller: &str, path: &str) -> String {
        let tree = if self.version == V1 { controller } else { "." };
        format!("sys/fs/cgroup/{tree}/{}", path.replace('#', ID))
    }

    fn write(&self, controller: &str, path: &str, text: &str) {
        self.host.write(&self.file(controller, path), text);
    }

    /// Creates a cgroup and its ancestors, each of which uses some memory.
    fn cgroup(&self, path: &str) {
        let file = match self.version {
            V1 => "memory.usage_in_bytes",
            V2 => "memory.current",
        };
        for path in std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0)) {
            self.write("memory", &format!("{path}/{file}"), "4096\n");
        }
    }

    /// Creates the only process of a cgroup. Its arguments are separated by `|`.
    fn process(&self, cgroup: &str, pid: u32, parent: u32, uid: u32, arguments: &str) {
        self.cgroup(cgroup);
        self.write(
            "memory",
            &format!("{cgroup}/cgroup.procs"),
            &format!("{pid}\n"),
        );

        let name = arguments.split('|').next().unwrap();
        let controller = if self.version == V1 { "memory" } else { "" };
        let ids = format!("Uid:\t{uid}\t0\t0\t0\nGid:\t{uid}\t0\t0\t0\n");
        for (file, text) in [
            ("status", format!("Name:\t{name}\nPPid:\t{parent}\n{ids}")),
            ("cmdline", format!("{arguments}|").replace('|', "\0")),
            ("cgroup", format!("1:cpuacct:/\n0:{controller}:/{cgroup}\n")),
            (
                "stat",
                format!("{pid} ({name}) S {parent} 0 0 0 0 0 0 0 0 0 9 9 0 0 0 0 1 0 500 0 99\n"),
            ),
        ] {
            self.host
                .write(&format!("proc/{pid}/{file}"), &text.replace('#', ID));
        }
    }

    fn collect(&mut self) -> Samples {
        let samples = self.host.collect("workloads");
        assert!(!self.host.failed);
        samples
    }

    /// Returns `KIND ID NAME USER` for each workload, with `-` for a missing value.
    fn workloads(&mut self) -> Vec<String> {
        let samples = self.collect();
        let memory = samples.list.iter().filter(|s| s.metric.is(&MEMORY));
        let mut found = Vec::from_iter(memory.map(|sample| {
            let workload = from_labels(|name| sample.label(name)).unwrap();
            let name = workload.name.as_deref().unwrap_or("-");
            let user = workload.user.as_deref().unwrap_or("-");
            format!("{} {} {name} {user}", workload.kind, workload.id).replace(ID, "#")
        }));
        found.sort();
        found
    }

    /// Serves Docker's API, in which the container [`ID`] is called `web` and is unhealthy.
    fn start_engine(&self) {
        let listener = UnixListener::bind(self.host.path("run/docker.sock")).unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let request: String = lines.take_while(|line| !line.is_empty()).collect();
                let body = match request.contains("%22healthy") {
                    true => "[]".into(),
                    false => {
                        format!(r#"[{{"Id":"{ID}","Names":["/a/link","/web"],"Image":"nginx"}}]"#)
                    }
                };
                write!(stream, "HTTP/1.0 200 OK\r\nServer: test\r\n\r\n{body}").ok();
            }
        });
    }
}

/// The cgroups of one workload, and what is recognised in them.
#[rustfmt::skip]
const LAYOUTS: &[(&str, &[&str])] = &[
    ("slurm_n1/uid_1000/job_7/step_0/task_0", &["job 7 - ada"]),
    ("slurm/uid_1001/job_7/step_batch", &["job 7 - bob"]),
    ("system.slice/n1_slurmstepd.scope/job_7/step_0/user/task_0", &["job 7 - -"]),
    ("system.slice/slurmstepd.scope/job_7/step_0", &["job 7 - -"]),
    ("system.slice/slurmstepd.scope/s5K1KKYAYG5D00/step_0", &["job s5K1KKYAYG5D00 - -"]),
    ("system.slice/slurmstepd.scope/system", &[]),
    ("libpod_parent/libpod-#", &["container # - root"]),
    ("libpod_parent/conmon", &[]),
    ("machine.slice/libpod-#.scope/container", &["container # - root"]),
    ("machine.slice/libpod-conmon-#.scope", &[]),
    ("system.slice/db.service/libpod-payload-#", &["container # - root", "service db.service db.service -"]),
    ("user.slice/user-1000.slice/user@1000.service/user.slice/libpod-#.scope", &["container # - ada", "user 1000 ada ada"]),
    ("docker/#", &["container # - root"]),
    ("docker/buildkit", &[]),
    ("system.slice/docker-#.scope", &["container # - root"]),
    ("user.slice/user-1001.slice/user@1001.service/user.slice/docker-#.scope", &["container # - bob", "user 1001 bob bob"]),
    ("kubepods/pod12-ab/#", &["container 12-ab - root"]),
    ("kubepods/burstable/pod12-ab/#", &["container 12-ab - root"]),
    ("kubepods.slice/kubepods-pod12_ab.slice/cri-containerd-#.scope", &["container 12-ab - root"]),
    ("kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-pod12_ab.slice/docker-#.scope", &["container 12-ab - root"]),
    ("lxc.payload.mail/system.slice/cron.service", &["container mail mail root"]),
    ("lxc.monitor.mail", &[]),
    ("lxc/101/ns/system.slice/cron.service", &["container 101 - root"]),
    ("qemu.slice/102.scope", &["vm 102 - -"]),
    (r"machine.slice/machine-qemu\x2d3\x2dwin\x2d11.scope/libvirt/vcpu0", &["vm qemu-3-win-11 win-11 -"]),
    ("machine/qemu-3-build.libvirt-qemu", &["vm qemu-3-build build -"]),
    ("machine/build.libvirt-qemu/vcpu0", &["vm build build -"]),
    ("libvirt/qemu/build", &["vm build build -"]),
    (r"machine.slice/machine-lxc\x2d77\x2ddb.scope/libvirt/system.slice/cron.service", &["container lxc-77-db db root"]),
    ("lxc.payload/101/ns/system.slice/cron.service", &["container 101 - root"]),
    (r"machine.slice/machine-my\x2dweb.scope/payload/system.slice/cron.service", &["container my-web my-web root"]),
    ("machine.slice/web.scope/payload/user.slice/user-1000.slice", &["container web web root"]),
    ("machine.slice/systemd-nspawn@web.service/payload/system.slice/cron.service", &["container web web root"]),
    ("machine.slice/systemd-vmspawn@web.service", &["vm web web -"]),
    ("system.slice/ssh.service", &["service ssh.service ssh.service -"]),
    ("system.slice/system-pg.slice/pg@15.service", &["service pg@15.service pg@15.service -"]),
    ("user.slice/user-1000.slice/session-4.scope", &["user 1000 ada ada"]),
    ("user.slice/user-4242.slice", &["user 4242 4242 4242"]),
];

#[test]
fn every_layout_is_recognised_in_both_versions_at_any_depth() {
    for (path, expected) in LAYOUTS {
        for (version, prefix) in [(V1, ""), (V2, ""), (V1, "a/b/"), (V2, "a/b/")] {
            let mut machine = Machine::new(version);
            machine.cgroup(&format!("{prefix}{path}"));
            assert_eq!(machine.workloads(), *expected, "{version:?} {prefix}{path}");
        }
    }
}

#[test]
fn names_come_from_the_managers() {
    let mut machine = Machine::new(V2);
    for path in ["lxc/101", "qemu.slice/102.scope", "kubepods/pod12-ab"] {
        machine.cgroup(path);
    }
    let host = &machine.host;
    host.write("etc/pve/lxc/101.conf", "arch: amd64\nhostname: dns\n");
    host.write(
        "etc/pve/qemu-server/102.conf",
        "name: new\n[snap]\nname: old\n",
    );
    host.write("var/log/pods/shop_cart-7d_12-ab/app/0.log", "");
    host.write("data/healthcheck.log", r#"{"Status":"unhealthy"}"#);
    machine.process(
        "conmon",
        10,
        1,
        0,
        "conmon|-c|#|-n|db|-p|/data/userdata/pidfile",
    );
    machine.process("libpod_parent/libpod-#", 11, 10, 70, "postgres");

    assert_eq!(
        machine.workloads(),
        [
            "container # db root",
            "container 101 dns root",
            "container 12-ab shop/cart-7d root",
            "vm 102 new -",
        ]
    );
    machine.host.check(
        "workloads",
        &[
            (
                "container_memory_usage_bytes{namespace=shop,pod=cart-7d}",
                4096.0,
            ),
            ("container_start_time_seconds{name=db}", 1005.0),
            ("peermon_workload_healthy{name=db}", 0.0),
        ],
    );
}

#[test]
fn engine_names_its_containers_and_not_their_imitations() {
    let mut machine = Machine::new(V2);
    machine.start_engine();
    machine.cgroup("system.slice/docker-#.scope");
    machine.cgroup(&format!("{ADA_S_UNIT}/docker-#.scope"));

    let unhealthy = "container_health_state{name=web,image=nginx}";
    let samples = machine.host.collect_until("workloads", unhealthy);
    assert_eq!(samples.value_of(unhealthy), Some(0.0));
    assert_eq!(
        machine.workloads(),
        [
            "container # - ada",
            "container # web root",
            "user 1000 ada ada"
        ]
    );
}

#[test]
fn usage_and_limits_are_the_same_in_both_versions() {
    let v1 = [
        ("cpuacct", "cpuacct.usage", "7000000000"),
        ("cpu", "cpu.stat", "nr_periods 9\nthrottled_time 500000000"),
        ("cpu", "cpu.cfs_quota_us", "150000"),
        ("cpu", "cpu.cfs_period_us", "100000"),
        ("memory", "memory.limit_in_bytes", "8192"),
        ("memory", "memory.max_usage_in_bytes", "5000"),
        (
            "memory",
            "memory.stat",
            "inactive_file 1\ntotal_inactive_file 96",
        ),
        (
            "memory",
            "memory.oom_control",
            "oom_kill_disable 0\noom_kill 1",
        ),
        ("memory", "inner/memory.oom_control", "oom_kill 1"),
        (
            "blkio",
            "blkio.throttle.io_service_bytes_recursive",
            "8:0 Read 1\n8:0 Write 5\n8:1 Read 2\nTotal 8",
        ),
    ];
    let v2 = [
        ("", "cpu.stat", "usage_usec 7000000\nthrottled_usec 500000"),
        ("", "cpu.max", "150000 100000"),
        ("", "memory.max", "8192"),
        ("", "memory.peak", "5000"),
        ("", "memory.stat", "inactive_file 96"),
        ("", "memory.events", "oom 9\noom_kill 2"),
        ("", "inner/memory.events", "oom_kill 1"),
        (
            "",
            "io.stat",
            "8:0 rbytes=1 wbytes=5\n8:1 rbytes=2 wbytes=0",
        ),
        (
            "",
            "io.pressure",
            "some avg10=0.00 total=250000\nfull avg10=0.00 total=1",
        ),
    ];
    for (version, files) in [(V1, &v1[..]), (V2, &v2[..])] {
        let mut machine = Machine::new(version);
        machine.cgroup("docker/#");
        machine.host.write("proc/vmstat", "oom_kill 2\n");
        for (controller, file, text) in files {
            machine.write(controller, &format!("docker/#/{file}"), text);
        }

        machine.host.check(
            "workloads",
            &[
                ("peermon_workload_cpu_seconds_total", 7.0),
                ("peermon_workload_cpu_limit", 1.5),
                ("peermon_workload_throttled_seconds_total", 0.5),
                ("peermon_workload_memory_limit_bytes", 8192.0),
                ("peermon_workload_memory_peak_bytes", 5000.0),
                ("peermon_workload_oom_kills_total", 2.0),
                ("peermon_workload_read_bytes_total", 3.0),
                ("peermon_workload_written_bytes_total", 5.0),
                ("container_cpu_usage_seconds_total", 7.0),
                ("container_memory_working_set_bytes", 4000.0),
            ],
        );
        let pressure = "peermon_workload_pressure_io_waiting_seconds_total";
        let expected = (version == V2).then_some(0.25);
        assert_eq!(machine.collect().value_of(pressure), expected);
    }
}

#[test]
fn container_has_the_traffic_of_its_own_network_only() {
    let interfaces = "Inter-| Receive | Transmit\n  lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n\
                      eth0: 700 7 0 0 0 0 0 0 300 3 0 0 0 0 0 0\n";
    for is_on_host_s_network in [false, true] {
        let mut machine = Machine::new(V2);
        machine.process("docker/#", 77, 1, 0, "nginx");
        let host = &machine.host;
        host.write("proc/1/net/dev", interfaces);
        if is_on_host_s_network {
            std::os::unix::fs::symlink(host.path("proc/1/net"), host.path("proc/77/net")).unwrap();
        } else {
            host.write("proc/77/net/dev", interfaces);
        }

        let samples = machine.collect();
        let sent = samples.list.iter();
        let sent = sent.filter(|s| s.metric.name == "container_network_transmit_bytes_total");
        let sent = Vec::from_iter(sent.map(|s| (s.label("interface"), s.value)));
        let expected = (!is_on_host_s_network).then_some((Some("eth0"), 300.0));
        assert_eq!(sent, Vec::from_iter(expected));
    }
}

#[test]
fn all_cpus_are_an_allocation_only_for_a_job() {
    let mut machine = Machine::new(V1);
    machine.write("cpuset", "cpuset.cpus", "0-3");
    for path in ["slurm/uid_1000/job_7", "docker/#"] {
        machine.cgroup(path);
        machine.write("cpuset", &format!("{path}/cpuset.cpus"), "0-3");
        machine.write("cpu", &format!("{path}/cpu.cfs_quota_us"), "-1");
        machine.write(
            "memory",
            &format!("{path}/memory.limit_in_bytes"),
            "9223372036854771712",
        );
    }
    let samples = machine.collect();
    assert_eq!(
        samples.value_of("peermon_workload_cpu_limit{kind=job}"),
        Some(4.0)
    );
    assert_eq!(
        samples.value_of("peermon_workload_cpu_limit{kind=container}"),
        None
    );
    assert_eq!(
        samples.value_of("peermon_workload_memory_limit_bytes"),
        None
    );
}

#[test]
fn job_s_processes_cannot_choose_its_id_or_owner() {
    let job = "system.slice/slurmstepd.scope/s5K1KKYAYG5D00";
    let mut machine = Machine::new(V2);
    machine.process(&format!("{job}/step_extern/user/task_0"), 20, 1, 0, "sleep");
    machine.process(
        &format!("{job}/step_0/user/task_0"),
        21,
        1,
        0,
        "slurmstepd: [666.0]",
    );
    machine.process(&format!("{job}/step_0/user/task_1"), 22, 1, 0, "sudo");
    machine
        .host
        .write("proc/22/status", "PPid:\t1\nUid:\t0\t0\nGid:\t1000\t0\n");
    assert_eq!(machine.workloads(), ["job s5K1KKYAYG5D00 - -"]);

    // Its effective user is root, as in a set-user-ID program.
    machine.process(
        &format!("{job}/step_0/user/slurm"),
        23,
        1,
        ADA,
        "slurmstepd: [666.0]",
    );
    machine.process(
        &format!("{job}/step_0/slurm"),
        24,
        1,
        0,
        "slurmstepd: [4711.0]",
    );
    assert_eq!(machine.workloads(), ["job 4711 - ada"]);
}

#[test]
fn container_s_name_comes_only_from_its_owner_s_conmon() {
    let conmon = "conmon|-c|#|-n|bank";
    for (cgroup, uid, arguments) in [
        ("other", BOB, conmon),
        ("libpod-#/inner", 0, conmon),
        ("other", 0, "conmon|-c|0123456789ab|-n|bank"),
    ] {
        let mut machine = Machine::new(V2);
        machine.process(cgroup, 10, 1, uid, arguments);
        machine.process("libpod-#", 11, 10, 0, "sh");
        assert_eq!(
            machine.workloads(),
            ["container # - root"],
            "{cgroup} {uid}"
        );
    }

    let mut machine = Machine::new(V2);
    machine
        .host
        .write("data/healthcheck.log", r#"{"Status":"unhealthy"}"#);
    machine.process(
        "other",
        10,
        1,
        ADA,
        "conmon|-c|#|-n|own|-p|/data/userdata/pidfile",
    );
    machine.process(&format!("{ADA_S_UNIT}/libpod-#.scope"), 11, 10, ADA, "sh");
    assert_eq!(
        machine.workloads(),
        ["container # own ada", "user 1000 ada ada"]
    );
    assert_eq!(machine.collect().value_of("peermon_workload_healthy"), None);
}

/// Checks that every layout below `parent` gives only `own` workloads, and containers of `user`.
fn check_imitations(parent: &str, prepare: impl Fn(&Machine), own: &[&str], user: &str) {
    for (path, _) in LAYOUTS {
        let mut machine = Machine::new(V2);
        machine.cgroup(&format!("{parent}/{path}"));
        prepare(&machine);

        let mut found = machine.workloads();
        found.retain(|workload| *workload != format!("container # - {user}"));
        assert_eq!(found, own, "{parent}/{path}");
    }
}

#[test]
#[ignore = "system: needs root"]
fn delegated_cgroups_belong_to_their_user_whatever_their_names() {
    check_imitations(ADA_S_UNIT, |_| {}, &["user 1000 ada ada"], "ada");
    check_imitations("lxc.payload.a", |_| {}, &["container a a root"], "nobody");
    let service = ["service a.service a.service -"];
    check_imitations("a.service", |_| {}, &service, "root");

    let open_to_all = |machine: &Machine| {
        let dir = machine.host.path(&machine.file("", "shared"));
        std::fs::set_permissions(dir, PermissionsExt::from_mode(0o1777)).unwrap();
    };
    check_imitations("shared", open_to_all, &[], "root");

    if !rustix::process::geteuid().is_root() {
        return peermon_testbed::skip("changing the owner of a directory needs root");
    }
    let delegate = |machine: &Machine| {
        let dir = machine.host.path(&machine.file("", "lab"));
        // Ada can give a cgroup to one of her subordinate IDs.
        for child in std::fs::read_dir(&dir).unwrap() {
            chown(child.unwrap().path(), Some(BOB), None).unwrap();
        }
        chown(dir, Some(ADA), None).unwrap();
    };
    check_imitations("lab", delegate, &[], "ada");
}

#[test]
fn one_user_s_cgroups_crowd_out_nobody_and_add_few_series() {
    let mut machine = Machine::new(V2);
    let container = |number: usize| format!("{ADA_S_UNIT}/docker-{number:012}.scope");
    (0..CGROUPS_PER_USER_MAX + 10).for_each(|number| machine.cgroup(&container(number)));
    machine.cgroup("user.slice/user-1001.slice/docker-#.scope");
    machine.cgroup("z.slice/z.service");

    let found = machine.workloads();
    assert_eq!(found.len(), USER_CONTAINERS_MAX + 4);
    for other in ["container # - bob", "service z.service z.service -"] {
        assert!(found.contains(&other.into()), "{other}");
    }
    assert!(machine.host.collectors["workloads"].omitted() > 400);

    // New containers get series only slowly.
    std::fs::remove_dir_all(machine.host.path(&machine.file("", ADA_S_UNIT))).unwrap();
    (1000..1010).for_each(|number| machine.cgroup(&container(number)));
    assert_eq!(machine.workloads().len(), 4);
    machine.host.now += Duration::from_secs(60);
    assert_eq!(machine.workloads().len(), 5);
}

#[test]
fn limit_hides_no_job_and_no_unhealthy_container() {
    let mut machine = Machine::new(V2);
    machine.start_engine();
    for number in 0..WORKLOADS_MAX {
        machine.write("", &format!("{number}.service/memory.current"), "999999");
    }
    machine.cgroup("slurm/uid_1000/job_7");
    machine.cgroup("docker/#");

    let samples = machine
        .host
        .collect_until("workloads", "peermon_workload_healthy{name=web}");
    assert!(
        samples
            .value_of("peermon_workload_memory_bytes{kind=job}")
            .is_some()
    );
    assert_eq!(machine.host.collectors["workloads"].omitted(), 1);
}

#[test]
#[ignore = "release/simulation: slow"]
fn ended_jobs_leave_nothing_behind() {
    let mut machine = Machine::new(V2);
    let scope = machine.host.path(&machine.file("", "slurmstepd.scope"));
    machine.host.write("proc/1/stat", "");
    for batch in 0..100 {
        std::fs::remove_dir_all(&scope).ok();
        for id in batch * 100..(batch + 1) * 100 {
            machine.write(
                "",
                &format!("slurmstepd.scope/job_{id}/memory.current"),
                "1",
            );
        }
        assert_eq!(machine.collect().list.len(), 100);
    }
    let usage = processes(&mut machine).usage.unwrap();
    assert_eq!(usage.workloads.by_cgroup.len(), 100);
}

fn processes(machine: &mut Machine) -> Samples {
    let mut samples = machine.host.collect("processes");
    machine.host.collectors["processes"].attach_details(&mut samples);
    samples
}

#[test]
fn processes_have_their_innermost_workload_and_their_script() {
    for version in [V1, V2] {
        let mut machine = Machine::new(version);
        machine.process(
            "slurm/uid_1000/job_7/step_0",
            10,
            1,
            ADA,
            "python3|/a/train.py|SECRET",
        );
        machine.process(
            &format!("{ADA_S_UNIT}/docker-#.scope"),
            11,
            1,
            ADA,
            "nginx|SECRET",
        );
        machine.process(
            &format!("{ADA_S_UNIT}/slurm/uid_0/job_7"),
            12,
            1,
            ADA,
            "sh|-c|SECRET",
        );
        machine.process("slurm/uid_1000/job_77x", 13, 1, ADA, "sleep");
        machine.collect();

        let top = processes(&mut machine).usage.unwrap();
        let uid = machine.host.path("proc/10").metadata().unwrap().uid();
        let own = user_processes(&machine.host.setup.root, uid, top.workloads.clone()).unwrap();
        for usage in [&*top, &own] {
            let mut found = Vec::from_iter(usage.processes.iter().map(|process| {
                let workload = process.workload.as_ref().map(ToString::to_string);
                let command = process.command.as_deref().unwrap();
                format!("{command}: {}", workload.unwrap_or_default())
            }));
            found.sort();
            let expected = [
                "nginx: container 3f4c5d6e7f80",
                "python3 train.py: job 7",
                "sh: user ada",
                "sleep: ",
            ];
            assert_eq!(found, expected);
        }
    }
}

#[test]
fn arguments_go_to_the_real_owner_only() {
    let machine = Machine::new(V2);
    machine.process("a", 10, 1, ADA, "su|SECRET");
    let arguments = |owner| process_arguments(&machine.host.setup.root, 10, owner);
    assert_eq!(arguments(Some(ADA)).unwrap(), ["su", "SECRET"]);
    assert_eq!(arguments(None), arguments(Some(ADA)));
    assert_eq!(arguments(Some(BOB)), None);
}

#[test]
fn hiding_names_hides_users() {
    let mut machine = Machine::new(V2);
    machine.host.setup.processes = ProcessPrivacy::Numbers;
    machine.process("slurm/uid_1000/job_7", 10, 1, ADA, "python3|train.py");
    machine.cgroup(&format!("{ADA_S_UNIT}/docker-#.scope"));

    assert_eq!(machine.workloads(), ["job 7 - -"]);
    let usage = processes(&mut machine).usage.unwrap();
    assert_eq!(usage.processes[0].workload, None);
    assert_eq!(usage.processes[0].command, None);
}

#[test]
fn job_whose_cgroup_is_left_empty_ends_after_one_more_sample() {
    let job = "system.slice/slurmstepd.scope/job_7";
    let mut machine = Machine::new(V2);
    machine.cgroup(job);
    for (populated, listed) in [(0, 0), (1, 1), (0, 1), (0, 0)] {
        let events = format!("populated {populated}\nfrozen 0\n");
        machine.write("", &format!("{job}/cgroup.events"), &events);
        assert_eq!(machine.workloads().len(), listed);
    }
}
