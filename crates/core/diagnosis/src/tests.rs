//! Constructed measurements, for faults that network namespaces cannot reproduce.

use crate::stamp::{self, NtpTime, Reply};
use crate::*;
use peermon_model::Timestamp;
use std::time::Duration;

fn transfer(bits_per_second: f64) -> Option<Transfer> {
    Some(Transfer {
        bits_per_second,
        ..Transfer::default()
    })
}

/// Diagnoses a healthy gigabit path after `change`.
fn diagnose(change: fn(&mut Measurements)) -> Report {
    let mut path = Measurements::default();
    for (host, name) in [(&mut path.a, "alpha"), (&mut path.b, "beta")] {
        host.name = name.into();
        host.contact = Some(format!("{name}@example.org"));
        host.facts.link_bits_per_second = Some(1e9);
    }
    path.forward.tcp = transfer(940e6);
    path.reverse.tcp = transfer(940e6);
    change(&mut path);
    Report::new("1".into(), Timestamp(0), path, None)
}

#[track_caller]
fn check(rule: &str, location: &str, change: fn(&mut Measurements)) {
    let report = diagnose(change);
    assert_eq!(report.verdict, Verdict::Problem);
    assert_eq!(report.findings[0].rule, rule);
    assert_eq!(
        report.location(&report.findings[0]),
        format!("{location} (contact: {location}@example.org)")
    );
}

fn damage_frames(host: &mut Endpoint) {
    host.usage
        .entry("tcp_forward".into())
        .or_default()
        .counters
        .insert("rx_crc_errors".into(), 90);
}

#[test]
fn hardware_faults_name_the_host() {
    check("bad_cable", "beta", |path| damage_frames(&mut path.b));
    check("duplex_mismatch", "alpha", |path| {
        path.a.facts.half_duplex = true;
    });
    check("duplex_mismatch", "beta", |path| {
        damage_frames(&mut path.b);
        path.b.facts.link_bits_per_second = Some(1e8);
        path.reverse.tcp = transfer(90e6);
        path.reverse.bidirectional = transfer(2e6);
    });
    check("slow_pcie", "alpha", |path| {
        path.a.facts.link_bits_per_second = Some(1e10);
        path.a.facts.pcie = Some(PcieLink {
            lanes: 1.0,
            gigatransfers: 5.0,
            max_lanes: 8.0,
            max_gigatransfers: 5.0,
        });
        path.forward.tcp = transfer(3.2e9);
    });
    check("slow_disk", "beta", |path| {
        path.a.disk_read_bits_per_second = Some(4e9);
        path.b.disk_write_bits_per_second = Some(2e8);
    });
}

#[test]
fn slow_dns_names_the_host() {
    check("slow_dns", "beta", |path| {
        path.b.dns = Some(Dns {
            seconds: 5.0,
            answered: true,
        });
    });
}

#[test]
fn missing_or_stalled_measurements_are_inconclusive() {
    assert_eq!(diagnose(|_| {}).verdict, Verdict::Ok);
    assert_eq!(
        diagnose(|path| *path = Measurements::default()).verdict,
        Verdict::Inconclusive
    );
    assert_eq!(
        diagnose(|path| path.forward.tcp = transfer(0.0)).verdict,
        Verdict::Inconclusive
    );
}

#[test]
fn rate_cap_is_not_reported_as_the_speed_of_the_path() {
    let full = diagnose(|_| {}).measurements;
    let mut capped = full.clone();
    capped.cap_bits_per_second = Some(1e8);
    capped.forward.tcp = transfer(1e8);
    capped.reverse.tcp = transfer(1e8);

    for (path, before, was_capped, note) in [
        (&full, 470e6, false, "(now +100 %)"),
        (&full, 1e8, true, "(capped)"),
        (&full, 1880e6, true, "(now -50 %)"),
        (&capped, 940e6, false, "(now capped)"),
        (&capped, 2e8, true, "(capped)"),
    ] {
        let baseline = Baseline {
            tests: 1,
            capped: was_capped,
            forward_bits_per_second: Some(before),
            reverse_bits_per_second: None,
        };
        let report = Report::new("1".into(), Timestamp(0), path.clone(), Some(baseline));
        let row = &report.overview[1];
        assert!(row.forward.ends_with(note), "{row:?}");
        assert_eq!(report.summary.contains("(capped)"), path.is_capped());
    }

    for (expected, verdict) in [(1e8, Verdict::Ok), (1e9, Verdict::Inconclusive)] {
        capped.expected_bits_per_second = Some(expected);
        let report = Report::new("1".into(), Timestamp(0), capped.clone(), None);
        assert_eq!(report.verdict, verdict);
    }
}

