//! The XML that gmond sends on its TCP port, made from facts and vitals.

use crate::config::Config;
use crate::listener::Port;
use peermon_model::{Instant, NodeEntry, Snapshot, Unit, Value};
use peermon_runtime::{NodeSelector, is_live};
use std::fmt::{self, Display, Write};

pub(crate) const PORT: Port = Port {
    option: "compat.ganglia_listen",
    address: |config| config.ganglia_listen,
    encode,
};

/// The expected time between reports, in seconds. Ganglia shows a host as down after four.
const TMAX: u64 = 20;
const KIB: f64 = 1.0 / 1024.0;

/// Ganglia's name, type and unit, and the vital or fact with the factor that converts it.
const STANDARD: &[(&str, &str, &str, &str, f64)] = &[
    ("boottime", "uint32", "s", "boot.time", 1.0),
    ("bytes_in", "float", "bytes/sec", "net.rx.rate", 1.0),
    ("bytes_out", "float", "bytes/sec", "net.tx.rate", 1.0),
    ("cpu_num", "uint16", "CPUs", "cpu.threads", 1.0),
    ("cpu_steal", "float", "%", "cpu.steal", 100.0),
    ("cpu_wio", "float", "%", "cpu.iowait", 100.0),
    ("load_one", "float", " ", "load.1", 1.0),
    ("mem_free", "float", "KB", "mem.available", KIB),
    ("mem_total", "float", "KB", "mem.total", KIB),
    ("part_max_used", "float", "%", "fs.used.max", 100.0),
    ("proc_run", "uint32", " ", "procs.running", 1.0),
    ("swap_total", "float", "KB", "swap.total", KIB),
];

fn encode(table: &Snapshot, now: Instant, config: &Config) -> Vec<u8> {
    let mut xml = String::new();
    let cluster = config.ganglia_cluster.as_str();
    let time = peermon_runtime::now().as_seconds() as u64;
    write_cluster(&mut xml, table, now, cluster, time).expect("writing to a string succeeds");
    xml.into_bytes()
}

fn write_cluster(
    xml: &mut String,
    table: &Snapshot,
    now: Instant,
    name: &str,
    time: u64,
) -> fmt::Result {
    // gmetad selects its parser by this version.
    writeln!(
        xml,
        r#"<?xml version="1.0" encoding="ISO-8859-1" standalone="yes"?>
<GANGLIA_XML VERSION="3.7.2" SOURCE="gmond">
<CLUSTER NAME="{}" LOCALTIME="{time}" OWNER="unspecified" LATLONG="unspecified" URL="unspecified">"#,
        Escaped(name)
    )?;

    for node in NodeSelector::all().select(table) {
        let age = table.age(node, now).unwrap_or(node.in_state).as_secs();
        // Make Ganglia agree with the membership state, whatever the gossip period is.
        let age = match is_live(node) {
            true => age.min(TMAX),
            false if node.is_off() => continue,
            false => age.max(4 * TMAX + 1),
        };
        write_host(xml, node, age, time)?;
    }
    xml.write_str("</CLUSTER>\n</GANGLIA_XML>\n")
}

fn write_host(xml: &mut String, node: &NodeEntry, age: u64, time: u64) -> fmt::Result {
    let record = &node.record;
    let ip = record.address().map(|a| a.ip().to_string());
    writeln!(
        xml,
        r#"<HOST NAME="{}" IP="{}" TAGS="" REPORTED="{}" TN="{age}" TMAX="{TMAX}" DMAX="0" LOCATION="{}" GMOND_STARTED="0">"#,
        Escaped(record.name.as_str()),
        ip.unwrap_or_default(),
        time.saturating_sub(age),
        Escaped(record.zone.as_str()),
    )?;

    // gmetad would store the last values of other nodes as current.
    let metrics = is_live(node).then(|| metrics(node));
    for (name, kind, unit, value) in metrics.unwrap_or_default() {
        let slope = if kind == "string" { "zero" } else { "both" };
        writeln!(
            xml,
            r#"<METRIC NAME="{}" VAL="{}" TYPE="{kind}" UNITS="{unit}" TN="{age}" TMAX="{TMAX}" DMAX="0" SLOPE="{slope}"/>"#,
            Escaped(&name),
            Escaped(&value),
        )?;
    }
    xml.write_str("</HOST>\n")
}

