//! Looks up samples by selector.

use peermon_model::{Samples, Selector};

pub(crate) trait Select {
    /// Returns the value of the one sample that `selector` matches, if there is one.
    fn value_of(&self, selector: &str) -> Option<f64>;
}

impl Select for Samples {
    #[track_caller]
    fn value_of(&self, selector: &str) -> Option<f64> {
        let selector: Selector = selector.parse().expect("a valid selector");
        let mut metrics = peermon_collector::metric_lists().flatten();
        assert!(
            metrics.any(|metric| selector.matches_name(&metric.name)),
            "no collector has {selector}"
        );

        let named = self
            .list
            .iter()
            .filter(|s| selector.matches_name(&s.metric.name));
        let found: Vec<_> = named.filter(|s| selector.matches(&s.key("node"))).collect();
        assert!(found.len() <= 1, "{selector} matches {found:?}");
        found.first().map(|sample| sample.value)
    }
}
