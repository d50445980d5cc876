//! Injects faults and checks the top finding. Healthy paths must give no warning.

use super::fixture::{A, B, Lab, Link, link};
use anyhow::{Context, Result, ensure};
use peermon_diagnosis::Direction::{self, Forward, Reverse};
use peermon_diagnosis::Domain::{self, HostA, HostB, Network};
use peermon_diagnosis::{Report, Verdict, export};
use peermon_testbed::until;
use std::time::Duration;

/// The rule, domain and direction of a finding.
type Cause = (&'static str, Domain, Option<Direction>);

/// Declares one slow test for each `name: expression`.
macro_rules! slow {
    ($($name:ident: $body:expr;)*) => {$(
        #[test]
        #[ignore = "release/network: slow"]
        fn $name() -> Result<()> {
            $body
        }
    )*};
}

#[test]
#[ignore = "release/network: slow"]
fn advice_for_a_small_buffer_raises_throughput() -> Result<()> {
    link(40, 40)
        .config("path.contact = 'ops@example.org'")
        .run(|lab| {
            lab.sysctl(B, "tcp_rmem=4096 65536 65536")?;
            let before = expect(lab, ("receive_buffer", HostB, Some(Forward)))?;
            assert_eq!(
                before.findings[0].contact.as_deref(),
                Some("ops@example.org")
            );

            lab.shell(
                B,
                before.findings[0].command.as_ref().context("no command")?,
            )?;
            let after = lab.test("a b --quick")?;
            let slow = before.measurements.forward.throughput();
            let improved = after.measurements.forward.throughput() > slow.map(|rate| 2.0 * rate);
            ensure!(
                improved && after.verdict == Verdict::Ok,
                export::text(&after)
            );
            assert_eq!(
                after
                    .baseline
                    .context("no comparison")?
                    .forward_bits_per_second,
                slow
            );
            Ok(())
        })
}

/// Only findings that do not depend on timing are checked, so that this passes on a busy machine.
#[test]
#[ignore = "system: needs network namespaces"]
fn black_hole_and_nat_are_named() -> Result<()> {
    link(20, 0).config("path.max_duration = '1s'").run(|lab| {
        lab.drop_from(B, "meta length > 600")?;
        lab.path.masquerade(A)?;

        let report = expect(lab, ("mtu_black_hole", Network, Some(Reverse)))?;
        let has_nat = report
            .findings
            .iter()
            .any(|finding| (finding.rule.as_str(), finding.direction) == ("nat", Some(Forward)));
        let has_follow_up = report.measurements.reverse.small_segments.is_some();
        ensure!(has_nat && has_follow_up, export::text(&report));
        Ok(())
    })
}

#[test]
#[ignore = "release/network: slow"]
fn black_hole_shows_in_doctor_health_and_errors() -> Result<()> {
    link(0, 0).run(|lab| {
        let shows = |arguments: &str, expected: &str| {
            until(expected, || {
                let output = lab
                    .cli(A, arguments)
                    .unwrap_or_else(|error| error.to_string());
                ensure!(output.contains(expected), output);
                Ok(true)
            })
        };
        shows("status --doctor --json", "no black hole to b, from b")?;
        lab.drop_from(B, "meta length > 1400")?;
        lab.drop_from(A, "meta length > 1200")?;
        shows(
            "status --doctor --json",
            "over 1200 bytes to b, over 1400 bytes from b",
        )?;
        shows("status --health", "a is degraded")?;
        shows(
            "status --health --json",
            "an MTU black hole drops large packets",
        )?;

        lab.drop_from(A, "meta l4proto tcp meta length > 100")?;
        shows(
            "status b --health",
            "MTU black hole drops large packets from a",
        )
    })
}

slow! {
    reverse_loss_over_ipv6: fault(link(20, 4).ipv6(), ("loss", Network, Some(Reverse)),
        |lab| lab.drop_from(B, "numgen random mod 100 < 4"));
    forward_loss: fault(link(30, 20), ("loss", Network, Some(Forward)),
        |lab| lab.drop_from(A, "numgen random mod 100 < 2"));
    heavy_loss: fault(link(10, 0), ("loss", Network, Some(Forward)),
        |lab| lab.drop_from(A, "numgen random mod 100 < 12"));
    receive_buffer_on_a: fault(link(60, 80), ("receive_buffer", HostA, Some(Reverse)),
        |lab| lab.sysctl(A, "tcp_rmem=4096 131072 262144"));
    receive_buffer_on_lan: fault(link(0, 0), ("receive_buffer", HostB, Some(Forward)),
        |lab| lab.sysctl(B, "tcp_rmem=4096 8192 8192"));
    send_buffer_on_a: fault(link(50, 40), ("send_buffer", HostA, Some(Forward)),
        |lab| lab.sysctl(A, "tcp_wmem=4096 16384 65536"));
    send_buffer_on_b: fault(link(80, 20), ("send_buffer", HostB, Some(Reverse)),
        |lab| lab.sysctl(B, "tcp_wmem=4096 16384 32768"));
    window_scaling_on_a: fault(link(50, 30), ("window_scaling", HostA, None),
        |lab| lab.sysctl(A, "tcp_window_scaling=0"));
    window_scaling_on_b: fault(link(30, 60), ("window_scaling", HostB, None),
        |lab| lab.sysctl(B, "tcp_window_scaling=0"));
    forward_bottleneck: fault(link(50, 10), ("bottleneck", Network, Some(Forward)),
        |lab| lab.path.shape(A, 8, 30));
    reverse_bottleneck: fault(link(200, 0), ("bottleneck", Network, Some(Reverse)),
        |lab| lab.path.shape(B, 25, 20));
    forward_policer: fault(link(80, 10), ("policer", Network, Some(Forward)),
        |lab| lab.drop_from(A, "limit rate over 1000 kbytes/second"));
    reverse_policer: fault(link(200, 0), ("policer", Network, Some(Reverse)),
        |lab| lab.drop_from(B, "limit rate over 2000/second burst 50 packets"));
    forward_bufferbloat: fault(link(10, 10), ("bufferbloat", Network, Some(Forward)),
        |lab| lab.path.shape(A, 10, 800));
    reverse_bufferbloat: fault(link(30, 0), ("bufferbloat", Network, Some(Reverse)),
        |lab| lab.path.shape(B, 30, 300));
    forward_black_hole: fault(link(20, 10), ("mtu_black_hole", Network, Some(Forward)),
        |lab| lab.drop_from(A, "meta length > 1400"));
    reverse_black_hole: fault(link(20, 0).ipv6(), ("mtu_black_hole", Network, Some(Reverse)),
        |lab| lab.drop_from(B, "meta length > 1320"));
    mtu_mismatch_on_b: fault(link(20, 0), ("mtu_mismatch", HostB, Some(Forward)),
        |lab| lab.shell(B, "ip link set eth0 mtu 1400"));
    tunnel_mtu: fault(link(20, 0), ("mtu_mismatch", Network, Some(Reverse)),
        |lab| lab.path.router.shell("ip route add 10.77.0.1 dev to0 mtu lock 1420"));
    forward_detour: fault(link(20, 0), ("asymmetric_route", Network, Some(Forward)),
        |lab| lab.path.delay(A, Duration::from_millis(15), None));
    reverse_detour: fault(link(10, 0).ipv6(), ("asymmetric_route", Network, Some(Reverse)),
        |lab| lab.path.delay(B, Duration::from_millis(2), None));
    forward_reordering: fault(link(20, 0), ("reordering", Network, Some(Forward)),
        |lab| lab.path.delay(A, Duration::from_millis(5), Some(5)));
    reverse_reordering: fault(link(30, 0), ("reordering", Network, Some(Reverse)),
        |lab| lab.path.delay(B, Duration::from_millis(1), Some(25)));
    traffic_from_a: fault(link(20, 0), ("competing_traffic", HostA, Some(Forward)),
        |lab| lab.python(&lab.path.hosts[A], &traffic("10.77.1.1", 13)));
    traffic_to_a: fault(link(10, 10), ("competing_traffic", HostA, Some(Reverse)),
        |lab| lab.python(&lab.path.router, &traffic("10.77.0.1", 6)));
    tcp_traffic_from_b: fault(link(30, 10), ("competing_traffic", HostB, Some(Reverse)),
        |lab| {
            lab.shell(A, "iperf3 -s -D; until ss -ltn | grep 5201; do sleep 0.1; done")?;
            lab.shell(B, "iperf3 -c 10.77.0.1 -C cubic -P 3 -t 60 >/dev/null 2>&1 &")
        });
    shaper_on_a: fault(link(0, 0), ("host_shaper", HostA, Some(Forward)),
        |lab| lab.shell(A, "tc qdisc add dev eth0 root tbf rate 20mbit burst 32k latency 50ms"));
    policer_with_offload: fault(link(0, 0), ("policer", Network, Some(Forward)),
        |lab| lab.drop_from(A, "limit rate over 5 mbytes/second"));
    large_packet_loss: fault(link(20, 10), ("loss", Network, Some(Reverse)),
        |lab| lab.drop_from(B, "meta length > 1000 numgen random mod 100 < 5"));
    starved_host: link(0, 0).run(starve_b);
    blocked_tcp: fault(link(20, 0), ("blocked_port", HostB, Some(Forward)),
        |lab| lab.drop_from(A, "tcp dport 19813"));
    blocked_udp: fault(link(20, 10), ("blocked_port", HostA, Some(Reverse)),
        |lab| lab.drop_from(B, "udp dport 19813"));
    loss_without_udp: without_udp("loss", "numgen random mod 100 < 3");
    policer_without_udp: without_udp("policer", "limit rate over 1000 kbytes/second");
    black_hole_without_udp: without_udp("mtu_black_hole", "meta length > 1400");
    slow_dns: fault(link(20, 0), ("slow_dns", HostB, None),
        |lab| lab.python(&lab.path.hosts[B], SLOW_RESOLVER));

    healthy_capped: healthy(link(0, 0), "--quick --rate 500M");
    healthy_3m_30ms: healthy(link(3, 30), "--quick");
    healthy_5m_2ms: healthy(link(5, 2), "--quick");
    healthy_10m_150ms: healthy(link(10, 150), "");
    healthy_15m_100ms: healthy(link(15, 100), "--quick");
    healthy_20m_lan: healthy(link(20, 0), "--quick");
    healthy_30m_60ms: healthy(link(30, 60).ipv6(), "--quick");
    healthy_50m_20ms: healthy(link(50, 20), "");
    healthy_80m_6ms: healthy(link(80, 6), "--quick");
    healthy_100m_20ms: healthy(link(100, 20), "--quick");
    healthy_300m_lan: healthy(link(300, 0).ipv6(), "--quick");
}

fn fault(link: Link, cause: Cause, inject: fn(&Lab) -> Result<()>) -> Result<()> {
    link.run(|lab| {
        inject(lab)?;
        expect(lab, cause).map(drop)
    })
}

/// Checks the finding that follows the blocked port, when the router also drops what is `matching`.
fn without_udp(rule: &str, matching: &str) -> Result<()> {
    link(40, 10).run(|lab| {
        lab.drop_from(A, "udp dport 19813")?;
        lab.drop_from(A, matching)?;
        let report = expect(lab, ("blocked_port", HostB, Some(Forward)))?;
        ensure!(
            report.findings.get(1).is_some_and(|next| next.rule == rule),
            export::text(&report)
        );
        Ok(())
    })
}

fn expect(lab: &Lab, cause: Cause) -> Result<Report> {
    let report = lab.test("a b --quick")?;
    let top = report
        .findings
        .first()
        .map(|top| (top.rule.as_str(), top.domain, top.direction));
    ensure!(
        top == Some(cause),
        "expected {cause:?}:\n{}",
        export::text(&report)
    );
    Ok(report)
}

fn healthy(link: Link, flags: &str) -> Result<()> {
    link.run(|lab| {
        // B keeps the machine's default, so that more than one algorithm is covered.
        lab.sysctl(A, "tcp_congestion_control=reno")?;
        let report = lab.test(&format!("a b {flags}"))?;
        ensure!(report.verdict == Verdict::Ok, export::text(&report));
        Ok(())
    })
}

/// Lets B's daemon run for a twentieth of the time, as a CPU quota would.
fn starve_b(lab: &mut Lab) -> Result<()> {
    let pid = lab.daemons[B].pid().context("B is not running")?;
    let program = format!(
        "import os, signal, time
os.nice(-20)
print('ready')
while True:
    os.kill({pid}, signal.SIGSTOP)
    time.sleep(0.095)
    os.kill({pid}, signal.SIGCONT)
    time.sleep(0.005)"
    );
    lab.python(&lab.path.hosts[B], &program)?;

    let report = lab.test("a b --quick")?;
    let top = report
        .findings
        .first()
        .map(|top| (top.rule.as_str(), top.domain));
    ensure!(top == Some(("cpu_bound", HostB)), export::text(&report));
    Ok(())
}

fn traffic(address: &str, megabits: u32) -> String {
    format!(
        "import socket, time
sender = socket.socket(type=socket.SOCK_DGRAM)
print('ready')
due = time.monotonic()
while True:
    sender.sendto(bytes(1250), ('{address}', 9))
    due += 0.01 / {megabits}
    time.sleep(max(0, due - time.monotonic()))"
    )
}

/// Answers NXDOMAIN after two seconds.
const SLOW_RESOLVER: &str = "import socket, time
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('127.0.0.1', 53))
print('ready')
while True:
    query, client = server.recvfrom(512)
    time.sleep(2)
    server.sendto(query[:2] + bytes([0x81, 0x83]) + query[4:], client)";
