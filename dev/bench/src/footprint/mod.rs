//! Compares an idle member of a cluster of three with other monitors of the same host.

mod monitors;

use crate::comparison::{Comparison, measure, percent};
use crate::{parse_seconds, rig};
use anyhow::Result;
use peermon_model::units::bytes;
use peermon_testbed::{Listen, LoopbackCluster, ReferenceServer};
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Netdata saves its samples about every 17 minutes, and a run should include two saves.
const WRITES_DURATION_MIN: Duration = Duration::from_mins(35);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Seconds to measure for; a comparison of writes needs 2100
    #[arg(long, default_value = "120", value_parser = parse_seconds)]
    seconds: Duration,
    /// Seconds before the measurement
    #[arg(long, default_value = "45", value_parser = parse_seconds)]
    warm_up: Duration,
    /// Sleeping processes to add to the host
    #[arg(long, default_value_t = 200)]
    processes: usize,
    /// Load every CPU with short processes, whose cause the daemon then searches for
    #[arg(long)]
    busy: bool,
}

pub(crate) fn run(peermon: &Path, options: &Options) -> Result<()> {
    let mut load = Vec::new();
    for _ in 0..options.processes {
        load.push(rig::spawn(Command::new("sleep").arg("infinity"))?);
    }
    if options.busy {
        let script = "while :; do head -c 20M /dev/zero | cksum; done";
        for _ in 0..std::thread::available_parallelism()?.get() {
            load.push(rig::spawn(Command::new("sh").args(["-c", script]))?);
        }
    }

    let cluster = rig::complete(LoopbackCluster::new(peermon)?, peermon)?;
    let directory = cluster.directory();
    let netdata = monitors::netdata(directory)?;
    // Without a receiver, gmond's datagrams would cause ICMP errors.
    let receiver = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    let gmond = monitors::gmond(directory, receiver.local_addr()?)?;
    let (exporter, address) = rig::serve(&mut Command::new(rig::NODE_EXPORTER))?;
    let config = rig::scrape_config(address, rig::INTERVAL);
    let prometheus = ReferenceServer::prometheus(Listen::Loopback, directory, &config, &[])?;

    std::thread::sleep(options.warm_up);
    let member = rig::pids(&cluster.daemons[..1])?;
    let pair = [exporter.id(), prometheus.process.id()];
    let [own, netdata, pair, gmond] = measure(
        [&member, &[netdata.pid()], &pair, &[gmond.pid()]],
        options.seconds,
    )?;

    let title = format!(
        "A member of three, which writes {} a day",
        bytes(own.written_per_day)
    );
    let mut table = Comparison::new(&title, "The other");
    for (name, other, target) in [
        ("Netdata", netdata, Some(0.25)),
        ("node_exporter with Prometheus", pair, None),
        ("gmond", gmond, None),
    ] {
        table.add(
            &format!("CPU, against {name}"),
            [own.cpu, other.cpu],
            percent,
            target,
        );
        table.add(
            &format!("Heap, against {name}"),
            [own.heap, other.heap],
            bytes,
            None,
        );
    }
    if options.seconds >= WRITES_DURATION_MIN {
        let written = [own.written_per_day, netdata.written_per_day];
        table.add(
            "Written per day, against Netdata",
            written,
            bytes,
            Some(1.0),
        );
    }
    table.print();
    Ok(())
}
