//! Prometheus's [relabelling], and the labels of what leaves a cluster.
//!
//! [relabelling]: https://prometheus.io/docs/prometheus/latest/configuration/configuration/#relabel_config

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod rule;
mod site;

pub use rule::{Action, Dropped, Rule, RuleConfig, RuleError, apply};
pub use site::{SITE_LABELS, SiteLabels};
