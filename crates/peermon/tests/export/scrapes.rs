//! Compares peermon with a Prometheus that scrapes the same real programs.

use super::rig::{Server, command, daemon, isolated, until};
use super::writers::{query, start_prometheus};
use anyhow::{Result, ensure};
use peermon_api::ConnectionExt;
use peermon_api::archive::RawSeries;
use peermon_api::select::Select;
use peermon_model::Labels;
use peermon_testbed::require_program;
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
fn scrapes_give_the_same_series_as_in_prometheus() -> Result<()> {
    let programs = [
        "prometheus",
        "prometheus-node-exporter",
        "prometheus-alertmanager",
    ];
    let [Some(prometheus), Some(exporter), Some(alertmanager)] =
        programs.map(|name| require_program(name, name))
    else {
        return Ok(());
    };
    isolated(move |directory| {
        let add_address = ["address", "add", ADDRESS, "dev", "lo"];
        ensure!(Command::new("ip").args(add_address).status()?.success());

        let home = directory.path();
        // Other tests mount and unmount file systems all the time.
        let options = "--log.level=error --collector.filesystem.mount-points-exclude=^/.";
        let _exporter = Server::start(command(&exporter, home, options), 9100)?;
        let routes = "{route: {receiver: none}, receivers: [{name: none}]}";
        std::fs::write(home.join("am.yml"), routes)?;
        let options = "--config.file=am.yml --storage.path=am --cluster.listen-address= \
                       --log.level=error";
        let _alertmanager = Server::start(command(&alertmanager, home, options), 9093)?;

        let jobs = JOBS.map(|(job, port)| {
            json!({"job_name": job, "static_configs": [{"targets": [format!("{ADDRESS}:{port}")]}]})
        });
        let config = json!({"global": {"scrape_interval": "2s"}, "scrape_configs": jobs});
        let _prometheus = start_prometheus(&prometheus, directory, &config.to_string())?;
        let sources = JOBS.map(|(job, port)| {
            format!(
                "[[source]]\nname = '{job}'\nkind = 'prometheus'\ninterval = '2s'\n\
                 target = 'http://{ADDRESS}:{port}/metrics'\n"
            )
        });
        let node = daemon(directory, 0, &sources.concat())?;

        until("the same series", || {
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
