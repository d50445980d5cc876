//! Maps peermon metric names to Prometheus names.

use peermon_model::{Kind, Metric, Unit, facts, vitals};

/// Returns the Prometheus name of a metric.
///
/// Uses the node_exporter name if there is one. Otherwise the name consists of `peermon_`, the
/// dotted name with underscores, the base unit and, for counters, `_total`. The instance becomes a
/// label; `each` replaces it in the name if that would otherwise collide with a host-wide metric.
pub fn metric_name(metric: &Metric) -> String {
    match metric.prometheus {
        Some(p) => p.name.to_string(),
        None => derive_name(&metric.name, metric.unit, metric.kind),
    }
}

fn derive_name(metric: &str, unit: Unit, kind: Kind) -> String {
    // Per-device and host-wide values need different names, or `sum()` would count them twice.
    let aggregate_name = metric.replace(".{}", "");
    let has_aggregate = aggregate_name != metric
        && (vitals::find(&aggregate_name).is_some() || facts::find(&aggregate_name).is_some());
    let segments = metric.split('.').filter_map(|segment| match segment {
        "{}" if has_aggregate => Some("each".to_string()),
        "{}" | "" => None,
        segment => Some(sanitise(segment)),
    });
    let mut name = segments.collect::<Vec<_>>().join("_");
    if !name.starts_with("peermon_") {
        name.insert_str(0, "peermon_");
    }

    let suffix = suffix(unit);
    if suffix.ends_with("_per_second") {
        // `_rate` would be redundant.
        name = name.strip_suffix("_rate").unwrap_or(&name).to_string();
    }

    // Prometheus reserves these suffixes.
    let reserved: &[&str] = if kind == Kind::Counter {
        &["_total"]
    } else {
        &["_total", "_count", "_sum", "_bucket", "_info"]
    };
    if suffix.is_empty() || kind == Kind::Counter {
        name = reserved
            .iter()
            .find_map(|r| name.strip_suffix(r))
            .unwrap_or(&name)
            .to_string();
    }
    if !name.ends_with(suffix) {
        name.push_str(suffix);
    }
    if kind == Kind::Counter {
        name.push_str("_total");
    }
    name
}

const fn suffix(unit: Unit) -> &'static str {
    match unit {
        Unit::Ratio => "_ratio",
        Unit::Bytes => "_bytes",
        // Prometheus' base unit is the byte for both.
        Unit::BytesPerSecond | Unit::BitsPerSecond => "_bytes_per_second",
        Unit::Seconds => "_seconds",
        Unit::PerSecond => "_per_second",
        Unit::Hertz => "_hertz",
        Unit::Celsius => "_celsius",
        Unit::Watts => "_watts",
        Unit::Rpm => "_rpm",
        Unit::Count | Unit::None => "",
    }
}

/// Converts a value to the unit in its Prometheus name.
pub fn in_base_unit(metric: &Metric, value: f64) -> f64 {
    let in_bits = metric
        .prometheus
        .is_some_and(|p| !p.name.contains("_bytes"));
    if metric.unit == Unit::BitsPerSecond && !in_bits {
        value / 8.0
    } else {
        value
    }
}

/// Returns the name of the instance label: node_exporter's if there is one, otherwise the name
/// segment before `{}`.
pub fn instance_label(metric: &Metric) -> String {
    if let Some(p) = metric.prometheus
        && !p.instance_label.is_empty()
    {
        return p.instance_label.to_string();
    }
    let before = metric
        .name
        .split_once(".{}")
        .map(|(before, _)| before.rsplit('.').next().unwrap_or(before));
    match before.map(sanitise).as_deref() {
        // Prometheus sets the `instance` and `job` labels itself.
        None | Some("" | "instance" | "job") => "name".to_string(),
        Some(segment) => segment.to_string(),
    }
}

/// Returns the label that holds the instance in peermon's own series. All metrics of one device
/// get the same label, so that expressions can combine them.
pub fn series_label(metric: &Metric) -> &str {
    let prefix = metric.name.split(".{}").next().unwrap_or_default();
    match prefix.rsplit('.').next().unwrap_or_default() {
        "net" | "nic" | "disk" => "device",
        "fs" => "mountpoint",
        "temperature" => "sensor",
        segment => segment,
    }
}

/// Converts to lowercase and replaces characters that Prometheus forbids with underscores.
pub fn sanitise(segment: &str) -> String {
    segment
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_lowercase()
            } else {
                '_'
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_carry_the_unit_and_instances_are_labels() {
        for (metric, name, label) in [
            (
                Metric::gauge("cpu.busy", Unit::Ratio, ""),
                "peermon_cpu_busy_ratio",
                "name",
            ),
            (
                Metric::counter("net.{}.rx.bytes", Unit::Bytes, ""),
                "peermon_net_rx_bytes_total",
                "net",
            ),
            (
                Metric::gauge("net.rx.rate", Unit::BytesPerSecond, ""),
                "peermon_net_rx_bytes_per_second",
                "name",
            ),
            (
                Metric::gauge("disk.{}.busy", Unit::Ratio, ""),
                "peermon_disk_each_busy_ratio",
                "disk",
            ),
            (
                Metric::gauge("net.{}.rx.rate", Unit::BytesPerSecond, ""),
                "peermon_net_each_rx_bytes_per_second",
                "net",
            ),
            (
                Metric::gauge("disk.{}.queue", Unit::Count, ""),
                "peermon_disk_queue",
                "disk",
            ),
            (
                Metric::gauge("mem.total", Unit::Bytes, ""),
                "peermon_mem_total_bytes",
                "name",
            ),
            (
                Metric::gauge("procs.total", Unit::Count, ""),
                "peermon_procs",
                "name",
            ),
            (
                Metric::gauge("load.1", Unit::Count, ""),
                "peermon_load_1",
                "name",
            ),
            (
                Metric::counter("forks.total", Unit::Count, ""),
                "peermon_forks_total",
                "name",
            ),
            (
                Metric::fact("nic.{}.speed", Unit::BitsPerSecond, ""),
                "peermon_nic_speed_bytes_per_second",
                "nic",
            ),
            (
                Metric::gauge("peermon.age.seconds", Unit::Seconds, ""),
                "peermon_age_seconds",
                "name",
            ),
            (Metric::gauge("{}.x", Unit::Count, ""), "peermon_x", "name"),
            (
                Metric::counter("a.{}", Unit::Seconds, "").prom("node_a_seconds_total", "cpu", &[]),
                "node_a_seconds_total",
                "cpu",
            ),
        ] {
            assert_eq!(
                (
                    metric_name(&metric).as_str(),
                    instance_label(&metric).as_str()
                ),
                (name, label),
                "{}",
                metric.name
            );
        }
    }

    #[test]
    fn link_speeds_are_in_bytes() {
        let speed = Metric::gauge("nic.{}.speed", Unit::BitsPerSecond, "");
        assert_eq!(in_base_unit(&speed, 8e9), 1e9);
        assert_eq!(
            in_base_unit(
                &speed
                    .clone()
                    .prom("node_network_speed_bytes", "device", &[]),
                8e9
            ),
            1e9
        );
        assert_eq!(
            in_base_unit(&speed.prom("node_bits", "device", &[]), 8e9),
            8e9
        );
    }
}
