//! The configuration of a scenario, in the formats of Prometheus and Alertmanager. JSON is also YAML.

use crate::{FaultKind, Job, Scenario};
use serde_json::{Value, json};
use std::net::SocketAddr;

impl Scenario {
    /// Returns the entry of `job` in `scrape_configs` at `time`. One server at `address` has all
    /// targets, and answers with [`Scenario::exposition`].
    pub fn scrape_config(&self, job: &Job, address: SocketAddr, time: u32) -> Value {
        let mut targets = Vec::new();
        for target in 1..=job.targets {
            let removal = FaultKind::TargetRemoved {
                job: job.name.clone(),
                target,
            };
            if !self.faults_at(time).any(|kind| *kind == removal) {
                let path = format!("/{}/{target}", job.name);
                let mut labels =
                    json!({"instance": job.instance(target), "__metrics_path__": path});
                if let Some((name, value)) = self.node_label(job, target) {
                    labels[name] = value.into();
                }
                targets.push(json!({"targets": [address], "labels": labels}));
            }
        }
        let interval = seconds(self.interval);
        json!({"job_name": job.name, "scrape_interval": interval, "static_configs": targets})
    }

    /// Returns the text of the rule file at `time`.
    pub fn rule_file(&self, time: u32) -> String {
        let mut rules = Vec::new();
        for rule in &self.records {
            rules.push(json!({"record": rule.name, "expr": rule.expr}));
        }
        for rule in &self.alerts {
            let mut fields = json!({
                "alert": rule.name,
                "expr": rule.expr,
                "for": seconds(rule.hold),
                "keep_firing_for": seconds(rule.keep_firing_for),
                "labels": {"severity": if rule.is_critical { "critical" } else { "warning" }},
                "annotations": {"value": "{{ $value }}"},
            });
            let edits = Vec::from_iter(
                self.faults_at(time)
                    .filter(|kind| kind.rule() == Some(&rule.name)),
            );
            if edits
                .iter()
                .any(|kind| matches!(kind, FaultKind::RuleEdited { .. }))
            {
                fields["expr"] = format!("({}) > -1", rule.expr).into();
                fields["annotations"]["note"] = "edited".into();
            }
            if !edits
                .iter()
                .any(|kind| matches!(kind, FaultKind::RuleRemoved { .. }))
            {
                rules.push(fields);
            }
        }
        let interval = seconds(self.evaluation_interval.unwrap_or(self.interval));
        let group = json!({"name": "scenario", "interval": interval, "rules": rules});
        format!("groups: [{group}]\n")
    }

    /// Returns the text of `alertmanager.yml`. The path of each webhook at `address` is its name.
    pub fn alertmanager_file(&self, address: SocketAddr) -> String {
        let mut routes = Vec::new();
        let mut receivers = vec![json!({"name": "nobody"})];
        for receiver in &self.receivers {
            let name = &receiver.name;
            let matchers = Vec::from_iter(receiver.only_critical.then_some("severity=critical"));
            routes.push(json!({"receiver": name, "matchers": matchers, "continue": true}));
            let webhook = json!({"url": format!("http://{address}/{name}"), "send_resolved": true});
            receivers.push(json!({"name": name, "webhook_configs": [webhook]}));
        }

        let mut inhibitions = Vec::new();
        for inhibition in &self.inhibitions {
            inhibitions.push(json!({
                "source_matchers": [format!("alertname={}", inhibition.source)],
                "target_matchers": [format!("alertname={}", inhibition.target)],
                "equal": inhibition.equal,
            }));
        }

        let route = json!({
            "receiver": "nobody",
            "group_by": self.route.group_by,
            "group_wait": seconds(self.route.group_wait),
            "group_interval": seconds(self.route.group_interval),
            "repeat_interval": seconds(self.route.repeat_interval),
            "routes": routes,
        });
        json!({"route": route, "receivers": receivers, "inhibit_rules": inhibitions}).to_string()
    }
}

fn seconds(count: u32) -> String {
    format!("{count}s")
}
