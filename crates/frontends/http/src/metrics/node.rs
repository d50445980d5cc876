//! Builds `/metrics`: the metrics of the local host and daemon.

use super::name::{in_base_unit, instance_label, metric_name, type_of};
use super::published::add_published;
use super::{Families, Type};
use peermon_api::{Error, FactValue, Local, NodeView, State, Status};
use peermon_model::{Sample, Samples};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

/// Collects the host's samples and identity, the daemon's status, and the `http` counters.
pub(crate) fn node(
    service: &dyn Local,
    http: &BTreeMap<&'static str, u64>,
) -> Result<Families, Error> {
    let mut families = Families::default();
    let status = service.status()?;
    if let Some((samples, age)) = service.samples() {
        add_host(&mut families, &samples, age);
    }
    // A listen-only node is absent from its own table.
    if let Ok(local) = service.node(&status.id) {
        add_identity(&mut families, &local);
    }
    add_time(&mut families);
    add_daemon(&mut families, &status, service);
    add_http(&mut families, http);
    add_published(&mut families, &status.name, &service.published());
    Ok(families)
}

fn add_host(families: &mut Families, samples: &Samples, age: Duration) {
    for sample in &samples.list {
        add_sample(families, sample);
    }
    families.add(
        "peermon_samples_age_seconds",
        Type::Gauge,
        "Age of this host's samples.",
        &[],
        age.as_secs_f64(),
    );
    for report in &samples.reports {
        let label = [("collector", report.collector)];
        let help = "Duration of the collector's last run.";
        families.add(
            "node_scrape_collector_duration_seconds",
            Type::Gauge,
            help,
            &label,
            report.duration.as_secs_f64(),
        );
        let success = f64::from(u8::from(report.failure.is_none()));
        families.add(
            "node_scrape_collector_success",
            Type::Gauge,
            "Whether a collector succeeded in its last run.",
            &label,
            success,
        );
    }
}

fn add_sample(families: &mut Families, sample: &Sample) {
    let metric = &*sample.metric;
    let instance_name = instance_label(metric);
    let mut labels: Vec<(&str, &str)> = Vec::new();
    let has_instance_labels = metric
        .prometheus
        .is_some_and(|p| p.instance_label.is_empty())
        && sample.labels.is_some();
    if let Some(i) = &sample.instance
        && !has_instance_labels
    {
        labels.push((&instance_name, i));
    }
    if let Some(p) = metric.prometheus {
        labels.extend(p.labels);
    }
    if let Some(extra) = &sample.labels {
        labels.extend(extra.iter().map(|(n, v)| (*n, v.as_str())));
    }
    families.add(
        &metric_name(metric),
        type_of(metric),
        &metric.help,
        &labels,
        in_base_unit(metric, sample.value),
    );
}

/// Adds the wall-clock time. It is read during the scrape because a cached sample would look like
/// clock skew.
fn add_time(families: &mut Families) {
    if let Ok(time) = UNIX_EPOCH.elapsed() {
        let help = "System time in seconds since the Unix epoch.";
        families.add(
            "node_time_seconds",
            Type::Gauge,
            help,
            &[],
            time.as_secs_f64(),
        );
    }
}

/// Derives identity metrics from facts if no collector provided them, as when replaying a trace.
fn add_identity(families: &mut Families, local: &NodeView) {
    let text = |name: &str| match local.facts.get(name) {
        Some(FactValue::Text(t)) => t.as_str(),
        Some(FactValue::Number(_)) | None => "",
    };
    if !families.contains("node_uname_info") {
        let labels = [
            ("domainname", "(none)"),
            ("machine", text("os.arch")),
            ("nodename", text("host.name")),
            ("release", text("os.kernel")),
            ("sysname", "Linux"),
            ("version", ""),
        ];
        families.add(
            "node_uname_info",
            Type::Gauge,
            "System information from uname.",
            &labels,
            1.0,
        );
    }
    if !families.contains("node_os_info") && !text("os.name").is_empty() {
        let labels = [("pretty_name", text("os.name"))];
        families.add(
            "node_os_info",
            Type::Gauge,
            "The operating system's name and version.",
            &labels,
            1.0,
        );
    }
    if let Some(FactValue::Number(boot)) = local.facts.get("boot.time")
        && !families.contains("node_boot_time_seconds")
    {
        families.add(
            "node_boot_time_seconds",
            Type::Gauge,
            "Boot time in seconds since the Unix epoch.",
            &[],
            *boot,
        );
    }
}

