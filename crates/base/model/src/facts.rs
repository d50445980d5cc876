//! Facts: static host information, such as the CPU model and total memory.

use crate::limits;
use crate::metric::{Metric, Unit};
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// A fact's value.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    /// A number in base units.
    Number(f64),
    /// A string. [`Value::text`] limits it to [`limits::FACT_TEXT_BYTES_MAX`] bytes.
    Text(Box<str>),
}

impl Value {
    /// Creates a string value, trimmed, stripped of control characters and truncated to the length
    /// limit at a character boundary.
    pub fn text(s: &str) -> Value {
        let clean: String = s.trim().chars().filter(|c| !c.is_control()).collect();
        let mut end = clean.len().min(limits::FACT_TEXT_BYTES_MAX);
        while !clean.is_char_boundary(end) {
            end -= 1;
        }
        Value::Text(clean[..end].into())
    }

    /// Returns the number, or `None` for a string.
    pub fn number(&self) -> Option<f64> {
        match self {
            Value::Number(n) => Some(*n),
            Value::Text(_) => None,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Number(n) => write!(f, "{n}"),
            Value::Text(t) => f.write_str(t),
        }
    }
}

/// The definition of a fact.
#[derive(Debug)]
pub struct FactKind {
    /// Identifier on the wire. Codes are never reused.
    pub code: u8,
    /// The short name. `{}` stands for an interface name or a label key, as in `nic.{}.mtu`.
    pub name: &'static str,
    /// The base unit. A fact without one is a string.
    pub unit: Unit,
    /// A one-sentence description.
    pub help: &'static str,
    /// The metric under which the fact is also a series, with `name` as its alias.
    pub metric: Option<Metric>,
}

impl FactKind {
    /// Returns the name with the instance filled in: `nic.{}.mtu` and `eth0` give `nic.eth0.mtu`.
    pub fn full_name(&self, instance: Option<&str>) -> Cow<'static, str> {
        match instance {
            Some(instance) => self.name.replacen("{}", instance, 1).into(),
            None => self.name.into(),
        }
    }
}

const fn fact(code: u8, name: &'static str, unit: Unit, help: &'static str) -> FactKind {
    FactKind {
        code,
        name,
        unit,
        help,
        metric: None,
    }
}

/// Defines a numeric fact that is also a series.
const fn series(
    code: u8,
    name: &'static str,
    metric: &'static str,
    unit: Unit,
    help: &'static str,
) -> FactKind {
    FactKind {
        code,
        name,
        unit,
        help,
        metric: Some(Metric::gauge(metric, unit, help)),
    }
}

