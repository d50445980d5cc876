use super::report::ReportArgs;
use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::duration::parse_seconds;
use crate::output::{Output, Progress, sanitise};
use peermon_api::ConnectionExt;
use peermon_diagnosis::Report;
use peermon_diagnosis::units::parse_bit_rate;
use peermon_paths::api::{PathEvent, RunPathTest};
use peermon_paths::visitor;

#[derive(clap::Args, Debug)]
pub(super) struct TestArgs {
    /// A node, or the URL of a ticket
    #[arg(required = true)]
    a: Option<String>,
    /// Another node, or a server such as `iperf3://HOST:PORT` or `stamp://HOST:PORT`
    b: Option<String>,
    /// Run a shorter test, without parallel streams and two-way TCP
    #[arg(long)]
    quick: bool,
    /// Use IPv4
    #[arg(short = '4', long, conflicts_with = "ipv6")]
    ipv4: bool,
    /// Use IPv6
    #[arg(short = '6', long)]
    ipv6: bool,
    /// Length of each single-stream transfer [default: 3.5s]
    #[arg(long, value_parser = parse_seconds)]
    duration: Option<f64>,
    /// Number of parallel streams [default: 4]
    #[arg(short = 'P', long, value_name = "N")]
    streams: Option<u32>,
    /// Send at most this many bits per second, such as 200M
    #[arg(long, value_parser = parse_bit_rate)]
    rate: Option<f64>,
    /// Also send UDP at this many bits per second
    #[arg(long, value_name = "RATE", value_parser = parse_bit_rate)]
    udp_rate: Option<f64>,
    /// Warn if throughput is below 80% of this many bits per second
    #[arg(long, value_name = "RATE", value_parser = parse_bit_rate)]
    expect: Option<f64>,
    /// Also measure disk speed at both ends
    #[arg(long)]
    disk: bool,
    #[command(flatten)]
    report: ReportArgs,
}

pub(super) fn run(
    args: &TestArgs,
    json: bool,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let request = RunPathTest {
        a: args.a.clone().unwrap_or_default(),
        b: args.b.clone().unwrap_or_default(),
        quick: args.quick,
        ip_version: args.ipv4.then_some(4).or(args.ipv6.then_some(6)),
        duration_seconds: args.duration,
        streams: args.streams,
        cap_bits_per_second: args.rate,
        udp_bits_per_second: args.udp_rate,
        expected_bits_per_second: args.expect,
        disk: args.disk,
    };

    args.report.check_file()?;
    let mut progress = Progress::new(true);
    let mut show_progress = |done, total, step: &str| {
        let text = sanitise(&format!("done; testing {step}"));
        // A terminal that has gone shows when the report is printed.
        progress.hide(output).ok();
        progress.show(done, total, &text, output).ok();
    };
    let report = match (request.a.contains("://"), &args.b) {
        (true, None) => {
            let url = request.a.parse()?;
            visitor::run(&url, &request, args.report.anonymize, &mut show_progress)
                .map_err(Failure::from)
        }
        (false, Some(_)) => ask_daemon(&request, connection, &mut show_progress),
        _ => Err(Failure::new(
            "give two hosts, as in `peermon path node1 node2`, or only the URL of a ticket, which starts with http://",
        )),
    };
    progress.hide(output)?;

    let report = report?;
    let partial = report.partial;
    args.report.print(report, json, output)?;
    if partial {
        return Err(Failure::new(
            "the report is partial; check both hosts and try again",
        ));
    }
    Ok(())
}

/// Has the local daemon coordinate the test.
fn ask_daemon(
    request: &RunPathTest,
    connection: &ConnectArgs,
    show_progress: &mut dyn FnMut(usize, usize, &str),
) -> Result<Report, Failure> {
    let client = connect(connection)?;
    for event in client.subscribe(request)? {
        match event? {
            PathEvent::Progress { done, total, step } => show_progress(done, total, &step),
            PathEvent::Report(report) => return Ok(*report),
        }
    }
    Err(Failure::new(
        "the local daemon stopped during the test; start it and try again",
    ))
}
