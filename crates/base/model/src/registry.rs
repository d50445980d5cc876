use crate::metric::Metric;
use crate::names;
use std::collections::BTreeMap;

/// Built-in metric definitions, indexed by name.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Registry {
    by_name: BTreeMap<&'static str, &'static Metric>,
}

impl Registry {
    /// Creates a registry of the metrics of facts and vitals, and those in `lists`.
    ///
    /// # Panics
    ///
    /// Panics if two metrics share a name but differ in unit or kind.
    pub fn new<'a>(lists: impl IntoIterator<Item = &'a [&'static Metric]>) -> Self {
        let mut by_name = BTreeMap::new();
        let aliased = names::aliases().map(|(_, metric)| metric);
        let extra = lists.into_iter().flat_map(|l| l.iter().copied());

        for metric in aliased.chain(extra) {
            let previous = by_name.insert(&*metric.name, metric);
            assert!(
                previous.is_none_or(|o| o.unit == metric.unit && o.kind == metric.kind),
                "conflicting definitions of metric {}",
                metric.name
            );
        }
        Registry { by_name }
    }

    /// Returns all metrics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &'static Metric> + '_ {
        self.by_name.values().copied()
    }

    /// Returns the metric with this name or alias.
    pub fn find(&self, name: &str) -> Option<&'static Metric> {
        let named = self.by_name.get(name).copied();
        named.or_else(|| names::resolve_alias(name))
    }

    /// Returns whether a name belongs to peermon, so that users and listeners may not push it.
    pub fn is_reserved(&self, name: &str) -> bool {
        // `node.load1` is `node_load1` for a scraper that needs escaping.
        let escaped = crate::Escaping::Underscores.metric_name(name);
        // OpenMetrics names the family of a counter without `_total`.
        let is_built_in = self.by_name.contains_key(&*escaped)
            || self.by_name.contains_key(&*format!("{escaped}_total"));
        // Every program has its own `process_` metrics.
        (is_built_in && !escaped.starts_with("process_"))
            || names::resolve_alias(name).is_some()
            || escaped.starts_with("peermon_")
            || matches!(&*escaped, names::UP | "source_up")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unit;

    static LOAD: Metric = Metric::gauge("node_load1", Unit::Count, "");

    #[test]
    fn names_and_aliases_are_found() {
        let registry = Registry::new([&[&LOAD][..]]);
        let find = |name| registry.find(name).map(|metric| &*metric.name);
        assert_eq!(find("node_load1"), Some("node_load1"));
        assert_eq!(find("cpu.busy"), Some("peermon_cpu_busy_ratio"));
        assert_eq!(find("queue.length"), None);
    }

    #[test]
    fn names_that_imitate_the_host_are_reserved() {
        let registry = Registry::new([&[&LOAD][..]]);
        for name in ["up", "node_load1", "node.load1", "cpu.busy", "peermon.x"] {
            assert!(registry.is_reserved(name), "{name}");
        }
        assert!(!registry.is_reserved("node_reboot_required"));
    }
}
