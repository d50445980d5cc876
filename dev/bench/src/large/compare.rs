//! Measures the CPU and memory use of peermon and of other monitors at the same time.

use super::Options;
use super::background::Background;
use super::exporter::Exporter;
use super::host::{Size, SyntheticHost};
use super::setup::{Node, SCRAPE_INTERVAL, Scraper, Setup};
use crate::comparison::{Comparison, Usage, measure, percent};
use crate::rig;
use anyhow::{Result, ensure};
use peermon_model::units::bytes;
use peermon_testbed::TestDir;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

pub(super) fn series(options: &Options) -> Result<()> {
    for &count in &options.series {
        let exporter = Exporter::start(count)?;
        let setup = Setup {
            exporter: Some(&exporter),
            ..Setup::default()
        };
        let node = Node::start(options, &setup)?;
        let prometheus = Scraper::prometheus(exporter.address, SCRAPE_INTERVAL)?;
        let victoria = Scraper::victoria_metrics(exporter.address, SCRAPE_INTERVAL)?;

        sleep(options.warm_up());
        let costs = measure(
            [&[node.pid], &[prometheus.pid()], &[victoria.pid()]],
            options.duration(),
        )?;
        node.check_series(count)?;
        for scraper in [&prometheus, &victoria] {
            ensure!(scraper.series()? == count, "a server lacks some series");
        }
        let title = format!("{count} series, scraped every {SCRAPE_INTERVAL:?}");
        let others = [("Prometheus", costs[1]), ("VictoriaMetrics", costs[2])];
        print(&title, costs[0], &others);
    }
    Ok(())
}

pub(super) fn host(options: &Options) -> Result<()> {
    let directory = TestDir::new()?;
    let root = directory.path();
    let mut host = SyntheticHost::create(root, Size::LARGE)?;
    let _generator = Background::repeat(SECOND, move || host.advance());

    let setup = Setup {
        host_root: Some(root),
        ..Setup::default()
    };
    let node = Node::start(options, &setup)?;
    let (exporter, address) = rig::serve(Command::new(rig::NODE_EXPORTER).args([
        format!("--path.rootfs={}", root.display()),
        format!("--path.procfs={}/proc", root.display()),
        format!("--path.sysfs={}/sys", root.display()),
    ]))?;
    let prometheus = Scraper::prometheus(address, rig::INTERVAL)?;

    sleep(options.warm_up());
    let [own, pair] = measure(
        [&[node.pid], &[exporter.id(), prometheus.pid()]],
        options.duration(),
    )?;
    let title = format!("A large host with {} series", prometheus.series()?);
    print(&title, own, &[("node_exporter with Prometheus", pair)]);
    Ok(())
}

fn print(title: &str, own: Usage, others: &[(&str, Usage)]) {
    let mut table = Comparison::new(title, "The other");
    for (name, other) in others {
        table.add(
            &format!("CPU, against {name}"),
            [own.cpu, other.cpu],
            percent,
            Some(1.0),
        );
        table.add(
            &format!("Heap, against {name}"),
            [own.heap, other.heap],
            bytes,
            Some(1.0),
        );
    }
    table.print();
}