/// Returns the name, type, unit and value of each metric.
fn metrics(node: &NodeEntry) -> Vec<(String, &'static str, &'static str, String)> {
    let record = &node.record;
    let number = |name| {
        let vital = record.vital(&node.vitals, name);
        vital.or_else(|| record.facts.number(name))
    };
    let mut metrics = Vec::new();
    let mut add = |name: &str, kind: &'static str, unit, value: Option<f64>| {
        let digits = if kind.starts_with("uint") { 0 } else { 3 };
        metrics.extend(value.map(|value| (name.into(), kind, unit, format!("{value:.digits$}"))));
    };

    for &(name, kind, unit, source, factor) in STANDARD {
        add(name, kind, unit, number(source).map(|value| value * factor));
    }
    let waiting = number("cpu.iowait").unwrap_or_default();
    let idle = number("cpu.busy").map(|busy| (1.0 - busy - waiting).max(0.0) * 100.0);
    add("cpu_idle", "float", "%", idle);
    let swap = number("swap.total").zip(number("swap.used"));
    let swap_free = swap.map(|(total, used)| (total - used) * KIB);
    add("swap_free", "float", "KB", swap_free);

    for (name, unit, value) in record.vitals(&node.vitals) {
        if !STANDARD.iter().any(|standard| standard.3 == name) {
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            let name = format!("peermon_{name}");
            add(&name, "double", unit_name(unit), Some(value));
        }
    }
    for (name, fact) in [("machine_type", "os.arch"), ("os_release", "os.kernel")] {
        if let Some(Value::Text(text)) = record.facts.value(fact) {
            metrics.push((name.into(), "string", "", text.to_string()));
        }
    }
    metrics
}

fn unit_name(unit: Unit) -> &'static str {
    match unit {
        Unit::Ratio => "ratio",
        Unit::Bytes => "bytes",
        Unit::BytesPerSecond => "bytes/sec",
        Unit::Seconds => "s",
        Unit::Celsius => "Celsius",
        _ => " ",
    }
}

/// An attribute value in ASCII, as the declared encoding requires.
struct Escaped<'a>(&'a str);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            // XML cannot represent these, even as references.
            '\0'..' ' | '\u{fffe}' | '\u{ffff}' => f.write_char('?'),
            '&' | '<' | '>' | '"' | '\u{7f}'.. => write!(f, "&#{};", u32::from(c)),
            _ => f.write_char(c),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn text_is_escaped_and_failed_or_stopped_nodes_are_down() {
        let cluster = Cluster::new(3, &[]);
        for index in 0..2 {
            cluster.edit_record(index, |record| {
                record.facts.put("os.kernel", None, Value::text("<é&\""));
                record.facts.put("mem.total", None, Value::Number(4096.0));
            });
        }
        cluster.crash(1);
        cluster.edit_record(2, |record| record.left = true);
        cluster.crash(2);

        let host = cluster.node(0).host;
        let mut xml = String::new();
        write_cluster(&mut xml, &host.table(), host.now(), "a\u{1}", 1000).unwrap();
        let (up, down) = xml.split_once(r#"<HOST NAME="n1""#).unwrap();
        assert!(up.contains(r#"<CLUSTER NAME="a?""#), "{up}");
        assert!(up.contains(r#"VAL="&#60;&#233;&#38;&#34;""#), "{up}");
        assert!(up.contains(r#""mem_total" VAL="4.000""#), "{up}");
        assert!(down.contains(r#"REPORTED="919" TN="81""#), "{down}");
        assert!(down.contains(r#"<HOST NAME="n2""#), "{down}");
        assert!(!down.contains("<METRIC"), "{down}");
    }
}
