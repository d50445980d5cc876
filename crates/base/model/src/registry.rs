use crate::facts::FACTS;
use crate::metric::Metric;
use crate::vitals::VITALS;
use std::collections::BTreeMap;

/// Built-in metric definitions, indexed by name or name pattern.
#[derive(Clone, Default, Debug)]
pub struct Registry {
    by_name: BTreeMap<&'static str, &'static Metric>,
}

impl Registry {
    /// Creates a registry of the built-in facts and vitals and the metrics in `lists`.
    ///
    /// # Panics
    ///
    /// Panics if two metrics share a name but differ in unit or kind.
    pub fn new<'a>(lists: impl IntoIterator<Item = &'a [&'static Metric]>) -> Self {
        let mut by_name = BTreeMap::new();
        let builtin = FACTS
            .iter()
            .map(|f| &f.metric)
            .chain(VITALS.iter().map(|v| &v.metric));
        let extra = lists.into_iter().flat_map(|l| l.iter().copied());

        for metric in builtin.chain(extra) {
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

    /// Resolves a full name such as `net.eth0.rx.bytes` to its metric and instance.
    ///
    /// An exact name takes precedence over patterns, and a longer pattern over a shorter one.
    pub fn resolve<'a>(&self, name: &'a str) -> Option<(&'static Metric, Option<&'a str>)> {
        if let Some(metric) = self.find(name) {
            return Some((metric, None));
        }
        self.iter()
            .filter_map(|metric| Some((metric, metric.match_name(name)?)))
            .max_by_key(|(metric, _)| metric.name.len())
    }

    /// Returns the metric with exactly this name or name pattern.
    pub fn find(&self, name: &str) -> Option<&'static Metric> {
        self.by_name.get(name).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unit;

    #[test]
    fn full_names_resolve_to_metric_and_instance() {
        let registry = Registry::new([]);
        assert_eq!(
            registry
                .resolve("nic.eth0.1.mtu")
                .map(|(a, i)| (&*a.name, i)),
            Some(("nic.{}.mtu", Some("eth0.1")))
        );
        assert_eq!(
            registry.resolve("cpu.busy").map(|(a, i)| (&*a.name, i)),
            Some(("cpu.busy", None))
        );
        assert_eq!(registry.resolve("nic..mtu"), None);
        assert_eq!(registry.resolve("queue.length"), None);
    }

    #[test]
    fn most_specific_pattern_wins() {
        static SPACE: Metric = Metric::gauge("fs.{}.free", Unit::Bytes, "");
        static INODES: Metric = Metric::gauge("fs.{}.inodes.free", Unit::Count, "");
        let registry = Registry::new([&[&SPACE, &INODES][..]]);
        assert_eq!(
            registry.resolve("fs./data.inodes.free"),
            Some((&INODES, Some("/data")))
        );
    }
}
