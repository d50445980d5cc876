//! Compares peermon with a Prometheus that scrapes the same real programs.

use super::fixture::{command, daemon, isolated};
use super::writers::{query, start_prometheus};
use anyhow::{Result, ensure};
use peermon_api::ConnectionExt;
use peermon_api::archive::RawSeries;
use peermon_api::select::Select;
use peermon_model::Labels;
use peermon_testbed::{Listen, Process, ReferenceServer, eventually, require_program};
use serde_json::json;
use std::collections::BTreeSet;
use std::process::Command;

/// The address of the targets. One on loopback would belong to the node that scrapes it.
const ADDRESS: &str = "192.0.2.1";
/// Job names and ports. Nothing listens on the last one.
const JOBS: [(&str, u16); 4] = [
    ("exporter", 9100),
    ("prometheus", 9090),
    ("alertmanager", 9093),
    ("missing", 9999),
];
/// Only peermon has a rule about the missing target.
const SELECTOR: &str = r#"{job=~"exporter|prometheus|alertmanager|missing",alertname=""}"#;

#[test]
#[ignore = "system: needs Prometheus and network namespaces"]
fn scrapes_give_the_same_series_as_in_prometheus() -> Result<()> {
    let programs = [
        "prometheus",
        "prometheus-node-exporter",
        "prometheus-alertmanager",
    ];
    let [Some(_), Some(exporter), Some(_)] = programs.map(|name| require_program(name, name))
    else {
        return Ok(());
    };
    isolated(move |directory| {
        let add_address = ["address", "add", ADDRESS, "dev", "lo"];
        ensure!(Command::new("ip").args(add_address).status()?.success());

        let home = directory.path();
        // Other tests mount and unmount file systems all the time.
        let options = "--log.level=error --collector.filesystem.mount-points-exclude=^/.";
        let _exporter = Process::serve(command(&exporter, home, options), 9100)?;
        let routes = "{route: {receiver: none}, receivers: [{name: none}]}";
        let address = ([0, 0, 0, 0], 9093).into();
        let _alertmanager = ReferenceServer::alertmanager(Listen::At(address), home, routes)?;

        let jobs = JOBS.map(|(job, port)| {
            json!({"job_name": job, "static_configs": [{"targets": [format!("{ADDRESS}:{port}")]}]})
        });
        let config = json!({"global": {"scrape_interval": "2s"}, "scrape_configs": jobs});
        let _prometheus = start_prometheus(directory, &config.to_string())?;
        let version = ReferenceServer::prometheus_version()?;
        let sources = JOBS.map(|(job, port)| {
            format!(
                "[[source]]\nname = '{job}'\nkind = 'prometheus'\ninterval = '2s'\n\
                 target = 'http://{ADDRESS}:{port}/metrics'\nprometheus_version = {version}\n"
            )
        });
        let node = daemon(directory, 0, &sources.concat())?;

        eventually("the same series", || {
            let mut theirs = BTreeSet::<Labels>::new();
            for mut series in query(9090, SELECTOR)? {
                theirs.insert(serde_json::from_value(series["metric"].take())?);
            }
            let selection = node.client().call(&Select {
                selector: vec![SELECTOR.parse()?],
                ..Select::default()
            })?;
            let keys = selection.series.into_iter().map(|s| RawSeries::from(s).key);
            let ours: BTreeSet<_> = keys
                .filter(|key| key.metric != "source.up")
                .map(|key| key.all_labels())
                .collect();

            let missing: Vec<_> = theirs.difference(&ours).take(5).collect();
            let extra: Vec<_> = ours.difference(&theirs).take(5).collect();
            ensure!(ours == theirs, "missing {missing:?}, extra {extra:?}");
            ensure!(ours.len() > 600, "only {} series", ours.len());
            Ok(())
        })
    })
}