fn add_daemon(families: &mut Families, status: &Status, service: &dyn Local) {
    let build = [("version", status.version.as_str())];
    families.add(
        "peermon_build_info",
        Type::Gauge,
        "The daemon's version.",
        &build,
        1.0,
    );

    let mut gauge = |name: &str, help: &str, value: Option<f64>| {
        if let Some(v) = value {
            families.add(name, Type::Gauge, help, &[], v);
        }
    };
    gauge(
        "peermon_daemon_uptime_seconds",
        "Time since the daemon started.",
        Some(status.uptime_seconds),
    );
    gauge(
        "peermon_daemon_incarnation",
        "Incarnation number of this node.",
        Some(f64::from(status.incarnation)),
    );
    gauge(
        "peermon_daemon_period_seconds",
        "Publishing period of this node.",
        Some(status.period_seconds),
    );
    gauge(
        "peermon_daemon_cpu_ratio",
        "CPU usage of the daemon since the last round, as a fraction of one core.",
        status.cpu_ratio,
    );
    gauge(
        "peermon_daemon_resident_memory_bytes",
        "The daemon's resident memory.",
        status.resident_bytes.map(|b| b as f64),
    );
    gauge(
        "peermon_daemon_links",
        "Number of direct gossip peers.",
        Some(status.links.len() as f64),
    );
    gauge(
        "peermon_daemon_seeds_waiting",
        "Number of seed addresses that have not responded yet.",
        Some(status.seeds_waiting.len() as f64),
    );
    let locked = f64::from(u8::from(status.clock_locked));
    gauge(
        "peermon_daemon_clock_locked",
        "Whether the cluster clock is synchronised with the peers.",
        Some(locked),
    );
    gauge(
        "peermon_daemon_clock_error_seconds",
        "Offset from the median of the peers' cluster clocks.",
        Some(status.clock_error_seconds),
    );
    gauge(
        "peermon_daemon_age_mean_seconds",
        "Mean age of the alive nodes' vitals.",
        status.age_mean_seconds,
    );
    gauge(
        "peermon_daemon_age_max_seconds",
        "Maximum age of the alive nodes' vitals.",
        status.age_max_seconds,
    );

    for state in State::ALL.map(State::name) {
        let count = status.nodes.get(state).copied().unwrap_or(0);
        families.add(
            "peermon_daemon_nodes",
            Type::Gauge,
            "Number of known nodes, by state.",
            &[("state", state)],
            count as f64,
        );
    }
    for link in &status.links {
        if let Some(rtt) = link.rtt_seconds {
            let labels = [
                ("peer", link.name.as_str()),
                ("address", link.address.as_str()),
                ("role", link.role.as_str()),
            ];
            families.add(
                "peermon_daemon_link_rtt_seconds",
                Type::Gauge,
                "Round-trip time to a peer.",
                &labels,
                rtt,
            );
        }
    }

    let counters: Vec<_> = status
        .counters
        .iter()
        .map(|(counter, &value)| (counter_name(counter), counter, value))
        .collect();
    for (name, counter, value) in counters {
        // The size of the history can decrease, so it is a gauge.
        if let Some(key) = counter
            .strip_prefix("history.")
            .filter(|w| matches!(*w, "rows" | "bytes"))
        {
            let help = format!(
                "{} stored in the in-memory history.",
                if key == "rows" { "Rows" } else { "Bytes" }
            );
            families.add(
                &format!("peermon_history_{key}"),
                Type::Gauge,
                &help,
                &[],
                value as f64,
            );
            continue;
        }

        // A collector may already have reported this counter.
        if !families.contains(&name) {
            let help = match service.registry().find(counter) {
                Some(metric) => metric.help.to_string(),
                None => format!("Value of the daemon's {counter} counter."),
            };
            families.add(&name, Type::Counter, &help, &[], value as f64);
        }
    }
}

/// Converts a name such as `gossip.dropped.replayed` to `peermon_gossip_dropped_replayed_total`.
fn counter_name(counter: &str) -> String {
    let name = super::name::sanitise(counter);
    let name = name.strip_prefix("peermon_").unwrap_or(&name);
    let name = name.strip_suffix("_total").unwrap_or(name);
    format!("peermon_{name}_total")
}

fn add_http(families: &mut Families, http: &BTreeMap<&'static str, u64>) {
    for (&key, &count) in http {
        if key == "requests" {
            families.add(
                "peermon_http_requests_total",
                Type::Counter,
                "HTTP requests received.",
                &[],
                count as f64,
            );
        } else {
            let help = "HTTP requests and connections refused, by reason.";
            families.add(
                "peermon_http_refused_total",
                Type::Counter,
                help,
                &[("reason", key)],
                count as f64,
            );
        }
    }
}