#[test]
fn anonymized_report_has_no_identifiers() {
    let report = diagnose(|path| {
        damage_frames(&mut path.b);
        path.b.address = "10.1.2.3:1".parse().ok();
        path.interrupted = Some("beta failed".into());
        path.forward
            .route
            .get_or_insert_default()
            .hops
            .push(Some(Hop {
                address: [10, 1, 2, 4].into(),
                rtt_seconds: 0.0,
            }));
    });
    let page = export::html(&report.anonymized());
    for secret in ["alpha", "beta", "example.org", "10.1.2"] {
        assert!(!page.contains(secret), "{secret}");
    }
}

#[test]
fn html_escapes_names() {
    assert!(!export::html(&diagnose(|path| path.a.name = "<script>".into())).contains("<script>"));
}

#[test]
fn stamp_separates_directions_despite_clock_offset() {
    let at = |millis: u32| NtpTime::from_unix(Duration::from_millis(millis.into()));
    let mut replies = Vec::new();
    // Requests 2 and 3 are lost and 5 is late. The reflector's clock is 7 s ahead.
    for (count, sequence) in (0..).zip([0, 1, 4, 6, 5, 7, 8, 9]) {
        let request = stamp::request(sequence, at(sequence), None);
        let header = stamp::request(count, at(sequence + 7050), None);
        let reply = stamp::reflect(&request, at(sequence + 7010), 64, header).expect("a request");
        assert_eq!(stamp::reflect(&reply, at(0), 64, header), None);
        assert_eq!(stamp::reflect(&request[..43], at(0), 64, header), None);
        replies.extend(Reply::parse(&reply, at(sequence + 60)));
    }
    replies.remove(1);

    let probes = stamp::summarise(10, replies, true);
    let (outbound, inbound) = probes
        .outbound
        .zip(probes.inbound)
        .expect("replies arrived");
    assert_eq!(
        (
            outbound.lost,
            outbound.reordered,
            inbound.lost,
            inbound.reordered
        ),
        (2, 1, 1, 0)
    );
    assert!((outbound.delay.median_seconds - 0.01).abs() < 1e-6);
    assert!((probes.clock_uncertainty_seconds - 0.01).abs() < 1e-6);
}

/// Sends an overload through a 20 Mbit/s link that queues up to `queue_max` seconds. Returns the
/// stream and how long it lasted.
fn overload(first_rate: f64, queue_max: f64) -> (stream::UdpStream, f64) {
    let at = |seconds| NtpTime::from_unix(Duration::from_secs_f64(seconds));
    let mut sender = stream::Sender::overload(1500, first_rate, stream::RATE_MAX);
    let mut now = 0.0;
    let mut link_free: f64 = 0.0;
    let mut arrived = 0;

    for sequence in 0.. {
        let Some(interval) = sender.interval().filter(|_| now < 5.0) else {
            break;
        };
        sender.handle_sent(now);
        if link_free - now <= queue_max {
            link_free = link_free.max(now) + 1500.0 * 8.0 / 20e6;
            let request = stamp::request(sequence, at(now), None);
            let header = stamp::request(arrived, at(link_free), None);
            let reply = stamp::reflect(&request, at(link_free), 64, header).expect("a request");
            sender.handle_reply(&Reply::parse(&reply, at(link_free)).expect("a reply"));
            arrived += 1;
        }
        now += interval;
    }
    (sender.finish(), now)
}

#[test]
fn overload_finds_the_capacity_and_ends_before_it_does_harm() {
    // From below the capacity, into a deep queue, and far above a link with almost no queue.
    for (first_rate, queue_max, seconds_max) in
        [(8e6, 0.04, 4.5), (25e6, 9.0, 1.2), (2e8, 1e-3, 0.6)]
    {
        let (stream, seconds) = overload(first_rate, queue_max);
        let rate = stream.steady(|slice| slice.delivered_bits_per_second);
        assert!(
            (19.5e6..20.5e6).contains(&rate.unwrap_or(0.0)),
            "{stream:?}"
        );
        assert!(
            seconds < seconds_max && stream.peak_queueing() < 0.3,
            "{stream:?}"
        );
    }
}