/// All facts, most important first. An oversized record drops facts from the end.
pub static FACTS: &[FactKind] = &[
    fact(1, "host.name", Unit::None, "Host name."),
    series(
        2,
        "cpu.threads",
        "peermon_cpu_threads",
        Unit::Count,
        "Number of logical CPUs.",
    ),
    series(
        3,
        "cpu.cores",
        "peermon_cpu_cores",
        Unit::Count,
        "Number of physical CPU cores.",
    ),
    series(
        4,
        "cpu.sockets",
        "peermon_cpu_sockets",
        Unit::Count,
        "Number of CPU sockets.",
    ),
    series(
        5,
        "mem.total",
        "peermon_mem_total_bytes",
        Unit::Bytes,
        "Total usable memory.",
    ),
    series(
        6,
        "swap.total",
        "peermon_swap_total_bytes",
        Unit::Bytes,
        "Total swap space.",
    ),
    fact(7, "cpu.model", Unit::None, "CPU model name."),
    fact(
        8,
        "os.name",
        Unit::None,
        "Operating system name and version.",
    ),
    fact(9, "os.kernel", Unit::None, "Kernel release."),
    fact(10, "os.arch", Unit::None, "CPU architecture."),
    fact(
        11,
        "host.virtualisation",
        Unit::None,
        "Hypervisor or container type, or none on bare metal.",
    ),
    series(
        12,
        "boot.time",
        "peermon_boot_time_seconds",
        Unit::Seconds,
        "Boot time in Unix seconds, by the node's clock.",
    ),
    fact(
        13,
        "source",
        Unit::None,
        "Origin of the values if they are not measured on the host, such as replay NAME.",
    ),
    fact(14, "peermon.version", Unit::None, "Daemon version."),
    fact(
        17,
        "api.port",
        Unit::None,
        "TCP port of the HTTP API, if it listens on all addresses.",
    ),
    series(
        15,
        "gpu.count",
        "peermon_gpus",
        Unit::Count,
        "Number of GPUs.",
    ),
    series(
        16,
        "gpu.mem.total",
        "peermon_gpu_mem_total_bytes",
        Unit::Bytes,
        "Total memory of all GPUs.",
    ),
    fact(
        60,
        "gpu.free",
        Unit::Count,
        "Number of GPUs that are healthy, idle and held by nobody.",
    ),
    fact(
        61,
        "gpu.held_idle",
        Unit::Count,
        "Number of GPUs that have been held without being used for 30 s or more.",
    ),
    fact(
        62,
        "gpu.failed",
        Unit::Count,
        "Number of GPUs that are faulty or lost.",
    ),
    fact(18, "gpu.model", Unit::None, "GPU model names."),
    fact(
        19,
        "api.url",
        Unit::None,
        "Address of the web UI, if it is open to the network. 0.0.0.0 or [::] means any address.",
    ),
    fact(
        20,
        "label.{}",
        Unit::None,
        "Label set by the administrator.",
    ),
    fact(
        30,
        "nic.{}.speed",
        Unit::BitsPerSecond,
        "Link speed of the network interface.",
    ),
    fact(
        31,
        "nic.{}.driver",
        Unit::None,
        "Driver name and version of the network interface.",
    ),
    fact(
        32,
        "nic.{}.firmware",
        Unit::None,
        "Firmware version of the network interface.",
    ),
    fact(
        33,
        "nic.{}.mtu",
        Unit::Bytes,
        "MTU of the network interface.",
    ),
    fact(
        34,
        "nic.{}.duplex",
        Unit::None,
        "Duplex mode of the network interface.",
    ),
    fact(
        40,
        "tcp.congestion",
        Unit::None,
        "Default TCP congestion control algorithm.",
    ),
    fact(
        41,
        "tcp.rmem",
        Unit::None,
        "Minimum, default and maximum TCP receive buffer size in bytes.",
    ),
    fact(
        42,
        "tcp.wmem",
        Unit::None,
        "Minimum, default and maximum TCP send buffer size in bytes.",
    ),
    series(
        43,
        "tcp.rmem_max",
        "peermon_tcp_rmem_max_bytes",
        Unit::Bytes,
        "Largest receive buffer that a program can request.",
    ),
    series(
        44,
        "tcp.wmem_max",
        "peermon_tcp_wmem_max_bytes",
        Unit::Bytes,
        "Largest send buffer that a program can request.",
    ),
    fact(45, "tcp.qdisc", Unit::None, "Default queueing discipline."),
    fact(
        46,
        "tcp.options",
        Unit::None,
        "Enabled TCP features among window scaling, timestamps, SACK and MTU probing.",
    ),
    fact(
        50,
        "host.addresses",
        Unit::None,
        "All non-loopback IP addresses, IPv4 first.",
    ),
];

/// Returns the fact definition with this name or name pattern.
pub fn find(name: &str) -> Option<&'static FactKind> {
    FACTS.iter().find(|f| f.name == name)
}

/// Resolves a full name such as `nic.eth0.mtu` to its definition and instance.
pub fn resolve(name: &str) -> Option<(&'static FactKind, Option<&str>)> {
    FACTS
        .iter()
        .find_map(|kind| Some((kind, match_pattern(kind.name, name)?)))
}

/// Matches `name` against a pattern in which `{}` stands for a non-empty instance.
///
/// Returns `None` if it does not match, and otherwise the instance, if the pattern has one. An
/// instance may contain dots.
pub fn match_pattern<'a>(pattern: &str, name: &'a str) -> Option<Option<&'a str>> {
    let Some((prefix, suffix)) = pattern.split_once("{}") else {
        return (pattern == name).then_some(None);
    };
    let instance = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
    (!instance.is_empty()).then_some(Some(instance))
}