/// Diagnoses a 20 Mbit/s path whose forward transfer had this rate and these retransmissions of 5,000
/// segments, after `change`. Returns the verdict, and the rules other than `bottleneck`.
fn with_tcp(rate: f64, retransmits: u64, change: fn(&mut Leg)) -> (Verdict, Vec<String>) {
    let mut path = diagnose(|_| {}).measurements;
    path.a.facts.mtu = Some(1500);
    path.reverse.tcp = transfer(19e6);
    path.forward.overload = Some(overload(25e6, 0.04).0);
    path.forward.tcp = Some(Transfer {
        bits_per_second: rate,
        rtt: Delay::from_samples(vec![0.02]),
        tcp_info: Some(TcpInfo {
            segments: 5000,
            retransmits,
            mss_bytes: 1448,
            min_rtt_seconds: 0.02,
            ..TcpInfo::default()
        }),
        ..Transfer::default()
    });
    change(&mut path.forward);

    let report = Report::new("1".into(), Timestamp(0), path, None);
    let rules = report.findings.into_iter().map(|finding| finding.rule);
    let rules = rules.filter(|rule| rule != "bottleneck");
    (report.verdict, rules.collect())
}

#[test]
fn verdict_follows_the_transfer_where_udp_is_treated_differently() {
    let limit_size: fn(&mut Leg) = |leg| {
        leg.route = Some(Route {
            reachable: true,
            mtu: Some(1280),
            ..Route::default()
        });
    };
    let lose_probes: fn(&mut Leg) = |leg| {
        let mut stream = overload(25e6, 0.04).0;
        stream.lost = 0;
        for slice in &mut stream.slices {
            slice.queueing_seconds = 0.0;
            slice.unanswered = slice.sent / 20;
            stream.lost += slice.unanswered;
        }
        leg.large_packets = Some(stream);
    };

    for (rate, retransmits, change, verdict, rule) in [
        (19e6, 1, limit_size, Verdict::Ok, "udp_only"),
        (0.0, 1, limit_size, Verdict::Problem, "mtu_black_hole"),
        (19e6, 1, lose_probes, Verdict::Ok, "udp_only"),
        (3e6, 250, lose_probes, Verdict::Problem, "loss"),
        (2e6, 300, |_| {}, Verdict::Problem, "loss"),
    ] {
        let expected = (verdict, vec![rule.to_string()]);
        assert_eq!(with_tcp(rate, retransmits, change), expected);
    }
}

#[test]
fn udp_that_stops_during_the_test_is_reported_once() {
    let report = diagnose(|path| {
        path.latency = Some(Probes {
            rtt: Delay::from_samples(vec![0.02]),
            ..Probes::default()
        });
        path.forward.overload = Some(stream::UdpStream::default());
        path.reverse.overload = Some(stream::UdpStream::default());
    });

    assert_eq!(report.verdict, Verdict::Problem);
    let rules = Vec::from_iter(report.findings.iter().map(|it| it.rule.as_str()));
    assert_eq!(rules, ["udp_only"]);
    let has_row = |label: &str| report.overview.iter().any(|row| row.label == label);
    assert!(has_row("Round trip, idle") && !has_row("Round trip, loaded"));
}

#[test]
fn udp_that_stops_before_the_idle_probes_is_reported() {
    let report = diagnose(|path| {
        for leg in [&mut path.forward, &mut path.reverse] {
            leg.route.get_or_insert_default().reachable = true;
        }
        path.latency = Some(Probes {
            sent: 1000,
            ..Probes::default()
        });
    });

    let rules = Vec::from_iter(report.findings.iter().map(|it| it.rule.as_str()));
    assert_eq!(rules, ["udp_only"]);
}

#[test]
fn idle_probes_do_not_fill_the_slower_direction() {
    let mut path = diagnose(|_| {}).measurements;
    for (leg, capacity) in [(&mut path.forward, 30e6), (&mut path.reverse, 400e3)] {
        leg.route.get_or_insert_default().capacity_bits_per_second = Some(capacity);
    }
    assert!(follow_up::idle_rate(&path).is_some_and(|rate| rate < 200e3));
}