/// A fact published by a node.
#[derive(Clone, PartialEq, Debug)]
pub struct Fact {
    /// The definition.
    pub kind: &'static FactKind,
    /// The instance, such as an interface name or a label key.
    pub instance: Option<Box<str>>,
    /// The value.
    pub value: Value,
}

impl PartialEq for FactKind {
    fn eq(&self, other: &Self) -> bool {
        self.code == other.code
    }
}

/// A node's facts, in the order of [`FACTS`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Facts {
    /// Reference-counted because many nodes have identical facts.
    list: Vec<Arc<Fact>>,
}

impl Facts {
    /// Adds a fact, replacing any with the same name and instance.
    ///
    /// # Panics
    ///
    /// Panics if `pattern` is not in [`FACTS`].
    pub fn put(&mut self, pattern: &str, instance: Option<&str>, value: Value) {
        let kind = find(pattern).expect("pattern should be listed in FACTS");
        self.insert(Fact {
            kind,
            instance: instance.map(Into::into),
            value,
        });
    }

    /// Adds a fact, replacing any with the same name and instance.
    pub fn insert(&mut self, fact: impl Into<Arc<Fact>>) {
        let fact = fact.into();
        let position = |k: &FactKind| FACTS.iter().position(|f| f.code == k.code);
        let key = (position(fact.kind), &fact.instance);
        match self
            .list
            .binary_search_by(|f| (position(f.kind), &f.instance).cmp(&key))
        {
            Ok(i) => self.list[i] = fact,
            Err(i) => self.list.insert(i, fact),
        }
    }

    /// Returns all facts, most important first.
    pub fn iter(&self) -> impl Iterator<Item = &Fact> {
        self.list.iter().map(Arc::as_ref)
    }

    /// Returns the number of facts.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Returns `true` if there are no facts.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the value of a fact that has no instance.
    pub fn value(&self, name: &str) -> Option<&Value> {
        self.list
            .iter()
            .find(|f| f.instance.is_none() && f.kind.name == name)
            .map(|f| &f.value)
    }

    /// Returns the value of a numeric fact that has no instance.
    pub fn number(&self, name: &str) -> Option<f64> {
        self.value(name)?.number()
    }

    /// Lists the names and values of the labels.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        let labels = self.list.iter().filter(|f| f.kind.code == 20);
        labels.filter_map(|f| match &f.value {
            Value::Text(text) => Some((f.instance.as_deref()?, &**text)),
            Value::Number(_) => None,
        })
    }

    /// Returns the value of the label `key`.
    pub fn label(&self, key: &str) -> Option<&str> {
        let (_, value) = self.labels().find(|(name, _)| *name == key)?;
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_sorts_and_replaces_facts() {
        let mut f = Facts::default();
        f.put("mem.total", None, Value::Number(1.0));
        f.put("host.name", None, Value::text("a"));
        f.put("nic.{}.mtu", Some("eth1"), Value::Number(1500.0));
        f.put("nic.{}.mtu", Some("eth0"), Value::Number(1500.0));
        f.put("host.name", None, Value::text("b"));

        let names: Vec<_> = f
            .iter()
            .map(|f| f.kind.full_name(f.instance.as_deref()).into_owned())
            .collect();
        assert_eq!(
            names,
            ["host.name", "mem.total", "nic.eth0.mtu", "nic.eth1.mtu"]
        );
        assert_eq!(f.value("host.name"), Some(&Value::text("b")));
    }

    #[test]
    fn codes_are_unique() {
        for (i, a) in FACTS.iter().enumerate() {
            assert!(
                FACTS[..i]
                    .iter()
                    .all(|b| b.code != a.code && b.name != a.name),
                "{}",
                a.name
            );
        }
    }

    #[test]
    fn text_is_truncated_at_char_boundary() {
        let Value::Text(t) = Value::text(&"é".repeat(100)) else {
            panic!("expected a string")
        };
        assert_eq!(t.len(), limits::FACT_TEXT_BYTES_MAX);
        assert_eq!(Value::text(" a\u{1}b\n"), Value::Text("ab".into()));
    }
}