#[test]
fn gap_that_no_finding_explains_is_never_ok() {
    let report = |rate, is_host_faulty| {
        let mut path = diagnose(|_| {}).measurements;
        path.forward.tcp = transfer(rate);
        path.reverse.tcp = transfer(19e6);
        path.forward.overload = Some(overload(25e6, 0.04).0);
        path.b.dns = Some(Dns {
            seconds: if is_host_faulty { 5.0 } else { 0.0 },
            answered: true,
        });
        Report::new("1".into(), Timestamp(0), path, None)
    };

    assert_eq!(report(18e6, false).verdict, Verdict::Ok);
    for (is_host_faulty, verdict) in [(false, Verdict::Inconclusive), (true, Verdict::Problem)] {
        let report = report(8e6, is_host_faulty);
        assert_eq!(report.verdict, verdict, "{:#?}", report.findings);
        assert!(
            report.summary.contains("no finding explains that"),
            "{}",
            report.summary
        );
    }
}

/// Returns a transfer of 1,000 segments over a path of 20 ms.
fn segments(rate: f64, retransmits: u64, queueing: f64) -> Option<Transfer> {
    Some(Transfer {
        bits_per_second: rate,
        bytes: rate as u64 / 8,
        rtt: Delay::from_samples(vec![0.02 + queueing]),
        tcp_info: Some(TcpInfo {
            segments: 1000,
            retransmits,
            mss_bytes: 1448,
            min_rtt_seconds: 0.02,
            path_mtu_bytes: Some(1500),
            ..TcpInfo::default()
        }),
        ..Transfer::default()
    })
}

#[test]
fn faults_are_found_where_udp_is_blocked() {
    let check = |expected: &[&str], tcp, change: fn(&mut Measurements)| {
        let mut path = diagnose(|_| {}).measurements;
        path.a.facts.mtu = Some(1500);
        path.b.facts.mtu = Some(1500);
        path.b.address = "10.1.2.3:1".parse().ok();
        path.reverse.tcp = transfer(38e6);
        path.forward.route = Some(Route::default());
        path.forward.tcp = tcp;
        change(&mut path);

        let findings = Report::new("1".into(), Timestamp(0), path, None).findings;
        let warnings = findings
            .iter()
            .filter(|finding| finding.severity > Severity::Info);
        let rules = Vec::from_iter(warnings.map(|finding| finding.rule.as_str()));
        assert_eq!(rules, [&["blocked_port"], expected].concat());
    };

    check(&[], segments(38e6, 150, 0.04), |path| {
        path.forward.paced = segments(23e6, 0, 0.0);
    });
    check(&["loss"], segments(2.5e6, 23, 0.004), |path| {
        path.forward.paced = segments(1.5e6, 20, 0.004);
    });
    check(&["policer"], segments(8e6, 90, 0.003), |path| {
        path.forward.paced = segments(5e6, 0, 0.003);
    });
    check(&["mtu_black_hole"], segments(0.0, 2, 0.0), |path| {
        path.forward.small_segments = segments(30e6, 0, 0.03);
    });
    check(&["mtu_mismatch"], segments(38e6, 0, 0.03), |path| {
        path.b.facts.mtu = Some(1400);
    });
    check(&["bottleneck"], segments(8e6, 0, 0.03), |_| {});
    check(&["bufferbloat"], segments(38e6, 0, 0.2), |_| {});
    check(&["below_expected"; 2], segments(38e6, 0, 0.0), |path| {
        path.expected_bits_per_second = Some(1e8);
    });
    check(&["reordering"], segments(38e6, 0, 0.03), |path| {
        path.forward
            .tcp
            .get_or_insert_default()
            .tcp_info
            .get_or_insert_default()
            .reordered = 50;
    });
}

#[test]
fn browser_test_is_never_ok() {
    fn paced_upload(path: &mut Measurements, after_gap: u64) {
        path.b.http_only = true;
        path.reverse.paced = Some(Transfer {
            arrivals: Some(Arrivals {
                segments: 2000,
                after_gap,
            }),
            ..Transfer::default()
        });
    }
    let check = |verdict, rule: &str, change| {
        let report = diagnose(change);
        assert_eq!((report.verdict, &*report.findings[0].rule), (verdict, rule));
        assert!(export::text(&report).contains("`peermon path URL`"));
    };

    check(Verdict::Inconclusive, "limited_test", |path| {
        paced_upload(path, 8);
    });
    check(Verdict::Problem, "loss", |path| paced_upload(path, 200));
    check(Verdict::Problem, "stalled_transfer", |path| {
        path.b.http_only = true;
        path.forward.tcp = transfer(0.0);
    });
    check(Verdict::Problem, "stalled_transfer", |path| {
        path.b.http_only = true;
        path.reverse.tcp = None;
    });
}
